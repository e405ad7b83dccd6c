//! Output for counts of routers, the diagnosis of one router, and join tokens. Their JSON has the field names of
//! `proto/admin.proto`.

use std::time::Duration;

use crate::events::render::rfc3339;
use pilothouse_console::output::console::{Style, Tone};
use pilothouse_console::output::table::Table;
use pilothouse_console::output::text::{known, lasting, listed, or_hyphen};
use pilothouse_domain::text::{counted, is_unprintable};
use pilothouse_domain::token::NEVER_MS;
use pilothouse_proto::admin::{RouterGroup, RouterSummary, TokenStatus};
use pilothouse_proto::router::Diagnosis;

/// How far the committed list has spread, in one line.
pub(crate) fn spread(summary: &RouterSummary) -> String {
    pilothouse_rpc::problems::routers::spread(summary)
}

/// As in `5 routers (a, b, c, …)`.
pub(crate) fn some_routers(group: &RouterGroup) -> String {
    let more = if group.count > group.examples.len() as u64 {
        ", …"
    } else {
        ""
    };
    let ids = group.examples.join(", ").replace(is_unprintable, " ");
    format!("{} ({ids}{more})", counted(group.count, "router"))
}

/// The output of `routers convergence`: the counts by state, list, refusal and condition (a router's lasting problem).
pub(crate) fn convergence(summary: &RouterSummary, style: Style) -> String {
    groups(summary, &[], style)
}

/// The output of `routers list --summary`: that of `convergence`, with further counts.
pub(crate) fn summary(summary: &RouterSummary, style: Style) -> String {
    let RouterSummary {
        by_source,
        by_software,
        by_protocol,
        by_controller,
        ..
    } = summary;
    groups(
        summary,
        &[
            ("source", by_source),
            ("version", by_software),
            ("protocol", by_protocol),
            ("controller", by_controller),
        ],
        style,
    )
}

fn groups(summary: &RouterSummary, more: &[(&str, &Vec<RouterGroup>)], style: Style) -> String {
    let mut table = Table::new(&["BY", "VALUE", "ROUTERS", "FOR EXAMPLE"]);
    let always = [
        ("state", &summary.by_state),
        ("list", &summary.by_list),
        ("refusal", &summary.by_refusal),
        ("condition", &summary.by_condition),
    ];
    for (by, groups) in always.iter().chain(more) {
        let tone = if *by == "refusal" { Tone::Bad } else { Tone::Plain };
        for group in *groups {
            // Only the groups of `by_controller` have a controller. Their name is the version of the routers' list.
            let name = match known(&group.controller) {
                Some(id) => format!("{id}, list {}", group.name),
                None => group.name.clone(),
            };
            table.row(
                tone,
                vec![(*by).to_owned(), name, group.count.to_string(), listed(&group.examples)],
            );
        }
    }
    format!("{}\n\n{}", spread(summary), table.render(style))
}

/// A router's own report, for `routers show --live`. Its candidates are the addresses at which it may find a
/// controller. Its resolutions concern servers that are down, or that accept connections but send nothing. Each says
/// what the name of such a server resolves to.
pub(crate) fn diagnosis(diagnosis: &Diagnosis, style: Style) -> String {
    let mut table = Table::new(&["CANDIDATE", "CONTROLLER", "KNOWN FROM", "SESSION", "LAST FAILURE"]);
    for candidate in &diagnosis.candidates {
        let cells = vec![
            candidate.endpoint.clone(),
            or_hyphen(known(&candidate.controller)),
            candidate.known_from.clone(),
            or_hyphen(candidate.connected.then_some("yes")),
            or_hyphen(known(&candidate.failure)),
        ];
        table.row(
            if candidate.failure.is_empty() {
                Tone::Plain
            } else {
                Tone::Doubtful
            },
            cells,
        );
    }
    let mut text = table.render(style);
    for (server, resolution) in &diagnosis.resolutions {
        let line = format!("the router cannot use the server {server}; {resolution}");
        text += &format!("\n{}\n", line.replace(is_unprintable, " "));
    }
    text
}

/// `None` for a token that never ends.
pub(crate) fn expiry(expires_ms: u64) -> Option<u64> {
    (expires_ms != NEVER_MS).then_some(expires_ms)
}

pub(crate) fn tokens_json(tokens: &[TokenStatus]) -> Vec<serde_json::Value> {
    let mut listed = Vec::new();
    for token in tokens {
        let mut fields = serde_json::json!(token);
        fields["expires_ms"] = expiry(token.expires_ms).into();
        listed.push(fields);
    }
    listed
}

pub(crate) fn tokens(tokens: &[TokenStatus], style: Style) -> String {
    let mut table = Table::new(&["ID", "FOR", "USED", "EXPIRES"]);
    for token in tokens {
        let (tone, end) = match expiry(token.expires_ms) {
            _ if token.ended_by_rotation => (Tone::Doubtful, "ended by a rotation".to_owned()),
            Some(expires_ms) => (Tone::Plain, rfc3339(expires_ms)),
            None => (Tone::Plain, "never".to_owned()),
        };
        let used = format!("{} of {}", token.used, token.uses);
        table.row(tone, vec![token.id.clone(), token.routers.clone(), used, end]);
    }
    if tokens.iter().any(|token| token.forget_after_ms.is_some()) {
        let times = tokens
            .iter()
            .map(|token| token.forget_after_ms.map(Duration::from_millis));
        table.column("FORGETS AFTER", times.map(|time| or_hyphen(time.map(lasting))));
    }
    table.render(style)
}
