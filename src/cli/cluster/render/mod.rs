//! Output of `cluster status`, `cluster members` and membership changes. The JSON field names are stable.
//!
//! In the responses of a controller, 0 or an empty text often stands for an unknown or absent value. `known` turns such
//! a value into `None`, and `object!` builds a value that serializes with the given fields.

pub(crate) mod services;

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use pilothouse_console::output::console::{Style, Tone};
use pilothouse_console::output::table::{Table, facts, fold};
use pilothouse_console::output::text::object;
use pilothouse_console::output::text::{ago, known, listed, or_hyphen};
use pilothouse_console::output::view::View;
use pilothouse_domain::controller_list::ListVersion;
use pilothouse_domain::ids::{ClusterId, ControllerId};
use pilothouse_domain::invitation::promoted;
use pilothouse_domain::transfer::Transfer;
use pilothouse_proto::admin::{self, MemberStatus, StatusResponse};
use pilothouse_rpc::convert::status::MemberState;
use pilothouse_rpc::problems::label;
use pilothouse_rpc::problems::majority;

/// The cluster, as `cluster status -o json` prints it.
pub(crate) fn status_json(answer: &StatusResponse) -> impl Serialize {
    object! {
        leader: known(&answer.leader),
        cluster_id: ClusterId::from_slice(&answer.cluster_id),
        epoch: answer.epoch,
        list_version: ListVersion::from_wire(answer.epoch, answer.list_index).map(|version| version.to_string()),
        voters: voters(answer),
        voter_sets: answer.voter_sets.iter().map(|set| &set.ids).collect::<Vec<_>>(),
        failure_tolerance: answer.failure_tolerance,
        term: answer.term,
        committed_index: answer.committed_index,
        feature_level: answer.feature_level,
        routers: answer.routers,
        routers_ahead: answer.routers_ahead,
        answered_by: answer.answered_by,
        view: View::of(answer),
        next_id: known(&answer.next_id),
        members: member_list(answer),
        service_states: services::summaries_json(answer),
    }
}

/// The members, as `cluster members -o json` prints them.
pub(crate) fn members_json(answer: &StatusResponse) -> impl Serialize {
    object! { next_id: known(&answer.next_id), view: View::of(answer), members: member_list(answer) }
}

fn member_list(answer: &StatusResponse) -> impl Serialize {
    let members = by_id(answer).into_iter().map(|member| {
        let (applied, lag) = progress(member);
        object! {
            id: member.id,
            name: &member.name,
            role: &member.role,
            leader: member.id == answer.leader,
            state: &member.state,
            version: known(&member.software_version),
            applied_index: applied,
            // Absent instead of null while the member does not respond.
            #[serde(flatten)]
            lag: lag.map(|entries| object! { lag_entries: entries }),
            last_contact_ms: member.last_contact_ms,
            sessions: member.sessions,
            transfer: member.transfer.map(|transfer| object! {
                received_bytes: transfer.received_bytes,
                total_bytes: transfer.total_bytes,
                bytes_per_second: transfer.bytes_per_second,
            }),
            peer: &member.peer,
            router: &member.router,
            admin: &member.admin,
            #[serde(flatten)]
            zone: known(&member.zone).map(|zone| object! { zone: zone }),
            #[serde(flatten)]
            drained: member.drained.then_some(object! { drained: true }),
            #[serde(flatten)]
            services: known(&member.services).map(|services| {
                object! { services: services.iter().map(|service| (&service.name, &service.addresses)).collect::<BTreeMap<_, _>>() }
            }),
        }
    });
    members.collect::<Vec<_>>()
}

fn by_id(answer: &StatusResponse) -> Vec<&MemberStatus> {
    let mut members: Vec<_> = answer.members.iter().collect();
    members.sort_by_key(|member| member.id);
    members
}

/// Ids of all voters; during a change, those of both voter sets.
fn voters(answer: &StatusResponse) -> BTreeSet<u64> {
    answer
        .voter_sets
        .iter()
        .flat_map(|set| set.ids.iter().copied())
        .collect()
}

/// Why the cluster accepts no writes, as in `only 1 of 3 voters is up`.
pub(crate) fn write_blocker(answer: &StatusResponse) -> String {
    majority::cause(answer)
}

/// The last log index that a member applied, and the number of entries that it is behind; `None` if unknown.
fn progress(member: &MemberStatus) -> (Option<u64>, Option<u64>) {
    // A member that rejects the responding controller is up, but reports nothing.
    let refuses = MemberState::of(member) == MemberState::Unknown && member.applied_index == 0;
    if refuses || MemberState::of(member).is_silent() {
        // The log keeps growing while the member does not respond, so any lag would be outdated.
        let last_known = Some(member.applied_index).filter(|index| *index > 0);
        return (last_known, None);
    }
    (Some(member.applied_index), Some(member.lag_entries))
}

fn state(member: &MemberStatus) -> String {
    format!("{}{}", member.state, if member.drained { ", drained" } else { "" })
}

