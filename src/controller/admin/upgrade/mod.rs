//! Observes the builds and the states of all members, and raises the feature level.
//!
//! States are compared by their state hashes.
//!
//! `domain::upgrade` decides whether a level may be raised; this module asks the members.
//!
//! | module | what it is |
//! |---|---|
//! | `report` | what operators see of an upgrade |
//! | `finalizing` | raises the level |
//! | [`watching`] | compares states in the background, and finalizes upgrades automatically if configured |
//!
//! Terms: build in `domain/replicated/state/builds.rs`; state hash in `raft/state/digest.rs`.

mod finalizing;
mod report;
pub mod watching;

use std::collections::BTreeMap;
use std::time::Duration;

use pilothouse_domain::state::LogPosition;
use tokio::time::Instant;

use self::watching::{Soak, SoakIntervals};
use crate::cluster::leader::Leader;
use crate::cluster::serving::Serving;
use crate::events::audit::Audit;
use crate::metrics::Metrics;
use crate::transport::peers;
use pilothouse_domain::feature::{Announcement, FeatureLevel};
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::membership::Member;
use pilothouse_domain::state::ClusterState;
use pilothouse_domain::state_digest::{Agreement, Checkpoints, HashAtIndex, compare};
use pilothouse_domain::upgrade::MemberObservation;
use pilothouse_ops::events::Events;
use pilothouse_ops::join_all;
use pilothouse_proto::relay::TryLevelResponse;
use pilothouse_raft::Node;

/// Longest wait for the state hashes of one member.
const HASHES_WITHIN: Duration = Duration::from_secs(2);
/// How often a member is asked again for a hash that it does not have yet.
const HASHES_EVERY: Duration = Duration::from_millis(100);

/// What this controller has observed of each member.
type Observations = BTreeMap<ControllerId, MemberObservation>;

pub(crate) struct Upgrade {
    pub(crate) leader: Leader,
    pub(crate) serving: Serving,
    pub(crate) events: Events,
    pub(crate) metrics: Metrics,
    pub(crate) audit: Audit,
    /// The lock that keeps a raise of the level from running at the same time as a membership change.
    pub(crate) turns: super::membership::Turns,
    /// For how long nothing has blocked the next level, and after which time the leader raises it by itself.
    pub(crate) soak: Soak,
    pub(crate) intervals: SoakIntervals,
}

impl Upgrade {
    fn node(&self) -> &Node {
        self.leader.node()
    }

    /// Observes every member: the build that responds, and whether its state equals this controller's according to the
    /// newest hashes that both have.
    pub(crate) async fn observations(&self) -> Observations {
        let own = self.node().checkpoints().borrow().clone();
        self.observe(&own, |id| async move {
            peers::checkpoints(self.node(), id, HASHES_WITHIN).await.ok()
        })
        .await
    }

    /// Observes every member, but compares its state at the position of this controller's checkpoint `own`. A member
    /// that has no hash there yet is asked again until the deadline `until`.
    pub(crate) async fn observations_at(&self, own: HashAtIndex, until: Instant) -> Observations {
        self.observe(&Checkpoints::from_iter([own]), |id| async move {
            let checkpoint = tokio::time::timeout_at(until, self.await_checkpoint(id, own.position))
                .await
                .ok()?;
            Some(Checkpoints::from_iter([checkpoint]))
        })
        .await
    }

    /// Asks a member until it has a hash at this position. The caller sets the deadline.
    async fn await_checkpoint(&self, id: ControllerId, position: LogPosition) -> HashAtIndex {
        loop {
            if let Ok(checkpoints) = peers::checkpoints(self.node(), id, HASHES_WITHIN).await
                && let Some(checkpoint) = checkpoints.at(position)
            {
                return *checkpoint;
            }
            tokio::time::sleep(HASHES_EVERY).await;
        }
    }

    /// Asks each member for its build, and compares its checkpoints with `own`. `hashes` fetches the checkpoints of
    /// another member, and returns `None` if it cannot.
    async fn observe<F>(&self, own: &Checkpoints, hashes: impl Fn(ControllerId) -> F + Sync) -> Observations
    where
        F: Future<Output = Option<Checkpoints>> + Send,
    {
        let members = self.node().read(members);
        let observations = join_all(
            members
                .iter()
                .map(|member| self.observe_member(member, own, hashes(member.id))),
        )
        .await;
        members.iter().map(|member| member.id).zip(observations).collect()
    }

    async fn observe_member(
        &self,
        member: &Member,
        own: &Checkpoints,
        hashes: impl Future<Output = Option<Checkpoints>>,
    ) -> MemberObservation {
        let runs = self.build_of(member).await;
        if self.is_me(member) {
            let index = self
                .node()
                .read(|state| state.applied.map_or(0, |applied| applied.index));
            return MemberObservation {
                runs,
                agreement: Agreement::Equal { index },
            };
        }
        // A member that does not respond under its own identity has no hashes either.
        let theirs = if runs.is_some() { hashes.await } else { None };
        let agreement = theirs.map_or(Agreement::Unknown, |theirs| compare(own, &theirs));
        MemberObservation { runs, agreement }
    }

    /// Updates the builds in earlier observations, because a member may have returned to an older build since. A member
    /// that was added since is left out, so that it blocks the upgrade like a member that is down.
    async fn with_current_builds(&self, seen: Observations) -> Observations {
        let members = self.node().read(members);
        let updates = members.iter().map(async |member| {
            let agreement = seen.get(&member.id)?.agreement;
            let runs = self.build_of(member).await;
            Some((member.id, MemberObservation { runs, agreement }))
        });
        join_all(updates).await.into_iter().flatten().collect()
    }

    /// The build that a member runs; `None` if it does not respond.
    async fn build_of(&self, member: &Member) -> Option<Announcement> {
        if self.is_me(member) {
            self.node().announcement()
        } else {
            self.node().build_of(member).await
        }
    }

    fn is_me(&self, member: &Member) -> bool {
        self.node().me().id == Some(member.id)
    }

    /// Writes a copy of this controller's state at a level, and reads it back. An empty `failure` in the response means
    /// success.
    pub(crate) async fn try_level(&self, level: FeatureLevel) -> TryLevelResponse {
        match self.node().try_level(level).await {
            Ok(trial) => TryLevelResponse {
                bytes: trial.bytes,
                failure: String::new(),
            },
            Err(error) => TryLevelResponse {
                bytes: 0,
                failure: error.to_string(),
            },
        }
    }
}

fn members(state: &ClusterState) -> Vec<Member> {
    state
        .membership
        .as_ref()
        .map_or_else(Vec::new, |applied| applied.membership.members().cloned().collect())
}
