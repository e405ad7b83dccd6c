//! The duties of a leader. One task watches the leadership, and carries them out in rounds:
//! - It finishes a joint membership change that an earlier leader left behind, which openraft never does by itself.
//! - It writes the identity and the first feature level of a new cluster to the log.
//! - It writes to the log what each member's build can read and write. The leader asks the members (`Identify`) at the
//!   start of its term and every few seconds, so that members need no way to propose.
//! - It writes to the log that a member has lost entries.
//! - From time to time it has all controllers hash their state at the same log position, to detect diverged replicas.
//!
//! From feature level 4 on, an announcement also names the member's current start. Peers reject a process that is
//! neither that run nor a successor of it. Each controller hashes its state when it applies an announcement.
//!
//! Terms: announcement in `domain/replicated/state/builds.rs`; start in `raft/node/peer_checks.rs`.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::ChangeMembershipRequest;
use openraft::{ChangeMembers, Precondition, ServerState};
use tokio::time::Instant;

use crate::network::peer_channel::ChannelKind;
use crate::network::peer_record::PeerRecord;
use crate::node::Node;
use crate::node::inner::RaftHandle;
use crate::types::TypeConfig;
use pilothouse_domain::command::Change;
use pilothouse_domain::controller_list::ClusterIdentity;
use pilothouse_domain::feature::{Announcement, FeatureLevel};
use pilothouse_domain::ids::BootId;
use pilothouse_domain::membership::Member;
use pilothouse_domain::starts::Start;

/// Interval between two rounds of duties.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);
/// How often the leader asks all members what their builds support.
const ANNOUNCEMENT_INTERVAL: Duration = Duration::from_secs(5);
/// How long a new cluster waits for initial members that do not respond, before it starts without knowing their
/// feature levels.
const INITIAL_MEMBERS_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest wait for a member's response to `Identify`, including a new connection.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(4);
/// Longest time to commit one entry.
const ENTRY_TIMEOUT: Duration = Duration::from_secs(5);

/// Progress within one term as leader.
#[derive(Default)]
struct Term {
    number: u64,
    /// When this leader first tried to write the identity of a new cluster.
    founding_since: Option<Instant>,
    /// When this leader last asked the members for their builds.
    announced_at: Option<Instant>,
    /// When the current interval between two checkpoints began.
    checkpoint_at: Option<Instant>,
}

/// Runs until the node stops.
pub(crate) async fn run(node: Node, raft: RaftHandle) {
    let mut metrics = raft.server_metrics();
    let mut term = Term::default();
    loop {
        let led_term = {
            let now = metrics.borrow_and_update();
            (now.state == ServerState::Leader).then_some(now.vote.leader_id.term)
        };
        match led_term {
            Some(number) => {
                if number != term.number {
                    term = Term {
                        number,
                        ..Term::default()
                    };
                }
                run_round(&node, &raft, &mut term).await;
                tokio::time::sleep(ROUND_INTERVAL).await;
            }
            None => {
                if metrics.changed().await.is_err() {
                    return;
                }
            }
        }
    }
}

async fn run_round(node: &Node, raft: &RaftHandle, term: &mut Term) {
    finish_joint(node, raft, term).await;
    // From here on, the applied state includes everything that earlier leaders committed.
    if node.read_barrier(ENTRY_TIMEOUT).await.is_err() {
        return;
    }
    write_identity(node, term).await;
    announce_losses(node).await;
    if term.announced_at.is_none_or(|at| at.elapsed() >= ANNOUNCEMENT_INTERVAL) {
        term.announced_at = Some(Instant::now());
        announce_builds(node).await;
    }
    // The first interval begins with this term, because the previous leader took checkpoints until then.
    let since = *term.checkpoint_at.get_or_insert_with(Instant::now);
    if since.elapsed() >= node.settings().checkpoint_every && node.read(|state| state.level.is_some()) {
        term.checkpoint_at = Some(Instant::now());
        // On failure the next attempt follows after the interval. Raising the feature level takes its own checkpoint.
        let _ = node.take_checkpoint().await;
    }
}

/// Finishes a joint membership change, unless `changing` is locked. A caller that still waits for its change holds that
/// lock, and its own second entry would fail if this task wrote one first.
async fn finish_joint(node: &Node, raft: &RaftHandle, term: &Term) {
    let membership = raft.metrics().borrow_watched().membership_config.clone();
    if membership.get_joint_config().len() < 2 || node.inner.changing.try_write().is_err() {
        return;
    }
    tracing::warn!(
        term = term.number,
        "finishing a membership change that was left in its joint phase"
    );
    // The metrics may lag behind a change that has just ended.
    let guard = Precondition::LastMembershipLogId {
        last_membership_log_id: *membership.log_id(),
    };
    // Adding no voters makes openraft write the final membership. With `true`, the voters that leave stay as learners.
    let request = ChangeMembershipRequest::<TypeConfig>::new(ChangeMembers::AddVoterIds([].into()), true);
    let change = raft.change_membership_with_payload(request.with_preconditions([guard]));
    match tokio::time::timeout(ENTRY_TIMEOUT, change).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => tracing::warn!(%error, "cannot finish the membership change yet; retrying"),
        Err(_) => tracing::warn!("the membership change did not finish in time; retrying"),
    }
}

