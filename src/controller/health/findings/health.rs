//! Finds members that do not respond, or lag far behind, as their leader sees them.
//!
//! The leader that has reported a member watches it until the condition ends, even if it no longer leads; then it asks
//! the member itself. So a transfer of leadership neither ends an alert nor repeats one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Patience;
use crate::cluster::leader::LIVE_WITHIN;
use crate::cluster::member_reports::{GATHER_WITHIN, members};
use crate::cluster::serving::{Serving, Stage};
use crate::events::store::member_of;
use crate::transport::peers;
use crate::transport::peers::count_request;
use pilothouse_domain::debounce::{Debounce, DebounceDelays};
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::membership::Role;
use pilothouse_domain::membership_change::CAUGHT_UP_LAG_ENTRIES_MAX;
use pilothouse_ops::events::{Event, EventRecord, Severity};
use pilothouse_ops::join_all;
use pilothouse_raft::{Node, Status};

/// The health of a member at one check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct HealthSample {
    up: bool,
    /// The member is a voter, and outages have used up the cluster's failure tolerance: one more failure would stop all
    /// changes. This counts only while the member is not `up`.
    urgent: bool,
    /// The member lacks many log entries, or is receiving a snapshot.
    behind: bool,
    /// The member is receiving a snapshot.
    receives: bool,
}

/// What the checks so far have shown about one member.
#[derive(Debug, Default)]
struct MemberDebounces {
    down: Debounce,
    /// As in the last sample in which the member was down.
    urgent: bool,
    behind: Debounce,
    /// As in the last sample in which the member was up, but behind.
    receives: bool,
}

impl MemberDebounces {
    fn look(&mut self, health: HealthSample, now: Duration, patience: &Patience) {
        let down_delays = DebounceDelays {
            begins_after: patience.member_down,
            ends_after: patience.steady,
        };
        self.down.look(!health.up, now, down_delays);
        let behind_delays = DebounceDelays {
            begins_after: patience.member_behind,
            ends_after: patience.steady,
        };
        self.behind.look(health.up && health.behind, now, behind_delays);
        // While a member recovers, it is reported as it was.
        if !health.up {
            self.urgent = health.urgent;
        } else if health.behind {
            self.receives = health.receives;
        }
    }

    fn finding(&self, controller: ControllerId) -> Option<Event> {
        if self.down.lasts() {
            return Some(Event::MemberDown {
                controller,
                urgent: self.urgent,
            });
        }
        self.behind.lasts().then_some(Event::MemberBehind {
            controller,
            receives: self.receives,
        })
    }
}

/// The members that this controller watches.
#[derive(Debug)]
pub(super) struct WatchedMembers(BTreeMap<ControllerId, MemberDebounces>);

impl WatchedMembers {
    /// Resumes the conditions that this controller had reported before it restarted; they may have ended meanwhile.
    pub(super) fn resuming(reported: &[EventRecord]) -> Self {
        let mut members = BTreeMap::new();
        for record in reported {
            let Some((id, is_down)) = member_of(record) else {
                continue;
            };
            let mut watched = MemberDebounces {
                urgent: record.severity == Severity::Error,
                ..MemberDebounces::default()
            };
            if is_down {
                watched.down = Debounce::lasting();
            } else {
                watched.behind = Debounce::lasting();
            }
            members.insert(id, watched);
        }
        Self(members)
    }

    pub(super) async fn look(&mut self, serving: &Serving, now: Duration, patience: &Patience) -> Vec<Event> {
        let node = serving.node();
        let raft = node.status();
        // `serving.leader()` names no leader once this leader is cut off from its majority. It then cannot tell which
        // of the others are down, so its findings stay as they are.
        if raft.leads() && serving.leader().leader.is_none() {
            return self.findings();
        }
        let seen = if raft.leads() {
            see_members(node, &raft)
        } else {
            // A controller that does not lead watches only the members that it has reported.
            self.0.retain(|id, watched| watched.finding(*id).is_some());
            ask_after(node, &self.0).await
        };
        // Until it has caught up, a controller does not know the current members.
        if serving.stage() > Stage::CatchingUp {
            let members = node.read(members);
            self.0.retain(|id, _| members.contains(id));
        }
        for (id, health) in seen {
            self.0.entry(id).or_default().look(health, now, patience);
        }
        self.findings()
    }

