//! Puts each kind of useless controller at all addresses of a router but one. The router must find that address.
//!
//! That address is the router's *way back* to its cluster. It is *thin* if the router has a session, but would find no
//! controller if that session ended.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use strum::VariantArray as _;
use tokio::time::{sleep, timeout};

use super::DiskWithoutSync;
use super::useless::{Fault, Host, SharedSite};
use crate::candidates::Tier;
use crate::config::RouterFile;
use crate::fixtures::{draft, generation, id, member, update};
use crate::list_store::{Generation, ListStore, ReserveController, Trust};
use crate::status::{AgentStatus, SessionState};
use crate::{Agent, AgentParts};
use pilothouse_domain::acceptance::HeldList;
use pilothouse_domain::controller_list::ControllerList;
use pilothouse_domain::fixtures::ids;
use pilothouse_domain::membership::{Member, Membership};
use pilothouse_domain::negotiation::ProtocolVersion;
use pilothouse_proto::router::ListUpdate;
use pilothouse_rpc::list_codec;
use pilothouse_tls::TlsFile;

/// The manual's promise P5: a router reaches a good controller within this many rounds. In a round, a session tries
/// each address at most once.
const ROUNDS_MAX: usize = 3;
/// Simulated time for those rounds, if all hosts let every deadline pass.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(300);
/// Each way in which the router can know an address, with a host that it knows in that way. The hosts 1 to 3 are in the
/// held list.
const PLACES: [(Tier, u64); 5] = [
    (Tier::Held, 3),
    (Tier::Reserve, 4),
    (Tier::Previous, 5),
    (Tier::Hints, 6),
    (Tier::Seeds, 7),
];

pub(super) fn address(host: u64) -> String {
    format!("http://10.0.0.{host}:7002")
}

fn held_list() -> ControllerList {
    draft(&[1, 2, 3]).version(2, 5).list()
}

/// Prepares a data directory. The held list has the hosts 1 to 3, the previous list has host 5, and the reserve has
/// host 4 as an address of controller 1.
fn save_lists(dir: &Path) {
    let (store, _) = ListStore::open(dir, Arc::new(DiskWithoutSync)).unwrap();
    let reserve = [ReserveController {
        id: id(1),
        endpoints: member(&4).router,
    }];
    let mut trust = Trust::default();
    for list in [draft(&[5]).version(2, 4).list(), held_list()] {
        let bytes = update(&list).list;
        let held = HeldList::unsigned(Arc::new(list), list_codec::digest(&bytes));
        let saved = Generation {
            held,
            bytes,
            ..generation(1, &[1])
        };
        trust.raise(&saved);
        store.save(&saved, &trust, &reserve).unwrap();
    }
}

pub(super) struct Scene {
    pub(super) site: SharedSite,
    pub(super) agent: Agent,
    _folder: tempfile::TempDir,
}

impl Scene {
    /// Starts a router while all hosts are dead. Its seeds are host 1 and `seed`.
    pub(super) async fn start(sessions: usize, seed: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        save_lists(folder.path());
        let site = SharedSite::default();
        for id in 1..=7 {
            let host = Host {
                id,
                fault: Some(Fault::Dead),
                list: update(&held_list()),
            };
            site.0.lock().hosts.insert(id, host);
        }
        let random = Mutex::new(StdRng::seed_from_u64(super::from_environment("PILOTHOUSE_SEED", 1)));
        let parts = AgentParts {
            disk: Arc::new(DiskWithoutSync),
            connector: Some(Arc::new(site.clone())),
            random: Arc::new(move || random.lock().random()),
            ..AgentParts::default()
        };
        let config = RouterFile {
            id: Some("edge-1".into()),
            data_dir: Some(folder.path().into()),
            seeds: vec![address(1), seed.to_owned()],
            sessions: Some(sessions),
            tls: TlsFile::plain(),
            ..RouterFile::default()
        };
        let agent = Agent::start(config.validate().unwrap(), parts).await.unwrap();
        Self {
            site,
            agent,
            _folder: folder,
        }
    }

    pub(super) fn set_fault(&self, hosts: impl IntoIterator<Item = u64>, fault: Option<Fault>) {
        for host in hosts {
            self.site.0.lock().hosts.get_mut(&host).unwrap().fault = fault;
        }
    }

    /// Starts the only controller of a recovered cluster on a host.
    fn recover(&self, host: u64, controller: u64) {
        let mut recovered = draft(&[controller]).version(3, 9);
        recovered.membership = Membership::new(
            vec![ids(&[controller])],
            [Member {
                id: id(controller),
                ..member(&host)
            }],
        );
        let good = Host {
            id: controller,
            fault: None,
            list: update(&recovered.list()),
        };
        self.site.0.lock().hosts.insert(host, good);
    }

