//! [`Node`]: the interface between Raft and the rest of the daemon.
//!
//! A node is this controller's part in Raft. A *blank* node has a data directory but belongs to no cluster yet, and
//! accepts only the peer calls `Identify` and `Enlist`. To *enlist* a node is to assign it an id and a cluster. Raft
//! starts then, without a restart of the process. Raft and the peer connections have their own tokio runtime.
//!
//! This file has the accessors of a node, and its requests to other controllers. Its operations, such as proposals and
//! membership changes, are in the other files of this folder.

pub(crate) mod execute_plan;
pub(crate) mod inner;
pub(crate) mod level_trial;
#[cfg(test)]
pub(crate) mod lost_writes;
pub(crate) mod measurements;
pub(crate) mod peer_checks;
pub mod propose;
pub mod status;
pub(crate) mod transfer;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::future::BoxFuture;
use tokio::sync::{broadcast, watch};
use tonic::transport::Channel;

use self::inner::{NodeInner, RaftHandle};
use self::status::Status;
use super::errors::{Fatal, PeerError};
use super::network::discovery;
use super::network::peer_channel::{ChannelKind, ChannelPool};
use super::settings::{Bootstrap, NodeSettings};
use super::types::Vote;
use crate::elections::limits::Limits;
use crate::network::peer_record::PeerRecord;
use crate::peers::dial;
use crate::peers::dial::Dial;
use crate::peers::identity::Identity;
use crate::peers::links::{Links, timing_to_wire};
use crate::peers::timekeeping::Timekeeper;
use crate::state::machine::ListDefect;
use pilothouse_domain::controller_list::ListState;
use pilothouse_domain::disk_space::{self, Shortage};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::ids::{ControllerId, RouterId};
use pilothouse_domain::membership::Member;
use pilothouse_domain::negotiation::ProtocolRange;
use pilothouse_domain::registry::RouterJournal;
use pilothouse_domain::state::ClusterState;
use pilothouse_domain::state_change::StateChange;
use pilothouse_ops::OpaqueArc;
use pilothouse_proto::peer::Header;
use pilothouse_storage::SyncTimes;

/// Reason in `NotRunning` errors before Raft starts.
pub(super) const NOT_YET: &str = "is blank: it belongs to no cluster yet";
/// Reason in `NotRunning` errors once Raft has stopped.
pub(super) const STOPPED: &str = "has stopped";

#[derive(Clone)]
pub struct Node {
    /// It hides openraft's types from other crates' futures. For the same reason, a node boxes its futures that use openraft.
    pub(super) inner: OpaqueArc<NodeInner>,
}

impl Node {
    pub fn settings(&self) -> &NodeSettings {
        &self.inner.settings
    }

    pub(crate) fn limits(&self) -> Limits {
        self.inner.limits
    }

    /// The runtime of Raft. Peer connections run here too, so that router sessions cannot delay heartbeats.
    pub fn runtime(&self) -> &tokio::runtime::Handle {
        &self.inner.threads.handle
    }

    /// This controller's identity, as its data directory records it.
    pub fn me(&self) -> Identity {
        let marker = self.inner.directory.marker();
        Identity {
            id: marker.assignment.map(|assignment| assignment.id),
            incarnation: marker.incarnation,
            cluster: marker
                .assignment
                .map(|assignment| (assignment.cluster, assignment.epoch)),
        }
    }

    /// Returns Raft's condition at this moment. The value holds no lock. If it did, a reader that kept one value and
    /// asked for another could deadlock with the writer.
    pub fn status(&self) -> Arc<Status> {
        self.inner.status.borrow().clone()
    }

    /// Waits for a status that is `wanted`, starting with the current one. The caller sets the deadline. No lock is
    /// held while `wanted` runs.
    pub async fn await_status(&self, wanted: impl Fn(&Status) -> bool) -> Arc<Status> {
        let mut statuses = self.inner.status.subscribe();
        loop {
            let status = statuses.borrow_and_update().clone();
            if wanted(&status) {
                return status;
            }
            // The sender lives as long as `self`.
            let _ = statuses.changed().await;
        }
    }

    /// Waits until the status has a later term. The caller sets the deadline.
    pub async fn await_term_after(&self, term: u64) {
        // The sender lives as long as `self`.
        let _ = self.inner.term.subscribe().wait_for(|now| *now > term).await;
    }

