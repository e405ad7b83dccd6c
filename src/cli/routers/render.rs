//! Output of `routers list` and `routers show`. The JSON field names are stable.
//!
//! A router is *current* if it holds and has applied the list of the controller that responded. `known` turns 0 and an
//! empty text, which mean "unknown" or "none" in `RouterStatus`, into `None`.
//!
//! Terms: applied, condition, hold in `guide/concepts.md`; rank in `domain/list/endorsement.rs`.

use std::collections::BTreeMap;

use serde::Serialize;
use time::OffsetDateTime;

use pilothouse_console::output::console::{Style, Tone};
use pilothouse_console::output::table::{Table, facts};
use pilothouse_console::output::text::instant;
use pilothouse_console::output::text::object;
use pilothouse_console::output::text::{ago, endorsement, known, listed, or_hyphen};
use pilothouse_console::output::view::View;
use pilothouse_domain::certificates::grace::CertificateStanding;
use pilothouse_domain::text::time_span;
use pilothouse_proto::admin::{ListRoutersResponse, RouterCertificate, RouterStatus};
use pilothouse_proto::router::Diagnosis;
use pilothouse_rpc::fleet::RouterState;

/// The routers, as `routers list -o json` prints them.
pub(crate) fn list_json(answer: &ListRoutersResponse) -> impl Serialize {
    object! {
        routers: answer.routers.iter().map(router_json).collect::<Vec<_>>(),
        unreachable: &answer.unreachable,
        view: View::of(answer),
    }
}

/// One router of a response, as `routers show -o json` prints it.
pub(crate) fn show_json(
    answer: &ListRoutersResponse,
    router: &RouterStatus,
    diagnosis: Option<Diagnosis>,
) -> impl Serialize {
    object! {
        #[serde(flatten)]
        router: router_json(router),
        #[serde(flatten)]
        diagnosis: diagnosis,
        view: View::of(answer),
    }
}

pub(crate) fn router_json(router: &RouterStatus) -> impl Serialize {
    object! {
        id: &router.id,
        registered: router.registered,
        banned: router.banned,
        version: known(&router.software_version),
        protocol: known(&router.protocol),
        held: known(&router.held),
        // An absent `applied` means that the router has applied the list that it holds.
        applied: known(router.applied.as_ref().unwrap_or(&router.held)),
        current: router.current,
        rank: known(&router.rank),
        signers: &router.signers,
        controllers: &router.controllers,
        watches: &router.watches,
        session_without_record: router.session_without_record,
        forget_after_ms: router.forget_after_ms,
        reached_controllers: &router.reached_controllers,
        last_heard_ms: router.last_heard_ms,
        silent_ms: router.silent_ms,
        silence_is_capped: router.silence_is_capped,
        source: known(&router.source),
        last_refusal: known(&router.last_refusal),
        labels: &router.labels,
        zone: known(&router.zone),
        registered_ms: known(&router.registered_ms),
        updated_ms: known(&router.updated_ms),
        certificate: &router.certificate,
        forwarding: Vec::from_iter(router.forwarding.iter().map(|forwarded| object! {
            service: &forwarded.service,
            address: &forwarded.address,
            health: &forwarded.health,
            verdict: known(&forwarded.verdict),
            connections: forwarded.connections,
        })),
        conditions: Vec::from_iter(router.conditions.iter().map(|condition| object! {
            code: &condition.code,
            severity: &condition.severity,
            message: known(&condition.message),
            hint: known(&condition.hint),
        })),
    }
}

fn tone(router: &RouterStatus) -> Tone {
    if matches!(RouterState::of(router), RouterState::Watching | RouterState::Departed) {
        Tone::Plain
    } else if router.controllers.is_empty() {
        Tone::Bad
    } else if !router.last_refusal.is_empty() || !router.current || !router.conditions.is_empty() {
        Tone::Doubtful
    } else {
        Tone::Plain
    }
}

const fn registered(router: &RouterStatus) -> &'static str {
    match (router.banned, router.registered) {
        (true, _) => "no (banned: `pilothouse routers unban ID` lifts it)",
        (false, true) if router.session_without_record => "only an earlier start of it",
        (false, true) => "yes",
        (false, false) => "no (connected, but not registered)",
    }
}