    /// Hints are never saved, so the seed speaks protocol 1 for a moment.
    async fn give_hint(&self, host: u64) {
        let flat = list_codec::encode(&draft(&[host]).list(), ProtocolVersion::FLAT);
        let list = ListUpdate {
            protocol: 1,
            list: flat,
            ..ListUpdate::default()
        };
        let dead = self.site.0.lock().hosts.insert(
            7,
            Host {
                id: 7,
                fault: None,
                list,
            },
        );
        self.until("it has the hint", |status| status.hints == 1).await;
        self.site.0.lock().hosts.insert(7, dead.unwrap());
        self.until("it has left the seed", |status| open(status).is_empty())
            .await;
    }

    pub(super) async fn until(&self, what: &str, holds: impl FnMut(&AgentStatus) -> bool) {
        let mut status = self.agent.status();
        let has_held = timeout(SEARCH_TIMEOUT, status.wait_for(holds)).await.is_ok();
        assert!(has_held, "{what}: {:?}", *status.borrow());
    }
}

pub(super) fn open(status: &AgentStatus) -> Vec<String> {
    let sessions = status
        .sessions
        .iter()
        .filter(|session| session.state != SessionState::Connecting);
    sessions.map(|session| session.endpoint.to_string()).collect()
}

/// Whether the router holds the list that `Scene::recover` publishes, and has a session with this host.
fn is_back_at(status: &AgentStatus, host: u64) -> bool {
    status.held.as_ref().is_some_and(|held| held.version_text == "3.9") && open(status).contains(&address(host))
}

/// One test case. The good controller has the id `controller` and runs on `host`, which the router knows from `tier`.
/// All other hosts have the `fault`.
#[derive(Debug, Clone, Copy)]
struct Row {
    fault: Fault,
    tier: Tier,
    host: u64,
    controller: u64,
    sessions: usize,
    /// The good controller starts only after the router has settled among the useless ones.
    is_late: bool,
}

fn rows() -> Vec<Row> {
    let mut rows = Vec::new();
    for &fault in Fault::VARIANTS {
        for (tier, host) in PLACES {
            for sessions in [1, 2] {
                // A restored controller has a new id. A recovered one shares its id with a useless controller.
                for (controller, is_late) in [(50, false), (1, false), (50, true)] {
                    rows.push(Row {
                        fault,
                        tier,
                        host,
                        controller,
                        sessions,
                        is_late,
                    });
                }
            }
        }
    }
    rows
}

