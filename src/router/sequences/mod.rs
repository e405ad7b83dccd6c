//! Random tests of the whole agent: sequences of false lists, cluster changes, outages and restarts, with sessions in
//! memory and paused time. In the end the router must hold the committed list and have a session with an honest
//! controller.
//!
//! The lists come from [`super::keeper::model`], which tries them in every order, but without sessions and time.
//!
//! The *liar* is the controller `LIAR`, which offers made-up and outdated lists.
//!
//! Terms: era in `router/keeper/model.rs`.

mod network;
mod useless;
mod way_back;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use self::network::Network;
use super::config::RouterFile;
use super::keeper::Verifier;
use super::keeper::model::{Era, LIAR, Offered, history, made_up, publications, stale};
use super::list_store::Disk;
use crate::{Agent, AgentParts};
use pilothouse_domain::controller_list::Digest;
use pilothouse_domain::endorsement::Rank;
use pilothouse_domain::ids::ControllerId;
use pilothouse_proto::router::{Endorsement, ListUpdate};
use pilothouse_rpc::list_codec;
use pilothouse_tls::TlsFile;

/// The number of sequences with `EXHAUSTIVE=1`. Otherwise a tenth of them run. `PILOTHOUSE_SEQUENCES` overrides their
/// number, and `PILOTHOUSE_SEED` the first seed.
const SEQUENCES: u64 = 40;
/// Random steps per sequence.
const STEPS: usize = 12;
/// Time limit for the router to hold the committed list after all faults have ended. Covers two delays of a minute, and
/// the time after which removed controllers are tried.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(600);

/// A stand-in for a signature, which depends on the signer and on the list.
fn signature(signer: u64, list: &[u8]) -> Vec<u8> {
    let digest = list_codec::digest_to_wire(list_codec::digest(list)).value;
    [&signer.to_be_bytes()[..], &digest].concat()
}

fn verifier() -> Verifier {
    Verifier::new(|list, endorsements| {
        let good = endorsements
            .iter()
            .filter(|endorsement| endorsement.signature == signature(endorsement.controller_id, list));
        good.filter_map(|endorsement| ControllerId::new(endorsement.controller_id))
            .collect()
    })
}

/// The message for an offer.
fn update(offered: &Offered, nonce: u64) -> ListUpdate {
    let endorse = |signer: &ControllerId| Endorsement {
        controller_id: signer.get(),
        signature: signature(signer.get(), &offered.bytes).into(),
        ..Endorsement::default()
    };
    let endorsements = offered.offer.signers.iter().map(endorse).collect();
    ListUpdate {
        nonce,
        protocol: 2,
        list: offered.bytes.clone(),
        digest: Some(list_codec::digest_to_wire(offered.digest())),
        endorsements,
        ..ListUpdate::default()
    }
}

/// The host's file system without fsync, for speed. No test simulates a power failure.
#[derive(Debug)]
struct DiskWithoutSync;

impl Disk for DiskWithoutSync {
    fn write_synced(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        std::fs::write(path, bytes)
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }
}

/// Data that all sequences share.
struct Lists {
    history: Vec<Era>,
    /// Lists that honest controllers send in each era.
    published: Vec<Vec<Offered>>,
    /// Lists that the lying controller may send in each era.
    lies: Vec<Vec<Offered>>,
}

impl Lists {
    fn new() -> Self {
        let history = history();
        let published = publications(&history);
        let mut lies = made_up();
        let lies = history.iter().map(|era| {
            lies.extend(stale(era));
            lies.clone()
        });
        Self {
            lies: lies.collect(),
            published,
            history,
        }
    }
}

struct World<'a> {
    lists: &'a Lists,
    chance: StdRng,
    network: Network,
    /// The index of the current era.
    now: usize,
    folder: tempfile::TempDir,
    agent: Option<Agent>,
    /// Whether the router has ever held a list signed by a majority. It must not hold a list of a lower rank
    /// afterwards.
    signed: bool,
    nonce: u64,
    /// Log of the steps, for a failure message.
    steps: Vec<String>,
}