/// The time since a router's last message. A connected router has `last_heard_ms`, and a disconnected one has
/// `silent_ms`. With `silence_is_capped`, the last contact may have been earlier than `silent_ms` says.
fn last_heard(router: &RouterStatus) -> String {
    match router.silent_ms {
        Some(0) if router.silence_is_capped => "unknown".into(),
        Some(_) if router.silence_is_capped => format!("over {}", ago(router.silent_ms)),
        silent_ms => ago(router.last_heard_ms.or(silent_ms)),
    }
}

/// The version of the router's list, with a remark if the router is not current.
fn held(router: &RouterStatus) -> String {
    match (router.held.as_str(), router.current) {
        ("", _) => "-".into(),
        (held, true) => held.into(),
        (held, false) => match router.applied.as_deref().filter(|applied| *applied != held) {
            Some("") => format!("{held} (not applied)"),
            Some(applied) => format!("{held} (applied: {applied})"),
            None => format!("{held} (not current)"),
        },
    }
}

/// All columns of `routers list`, and with `wide` two more. With `is_partial`, other routers may need the column for
/// conditions.
pub(super) fn columns(routers: &[RouterStatus], wide: bool, is_partial: bool) -> Table {
    let mut table = table(routers);
    if is_partial || routers.iter().any(|router| !router.conditions.is_empty()) {
        table.column("CONDITIONS", routers.iter().map(condition_codes));
    }
    if wide {
        table.column("ENDORSED", routers.iter().map(|router| or_hyphen(known(&router.rank))));
        table.column("LABELS", routers.iter().map(|router| labels(&router.labels)));
    }
    table
}

/// Leaves out the columns for which a narrow terminal has no room.
pub(super) fn fitted(table: Table, style: Style) -> Table {
    let mut optional = vec!["SOURCE", "PROTOCOL", "VERSION"];
    if !table.is_filled("LAST REFUSAL") {
        optional.push("LAST REFUSAL");
    }
    if !table.is_filled("CONDITIONS") {
        optional.push("CONDITIONS");
    }
    table.fitted(style, &optional)
}

fn condition_codes(router: &RouterStatus) -> String {
    listed(&Vec::from_iter(
        router.conditions.iter().map(|condition| &condition.code),
    ))
}

/// The controllers with which the router has sessions, or else watches.
fn controllers(router: &RouterStatus) -> String {
    match RouterState::of(router) {
        RouterState::Watching => format!("{} (watching)", listed(&router.watches)),
        RouterState::Departed => "- (departed)".into(),
        _ => listed(&router.controllers),
    }
}

pub(super) fn labels(labels: &BTreeMap<String, String>) -> String {
    listed(&Vec::from_iter(
        labels.iter().map(|(key, value)| format!("{key}={value}")),
    ))
}

fn table(routers: &[RouterStatus]) -> Table {
    let mut table = Table::new(&[
        "ID",
        "VERSION",
        "PROTOCOL",
        "HELD LIST",
        "CONTROLLERS",
        "SOURCE",
        "LAST HEARD",
        "LAST REFUSAL",
    ]);
    for router in routers {
        let cells = vec![
            router.id.clone(),
            or_hyphen(known(&router.software_version)),
            or_hyphen(known(&router.protocol)),
            held(router),
            controllers(router),
            or_hyphen(known(&router.source)),
            last_heard(router),
            if router.banned {
                "banned".into()
            } else {
                or_hyphen(known(&router.last_refusal))
            },
        ];
        table.row(tone(router), cells);
    }
    table
}

/// Whether a router can connect with its certificate, and what to do if not.
fn certificate(known: &RouterCertificate) -> String {
    const ENROLL: &str = "give it a token: `pilothouse router enroll --again`";
    // A router may renew an expired certificate during a grace period. `last` is the end of the time in which it can
    // return, including that period.
    let [end, last] = [known.not_after_s, known.returns_until_s]
        .map(|at_s| OffsetDateTime::from_unix_timestamp(at_s.cast_signed()).map_or_else(|_| at_s.to_string(), instant));
    match known.state.parse() {
        Ok(CertificateStanding::Valid) => format!("valid until {end}"),
        Ok(CertificateStanding::Renewable) => {
            format!("lapsed (its end is {end}); the router renews it if it returns by {last}")
        }
        Ok(CertificateStanding::Expiring) => {
            format!("its end is {end}; start the router by {last}, or it cannot return")
        }
        Ok(CertificateStanding::Expired) => format!("expired at {end}; {ENROLL}"),
        Ok(CertificateStanding::Untrusted) => format!("its CA is no longer trusted; {ENROLL}"),
        _ => known.state.clone(),
    }
}

