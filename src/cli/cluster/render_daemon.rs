//! What single daemons report about themselves: the output of `status` and of `cluster status --all`.
//!
//! A router's report is its `AgentStatus` as JSON, with its conditions added. Each server of a forwarder has three
//! states:
//!
//! - `standing` is what the list says: `serving`, `drained`, or that the server is no longer listed.
//! - `verdict` is what the controllers' health checks say: passing or failing.
//! - `health` is what the forwarder has observed. A mute server accepts connections, but sends nothing.
//!
//! Terms: condition in `guide/concepts.md`.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::events::render::rfc3339;
use pilothouse_balancer_rules::forwarding::Health;
use pilothouse_balancer_rules::judgement::{
    Drain, MajorityResult, ServerFacts, ServerState, ServiceHealth, ServiceState, judge,
};
use pilothouse_balancer_rules::verdicts::Verdict;
use pilothouse_console::output::console::{Style, Tone};
use pilothouse_console::output::table::{Table, facts};
use pilothouse_console::output::text::{known, listed, or_hyphen};
use pilothouse_domain::text::{counted, is_unprintable};
use pilothouse_proto::admin::Inspection;
use pilothouse_rpc::convert::verdicts;

/// Shown for a router without outputs. A router that was restarted without its `--forward` flag would otherwise look
/// healthy.
const NO_OUTPUT: &str = "none; --forward is not saved, so give it at every start, or put the forwarder into a file";

/// An address or member, with its response or the reason why there is none.
pub(crate) type InspectionResult = (String, Result<Inspection, String>);

/// A controller's report about itself.
pub(crate) fn controller(own: &Inspection, style: Style) -> String {
    let expires = own
        .certificates
        .iter()
        .map(|certificate| certificate.not_after_s.unsigned_abs().saturating_mul(1_000))
        .min();
    let unready = own.readiness.iter().filter_map(|check| known(&check.failure).cloned());
    let conditions = own
        .conditions
        .iter()
        .map(|condition| format!("{} (hint: {})", condition.message, condition.hint));
    let lines = vec![
        (
            "controller",
            format!(
                "{} (id {}), version {}",
                own.name,
                or_hyphen(known(&own.id)),
                own.software_version
            ),
        ),
        ("cluster", or_hyphen(known(&own.cluster))),
        ("is", own.summary.clone()),
        ("log", format!("term {}, applied up to {}", own.term, own.applied_index)),
        (
            "certificates",
            expires.map_or_else(
                || "none (plain text)".to_owned(),
                |at| format!("valid until {}", rfc3339(at)),
            ),
        ),
        ("log level", own.log_filter.clone()),
    ];
    with_problems(style, lines, unready.chain(conditions).collect())
}

/// A router's report about itself, as text. `own` is the status from its HTTP API, with its `conditions` added.
pub(crate) fn router(own: &Value, style: Style) -> String {
    let primaries = passing_primaries(own);
    let sessions: Vec<_> = items(own, "sessions")
        .map(|session| {
            format!(
                "{} ({})",
                text_or_hyphen(&session["endpoint"]),
                text_or_hyphen(&session["state"])
            )
        })
        .collect();
    let registered = if own["registered"] == true {
        "yes"
    } else {
        "no, as far as it knows"
    };
    let mut lines = vec![
        (
            "router",
            format!(
                "{}, version {}",
                text_or_hyphen(&own["router"]),
                text_or_hyphen(&own["software_version"])
            ),
        ),
        ("cluster", text_or_hyphen(&own["cluster"])),
        (
            "list",
            format!(
                "{} (source: {})",
                text_or_hyphen(&own["held"]["version_text"]),
                text_or_hyphen(&own["source"])
            ),
        ),
        ("sessions", listed(&sessions)),
        ("registered", registered.to_owned()),
    ];
    lines.extend(items(own, "outputs").flat_map(|output| output_lines(output, &primaries)));
    if own["outputs"].as_array().is_some_and(Vec::is_empty) {
        lines.push(("output", NO_OUTPUT.to_owned()));
    }
    with_problems(style, lines, router_problems(own))
}

