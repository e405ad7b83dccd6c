//! Builds the report on an upgrade, with the members' builds and whatever blocks the upgrade. A plan also shows the
//! effect on routers, and whether every member can write the new level.
//!
//! In a *round trip*, a member writes a copy of its state at the new level, and reads it back.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Upgrade, members};
use crate::cluster::view::View;
use crate::transport::peers;
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::negotiation::ProtocolRange;
use pilothouse_domain::state::ClusterState;
use pilothouse_domain::upgrade::{RouterEffect, blockers, newest, router_effect};
use pilothouse_ops::join_all;
use pilothouse_proto::admin;
use pilothouse_proto::relay::TryLevelRequest;
use pilothouse_rpc::convert::upgrade as wire;

/// Most router builds that are listed, the most frequent first.
const ROUTER_BUILDS_MAX: usize = 50;
/// Most routers that a plan names; its counts include all.
const AFFECTED_ROUTERS_MAX: usize = 100;
/// Longest wait for the trial of one member, which writes and reads a whole state.
const TRIAL_WITHIN: Duration = Duration::from_secs(30);

impl Upgrade {
    /// Reports on an upgrade to `request.level`. Level 0 asks for the newest level that any member's build can write.
    /// In the response, 0 stands for a level or a controller that is unknown.
    pub(crate) async fn report(&self, request: admin::UpgradeRequest) -> admin::UpgradeResponse {
        let (seen, view) = tokio::join!(self.observations(), View::of(&self.serving));
        // The clone is cheap because the records are shared. Counting a million of them under the lock would delay the
        // application of entries.
        let state = self.node().read(ClusterState::clone);
        let level = FeatureLevel::new(request.level).unwrap_or_else(|| newest(&state, &seen));
        let done = state.level >= Some(level);
        let blocking = if done {
            Vec::new()
        } else {
            blockers(&state, level, &seen)
        };
        let plan = if request.plan {
            Some(self.plan_of(&state, level).await)
        } else {
            None
        };
        admin::UpgradeResponse {
            feature_level: state.level.map_or(0, FeatureLevel::get),
            target: level.get(),
            answered_by: self.node().me().id.map_or(0, ControllerId::get),
            leader: view.leader.map_or(0, ControllerId::get),
            builds: members(&state)
                .iter()
                .map(|member| wire::build(member, state.announcements.get(&member.id), seen.get(&member.id)))
                .collect(),
            blockers: blocking.iter().map(wire::blocker).collect(),
            router_builds: router_builds(&state),
            soak_ms: self.soak.needed_ms(),
            soaked_ms: self.soak.so_far_ms(level),
            plan,
            view: Some(view.wire),
        }
    }

    async fn plan_of(&self, state: &ClusterState, level: FeatureLevel) -> admin::UpgradePlan {
        let mut plan = affected(state, state.protocols(), state.protocols_at(level));
        plan.trials = join_all(members(state).iter().map(|member| self.trial_on(member.id, level))).await;
        plan
    }

    /// Has a member write its state at `level`, and read it back.
    async fn trial_on(&self, id: ControllerId, level: FeatureLevel) -> admin::Trial {
        let answer = if Some(id) == self.node().me().id {
            Ok(self.try_level(level).await)
        } else {
            let request = TryLevelRequest {
                header: None,
                level: level.get(),
            };
            peers::ask(self.node(), id, request, TRIAL_WITHIN).await
        };
        let mut trial = admin::Trial {
            id: id.get(),
            ..admin::Trial::default()
        };
        match answer {
            Ok(answer) => {
                trial.bytes = answer.bytes;
                trial.failure = answer.failure;
            }
            Err(status) => trial.failure = status.message().to_owned(),
        }
        trial
    }
}