    /// The controller list of the newest applied membership: committed, and durable on this controller's disk.
    /// `Unknown` before the first.
    pub fn lists(&self) -> watch::Receiver<Arc<ListState>> {
        self.inner.applied.lists.subscribe()
    }

    /// The last applied membership that gave no valid list, if any. The previous list stays published.
    pub fn list_defects(&self) -> watch::Receiver<Option<ListDefect>> {
        self.inner.applied.defects.subscribe()
    }

    /// Changes whenever an applied entry may have removed or banned a client. Callers then check
    /// [`ClusterState::identity_status`] again.
    pub fn access_changes(&self) -> watch::Receiver<u64> {
        self.inner.applied.access_changes.subscribe()
    }

    /// Sends the id of each router whose registration was replaced; `None` after a snapshot, which may have replaced
    /// any.
    pub fn registrations(&self) -> broadcast::Receiver<Option<RouterId>> {
        self.inner.applied.registrations.subscribe()
    }

    /// Sends the id of each router whose registration a log entry deletes.
    pub fn forgotten_routers(&self) -> broadcast::Receiver<RouterId> {
        self.inner.applied.forgotten.subscribe()
    }

    /// The newest applied changes of members and feature level, in order. After a restart, replayed entries appear
    /// again.
    pub fn changes(&self) -> watch::Receiver<VecDeque<StateChange>> {
        self.inner.applied.changes.subscribe()
    }

    /// How many attempts to write a snapshot have failed since the start, for lack of disk space or file descriptors.
    pub fn skipped_snapshots(&self) -> u64 {
        self.inner.applied.skipped_snapshots.load(Ordering::Relaxed)
    }

    /// Reads the applied state. `f` must be quick: the state machine waits for it.
    pub fn read<T>(&self, f: impl FnOnce(&ClusterState) -> T) -> T {
        self.inner.applied.read(f)
    }

    /// Like [`Node::read`], together with the routers that the newest entries have changed.
    pub fn read_with_journal<T>(&self, f: impl FnOnce(&ClusterState, &RouterJournal) -> T) -> T {
        self.inner.applied.read_with_journal(f)
    }

    /// Follows [`RouterJournal::newest`].
    pub fn router_changes(&self) -> watch::Receiver<u64> {
        self.inner.applied.router_changes.subscribe()
    }

    /// The leader, if this controller heard from it within the lease, or within 1.5 s if that is longer. A leader returns
    /// itself while a majority responds.
    pub fn live_leader(&self) -> Option<ControllerId> {
        let status = self.status();
        let silence = self.limits().silence;
        status
            .leader
            .filter(|_| status.leader_contact_age().is_some_and(|age| age <= silence))
    }

    pub fn clocks(&self) -> &Timekeeper {
        &self.inner.clocks
    }

    /// The time that a proposal would carry now, in milliseconds since 1970: this controller's clock, limited by those
    /// of the other members.
    pub fn clock_ms(&self) -> u64 {
        self.clocks().now_ms()
    }

    /// A random number, uniform over all of `u32`, from the injected source.
    pub fn random(&self) -> u32 {
        (self.inner.seams.random)()
    }

    /// What this controller has measured about its connections to the other members.
    pub fn links(&self) -> &Links {
        &self.inner.links
    }

    /// Free space on the disk of the data directory, in bytes; `None` if the system cannot tell.
    pub fn free_bytes(&self) -> Option<u64> {
        self.inner.seams.free_space.free_bytes(self.inner.directory.path()).ok()
    }

    /// Free inodes on the same disk; `None` if it has no such limit.
    pub fn free_inodes(&self) -> Option<u64> {
        pilothouse_storage::free_inodes(self.inner.directory.path())
    }

    /// Checks the files of the log, and returns one that was deleted or replaced under this process. The controller
    /// then takes no part in Raft. The result stays even if the file comes back.
    pub fn lost_file(&self) -> Option<&std::path::Path> {
        self.inner.directory.lost_file()
    }

    /// Whether the lost files are back in their place, so that a restart loses nothing.
    pub fn have_files_returned(&self) -> bool {
        self.inner.directory.have_files_returned()
    }

    /// Returns the member with the least free space, if that space is too little. A follower knows only its own disk.
    pub fn disk_shortage(&self) -> Option<Shortage> {
        self.disk_shortages().into_iter().min_by_key(|short| short.free_mib)
    }