/// The primary of one service may be a server of another service too, where it rightly fails a check for replicas. So
/// each forwarder is judged with the passing primaries of all forwarders.
fn passing_primaries(router: &Value) -> Vec<&Value> {
    items(router, "outputs")
        .flat_map(servers)
        .filter(|server| server["primary"] == true && verdict(server) == Some(Verdict::Passing))
        .map(|server| &server["address"])
        .collect()
}

pub(crate) fn router_problems(router: &Value) -> Vec<String> {
    let primaries = &passing_primaries(router);
    let mut problems = Vec::new();
    for condition in items(router, "conditions") {
        let message = text_or_hyphen(&condition["message"]);
        problems.push(format!("{message} (hint: {})", text_or_hyphen(&condition["hint"])));
    }
    problems.extend(items(router, "outputs").filter_map(|output| without_address(output, primaries)));
    if lacks_session(router) {
        for (at, why) in router["failures"].as_object().into_iter().flatten() {
            problems.push(format!("{at}, last attempt: {}", text_or_hyphen(why)));
        }
    }
    problems
}

/// The items of an array in a JSON object; none if it lacks that array.
fn items<'a>(object: &'a Value, name: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    object[name].as_array().into_iter().flatten()
}

fn text_or_hyphen(value: &Value) -> String {
    value.as_str().unwrap_or("-").to_owned()
}

/// One line for an output of a router, and one for each address of a forwarder.
fn output_lines(own: &Value, primaries: &[&Value]) -> Vec<(&'static str, String)> {
    let text = |value: &Value| value.as_str().unwrap_or("none").replace(is_unprintable, " ");
    let name = format!("{} {}", text(&own["output"]), text(&own["target"]));
    let failing = if own["error"].is_null() { "" } else { ", failing" };
    let mut lines = vec![(
        "output",
        format!("{}: applied {}{failing}", name.trim_end(), text(&own["applied"])),
    )];
    let servers = servers(own);
    let has_primary = servers.iter().any(|server| server["primary"] == true);
    let passing = servers
        .iter()
        .filter(|server| server["standing"] == "serving" && verdict(server) == Some(Verdict::Passing))
        .count();
    for (server, state) in servers.iter().zip(judgement(servers, primaries).servers) {
        let zone = server["zone"]
            .as_str()
            .map(|zone| format!(" in {zone}"))
            .unwrap_or_default();
        // A `fallback` is the primary of another service, which this service uses only if no replica works.
        let word = match state {
            // Routers do not learn whether the others are healthy.
            _ if has_primary && server["primary"] != true => "not the primary".to_owned(),
            _ if server["standing"] != "serving" => text(&server["standing"]),
            ServerState::Working if !has_primary && passing == 1 && primaries.contains(&&server["address"]) => {
                "fallback".to_owned()
            }
            ServerState::Working => "serving".to_owned(),
            ServerState::Standby => "fallback".to_owned(),
            _ => <&str>::from(state).to_owned(),
        };
        let role = if server["primary"] == true { ", primary" } else { "" };
        let connections = counted(&server["connections"], "connection");
        let place = format!(
            "{} (controller {}{zone})",
            text(&server["address"]),
            server["controller"]
        );
        let mut line = format!("  {place}: {word}{role}, {connections}");
        if !server["resolution"].is_null() {
            line += &format!("; {}", text(&server["resolution"]));
        }
        lines.push(("", line));
    }
    lines
}

fn servers(output: &Value) -> &[Value] {
    output["addresses"].as_array().map_or(&[], Vec::as_slice)
}

/// Judges a forwarder by what its router knows. `primaries` are the addresses of the passing primaries of all its
/// forwarders.
fn judgement(servers: &[Value], primaries: &[&Value]) -> ServiceHealth {
    let facts: Vec<_> = servers.iter().map(|server| server_facts(server, primaries)).collect();
    judge(&facts, facts.iter().any(|server| server.is_primary))
}

fn verdict(server: &Value) -> Option<Verdict> {
    server["verdict"].as_str().and_then(verdicts::named)
}