fn tone(member: &MemberStatus) -> Tone {
    match MemberState::of(member) {
        MemberState::Down | MemberState::Unreachable => Tone::Bad,
        MemberState::Up if !member.drained => Tone::Plain,
        _ => Tone::Doubtful,
    }
}

pub(crate) fn status(answer: &StatusResponse, style: Style) -> String {
    status_without(answer, style, &["APPLIED", "LAST CONTACT", "VERSION", "LAG"])
}

/// The status as text. The `optional` columns are dropped if the terminal is too narrow for them.
pub(super) fn status_without(answer: &StatusResponse, style: Style, optional: &[&str]) -> String {
    let voters = voters(answer);
    let members = by_id(answer);
    let name_of = |id: u64| match members.iter().find(|member| member.id == id) {
        Some(member) => label(member),
        None => "?".to_owned(),
    };
    let leader = match answer.leader {
        0 => "none".to_owned(),
        id => format!("{id} ({}), term {}", name_of(id), answer.term),
    };
    let shown_voters = match answer.voter_sets.as_slice() {
        [before, after] => format!("{} -> {} (change in progress)", listed(&before.ids), listed(&after.ids)),
        _ => listed(&voters.iter().collect::<Vec<_>>()),
    };
    let answered_by = match answer.answered_by {
        0 => "a controller without an id".to_owned(),
        id => format!("{id} ({})", name_of(id)),
    };
    // A router is ahead if it holds a newer list than the cluster, and so refuses the cluster's list.
    let routers = match answer.routers_ahead {
        0 => answer.routers.to_string(),
        ahead => format!(
            "{} (the list is refused by {ahead}, see `pilothouse events`)",
            answer.routers
        ),
    };
    let id = ClusterId::from_slice(&answer.cluster_id);
    let list = ListVersion::from_wire(answer.epoch, answer.list_index);
    let mut text = services::summaries(&answer.services, style);
    if !text.is_empty() {
        text.push('\n');
    }
    text += &facts(
        style,
        &[
            (
                "cluster",
                id.map_or_else(|| "not formed yet".into(), |id| id.to_string()),
            ),
            ("epoch", answer.epoch.to_string()),
            (
                "list version",
                list.map_or_else(|| "unknown".into(), |version| version.to_string()),
            ),
            ("leader", leader),
            ("voters", shown_voters),
            ("failure tolerance", tolerance(answer)),
            ("routers", routers),
            ("feature level", answer.feature_level.to_string()),
            ("answered by", answered_by),
            ("next free id", or_hyphen(known(&answer.next_id))),
        ],
    );
    if members.is_empty() {
        return text;
    }
    text.push('\n');
    let table = status_table(&members, answer.leader).fitted(style, optional);
    text += &table.render(style);
    text += &transfers(&members);
    text += &moves(&members, style);
    if let Some(why) = unpromoted(answer) {
        text += &format!("\n{}\n", fold(style, "", &why));
    }
    text
}

/// Says why an invited controller is still a learner, if the reason is the number of voters.
fn unpromoted(answer: &StatusResponse) -> Option<String> {
    let waiting = Vec::from_iter(answer.members.iter().filter(|member| member.awaits_promotion));
    match waiting[..] {
        [only] => why_no_vote(only.id, answer),
        _ => None,
    }
}

/// Says why this invited controller is not promoted alone. It is `None` if the cluster would promote it.
pub(super) fn why_no_vote(learner: u64, answer: &StatusResponse) -> Option<String> {
    let id = ControllerId::new(learner)?;
    let count = voters(answer).len();
    if !promoted(count, &[id]).is_empty() {
        return None;
    }
    Some(format!(
        "controller {id} stays a learner until another invited controller has joined too, or a voter leaves: {} voters \
         tolerate no more failures than {count}; a learner serves routers, but does not vote",
        count + 1
    ))
}

fn status_table(members: &[&MemberStatus], leader: u64) -> Table {
    let mut table = Table::new(&[
        "ID",
        "NAME",
        "ROLE",
        "LEADER",
        "STATE",
        "VERSION",
        "APPLIED",
        "LAG",
        "SESSIONS",
        "LAST CONTACT",
    ]);
    for member in members {
        let leads = member.id == leader;
        let (applied, lag) = progress(member);
        let cells = vec![
            member.id.to_string(),
            member.name.clone(),
            member.role.clone(),
            if leads { "yes" } else { "-" }.into(),
            state(member),
            or_hyphen(known(&member.software_version)),
            or_hyphen(applied),
            or_hyphen(lag),
            member.sessions.to_string(),
            if leads { "-".into() } else { ago(member.last_contact_ms) },
        ];
        table.row(tone(member), cells);
    }
    table
}

