//! Nodes in this process, and the network between them.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use pilothouse_domain::command::{Change, Registration};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::ids::{BootId, ControllerId, RouterId};
use pilothouse_domain::membership::Member;
use pilothouse_domain::membership_change::Step;
use pilothouse_domain::negotiation::ProtocolRange;
use pilothouse_domain::state::LogPosition;
use pilothouse_domain::timing::Profile;
use pilothouse_proto::peer::Header;
use pilothouse_proto::peer::raft_peer_client::RaftPeerClient;
use pilothouse_raft::{Bootstrap, InitialMember, Node, NodeSettings, RaftRole, Seams, Status};
use pilothouse_storage::{self, Directory, OnFatal};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

use super::disk::Disk;
use crate::network::{Distance, Network};
use crate::{SOON, STEADY, eventually, expect};

/// One node and where it listens.
pub struct Controller {
    pub peer: SocketAddr,
    pub path: PathBuf,
    pub disk: Disk,
    node: Node,
    stop: CancellationToken,
}

impl Controller {
    pub fn node(&self) -> &Node {
        &self.node
    }

    pub fn status(&self) -> std::sync::Arc<Status> {
        self.node.status()
    }

    pub async fn peer_client(&self) -> RaftPeerClient<Channel> {
        RaftPeerClient::connect(format!("http://{}", self.peer)).await.unwrap()
    }

    pub fn port(&self) -> u16 {
        self.peer.port()
    }

    pub fn id(&self) -> ControllerId {
        self.node.me().id.expect("it has an id")
    }

    pub fn applied_membership(&self) -> Option<LogPosition> {
        self.node
            .read(|state| state.membership.as_ref().map(|applied| applied.position))
    }
}

/// Nodes, their directories, and the network between them.
pub struct Nodes {
    pub controllers: Vec<Controller>,
    pub network: Network,
    /// What the disks of later nodes report.
    pub free_space: pilothouse_storage::FreeSpace,
    directory: TempDir,
    tune: fn(&mut NodeSettings),
    found_at: FeatureLevel,
}

impl Nodes {
    /// Founds a cluster and waits until every node follows its leader.
    pub async fn found(size: usize) -> Self {
        Self::tuned(size, |_| {}).await
    }

    /// The same, at an older feature level.
    pub async fn found_at(size: usize, found_at: FeatureLevel) -> Self {
        Self {
            found_at,
            ..Self::empty()
        }
        .founded(size)
        .await
    }

    /// The same, with changed settings.
    pub async fn tuned(size: usize, tune: fn(&mut NodeSettings)) -> Self {
        Self::empty_tuned(tune).founded(size).await
    }

    /// The same, with this distance between all nodes.
    pub async fn apart(size: usize, distance: Distance, tune: fn(&mut NodeSettings)) -> Self {
        let nodes = Self::empty_tuned(tune);
        nodes.network.set_distance(distance);
        nodes.founded(size).await
    }

    async fn founded(mut self, size: usize) -> Self {
        let nodes = &mut self;
        let mut bound = Vec::new();
        for _ in 0..size {
            bound.push(TcpListener::bind("127.0.0.1:0").await.unwrap());
        }
        let addresses: Vec<_> = bound.iter().map(|listener| listener.local_addr().unwrap()).collect();
        for (id, listener) in (1..).zip(bound) {
            nodes.start(&founder(id, &addresses), listener).await;
        }
        nodes.settled().await;
        self
    }

    /// No nodes yet.
    pub fn empty() -> Self {
        crate::turns::take();
        let (network, directory) = (Network::default(), TempDir::new().unwrap());
        Self {
            controllers: Vec::new(),
            network,
            free_space: pilothouse_storage::FreeSpace::of_disk(),
            directory,
            tune: |_| {},
            found_at: FeatureLevel::SUPPORTED,
        }
    }

    /// No nodes yet; later ones start with changed settings.
    pub fn empty_tuned(tune: fn(&mut NodeSettings)) -> Self {
        Self { tune, ..Self::empty() }
    }