    fn findings(&self) -> Vec<Event> {
        self.0.iter().filter_map(|(id, watched)| watched.finding(*id)).collect()
    }
}

/// The other members, as this leader sees them. A member whose messages are rejected, as when it runs on an older copy
/// of its data, counts as up, because `members.rs` reports it.
fn see_members(node: &Node, raft: &Status) -> Vec<(ControllerId, HealthSample)> {
    let kept_out: BTreeSet<_> = node
        .rejected_members()
        .into_iter()
        .map(|member| member.controller)
        .collect();
    let live: BTreeSet<_> = raft.live(LIVE_WITHIN).collect();
    let health = |id: ControllerId, urgent| {
        let receives = node.links().transfers().to(id).is_some();
        let lags = raft.lag_entries(id).is_some_and(|lag| lag > CAUGHT_UP_LAG_ENTRIES_MAX);
        let up = live.contains(&id) || kept_out.contains(&id);
        HealthSample {
            up,
            urgent,
            behind: receives || lags,
            receives,
        }
    };
    node.read(|state| {
        let Some(membership) = state.membership.as_ref().map(|applied| &applied.membership) else {
            return Vec::new();
        };
        let ids = membership.members().map(|member| member.id).collect();
        let urgent = membership.failure_tolerance(&live) == 0 && membership.failure_tolerance(&ids) > 0;
        let others = ids.into_iter().filter(|id| Some(*id) != raft.id);
        others
            .map(|id| (id, health(id, urgent && membership.role(id) == Role::Voter)))
            .collect()
    })
}

/// Asks the `members` themselves how they are. A controller that does not lead has no other way to know.
async fn ask_after(
    node: &Node,
    members: &BTreeMap<ControllerId, MemberDebounces>,
) -> Vec<(ControllerId, HealthSample)> {
    let own_applied = node.status().applied.map_or(0, |applied| applied.index);
    join_all(members.iter().map(|(&id, watched)| async move {
        let answer = peers::sessions(node, id, count_request(), GATHER_WITHIN).await;
        let applied = answer.as_ref().map_or(0, |answer| answer.applied_index);
        let behind = own_applied.saturating_sub(applied) > CAUGHT_UP_LAG_ENTRIES_MAX;
        (
            id,
            HealthSample {
                up: answer.is_ok(),
                // Only a leader can judge this.
                urgent: watched.urgent,
                behind,
                receives: false,
            },
        )
    }))
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    const UP: HealthSample = HealthSample {
        up: true,
        urgent: false,
        behind: false,
        receives: false,
    };
    const DOWN: HealthSample = HealthSample {
        up: false,
        urgent: true,
        ..UP
    };

    fn findings(looks: &[(u64, HealthSample)]) -> Vec<Option<Event>> {
        let (mut watched, id) = (MemberDebounces::default(), ControllerId::new(3).unwrap());
        let look = |(second, health): &(u64, HealthSample)| {
            watched.look(*health, Duration::from_secs(*second), &Patience::default());
            watched.finding(id)
        };
        looks.iter().map(look).collect()
    }

    #[test]
    fn reports_an_outage_but_not_a_short_restart() {
        assert_eq!(
            findings(&[(0, DOWN), (50, DOWN), (51, UP), (62, UP), (100, DOWN)]),
            [const { None }; 5]
        );
        let down = |urgent| {
            Some(Event::MemberDown {
                controller: ControllerId::new(3).unwrap(),
                urgent,
            })
        };
        let tolerable = HealthSample { urgent: false, ..DOWN };
        let looks = [
            (0, DOWN),
            (60, DOWN),
            (61, UP),
            (65, DOWN),
            (70, tolerable),
            (71, UP),
            (81, UP),
        ];
        assert_eq!(
            findings(&looks),
            [None, down(true), down(true), down(true), down(false), down(false), None]
        );
    }

    #[test]
    fn reports_a_member_that_lags_behind() {
        let behind = HealthSample { behind: true, ..UP };
        let found = findings(&[
            (0, behind),
            (60, behind),
            (
                61,
                HealthSample {
                    receives: true,
                    ..behind
                },
            ),
            (62, UP),
            (72, UP),
        ]);
        let lags = |receives| {
            Some(Event::MemberBehind {
                controller: ControllerId::new(3).unwrap(),
                receives,
            })
        };
        assert_eq!(found, [None, lags(false), lags(true), lags(true), None]);
    }
}
