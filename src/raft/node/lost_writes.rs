//! Simulation that searches for lost writes. Three nodes run on in-memory disks that hang and lose unsynced writes;
//! they crash and restart faster than an election. In the end, every node must have all acknowledged writes, and all
//! states must be equal. A second test checks the reverse: an uncommitted write has no effect.
//!
//! A failure prints its seed. `PILOTHOUSE_SEED=N cargo test lost_writes` repeats it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::{AnyError, LinearizerOption, Raft, RaftNetworkFactory, RaftNetworkV2, ServerState};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::inner::RaftHandle;
use crate::log::store::LogStore;
use crate::settings::{Bootstrap, NodeSettings};
use crate::state::machine::tests::{identity, membership_of};
use crate::state::machine::{AppliedState, StateMachine};
use crate::state::snapshot::RaftSnapshot;
use crate::types::{TypeConfig, Vote};
use pilothouse_domain::command::{Change, Command, Registration};
use pilothouse_domain::controller_list::ListState;
use pilothouse_domain::fixtures::member;
use pilothouse_domain::ids::{BootId, ControllerId, ControllerName, RouterId};
use pilothouse_domain::negotiation::ProtocolRange;
use pilothouse_domain::state::ClusterState;
use pilothouse_storage::{Flusher, IoMode, MemoryDisk, MemoryLog, OnFatal, SnapshotFile, SnapshotFiles};

/// Number of seeds in an ordinary run.
const SEEDS: u64 = 4;
/// Number of crashes for each seed.
const CRASHES: usize = 5;
/// A seed takes about five seconds; after this time it counts as hung.
const SEED_TIMEOUT: Duration = Duration::from_secs(120);
/// Deadline for everything that must happen eventually.
const SOON: Duration = Duration::from_secs(30);

type Peers = Arc<Mutex<BTreeMap<u64, RaftHandle>>>;

/// The network of one node. Messages are function calls.
#[derive(Clone)]
struct Network {
    peers: Peers,
    /// False after a crash: the node sends nothing more.
    runs: Arc<AtomicBool>,
}

struct Link {
    network: Network,
    target: u64,
}

fn unreachable(error: impl std::fmt::Display) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(&AnyError::error(error)))
}

impl Link {
    #[allow(clippy::result_large_err, reason = "openraft's error type")]
    fn peer(&self) -> Result<RaftHandle, RPCError<TypeConfig>> {
        let peer = self.network.peers.lock().get(&self.target).cloned();
        peer.filter(|_| self.network.runs.load(Ordering::Acquire))
            .ok_or_else(|| unreachable("it is down"))
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Link;

    async fn new_client(&mut self, target: u64, _: &crate::types::NodeRecord) -> Link {
        Link {
            network: self.clone(),
            target,
        }
    }
}

impl RaftNetworkV2<TypeConfig> for Link {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        self.peer()?.append_entries(request).await.map_err(unreachable)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.peer()?.vote(request).await.map_err(unreachable)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.peer()?.pre_vote(request).await.map_err(unreachable)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: RaftSnapshot,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let raft = self.peer()?;
        raft.install_full_snapshot(vote, snapshot)
            .await
            .map_err(|error| unreachable(error).into())
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(Duration::from_millis(10))))
    }
}

struct Node {
    raft: RaftHandle,
    disk: Arc<MemoryLog>,
    applied: Arc<AppliedState>,
    runs: Arc<AtomicBool>,
}

struct Cluster {
    seed: u64,
    random: StdRng,
    peers: Peers,
    nodes: BTreeMap<u64, Node>,
    folder: tempfile::TempDir,
    /// How many writes were attempted. Each write registers a router with the next number in its id.
    written: u64,
    /// The routers whose registration a leader has confirmed. These must not be lost.
    acknowledged: BTreeSet<RouterId>,
}

/// The configuration of a controller, with openraft's own timers and shorter times.
fn config() -> openraft::Config {
    let settings = NodeSettings::new(ControllerName::new("controller-1").unwrap(), None, Bootstrap::Join);
    openraft::Config {
        heartbeat_interval: 50,
        election_timeout_min: 200,
        election_timeout_max: 400,
        enable_heartbeat: true,
        enable_elect: true,
        ..settings.raft(ControllerId::new(1).unwrap())
    }
}

impl Cluster {
    fn empty(seed: u64) -> Self {
        Self {
            seed,
            random: StdRng::seed_from_u64(seed),
            peers: Peers::default(),
            nodes: BTreeMap::new(),
            folder: tempfile::tempdir().unwrap(),
            written: 0,
            acknowledged: BTreeSet::new(),
        }
    }