fn server_facts(server: &Value, primaries: &[&Value]) -> ServerFacts {
    let is_primary_elsewhere = server["primary"] != true && primaries.contains(&&server["address"]);
    let health = server["health"].as_str().and_then(|health| health.parse().ok());
    ServerFacts {
        // The router does not know why a check fails. The primary of another service is assumed to respond with a bad
        // status, and any other server not to respond.
        checked: match verdict(server) {
            None => None,
            Some(Verdict::Passing) => Some(MajorityResult::Passes),
            Some(_) if is_primary_elsewhere => Some(MajorityResult::BadStatus),
            Some(_) => Some(MajorityResult::NoResponse),
        },
        drain: match server["standing"].as_str() {
            Some("serving") => None,
            Some("drained") => Some(Drain::Host),
            _ => Some(Drain::Address),
        },
        is_primary: server["primary"] == true,
        is_primary_elsewhere,
        up: (health == Some(Health::Up)).into(),
        mute: (health == Some(Health::Mute)).into(),
        down: (health == Some(Health::Down)).into(),
        ..ServerFacts::default()
    }
}

/// The problem of a forwarder whose service is down. Routers raise no condition for it, because each of them would then
/// send an alert.
fn without_address(output: &Value, primaries: &[&Value]) -> Option<String> {
    let target = output["target"].as_str()?;
    let judgement = judgement(servers(output), primaries);
    let is_mute = judgement.serving == 0 && judgement.servers.contains(&ServerState::Mute);
    let is_down = is_mute || judgement.state == ServiceState::Down;
    is_down.then(|| format!("{target} has no working address (hint: see `pilothouse cluster services`)"))
}

/// An open session is not usable if its endpoint is in `failures`.
pub(crate) fn usable_sessions(router: &Value) -> usize {
    items(router, "sessions")
        .filter(|session| session["state"] != "connecting")
        .filter(|session| router["failures"][session["endpoint"].as_str().unwrap_or_default()].is_null())
        .count()
}

/// Whether the router wants more usable sessions than it has, and its list has enough controllers for another. Its
/// failed attempts to connect matter only then.
fn lacks_session(router: &Value) -> bool {
    let open = usable_sessions(router);
    let listed = router["held"]["controllers"].as_array().map_or(usize::MAX, Vec::len);
    open < listed
        && router["sessions_wanted"]
            .as_u64()
            .is_none_or(|wanted| (open as u64) < wanted)
}

fn with_problems(style: Style, mut lines: Vec<(&str, String)>, problems: Vec<String>) -> String {
    if problems.is_empty() {
        lines.push(("problems", "none".to_owned()));
    }
    lines.extend(
        problems
            .into_iter()
            .map(|problem| ("problem", problem.replace(is_unprintable, " "))),
    );
    facts(style, &lines)
}

/// What the controllers that responded do not agree on.
pub(crate) fn disagreements(asked: &[InspectionResult]) -> Vec<&'static str> {
    let topics = [
        ("cluster", differ_in(asked, |own| own.cluster.clone())),
        ("leader", differ_in(asked, |own| own.leader.to_string())),
        ("list", differ_in(asked, |own| own.list.clone())),
    ];
    topics
        .into_iter()
        .filter(|(_, differ)| *differ)
        .map(|(topic, _)| topic)
        .collect()
}

fn differ_in(asked: &[InspectionResult], field: fn(&Inspection) -> String) -> bool {
    let responses = asked.iter().filter_map(|(_, response)| response.as_ref().ok());
    let values: BTreeSet<_> = responses.map(field).collect();
    values.len() > 1
}

/// The table of `cluster status --all`, followed by a line for each controller that gave no report.
pub(crate) fn views(asked: &[InspectionResult], style: Style) -> String {
    let mut table = Table::new(&["ASKED", "ID", "CLUSTER", "LEADER", "TERM", "APPLIED", "LIST"]);
    let mut silent = String::new();
    for (whom, own) in asked {
        match own {
            Ok(own) => {
                let [id, leader, term, applied] =
                    [own.id, own.leader, own.term, own.applied_index].map(|number| or_hyphen(known(&number)));
                table.row(
                    Tone::Plain,
                    vec![
                        whom.clone(),
                        id,
                        or_hyphen(own.cluster.get(..8)),
                        leader,
                        term,
                        applied,
                        or_hyphen(known(&own.list)),
                    ],
                );
            }
            Err(why) => silent += &format!("{whom}: {why}\n"),
        }
    }
    table.render(style) + &silent
}
