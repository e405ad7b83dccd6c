//! Describes the differences between two views of the cluster in sentences. Pure functions.
//!
//! A `ClusterView` has the responses to one *poll* of the cluster. The interactive demo prints these sentences as its
//! events.

use super::view::{ClusterView, MemberView};
use pilothouse_proto::admin::RouterStatus;

/// Describes what changed from one view to the next, the most important changes first.
pub(crate) fn sentences(before: &ClusterView, after: &ClusterView) -> Vec<String> {
    let mut lines = Vec::new();
    leader(before, after, &mut lines);
    members(before, after, &mut lines);
    list(before, after, &mut lines);
    for (id, now) in &after.routers {
        router(id, before.routers.get(id), now, after, &mut lines);
    }
    let gone = before.routers.keys().filter(|id| !after.routers.contains_key(*id));
    lines.extend(gone.map(|id| format!("{id} was deleted from the registry")));
    lines
}

fn leader(before: &ClusterView, after: &ClusterView, lines: &mut Vec<String>) {
    match (before.leader, after.leader) {
        (was, is) if was == is => {}
        (_, Some(id)) => lines.push(format!("{} is the leader", after.name(id))),
        (_, None) => {
            lines.push("there is no leader: changes wait for an election, and routers keep their lists".to_owned())
        }
    }
}

fn members(before: &ClusterView, after: &ClusterView, lines: &mut Vec<String>) {
    for (id, now) in &after.members {
        let MemberView { name, voter, up, .. } = now;
        let role = if *voter { "voter" } else { "learner" };
        match before.members.get(id) {
            None => lines.push(format!("{name} joined the cluster (id {id}, {role})")),
            Some(was) if was.voter != *voter => lines.push(format!("{name} is now a {role}")),
            Some(was) if was.up && !up => lines.push(format!("{name} no longer responds")),
            Some(was) if !was.up && *up => lines.push(format!("{name} responds again")),
            Some(_) => {}
        }
    }
    let gone = before.members.iter().filter(|(id, _)| !after.members.contains_key(*id));
    lines.extend(gone.map(|(id, was)| format!("{} (id {id}) was removed, and its id is never used again", was.name)));
}

fn list(before: &ClusterView, after: &ClusterView, lines: &mut Vec<String>) {
    if let Some(list) = after.list.as_ref().filter(|_| before.list != after.list) {
        let names: Vec<&str> = after.members.values().map(|member| member.name.as_str()).collect();
        lines.push(format!("list {list} is committed: {}", names.join(", ")));
    }
    if before.tolerance != after.tolerance {
        lines.push(match after.tolerance {
            0 => "no change is accepted if one more controller fails".to_owned(),
            1 => "one controller may fail".to_owned(),
            n => format!("{n} controllers may fail"),
        });
    }
}

/// Describes the changes of one router. `was` is `None` if the previous view did not have the router.
fn router(id: &str, was: Option<&RouterStatus>, now: &RouterStatus, after: &ClusterView, lines: &mut Vec<String>) {
    let nothing = RouterStatus::default();
    let was = was.unwrap_or(&nothing);
    if now.registered && !was.registered {
        lines.push(format!("{id} is registered"));
    }
    if now.held != was.held && !now.held.is_empty() {
        lines.push(format!("{id} holds list {}", now.held));
    }
    if now.controllers != was.controllers {
        let names: Vec<String> = now.controllers.iter().map(|id| after.name(*id)).collect();
        lines.push(match names.as_slice() {
            [] => format!("{id} has no session: it keeps its list and tries to connect"),
            names => format!("{id} has sessions on {}", names.join(" and ")),
        });
    }
    if now.last_refusal != was.last_refusal && !now.last_refusal.is_empty() {
        lines.push(format!("{id} refused a list: {}", now.last_refusal));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(leader: Option<u64>, members: &[(u64, bool, bool)], list: &str) -> ClusterView {
        let member = |(id, voter, up): &(u64, bool, bool)| {
            (
                *id,
                MemberView {
                    name: format!("c{id}"),
                    voter: *voter,
                    up: *up,
                    version: String::new(),
                },
            )
        };
        ClusterView {
            leader,
            list: (!list.is_empty()).then(|| list.to_owned()),
            members: members.iter().map(member).collect(),
            ..ClusterView::default()
        }
    }

    fn with_router(mut view: ClusterView, held: &str, controllers: &[u64], refusal: &str) -> ClusterView {
        let router = RouterStatus {
            registered: true,
            held: held.to_owned(),
            controllers: controllers.to_vec(),
            last_refusal: refusal.to_owned(),
            ..RouterStatus::default()
        };
        view.routers.insert("r1".to_owned(), router);
        view
    }

    #[test]
    fn describes_each_change_exactly_once() {
        let two = || view(Some(1), &[(1, true, true), (2, true, true)], "1.1");
        let table: Vec<(ClusterView, ClusterView, &[&str])> = vec![
            (two(), two(), &[]),
            (
                two(),
                view(Some(2), &[(1, true, false), (2, true, true)], "1.1"),
                &["c2 is the leader", "c1 no longer responds"],
            ),
            (
                two(),
                view(None, &[(1, true, true), (2, true, true)], "1.1"),
                &["there is no leader"],
            ),
            (
                two(),
                view(Some(1), &[(1, true, true), (2, true, true), (3, false, true)], "1.9"),
                &[
                    "c3 joined the cluster (id 3, learner)",
                    "list 1.9 is committed: c1, c2, c3",
                ],
            ),
            (
                two(),
                view(Some(1), &[(1, true, true)], "1.1"),
                &["c2 (id 2) was removed"],
            ),
            (
                two(),
                with_router(two(), "1.1", &[1, 2], ""),
                &["r1 is registered", "r1 holds list 1.1", "r1 has sessions on c1 and c2"],
            ),
            (
                with_router(two(), "1.1", &[1], ""),
                with_router(two(), "1.1", &[], ""),
                &["r1 has no session"],
            ),
            (
                with_router(two(), "1.1", &[1], ""),
                with_router(two(), "1.1", &[1], "empty"),
                &["r1 refused a list: empty"],
            ),
            (with_router(two(), "1.1", &[1], ""), two(), &["r1 was deleted"]),
        ];
        for (before, after, expected) in table {
            let lines = sentences(&before, &after);
            assert_eq!(lines.len(), expected.len(), "{lines:?}");
            assert!(
                lines
                    .iter()
                    .zip(expected)
                    .all(|(lines, expected)| lines.starts_with(expected)),
                "{lines:?}"
            );
        }
    }

    #[test]
    fn a_followers_view_reports_only_the_killed_controller() {
        use pilothouse_proto::admin::{MemberStatus, StatusResponse};
        let view = |states: [&str; 3]| {
            let members = (1..).zip(states).map(|(id, state)| MemberStatus {
                id,
                name: format!("controller-{id}"),
                state: state.to_owned(),
                ..MemberStatus::default()
            });
            let status = StatusResponse {
                members: members.collect(),
                ..StatusResponse::default()
            };
            ClusterView::new(status, Vec::new())
        };
        let before = view(["up"; 3]);
        let after = view(["unreachable", "up", "unknown"]).completed_by(&before);
        assert_eq!(sentences(&before, &after), ["controller-1 no longer responds"]);
    }
}