    /// Starts a node. Returns its place.
    pub async fn start(&mut self, settings: &NodeSettings, listener: TcpListener) -> usize {
        let peer = listener.local_addr().unwrap();
        let path = self.directory.path().join(peer.port().to_string());
        // A test that ends deletes the directories of nodes that still run.
        let (on_fatal, disk) = (OnFatal::call(|_| {}), Disk::default());
        let opened = pilothouse_storage::DirectoryOptions {
            on_fatal,
            sync_delay: disk.delay(),
            free_space: self.free_space.clone(),
            ..pilothouse_storage::DirectoryOptions::default()
        };
        let directory = Directory::open_with(&path, opened).unwrap();
        let dialer = self.network.dialer(peer.port());
        let seams = Seams {
            dialer,
            initial_level: self.found_at,
            ..Seams::default()
        };
        let mut settings = settings.clone().with_timing(STEADY);
        // Nothing listens at the last two addresses; they only have to be unique.
        let at = |host: &str| vec![format!("http://{host}:{}", peer.port()).parse().unwrap()];
        (settings.peer, settings.router, settings.admin) = (at("127.0.0.1"), at("127.0.0.2"), at("127.0.0.3"));
        (self.tune)(&mut settings);
        let node = Node::start(settings, directory, seams).await.unwrap();
        let stop = CancellationToken::new();
        let (serving, ends) = (node.clone(), stop.clone());
        tokio::spawn(async move { serving.serve_peers(listener, ends.cancelled_owned()).await });
        self.controllers.push(Controller {
            peer,
            path,
            disk,
            node,
            stop,
        });
        self.controllers.len() - 1
    }

    /// Starts a blank node that waits to be added. Returns its place.
    pub async fn newcomer(&mut self) -> usize {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let name = format!("controller-{}", self.controllers.len() + 1).parse().unwrap();
        self.start(&NodeSettings::new(name, None, Bootstrap::Join), listener)
            .await
    }

    /// Waits until one node leads and all have applied the cluster's identity.
    pub async fn settled(&self) {
        self.leader().await;
        for controller in &self.controllers {
            let founded = async || {
                expect(controller.node.read(|state| state.identity.is_some()), || {
                    controller.describe()
                })
            };
            eventually("it knows its cluster", SOON, founded).await;
        }
    }

    /// Place of the leader that a majority follows.
    pub async fn leader(&self) -> usize {
        self.leader_except(&[]).await
    }

    /// The same, without considering these nodes.
    pub async fn leader_except(&self, others: &[usize]) -> usize {
        eventually("a member leads", SOON, async || {
            let leads = |place: &usize| self.controllers[*place].status().leads() && !others.contains(place);
            let statuses = || {
                self.controllers
                    .iter()
                    .map(Controller::describe)
                    .collect::<Vec<_>>()
                    .join("; ")
            };
            (0..self.controllers.len()).find(leads).ok_or_else(statuses)
        })
        .await
    }

    /// Places of all followers.
    pub async fn followers(&self) -> Vec<usize> {
        let leader = self.leader().await;
        (0..self.controllers.len()).filter(|place| *place != leader).collect()
    }

    /// Waits until a node has applied everything that another one has applied by now.
    pub async fn caught_up(&self, place: usize, with: usize) {
        // This does not use the published status, which may be slightly outdated.
        let applied = |place: usize| self.controllers[place].node.read(|state| state.applied);
        let all = applied(with);
        eventually("it has caught up", SOON, async || {
            expect(applied(place) >= all, || format!("{:?} of {all:?}", applied(place)))
        })
        .await;
    }

    /// Waits until the leader knows that every node is live and caught up.
    pub async fn heard_by_the_leader(&self) {
        let leader = &self.controllers[self.leader().await];
        let heard = async || {
            expect(
                leader.status().caught_up(SOON).count() == self.controllers.len(),
                || leader.describe(),
            )
        };
        eventually("the leader has heard from all nodes", SOON, heard).await;
    }

    /// Executes a step on the leader, based on the membership that it has applied.
    pub async fn step(&self, step: &Step) -> LogPosition {
        let leader = &self.controllers[self.leader().await];
        let last = leader.applied_membership().unwrap();
        leader.node.execute_step(step, last).await.unwrap()
    }