    /// Founds a cluster of three voters.
    async fn found(seed: u64) -> Self {
        let mut cluster = Self::empty(seed);
        for id in 1..=3 {
            cluster.start(id, Arc::new(MemoryLog::new())).await;
        }
        let members: BTreeMap<_, _> = (1..=3)
            .map(|id| (id, crate::types::NodeRecord::from(member(id))))
            .collect();
        cluster.nodes[&1].raft.initialize(members).await.unwrap();
        cluster
    }

    async fn start(&mut self, id: u64, disk: Arc<MemoryLog>) {
        let ignored = OnFatal::call(|_| {});
        let flusher = Flusher::start(disk.clone(), IoMode::Threads, ignored.clone()).unwrap();
        let log = LogStore::on(flusher).unwrap();
        let folder = tempfile::tempdir_in(self.folder.path()).unwrap().keep();
        let snapshots = SnapshotFiles::open(&folder).unwrap();
        let machine = StateMachine::restore(snapshots, log.durable(), IoMode::Threads, ignored).unwrap();
        let applied = machine.applied();
        let config = Arc::new(config().validate().unwrap());
        let network = Network {
            peers: self.peers.clone(),
            runs: Arc::new(AtomicBool::new(true)),
        };
        let runs = network.runs.clone();
        let raft = Raft::new(id, config, network, log, machine).await.unwrap();
        self.peers.lock().insert(id, raft.clone());
        self.nodes.insert(
            id,
            Node {
                raft,
                disk,
                applied,
                runs,
            },
        );
    }

    /// Cuts the power of a node while its disk is writing, and restarts the node at once.
    async fn crash(&mut self, id: u64) {
        self.peers.lock().remove(&id);
        let node = self.nodes.remove(&id).unwrap();
        node.runs.store(false, Ordering::Release);
        // A random number of the unsynced writes survives.
        let kept = self.random.random_range(0..=node.disk.unsynced_writes());
        let left = node.disk.cut_power(kept);
        // Its tasks end by themselves, because every sync now fails.
        tokio::spawn(async move { node.raft.shutdown().await });
        self.start(id, Arc::new(left)).await;
    }

    /// The node that claims to lead; with several, that of the newest term.
    async fn leader(&self) -> u64 {
        self.eventually("a node leads", || {
            let leading = self.nodes.iter().filter_map(|(id, node)| {
                let metrics = node.raft.metrics();
                let now = metrics.borrow_watched();
                (now.state == ServerState::Leader).then_some((now.current_term, *id))
            });
            leading.max().map(|(_, id)| id)
        })
        .await
    }

    /// Writes until `count` more writes are acknowledged.
    async fn write(&mut self, count: usize) {
        let deadline = tokio::time::Instant::now() + SOON;
        let goal = self.acknowledged.len() + count;
        while self.acknowledged.len() < goal {
            assert!(
                tokio::time::Instant::now() < deadline,
                "seed {}: nothing is acknowledged any more",
                self.seed
            );
            self.written += 1;
            let router = RouterId::new(format!("router-{}", self.written)).unwrap();
            let raft = self.nodes[&self.leader().await].raft.clone();
            let write = raft.client_write(registration(&router).into());
            if let Ok(Ok(_)) = tokio::time::timeout(Duration::from_secs(1), write).await {
                self.acknowledged.insert(router);
            }
        }
    }

    /// Checks that the first successful read returns everything that was acknowledged.
    async fn read(&self) {
        let deadline = tokio::time::Instant::now() + SOON;
        loop {
            assert!(
                tokio::time::Instant::now() < deadline,
                "seed {}: no read is answered any more",
                self.seed
            );
            let node = &self.nodes[&self.leader().await];
            let within = LinearizerOption::new(Some(Duration::ZERO), true).with_wait_timeout(Duration::from_secs(1));
            if let Ok(position) = node.raft.get_read_linearizer(within).await
                && position.await_ready(&node.raft).await.is_ok()
            {
                return self.holds_everything(&node.applied.read(ClusterState::clone), "a read");
            }
        }
    }

    fn holds_everything(&self, state: &ClusterState, what: &str) {
        let lost: Vec<_> = self
            .acknowledged
            .iter()
            .filter(|router| !state.routers.contains(router))
            .collect();
        assert!(lost.is_empty(), "seed {}: {what} lacks {lost:?}", self.seed);
    }

