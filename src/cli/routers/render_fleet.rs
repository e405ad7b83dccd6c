//! Output for counts of routers, the diagnosis of one router, and join tokens. Their JSON has the field names of
//! `proto/admin.proto`.

use crate::events::render::rfc3339;
use crate::shell::output::console::{Style, Tone};
use crate::shell::output::table::Table;
use crate::shell::output::text::{known, listed, or_hyphen};
use pilothouse_domain::text::{counted, is_unprintable};
use pilothouse_proto::admin::{RouterGroup, RouterSummary, TokenStatus};
use pilothouse_proto::router::Diagnosis;

/// How far the committed list has spread, in one line.
#[must_use]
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
#[must_use]
pub(crate) fn convergence(summary: &RouterSummary, style: Style) -> String {
    groups(summary, &[], style)
}

/// The output of `routers list --summary`: that of `convergence`, with further counts.
#[must_use]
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
#[must_use]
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

#[must_use]
pub(crate) fn tokens(tokens: &[TokenStatus], style: Style) -> String {
    let mut table = Table::new(&["ID", "FOR", "USED", "EXPIRES"]);
    for token in tokens {
        let cells = vec![
            token.id.clone(),
            token.routers.clone(),
            format!("{} of {}", token.used, token.uses),
            rfc3339(token.expires_ms),
        ];
        table.row(Tone::Plain, cells);
    }
    table.render(style)
}