    /// Adds a node as a learner under this id, and waits until it has caught up.
    pub async fn add(&self, place: usize, id: u64) -> Member {
        let id = ControllerId::new(id).unwrap();
        let leader = self.leader().await;
        let record = self.controllers[leader]
            .node
            .identify(&endpoint(self.controllers[place].peer), None)
            .await
            .unwrap();
        let member = record.member(id);
        self.step(&Step::AddLearner(member.clone())).await;
        self.caught_up(place, leader).await;
        member
    }

    /// A header as one node would send it to another.
    pub fn header(&self, from: usize, to: usize) -> Header {
        let id = self.controllers[to].id();
        let member = self.controllers[from]
            .node
            .read(|state| state.membership.as_ref()?.membership.member(id).cloned());
        self.controllers[from].node.header_to(&member.unwrap())
    }

    /// Waits until each node has every node's start in its log, so that a request for a vote needs no call back.
    pub async fn starts_known(&self) {
        let knows_all = |one: &Controller| {
            let mut all = self.controllers.iter().map(Controller::id);
            all.all(|id| one.node.read(|state| state.started(id)).is_some())
        };
        let is_known = async || expect(self.controllers.iter().all(knows_all), String::new);
        eventually("the starts are in the log", SOON, is_known).await;
    }

    pub fn cut(&self, place: usize) {
        self.network.cut(self.controllers[place].port());
    }

    pub fn heal(&self, place: usize) {
        self.network.heal(self.controllers[place].port());
    }
}

impl Controller {
    fn describe(&self) -> String {
        format!("{}: {:?}", self.peer, self.status())
    }

    /// Waits until the node has this role.
    pub async fn becomes(&self, role: RaftRole) {
        let is = async || expect(self.status().role == role, || self.describe());
        eventually(&format!("it is a {}", role.as_str()), SOON, is).await;
    }
}

impl Drop for Controller {
    fn drop(&mut self) {
        self.stop.cancel();
        self.disk.release();
        self.node.abort();
    }
}

/// The default timeouts, for tests of elections that do not mind one more.
pub fn brisk(settings: &mut NodeSettings) {
    *settings = settings.clone().with_timing(Profile::Local.timing());
}

/// A lease that outlasts the test: leadership moves only by a transfer.
pub fn without_elections(settings: &mut NodeSettings) {
    (settings.election_min_ms, settings.election_max_ms) = (50_000, 60_000);
}

/// Settings of one founder of a cluster.
pub fn founder(id: u64, addresses: &[SocketAddr]) -> NodeSettings {
    let member = |(id, peer): (u64, &SocketAddr)| InitialMember {
        id: ControllerId::new(id).unwrap(),
        name: format!("controller-{id}").parse().unwrap(),
        peer: endpoint(*peer),
    };
    let members: Vec<_> = (1..).zip(addresses).map(member).collect();
    let own = ControllerId::new(id).unwrap();
    NodeSettings::new(
        format!("controller-{id}").parse().unwrap(),
        Some(own),
        Bootstrap::InitialMembers(members),
    )
}

pub fn endpoint(address: SocketAddr) -> Endpoint {
    format!("http://{address}").parse().unwrap()
}

/// First registrations of `count` routers, with `label_bytes` bytes of labels each.
pub fn registrations(prefix: &str, count: usize, label_bytes: usize) -> Change {
    let one = |number| Registration {
        router: format!("{prefix}-{number}").parse::<RouterId>().unwrap(),
        boot: BootId::from_u128(1),
        sequence: 1,
        software_version: "test".to_owned(),
        protocols: ProtocolRange::SUPPORTED,
        labels: [("filler".to_owned(), "x".repeat(label_bytes))].into_iter().collect(),
        keys: Vec::new(),
    };
    Change::Register((0..count).map(|number| one(number).into()).collect())
}

/// Total size of the files in a folder.
pub fn folder_bytes(path: &Path) -> u64 {
    std::fs::read_dir(path)
        .unwrap()
        .map(|file| file.unwrap().metadata().unwrap().len())
        .sum()
}