    async fn eventually<T>(&self, what: &str, mut look: impl FnMut() -> Option<T>) -> T {
        let deadline = tokio::time::Instant::now() + SOON;
        loop {
            if let Some(found) = look() {
                return found;
            }
            assert!(
                tokio::time::Instant::now() < deadline,
                "seed {}: timed out: {what}",
                self.seed
            );
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    async fn run(&mut self) {
        for _ in 0..CRASHES {
            let count = self.random.random_range(1..4);
            self.write(count).await;
            let leader = self.leader().await;
            let victim = if self.random.random_bool(0.7) {
                leader
            } else {
                self.random.random_range(1..=3)
            };
            // The next writes are only on the disks of the other two nodes.
            self.nodes[&victim].disk.set_disk(MemoryDisk::Hung);
            let count = self.random.random_range(1..4);
            self.write(count).await;
            self.crash(victim).await;
            self.read().await;
            self.write(1).await;
        }
        self.check().await;
    }

    async fn check(&self) {
        let states = self
            .eventually("all have applied the same entries", || {
                let states: Vec<_> = self
                    .nodes
                    .values()
                    .map(|node| node.applied.read(ClusterState::clone))
                    .collect();
                let last = self
                    .nodes
                    .values()
                    .map(|node| node.raft.metrics().borrow_watched().last_log_index)
                    .max()?;
                states
                    .iter()
                    .all(|state| state.applied.map(|applied| applied.index) == last)
                    .then_some(states)
            })
            .await;
        for (id, state) in self.nodes.keys().zip(&states) {
            self.holds_everything(state, &format!("node {id}"));
            assert!(
                *state == states[0],
                "seed {}: the states of nodes 1 and {id} differ",
                self.seed
            );
        }
    }
}

fn registration(router: &RouterId) -> Command {
    let registration = Registration {
        router: router.clone(),
        boot: BootId::from_u128(1),
        sequence: 1,
        software_version: "test".to_owned(),
        protocols: ProtocolRange::SUPPORTED,
        labels: Default::default(),
        keys: Vec::new(),
    };
    Command {
        time_ms: 1,
        change: Change::Register(vec![registration.into()]),
    }
}

/// Runs on its own runtime, so that a hung disk cannot keep the test from ending.
fn run_seed(seed: u64, done: mpsc::SyncSender<()>) {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async { Cluster::found(seed).await.run().await });
    runtime.shutdown_background();
    done.send(()).unwrap();
}

#[test]
fn no_acknowledged_write_is_lost_when_disks_lose_unsynced_data() {
    let one = std::env::var("PILOTHOUSE_SEED")
        .ok()
        .map(|seed| seed.parse().expect("a number"));
    let seeds: Vec<u64> = one.map_or_else(|| (1..=SEEDS).collect(), |seed| vec![seed]);
    // A seed mostly waits for elections, so all run at once.
    let start = |seed: u64| {
        let (done, ended) = mpsc::sync_channel(1);
        (seed, ended, std::thread::spawn(move || run_seed(seed, done)))
    };
    let running: Vec<_> = seeds.into_iter().map(start).collect();
    for (seed, ended, thread) in running {
        match ended.recv_timeout(SEED_TIMEOUT) {
            Ok(()) => {}
            Err(mpsc::RecvTimeoutError::Timeout) => panic!("seed {seed} hangs"),
            Err(mpsc::RecvTimeoutError::Disconnected) => {
                std::panic::resume_unwind(thread.join().expect_err("it panicked"));
            }
        }
    }
}

#[tokio::test]
async fn uncommitted_membership_gives_no_list_even_after_a_restart() {
    let listed = |cluster: &Cluster| match &**cluster.nodes[&1].applied.lists.borrow() {
        ListState::Known(list) => Some(list.controllers().len()),
        ListState::Unknown => None,
    };
    let mut cluster = Cluster::empty(1);
    cluster.start(1, Arc::new(MemoryLog::new())).await;
    // The membership of three voters is committed. The later one, with two voters, is in the log but not committed.
    let entries = vec![membership_of(0, &[1, 2, 3]), identity(1), membership_of(2, &[1, 2])];
    let leader_commit = Some(entries[1].log_id);
    let request = AppendEntriesRequest {
        vote: Vote::new_committed(1, 2),
        prev_log_id: None,
        entries,
        leader_commit,
    };
    cluster.nodes[&1].raft.append_entries(request).await.unwrap().unwrap();
    assert_eq!(cluster.eventually("a list is published", || listed(&cluster)).await, 3);
    cluster.crash(1).await;
    assert_ne!(listed(&cluster), Some(2));
}