/// Counts the registered routers by their software version and their range of protocols.
fn router_builds(state: &ClusterState) -> Vec<admin::RouterBuilds> {
    let mut counts: BTreeMap<(&str, u32, u32), u64> = BTreeMap::new();
    for record in state.routers.iter() {
        let key = (
            record.software_version,
            record.protocols.min().get(),
            record.protocols.max().get(),
        );
        *counts.entry(key).or_default() += 1;
    }
    let mut builds = Vec::new();
    for ((version, protocol_min, protocol_max), count) in counts {
        builds.push(admin::RouterBuilds {
            software_version: version.to_owned(),
            protocol_min,
            protocol_max,
            count,
        });
    }
    builds.sort_by_key(|build| std::cmp::Reverse(build.count));
    builds.truncate(ROUTER_BUILDS_MAX);
    builds
}

/// The effect on the registered routers if the cluster serves the protocols `then` instead of the protocols `now`.
fn affected(state: &ClusterState, now: ProtocolRange, then: ProtocolRange) -> admin::UpgradePlan {
    let mut plan = admin::UpgradePlan {
        protocol_min: now.min().get(),
        protocol_max: now.max().get(),
        protocol_min_then: then.min().get(),
        protocol_max_then: then.max().get(),
        ..admin::UpgradePlan::default()
    };
    for record in state.routers.iter() {
        let Some(effect) = router_effect(record.protocols, now, then) else {
            continue;
        };
        match effect {
            RouterEffect::Refused => plan.refused += 1,
            RouterEffect::ProtocolChange { .. } => plan.changed += 1,
        }
        if plan.routers.len() < AFFECTED_ROUTERS_MAX {
            plan.routers
                .push(wire::affected(record.router, record.software_version, effect));
        }
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_domain::command::Registration;
    use pilothouse_domain::ids::{BootId, RouterId};
    use pilothouse_domain::negotiation::ProtocolVersion;
    use pilothouse_domain::state::RouterHistory;

    fn range(min: u32, max: u32) -> ProtocolRange {
        ProtocolRange::new(ProtocolVersion::new(min).unwrap(), ProtocolVersion::new(max).unwrap()).unwrap()
    }

    fn state(routers: impl IntoIterator<Item = (&'static str, ProtocolRange)>) -> ClusterState {
        let mut state = ClusterState::default();
        for (number, (version, protocols)) in routers.into_iter().enumerate() {
            let registration = Registration {
                router: RouterId::new(format!("edge-{number:03}")).unwrap(),
                boot: BootId::from_u128(1),
                sequence: 1,
                software_version: version.to_owned(),
                protocols,
                labels: Default::default(),
                keys: vec![],
            };
            state.routers.insert(&registration, &RouterHistory::default());
        }
        state
    }

    #[test]
    fn a_plan_counts_all_affected_routers_and_names_the_first() {
        let state = state([
            ("1", range(1, 1)),
            ("2", range(1, 2)),
            ("3", range(1, 3)),
            ("3", range(1, 3)),
        ]);
        let plan = affected(&state, range(1, 2), range(2, 3));
        assert_eq!((plan.refused, plan.changed), (1, 2));
        let named: Vec<_> = plan
            .routers
            .iter()
            .map(|router| (router.id.as_str(), router.from, router.to))
            .collect();
        assert_eq!(named, [("edge-000", 0, 0), ("edge-002", 2, 3), ("edge-003", 2, 3)]);
        assert_eq!((plan.protocol_min, plan.protocol_max_then), (1, 3));
    }

    #[test]
    fn limits_the_listed_routers_but_not_the_counts() {
        let state = state((0..AFFECTED_ROUTERS_MAX + 7).map(|_| ("1", range(1, 1))));
        let plan = affected(&state, range(1, 2), range(2, 2));
        assert_eq!(
            (plan.routers.len(), plan.refused),
            (AFFECTED_ROUTERS_MAX, AFFECTED_ROUTERS_MAX as u64 + 7)
        );
    }

    #[test]
    fn counts_routers_by_build_the_most_frequent_first() {
        let state = state([("1", range(1, 1)), ("2", range(1, 2)), ("2", range(1, 2))]);
        let kinds = router_builds(&state);
        let kinds: Vec<_> = kinds
            .iter()
            .map(|kind| (kind.software_version.as_str(), kind.count))
            .collect();
        assert_eq!(kinds, [("2", 2), ("1", 1)]);
    }
}
