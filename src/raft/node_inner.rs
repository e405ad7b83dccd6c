//! The state that all clones of a `Node` share. It does not know the tasks that act on it.

use std::borrow::Borrow;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use openraft::Raft;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;

use super::disk_space::MemberDisks;
use super::errors::{Fatal, StartError};
use super::identity::PeerRejected;
use super::links::Links;
use super::log_store::LogStore;
use super::network::peer_channel::ChannelPool;
use super::peer_tracker::PeerTracker;
use super::settings::{NodeSettings, Seams};
use super::state_machine::{AppliedState, StateMachine};
use super::status::{LeaderContact, Status};
use super::threads::{RAFT_WORKERS, Threads};
use super::timekeeping::Timekeeper;
use super::types::TypeConfig;
use pilothouse_ops::{KeyedLogThrottle, Latency};
use pilothouse_storage::Directory;

/// Largest number of concurrent trials of a feature level: each writes the whole state to disk.
pub(super) const TRIALS_MAX: usize = 1;

/// openraft's handle with our types.
pub(super) type RaftHandle = Raft<TypeConfig, StateMachine>;

/// [`NodeInner`] behind a trait object, which is `Send` by its type. Otherwise the compiler proves that through all of
/// openraft's types, again for each future that holds a node. For the same reason, a node boxes its futures that use
/// openraft.
#[derive(Clone)]
pub(super) struct SharedInner(Arc<dyn Borrow<NodeInner> + Send + Sync>);

impl From<NodeInner> for SharedInner {
    fn from(inner: NodeInner) -> Self {
        Self(Arc::new(inner))
    }
}

impl Deref for SharedInner {
    type Target = NodeInner;

    fn deref(&self) -> &NodeInner {
        (*self.0).borrow()
    }
}

pub(super) struct NodeInner {
    pub(super) settings: NodeSettings,
    pub(super) seams: Seams,
    pub(super) directory: Directory,
    pub(super) applied: Arc<AppliedState>,
    pub(super) log: LogStore,
    pub(super) peers: Arc<PeerTracker>,
    pub(super) status: watch::Sender<Arc<Status>>,
    /// The term of the status, for tasks that each heartbeat should not wake.
    pub(super) term: watch::Sender<u64>,
    pub(super) contact: LeaderContact,
    /// The last term in which this controller began to transfer leadership, and when.
    pub(super) resigned: parking_lot::Mutex<Option<(u64, tokio::time::Instant)>>,
    rejections: KeyedLogThrottle,
    pub(super) links: Arc<Links>,
    pub(super) clocks: Arc<Timekeeper>,
    pub(super) disk_space: MemberDisks,
    pub(super) proposal_latency: Latency,
    pub(super) trials: Arc<Semaphore>,
    /// Held for reading by each caller that waits for a membership change, and for writing by a transfer of leadership.
    pub(super) changing: tokio::sync::RwLock<()>,
    /// Log and state machine, until Raft starts and takes them.
    pub(super) parts: tokio::sync::Mutex<Option<(LogStore, StateMachine)>>,
    pub(super) raft: OnceLock<(RaftHandle, Arc<ChannelPool>)>,
    pub(super) fatal: watch::Sender<Option<Fatal>>,
    pub(super) stop: CancellationToken,
    pub(super) threads: Threads,
}

impl NodeInner {
    pub(super) fn new(settings: NodeSettings, directory: Directory, seams: Seams) -> Result<Self, StartError> {
        let unusable = |reason: String| StartError::Storage { reason };
        let log = LogStore::open(&directory).map_err(|error| unusable(error.to_string()))?;
        let machine = StateMachine::open(&directory, &log).map_err(|error| unusable(error.to_string()))?;
        let applied = machine.applied();
        let lineage = directory.lineage().clone();
        let threads = match seams.runtime.clone() {
            Some(given) => Threads::borrowed(given),
            None => Threads::start("raft", RAFT_WORKERS).map_err(StartError::Runtime)?,
        };
        let clocks = Arc::new(Timekeeper::new(Arc::clone(&seams.clock)));
        Ok(Self {
            settings,
            seams,
            directory,
            applied,
            log: log.clone(),
            peers: Arc::new(PeerTracker::new(lineage)),
            status: watch::Sender::default(),
            term: watch::Sender::default(),
            contact: LeaderContact::default(),
            resigned: parking_lot::Mutex::default(),
            rejections: KeyedLogThrottle::new(),
            links: Arc::default(),
            clocks,
            disk_space: MemberDisks::default(),
            proposal_latency: Latency::default(),
            trials: Arc::new(Semaphore::new(TRIALS_MAX)),
            changing: tokio::sync::RwLock::default(),
            parts: tokio::sync::Mutex::new(Some((log, machine))),
            raft: OnceLock::new(),
            fatal: watch::Sender::default(),
            stop: CancellationToken::new(),
            threads,
        })
    }

    /// Logs a rejected peer message. A misconfigured peer repeats it ten times a second.
    pub(super) fn log_rejection(&self, rejection: &PeerRejected) {
        if let Some(count) = self.rejections.allow(rejection.into()) {
            tracing::warn!(reason = %rejection, count, "rejected a message from another controller");
        }
    }
}
