//! Finds links that are too slow for the configured timing, and members that run with another timing.

use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::timing::Timing;
use pilothouse_ops::events::Finding;
use pilothouse_raft::Node;
use pilothouse_raft::links::RoundTrip;

pub(super) fn look(node: &Node) -> Vec<Finding> {
    let is_member = |id: ControllerId| {
        node.read(|state| {
            state
                .membership
                .as_ref()
                .is_some_and(|applied| applied.membership.member(id).is_some())
        })
    };
    let (own, links) = (node.settings().timing().announced(), node.links());
    let mut found = judge(own, &links.round_trips(), &links.timings());
    found.retain(|finding| match finding {
        Finding::LinkSlow { controller, .. } | Finding::TimingDiffers { controller, .. } => is_member(*controller),
        _ => true,
    });
    found
}

fn judge(own: Timing, round_trips: &[RoundTrip], timings: &[(ControllerId, Timing)]) -> Vec<Finding> {
    let allowed_ms = own.round_trip_ms_max();
    let slow = round_trips
        .iter()
        .filter(|link| link.typical_ms > allowed_ms)
        .map(|link| Finding::LinkSlow {
            controller: link.member,
            round_trip_ms: link.typical_ms,
            allowed_ms,
        });
    let differ = timings
        .iter()
        .filter(|(_, theirs)| *theirs != own)
        .map(|(controller, theirs)| Finding::TimingDiffers {
            controller: *controller,
            theirs: theirs.to_string(),
            own: own.to_string(),
        });
    slow.chain(differ).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_domain::timing::Profile;

    #[test]
    fn names_slow_links_and_members_with_other_times() {
        let id = |id| ControllerId::new(id).unwrap();
        let (local, far) = (Profile::Local.timing(), Profile::Far.timing());
        let links = [(2, 50), (3, 130)].map(|(member, typical_ms)| RoundTrip {
            member: id(member),
            typical_ms,
        });
        let found = judge(local, &links, &[(id(2), local), (id(3), far)]);
        let slow = Finding::LinkSlow {
            controller: id(3),
            round_trip_ms: 130,
            allowed_ms: 50,
        };
        let (theirs, own) = (far.to_string(), local.to_string());
        assert_eq!(
            found,
            [
                slow,
                Finding::TimingDiffers {
                    controller: id(3),
                    theirs,
                    own
                }
            ]
        );
        assert_eq!(judge(far, &links, &[]), []);
    }
}