async fn finds_the_way_back(row: Row) {
    let scene = Scene::start(row.sessions, &address(7)).await;
    if row.tier == Tier::Hints {
        scene.give_hint(row.host).await;
    }
    scene.set_fault((1..=7).filter(|host| *host != row.host), Some(row.fault));
    if row.is_late {
        sleep(Duration::from_secs(20)).await;
    }
    scene.site.0.lock().dials.clear();
    scene.recover(row.host, row.controller);
    scene
        .until(&format!("{row:?}"), |status| open(status).contains(&address(row.host)))
        .await;
    let dials = scene.site.0.lock().dials.clone();
    assert!(
        dials.values().all(|count| *count <= ROUNDS_MAX * row.sessions),
        "{row:?}: {dials:?}"
    );
    scene
        .until(&format!("{row:?}"), |status| is_back_at(status, row.host))
        .await;
    scene.agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn no_useless_address_ends_the_search() {
    // Each fault has 30 rows, so this sample has every fault.
    let step = if crate::effort::is_exhaustive() { 1 } else { 29 };
    for row in rows().into_iter().step_by(step) {
        finds_the_way_back(row).await;
    }
}

#[tokio::test(start_paused = true)]
async fn status_says_why_each_address_is_useless() {
    for &fault in Fault::VARIANTS {
        let reason = match fault {
            Fault::Dead => "connection refused",
            Fault::DropsPackets => "timed out",
            Fault::OtherCa => "unknown issuer",
            Fault::SilentBeforeWelcome => "no response to the hello",
            Fault::SilentAfterWelcome => "silent after its welcome",
            Fault::ClosesAfterWelcome => "ended right after the welcome",
            Fault::OtherCluster => "belongs to another cluster, 00000000-0000-0000-0000-000000000008",
            Fault::OlderEpoch | Fault::OlderEpochWithoutLeader => "missed a recovery",
            Fault::Babbles => "offers no list",
            Fault::BlankOrRemoved => "not_member",
            Fault::RemovedUnawares => "no contact with a leader",
            Fault::Drained | Fault::DrainedAfterWelcome => "draining",
            Fault::NoCommonProtocol => "no_common_protocol",
            Fault::StaleList => "refuses its list (stale)",
            Fault::UndecodableList => "refuses its list (undecodable)",
            Fault::ListOfOtherCluster => "refuses its list (foreign_cluster)",
        };
        let scene = Scene::start(1, &address(7)).await;
        scene.set_fault(1..=3, Some(fault));
        scene
            .until(reason, |status| {
                status.failures.values().filter(|why| why.contains(reason)).count() >= 3
            })
            .await;
        scene.agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn foreign_controller_gets_the_refusal_and_no_session() {
    let scene = Scene::start(2, &address(7)).await;
    scene.set_fault([1], Some(Fault::OtherCluster));
    let mut status = scene.agent.status();
    let opened = status.wait_for(|status| !open(status).is_empty());
    assert!(timeout(Duration::from_secs(10), opened).await.is_err());
    assert_eq!(scene.site.0.lock().refusals[0], "foreign_cluster");
}

#[tokio::test(start_paused = true)]
async fn keeps_its_session_while_no_controller_has_a_better_list() {
    let scene = Scene::start(1, &address(7)).await;
    scene.set_fault([1], Some(Fault::StaleList));
    scene
        .until("it has a session", |status| open(status) == [address(1)])
        .await;
    scene.set_fault([2], Some(Fault::StaleList));
    scene.set_fault([3], Some(Fault::RemovedUnawares));
    scene.site.0.lock().dials.clear();
    sleep(Duration::from_secs(200)).await;
    assert_eq!(open(&scene.agent.status().borrow())[0], address(1));
    let dials = scene.site.0.lock().dials.clone();
    assert!(!dials.contains_key(&1) && (5..30).contains(&dials[&2]), "{dials:?}");

    // The search ends once the controller has caught up.
    scene.set_fault([1], None);
    scene
        .until("the flaw ends", |status| !status.failures.contains_key(&address(1)))
        .await;
    scene.site.0.lock().dials.clear();
    sleep(Duration::from_secs(120)).await;
    let dials = scene.site.0.lock().dials.clone();
    assert!(
        dials.values().all(|count| *count <= 1),
        "more than a second opinion: {dials:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn second_address_of_a_flawed_controller_is_tried_only_once() {
    let scene = Scene::start(1, "http://10.0.1.1:7002").await;
    scene.set_fault([1], Some(Fault::StaleList));
    scene.until("it has a session", |status| !open(status).is_empty()).await;
    scene.site.0.lock().dials.clear();
    sleep(Duration::from_secs(50)).await;
    let dials = scene.site.0.lock().dials[&1];
    assert!(dials <= 2, "{dials} dials at its two addresses");
    scene.recover(5, 50);
    scene.until("it is back", |status| is_back_at(status, 5)).await;
}

#[tokio::test(start_paused = true)]
async fn leaves_a_controller_that_falls_behind_during_the_session() {
    let scene = Scene::start(2, &address(7)).await;
    scene.set_fault([1, 2], None);
    scene
        .until("it has two sessions", |status| open(status).len() == 2)
        .await;
    scene.set_fault([1, 2], Some(Fault::OlderEpoch));
    scene.recover(7, 50);
    scene.until("it is back", |status| is_back_at(status, 7)).await;
}

#[tokio::test(start_paused = true)]
async fn reports_that_it_reaches_no_other_controller_only_while_that_is_so() {
    for sessions in [1, 2] {
        let scene = Scene::start(sessions, &address(7)).await;
        sleep(Duration::from_secs(1)).await;
        scene.set_fault([1], None);
        sleep(Duration::from_secs(20)).await;
        assert!(scene.site.0.lock().reaches_no_other, "with {sessions}");
        scene.set_fault([3], None);
        sleep(Duration::from_secs(30)).await;
        assert!(!scene.site.0.lock().reaches_no_other, "with {sessions}");
    }
}

#[tokio::test(start_paused = true)]
async fn former_address_is_a_thin_way_back_but_a_load_balancer_is_not() {
    // Controller 1 answers either at an address of the previous list, or behind the seed.
    for (host, is_thin) in [(5, true), (7, false)] {
        let scene = Scene::start(2, &address(7)).await;
        scene.site.0.lock().hosts.get_mut(&host).unwrap().id = 1;
        scene.set_fault([host], None);
        sleep(Duration::from_secs(30)).await;
        assert_eq!(open(&scene.agent.status().borrow()), [address(host)]);
        assert_eq!(scene.site.0.lock().reaches_no_other, is_thin);
        assert_eq!(reports_an_outdated_address(&scene), is_thin);
        scene.set_fault([1], None);
        sleep(Duration::from_secs(30)).await;
        assert!(!reports_an_outdated_address(&scene));
    }
}

fn reports_an_outdated_address(scene: &Scene) -> bool {
    let conditions = scene.agent.events().active_conditions();
    conditions
        .iter()
        .any(|condition| condition.event.code() == "address_outdated")
}