    /// Returns a voter that is short of space, if the live voters with enough space are no majority. New registrations
    /// must then wait.
    pub fn majority_disk_shortage(&self) -> Option<Shortage> {
        let shortages = self.disk_shortages();
        if shortages.is_empty() {
            return None;
        }
        let live = self.status().live(self.limits().silence).collect();
        self.read(|state| disk_space::of_majority(&state.membership.as_ref()?.membership, &live, &shortages))
    }

    /// The members that are short of disk space. A leader considers all members, and any other controller only itself.
    fn disk_shortages(&self) -> Vec<Shortage> {
        let Some(me) = self.me().id else { return Vec::new() };
        let leads = self.status().leads();
        let members = self.read(|state| match &state.membership {
            Some(applied) if leads => applied.membership.members().map(|member| member.id).collect(),
            _ => vec![me],
        });
        let own = self.free_bytes().map(|free| (me, free));
        self.inner.disk_space.shortages(&members, own)
    }

    /// How long fsyncs of the log take. Never waits for the disk.
    pub fn sync_times(&self) -> SyncTimes {
        self.inner.directory.flusher().sync_times()
    }

    /// Whether Raft's core task and the log flusher respond, which they do unless they hang. A blank node has no core
    /// task yet. The state machine needs no check of its own: the core task waits for it when its queue is full.
    pub async fn responds(&self) -> bool {
        let flusher = self.inner.directory.flusher();
        let core = async {
            match self.running() {
                Ok(raft) => raft.with_raft_state(|_| ()).await.is_ok(),
                Err(_) => true,
            }
        };
        let (core, log) = tokio::join!(core, flusher.responds());
        // A restart by the watchdog would destroy what may be the last copy of the state.
        (core && log) || self.lost_file().is_some()
    }

    /// openraft's handle, or the reason why Raft does not run.
    pub(super) fn running(&self) -> Result<RaftHandle, &'static str> {
        self.inner.raft.get().map(|(raft, _)| raft.clone()).ok_or(NOT_YET)
    }
}

/// Requests to other controllers.
impl Node {
    /// Asks the controller at an address for its record. With TLS, its certificate must be that of `expected`, if given.
    pub async fn identify(&self, peer: &Endpoint, expected: Option<ControllerId>) -> Result<PeerRecord, PeerError> {
        discovery::identify(self.dialer(), expected, peer).await
    }

    /// Whether this very member answers at a peer address.
    pub async fn answers_at(&self, member: &Member, peer: &Endpoint) -> bool {
        let record = self.identify(peer, Some(member.id)).await;
        record.is_ok_and(|record| record.id == Some(member.id) && record.incarnation == member.incarnation)
    }

    /// Opens a new connection to a port of a controller, and closes it. Without TLS that does not prove who accepted it,
    /// but a mistyped address rarely accepts one.
    pub async fn dial(&self, at: &Endpoint, expected: ControllerId) -> std::io::Result<()> {
        self.dialer().dial(at, Some(expected)).await.map(drop)
    }

    /// Assigns its id and this cluster to a blank controller. Returns once both are on its disk. `Step::AddLearner`
    /// includes this.
    pub async fn enlist(&self, member: &Member) -> Result<(), PeerError> {
        let id = member.id;
        let header = self.me().header_to(self.inner.peers.own(), member);
        let mut result = Err(PeerError::Unreachable {
            at: format!("controller {id}"),
            reason: "it has no address".to_owned(),
        });
        for at in &member.peer {
            result = discovery::enlist(self.dialer(), id, at, header.clone()).await;
            if !matches!(result, Err(PeerError::Unreachable { .. })) {
                break;
            }
        }
        result
    }

    /// The header of a request to this member. It names the cluster, the sender and the target, and has the sender's
    /// timing settings.
    pub fn header_to(&self, member: &Member) -> Header {
        let timing = Some(timing_to_wire(self.settings().timing()));
        Header {
            timing,
            ..self.me().header_to(self.inner.peers.own(), member)
        }
    }

    /// A channel to the peer port of a member. It connects on first use and follows changes of the member's addresses.
    /// Requests need their own deadlines.
    pub fn channel_to(&self, id: ControllerId) -> Result<(Member, Channel), PeerError> {
        let missing = PeerError::NotAMember { id };
        let member = self.inner.applied.member(id).ok_or(missing.clone())?;
        let channel = self
            .pool()
            .ok_or(missing)?
            .channel(&member, ChannelKind::Relay)
            .transport();
        Ok((member, channel))
    }