/// Writes the id, the epoch and the first feature level of a new cluster to the log, unless the state has an identity.
async fn write_identity(node: &Node, term: &mut Term) {
    let Some((cluster, epoch)) = node.me().cluster else {
        return;
    };
    if node.read(|state| state.identity.is_some()) {
        return;
    }
    let since = *term.founding_since.get_or_insert_with(Instant::now);
    let levels = levels_of_other_members(node).await;
    if levels.contains(&None) {
        if since.elapsed() < INITIAL_MEMBERS_TIMEOUT {
            return;
        }
        tracing::warn!(
            "an initial member does not respond, so the cluster starts at a feature level that the previous release \
             reads too; when all members are up, run `pilothouse cluster upgrade finalize`"
        );
    }
    let own = FeatureLevel::SUPPORTED.min(node.inner.seams.initial_level);
    let level = first_level(own, &levels);
    let identity = ClusterIdentity {
        cluster,
        epoch,
        recovery: None,
    };
    match node.propose(Change::Found { identity, level }).await {
        Ok(_) => tracing::info!(%cluster, %epoch, feature_level = %level, "wrote the identity of the new cluster"),
        Err(error) => tracing::warn!(%error, "cannot write the identity of the new cluster yet; retrying"),
    }
}

/// The newest feature level that each other member supports; `None` for one that does not respond.
async fn levels_of_other_members(node: &Node) -> Vec<Option<FeatureLevel>> {
    let own = node.me().id;
    let others = members(node).into_iter().filter(|member| Some(member.id) != own);
    let levels = others.map(async |member| Some(node.build_of(&member).await?.level_max));
    futures::future::join_all(levels).await
}

/// The newest level that all initial members support. The founding has refused every release before the previous one,
/// so a silent member supports at least the level of that release.
fn first_level(own: FeatureLevel, others: &[Option<FeatureLevel>]) -> FeatureLevel {
    let others = others
        .iter()
        .map(|level| level.unwrap_or(FeatureLevel::OF_PREVIOUS_RELEASE));
    others.fold(own, FeatureLevel::min)
}

fn members(node: &Node) -> Vec<Member> {
    node.read(|state| {
        state
            .membership
            .as_ref()
            .map_or_else(Vec::new, |applied| applied.membership.members().cloned().collect())
    })
}

/// Keeps out each member that has lost entries which it had acknowledged, also under later leaders. For that it
/// announces a start of that member with the highest number, which no real start can follow. A member without an
/// announced start is skipped.
async fn announce_losses(node: &Node) {
    let start = Some(Start {
        number: u64::MAX,
        boot: BootId::from_u128(u128::MAX),
    });
    for id in node.inner.peers.with_lost_entries() {
        let known = node.read(|state| state.announcements.get(&id).cloned());
        if let Some(known) = known.filter(|known| known.start.is_some() && known.start != start) {
            // The next round tries again.
            let _ = node.propose(Change::Announce(Announcement { start, ..known })).await;
        }
    }
}

/// Announces the build of each member. It asks all members at once, so that the timeouts of unreachable members do not
/// add up.
async fn announce_builds(node: &Node) {
    futures::future::join_all(members(node).into_iter().map(|member| announce_member(node, member))).await;
}

/// Asks over the usual connection. A new one might lead to a copy that has taken over the member's name in DNS, and its
/// announcement would lock the original out.
async fn identify(node: &Node, member: &Member) -> Option<PeerRecord> {
    node.pool()?
        .identify(member, ChannelKind::Relay, IDENTIFY_TIMEOUT)
        .await
}

/// Asks a member for its build, and proposes an announcement if the state has a different one or none. It also records
/// the member's free disk space and timing settings.
async fn announce_member(node: &Node, member: Member) {
    let is_this_controller = node.me().id == Some(member.id);
    let record = if is_this_controller {
        Some(node.record())
    } else {
        identify(node, &member).await
    };
    node.inner
        .disk_space
        .record(member.id, record.as_ref().and_then(|record| record.free_bytes));
    // The member is asked again after `ANNOUNCEMENT_INTERVAL`.
    let Some(record) = record else { return };
    if !is_this_controller {
        // Neither a copy of the member's directory nor an outdated start may be announced.
        let is_valid = node
            .pool()
            .is_some_and(|pool| pool.check_record(&member, &record).is_ok());
        if !is_valid {
            return;
        }
        node.links().record_timing(member.id, record.timing);
    }
    let announcement = record.announcement_at(member.id, node.read(|state| state.level));
    let known = node.read(|state| state.announcements.get(&member.id) == Some(&announcement));
    if known || record.incarnation != member.incarnation {
        return;
    }
    // The state machine would reject it as well, at the cost of one log entry per round.
    if let Err(refusal) = node.read(|state| state.judge_announcement(&announcement)) {
        tracing::warn!(%refusal, controller = member.id.get(), "cannot announce the build of a controller");
        return;
    }
    if let Err(error) = node.propose(Change::Announce(announcement)).await {
        tracing::debug!(%error, controller = member.id.get(), "cannot announce the build of a controller yet");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_founder_counts_as_the_previous_release() {
        // A later build shows the difference, because this one has the level of the previous release.
        let own = FeatureLevel::new(11).unwrap();
        let first = |others: [u32; 2]| first_level(own, &others.map(FeatureLevel::new)).get();
        assert_eq!(first([11, 11]), 11);
        assert_eq!(first([11, 10]), 10);
        assert_eq!(first([11, 0]), 10);
        assert_eq!(first([8, 0]), 8);
    }
}