impl World<'_> {
    fn nonce(&mut self) -> u64 {
        self.nonce += 1;
        self.nonce
    }

    fn agent(&self) -> &Agent {
        self.agent.as_ref().unwrap()
    }

    async fn start(&mut self) {
        let mut chance = StdRng::seed_from_u64(self.chance.random());
        let random = Mutex::new(StdRng::from_rng(&mut chance));
        let parts = AgentParts {
            disk: Arc::new(DiskWithoutSync),
            connector: Some(Arc::new(self.network.clone())),
            verifier: Some(verifier()),
            random: Arc::new(move || random.lock().random()),
            ..AgentParts::default()
        };
        let config = RouterFile {
            id: Some("edge-1".into()),
            data_dir: Some(self.folder.path().into()),
            seeds: (1..=3).map(|id| format!("http://10.0.0.{id}:7002")).collect(),
            sessions: Some(chance.random_range(1..=3)),
            tls: TlsFile::plain(),
            ..RouterFile::default()
        };
        self.agent = Some(Agent::start(config.validate().unwrap(), parts).await.unwrap());
    }

    /// Honest members of the current era.
    fn members(&self) -> Vec<u64> {
        let voters = self.lists.history[self.now].list.voters();
        voters.iter().map(|id| id.get()).filter(|id| *id != LIAR).collect()
    }

    /// Changes the cluster. Honest controllers publish the new lists, and removed ones stop.
    fn changes_to(&mut self, era: usize) {
        self.now = era;
        let members = self.members();
        let published: Vec<_> = self.lists.published[era]
            .iter()
            .map(|list| update(list, self.nonce + 1))
            .collect();
        // This uses up the nonce that the lists above have got.
        self.nonce();
        let honest = self.network.ids().into_iter().filter(|id| *id != LIAR);
        for gone in honest.filter(|id| !members.contains(id)) {
            self.network.set_running(gone, false);
        }
        for member in members {
            self.network.set_running(member, true);
            self.network.sends(member, published.clone());
        }
    }

    async fn step(&mut self) {
        let now = self.now;
        let what = match self.chance.random_range(0..10) {
            0..4 => {
                let lies: Vec<_> = self.lists.lies[now].sample(&mut self.chance, 3).cloned().collect();
                let nonce = self.nonce();
                self.network
                    .sends(LIAR, lies.iter().map(|lie| update(lie, nonce)).collect());
                format!(
                    "the liar sends {:?}",
                    lies.iter().map(|lie| &lie.offer).collect::<Vec<_>>()
                )
            }
            4..6 if now + 1 < self.lists.history.len() => {
                self.changes_to(now + 1);
                format!("era {}", now + 1)
            }
            // This arm gets 4 and 5 only in the last era.
            4..7 => {
                let members = self.members();
                let up = self.chance.random();
                let id = *members.choose(&mut self.chance).unwrap();
                self.network.set_running(id, up);
                format!("controller {id} is up: {up}")
            }
            7 => {
                self.agent.take().unwrap().stop().await;
                let lost = self.chance.random_range(0..4) == 0;
                if lost {
                    // Damages the newest list, but not the floor, which has its own file.
                    let _ = std::fs::write(self.folder.path().join("list.current"), b"damaged");
                }
                self.start().await;
                format!("the router restarts; newest list damaged: {lost}")
            }
            _ => {
                let seconds = self.chance.random_range(1..200);
                tokio::time::sleep(Duration::from_secs(seconds)).await;
                format!("{seconds} s pass")
            }
        };
        self.steps.push(what);
        tokio::time::sleep(Duration::from_millis(self.chance.random_range(1..2_000))).await;
        self.check();
    }

    /// Checks the invariants that hold at any time.
    fn check(&mut self) {
        let held = self.agent().lists().borrow().clone();
        let rank = held.as_ref().map_or(Rank::Unsigned, |held| held.rank);
        if rank == Rank::Majority {
            let digest = held.as_ref().unwrap().digest;
            let honest = self
                .lists
                .published
                .iter()
                .flatten()
                .any(|list| list.digest() == digest);
            assert!(honest, "it holds a false list: {held:?}\n{:#?}", self.steps);
            self.signed = true;
        }
        assert!(
            !self.signed || held.is_none() || rank == Rank::Majority,
            "it holds {held:?}\n{:#?}",
            self.steps
        );
    }

    /// Ends every fault, except that the lying controller still serves its last lists. Then waits for the router to
    /// recover.
    async fn recovers(&mut self) {
        // A router does not adopt the list of every era, so the cluster goes on to the first era whose list it must
        // adopt.
        let winning = (self.now..).find(|era| self.lists.history[*era].wins).unwrap();
        self.changes_to(winning);
        let newest: Digest = self.lists.published[winning].last().unwrap().digest();
        let members = self.members();
        let agent = self.agent();
        let recovered = async {
            loop {
                let adopted = agent
                    .lists()
                    .borrow()
                    .as_ref()
                    .is_some_and(|held| held.digest == newest);
                if adopted && agent.status().borrow().reached().any(|id| members.contains(&id.get())) {
                    return;
                }
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        };
        if tokio::time::timeout(RECOVERY_TIMEOUT, recovered).await.is_err() {
            let status = agent.status().borrow().clone();
            panic!(
                "era {winning}: {newest:?} not adopted from {members:?}: {status:#?}\n{:#?}",
                self.steps
            );
        }
    }
}

async fn sequence(lists: &Lists, seed: u64) {
    let mut world = World {
        lists,
        chance: StdRng::seed_from_u64(seed),
        network: Network::default(),
        now: 0,
        folder: tempfile::tempdir().unwrap(),
        agent: None,
        signed: false,
        nonce: 0,
        steps: vec![format!("seed {seed}")],
    };
    world.network.set_running(LIAR, true);
    world.changes_to(0);
    world.start().await;
    for _ in 0..STEPS {
        world.step().await;
    }
    world.recovers().await;
    world.check();
    world.agent.take().unwrap().stop().await;
}

fn from_environment(name: &str, usual: u64) -> u64 {
    std::env::var(name).map_or(usual, |text| text.parse().unwrap_or_else(|why| panic!("{name}: {why}")))
}

#[test]
fn router_recovers_from_random_faults_and_lies() {
    let lists = Lists::new();
    let first = from_environment("PILOTHOUSE_SEED", 1);
    let usual = if crate::effort::is_exhaustive() {
        SEQUENCES
    } else {
        SEQUENCES / 10
    };
    let last = first + from_environment("PILOTHOUSE_SEQUENCES", usual);
    let workers = std::thread::available_parallelism().map_or(1, usize::from) as u64;
    std::thread::scope(|scope| {
        for worker in 0..workers {
            let lists = &lists;
            scope.spawn(move || {
                for seed in (first..last).filter(|seed| seed % workers == worker) {
                    let runtime = tokio::runtime::Builder::new_current_thread()
                        .enable_all()
                        .start_paused(true)
                        .build();
                    runtime.unwrap().block_on(sequence(lists, seed));
                }
            });
        }
    });
}