    /// A channel to the controller at an address. It connects on first use.
    pub fn channel_at(&self, address: &Endpoint, expected: ControllerId) -> Channel {
        let addresses = vec![address.clone()];
        dial::channel(
            Arc::clone(self.dialer()),
            Some(expected),
            Arc::new(move || addresses.clone()),
        )
    }

    pub(super) fn dialer(&self) -> &Arc<dyn Dial> {
        &self.inner.seams.dialer
    }

    /// The channels to the other members; `None` until Raft has started.
    pub(super) fn pool(&self) -> Option<&ChannelPool> {
        self.inner.raft.get().map(|(_, pool)| pool.as_ref())
    }

    /// The response of this controller to `Identify`.
    pub(super) fn record(&self) -> PeerRecord {
        let settings = self.settings();
        let me = self.me();
        let log = self.inner.directory.log();
        PeerRecord {
            incarnation: me.incarnation,
            // A joining controller may know its future id from its certificate.
            id: me.id.or(settings.id.filter(|_| settings.bootstrap == Bootstrap::Join)),
            cluster: me.cluster,
            name: settings.name.clone(),
            peer: settings.peer.clone(),
            router: settings.router.clone(),
            admin: settings.admin.clone(),
            joins: settings.bootstrap == Bootstrap::Join,
            software_version: settings.software_version.clone(),
            level_min: FeatureLevel::ONE,
            level_max: FeatureLevel::SUPPORTED,
            protocols: ProtocolRange::SUPPORTED,
            keys: Vec::new(),
            last_log: log.last_index().or(log.purged().map(|position| position.index)),
            applied: self.read(|state| state.applied.map(|position| position.index)),
            free_bytes: self.free_bytes(),
            timing: Some(settings.timing()),
            start: Some(self.inner.peers.own().clone()),
            vote_requests: self.inner.peers.vote_requests(),
            initial_members: match &settings.bootstrap {
                Bootstrap::InitialMembers(members) => members.clone(),
                Bootstrap::Join => Vec::new(),
            },
        }
    }
}

/// Tasks and failures.
impl Node {
    /// Runs a task on Raft's runtime until the node stops. A panic in it ends the process, because a restart is safer
    /// than an unknown state.
    pub(super) fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(name, Box::pin(task));
    }

    /// This takes one type for all tasks. Otherwise tokio's code for tasks would be compiled again for each task.
    fn spawn_boxed(&self, name: &'static str, task: BoxFuture<'static, ()>) {
        let node = self.clone();
        let stop = self.inner.stop.clone();
        let task = self.runtime().spawn(async move {
            stop.run_until_cancelled(task).await;
        });
        self.runtime().spawn(async move {
            if let Err(error) = task.await
                && error.is_panic()
            {
                node.fail(format!("the task {name} panicked"));
            }
        });
    }

    /// Logs a failure and passes it to the callers of `fatal`, which must end the process.
    pub(super) fn fail(&self, reason: String) {
        let at = self.read(|state| state.applied);
        tracing::error!(%reason, "Raft stopped: the process must be restarted");
        self.inner.fatal.send_replace(Some(Fatal::Stopped { at, reason }));
    }

    /// Reports that the sender of `vote` sends data that only a newer build can read. If that sender leads, this
    /// process must exit. If it kept running, it would still receive heartbeats and serve routers, but with a list that
    /// never changes again. If it restarted, the same entry in its log would stop it.
    pub(super) fn report_outdated(&self, vote: &Vote, reason: String) {
        // A committed vote is that of an elected leader. Candidates and leaders of earlier terms are ignored.
        if !vote.committed || vote.leader_id.term < self.status().term {
            return;
        }
        let at = self.read(|state| state.applied);
        let is_first_failure = self.inner.fatal.send_if_modified(|fatal| {
            if fatal.is_some() {
                return false;
            }
            *fatal = Some(Fatal::Outdated {
                at,
                reason: reason.clone(),
            });
            true
        });
        if is_first_failure {
            tracing::error!(%reason, "the cluster was upgraded beyond this build: the process exits");
        }
    }

    /// Waits until Raft stops because of a failure; the process must then exit. Never returns after [`Node::shutdown`].
    pub async fn fatal(&self) -> Fatal {
        let mut fatal = self.inner.fatal.subscribe();
        match fatal.wait_for(Option::is_some).await.map(|fatal| fatal.clone()) {
            Ok(Some(fatal)) => fatal,
            // Cannot happen: `self` owns the sender.
            _ => std::future::pending().await,
        }
    }
}
