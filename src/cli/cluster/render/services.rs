//! The summary line of each service, for `cluster status` and `cluster services`. It says what the service's clients
//! get, as the controllers have judged and worded it.
//!
//! A service is `unconfirmed` if the results of its health checks do not rest on a majority of the controllers.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use pilothouse_balancer_rules::judgement::ServiceState;
use pilothouse_console::output::console::{Style, Tone, paint};
use pilothouse_console::output::table::fold;
use pilothouse_console::output::text::known;
use pilothouse_domain::text::is_unprintable;
use pilothouse_proto::admin::{ServiceStatus, StatusResponse};
pub(crate) use pilothouse_rpc::problems::services::{conditions, state};

/// A line for each service. Outages come first, with their hints.
pub(crate) fn summaries<'a>(services: impl IntoIterator<Item = &'a ServiceStatus>, style: Style) -> String {
    let mut services = Vec::from_iter(services);
    services.sort_by_key(|service| state(service) != ServiceState::Down);
    let mut text = String::new();
    for service in services {
        let tone = match state(service) {
            ServiceState::Down => Tone::Bad,
            ServiceState::Working if service.hint.is_empty() && !service.unconfirmed => Tone::Plain,
            _ => Tone::Doubtful,
        };
        let line = fold(style, "", &service.summary.replace(is_unprintable, " "));
        text += &(paint(style.colour, tone, &line) + "\n");
        if tone == Tone::Bad && !service.hint.is_empty() {
            text += &(fold(style, "  hint: ", &service.hint.replace(is_unprintable, " ")) + "\n");
        }
    }
    text
}

/// The summary of each service as JSON, by the service's name.
pub(crate) fn summaries_json(cluster: &StatusResponse) -> BTreeMap<&str, Value> {
    let summaries = cluster.services.iter().map(|service| {
        let object = json!({
            "state": service.state,
            "summary": service.summary,
            "hint": known(&service.hint),
            "unconfirmed": service.unconfirmed,
        });
        (service.name.as_str(), object)
    });
    summaries.collect()
}