/// The failure tolerance in words. A reported 0 may also mean that the responding controller does not know it.
fn tolerance(answer: &StatusResponse) -> String {
    let view = View::of(answer);
    match answer.failure_tolerance {
        0 if voters(answer).is_empty() => "0".to_owned(),
        0 if view.is_outside() => "unknown to this controller".to_owned(),
        0 if answer.leader == 0 => format!("0 (no leader, {}; routers keep their lists)", write_blocker(answer)),
        0 if !view.current => "unknown: the leader did not respond".to_owned(),
        0 => "0 (the next failure of a voter can stop all changes)".to_owned(),
        1 => "1 (the cluster survives the failure of one voter)".to_owned(),
        many => format!("{many} (the cluster survives the failure of {many} voters)"),
    }
}

/// One line for each member whose name in the table is no longer its address.
fn moves(members: &[&MemberStatus], style: Style) -> String {
    let mut lines = String::new();
    for member in members.iter().filter(|member| label(member) != member.name) {
        lines += &fold(style, "", &format!("controller {} is {}", member.id, label(member)));
        lines.push('\n');
    }
    if lines.is_empty() { lines } else { format!("\n{lines}") }
}

/// One line for each member that is receiving a snapshot.
fn transfers(members: &[&MemberStatus]) -> String {
    let mut lines = String::new();
    for member in members {
        let Some(sent) = member.transfer else { continue };
        let transfer = Transfer {
            received_bytes: sent.received_bytes,
            total_bytes: sent.total_bytes,
            bytes_per_second: sent.bytes_per_second,
        };
        lines += &format!("controller {} {transfer}\n", member.id);
    }
    if lines.is_empty() { lines } else { format!("\n{lines}") }
}

pub(crate) fn members(answer: &StatusResponse, style: Style) -> String {
    members_without(answer, style, &["SERVICES", "ADMIN", "ROUTER"])
}

/// The members and their addresses as a table. The `optional` columns are dropped if the terminal is too narrow for
/// them.
pub(super) fn members_without(answer: &StatusResponse, style: Style, optional: &[&str]) -> String {
    let mut table = Table::new(&["ID", "NAME", "ROLE", "STATE", "PEER", "ROUTER", "ADMIN"]);
    for member in by_id(answer) {
        let cells = vec![
            member.id.to_string(),
            member.name.clone(),
            member.role.clone(),
            state(member),
            listed(&member.peer),
            listed(&member.router),
            listed(&member.admin),
        ];
        table.row(tone(member), cells);
    }
    if answer.members.iter().any(|member| !member.zone.is_empty()) {
        table.column(
            "ZONE",
            by_id(answer).iter().map(|member| or_hyphen(known(&member.zone))),
        );
    }
    if answer.members.iter().any(|member| !member.services.is_empty()) {
        table.column("SERVICES", by_id(answer).into_iter().map(services_cell));
    }
    let next = known(&answer.next_id).map_or_else(String::new, |id| format!("\nnext free id: {id}\n"));
    table.fitted(style, optional).render(style) + &next
}

fn services_cell(member: &MemberStatus) -> String {
    let services: Vec<_> = member
        .services
        .iter()
        .map(|service| format!("{}={}", service.name, service.addresses.join(",")))
        .collect();
    listed(&services)
}

/// A completed membership change, as `cluster add -o json` and the other changes print it.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct MembershipChange {
    /// `add`, `promote`, `demote`, `remove` or `readdress`.
    pub change: &'static str,
    pub member: u64,
    /// Learners that were promoted together with `member`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<u64>,
    /// Number of voters that may fail after the change.
    pub failure_tolerance: u32,
}

pub(crate) fn changed(changed: &MembershipChange) -> String {
    let member = changed.member;
    let what = match changed.change {
        "add" => format!(
            "controller {member} was added as a learner; `pilothouse cluster promote {member}` makes it a voter"
        ),
        "promote" if !changed.others.is_empty() => {
            let others: String = changed.others.iter().map(|id| format!(", {id}")).collect();
            format!("controllers {member}{others} are now voters")
        }
        "promote" => format!("controller {member} is now a voter"),
        "demote" => format!("controller {member} is now a learner"),
        "remove" => format!("controller {member} was removed; its id is never used again"),
        _ => format!("the addresses of controller {member} were changed"),
    };
    let next = if changed.change == "remove" {
        "stop its process; remove it from endpoints and seeds\n"
    } else {
        ""
    };
    format!("{what}\nfailure tolerance: {}\n{next}", changed.failure_tolerance)
}

/// The steps of a change, and its effect.
pub(crate) fn plan(plan: &admin::ChangePlan) -> String {
    let steps: String = plan.steps.iter().map(|step| format!("  {step}\n")).collect();
    let warning = known(&plan.warning)
        .map(|text| format!("warning: {text}\n"))
        .unwrap_or_default();
    format!(
        "{steps}{warning}failure tolerance: {} now, {} afterwards\n",
        plan.failure_tolerance_before, plan.failure_tolerance_after
    )
}

#[cfg(test)]
mod tests;