pub(crate) fn show(router: &RouterStatus, style: Style) -> String {
    let mut lines = vec![
        ("router", router.id.clone()),
        ("registered", registered(router).into()),
        ("version", or_hyphen(known(&router.software_version))),
        ("protocol", or_hyphen(known(&router.protocol))),
        ("held list", held(router)),
        (
            "endorsed",
            or_hyphen(known(&router.rank).map(|rank| endorsement(rank, &router.signers))),
        ),
        ("source of the list", or_hyphen(known(&router.source))),
        ("sessions on", controllers(router)),
        ("has reached", listed(&router.reached_controllers)),
        ("last heard", last_heard(router)),
        ("last refusal", or_hyphen(known(&router.last_refusal))),
        ("labels", labels(&router.labels)),
    ];
    lines.extend(
        router
            .forget_after_ms
            .map(|ms| ("forgotten after", format!("{} without a session", time_span(ms)))),
    );
    lines.extend(known(&router.zone).map(|zone| ("zone", zone.clone())));
    lines.extend(
        router
            .certificate
            .as_ref()
            .map(|known| ("certificate", certificate(known))),
    );
    for forwarded in &router.forwarding {
        let verdict = known(&forwarded.verdict)
            .map(|verdict| format!(", {verdict}"))
            .unwrap_or_default();
        let connections = pilothouse_domain::text::counted(forwarded.connections, "connection");
        lines.push((
            "forwards",
            format!(
                "{} to {}: {}, {connections}{verdict}",
                forwarded.service, forwarded.address, forwarded.health
            ),
        ));
    }
    let problems = router
        .conditions
        .iter()
        .map(|condition| format!("{} (hint: {})", condition.message, condition.hint));
    lines.extend(problems.map(|problem| ("problem", problem)));
    facts(style, &lines)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden::golden;
    use pilothouse_console::output::text::json;
    use pilothouse_proto::admin;

    fn answers() -> Vec<RouterStatus> {
        let live = RouterStatus {
            id: "edge-1".into(),
            software_version: "0.1.0".into(),
            protocol: 2,
            held: "1.7".into(),
            current: true,
            controllers: vec![1, 3],
            last_heard_ms: Some(420),
            labels: [("zone".to_owned(), "a".to_owned())].into(),
            registered_ms: 1_790_000_000_000,
            updated_ms: 1_790_000_000_500,
            source: "session".into(),
            reached_controllers: vec![1, 2, 3],
            last_refusal: String::new(),
            registered: true,
            banned: false,
            rank: "majority".into(),
            signers: vec![1, 2],
            ..Default::default()
        };
        let refusing = RouterStatus {
            id: "edge-2".into(),
            current: false,
            last_refusal: "empty".into(),
            ..live.clone()
        };
        let away = RouterStatus {
            id: "edge-3".into(),
            registered: true,
            ..RouterStatus::default()
        };
        let banned = RouterStatus {
            id: "edge-4".into(),
            banned: true,
            ..RouterStatus::default()
        };
        vec![live, refusing, away, banned]
    }

    #[test]
    fn formats_routers_for_people() {
        golden("routers.txt", &columns(&answers(), false, false).render(Style::PLAIN));
        golden("router.txt", &show(&answers()[0], Style::PLAIN));
    }

    #[test]
    fn formats_routers_as_json() {
        let view = admin::View {
            controller: 2,
            respondent: "without_leader".into(),
            leader_heard_ms: Some(9_000),
        };
        let answer = ListRoutersResponse {
            silence_known_ms: None,
            routers: answers(),
            more: false,
            unreachable: vec![2],
            view: Some(view),
        };
        golden("routers.json", &json(&list_json(&answer)));
    }
}
