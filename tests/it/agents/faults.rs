//! Faults in the router's own code and on its disk: the router restarts, and its subscribers never see an older list.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_ops::events::Kind;
use pilothouse_proto::router::controller_message::Kind as FromController;
use pilothouse_router::list_store::{Disk, HostDisk};
use pilothouse_router::status::Source;
use pilothouse_router::{Agent, AgentParts, ConnectError, Connected, Connector, TcpConnector};

use super::scripted::{CLUSTER, Controller, Manner, offer};
use super::sessions::pair;
use super::{agent, becomes, config, holds, open, parts};

/// Panics at the next dial, as a bug would.
#[derive(Default)]
struct Faulty(AtomicBool);

impl Faulty {
    fn panics_next(&self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

impl Connector for Faulty {
    fn connect(&self, endpoint: Endpoint, within: Duration) -> BoxFuture<'static, Result<Connected, ConnectError>> {
        assert!(!self.0.swap(false, Ordering::SeqCst), "a planted fault");
        TcpConnector::default().connect(endpoint, within)
    }
}

/// A disk that a test can fill up, or that panics at the next read.
#[derive(Debug, Default)]
struct Flawed {
    full: AtomicBool,
    panics: AtomicBool,
}

impl Disk for Flawed {
    fn read(&self, path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
        assert!(!self.panics.swap(false, Ordering::SeqCst), "a planted fault");
        HostDisk.read(path, bytes_max)
    }

    fn write_synced(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        if self.full.load(Ordering::SeqCst) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        HostDisk.write_synced(path, bytes)
    }
}

#[tokio::test]
async fn agent_restarts_after_a_panic_and_subscribers_keep_the_list() {
    let dir = tempfile::tempdir().unwrap();
    let [first, _second] = pair().await;
    let before = agent(dir.path(), &[&first.endpoint], 1).await;
    becomes(&before, "it holds the list", |status| holds(status, "1.5")).await;
    before.stop().await;

    let faulty = Arc::new(Faulty::default());
    faulty.panics_next();
    let parts = AgentParts {
        connector: Some(faulty),
        ..parts()
    };
    let agent = Agent::start(config(dir.path(), &[&first.endpoint], 1), parts)
        .await
        .unwrap();
    let lists = agent.lists();
    becomes(&agent, "it gets a session again", |status| {
        open(status) == [1] || open(status) == [2]
    })
    .await;
    assert!(lists.borrow().is_some(), "subscribers keep the list");
    assert_eq!(agent.status().borrow().source, Source::Newest);
    assert!(
        agent
            .events()
            .kept()
            .iter()
            .any(|kept| kept.event.kind() == Kind::TaskPanicked)
    );
}

#[tokio::test]
async fn unsaved_list_survives_panics_of_the_agent() {
    let dir = tempfile::tempdir().unwrap();
    let controller = Controller::start(1, Manner::Proper).await;
    let me = (1, &controller.endpoint);
    let (connector, disk) = (Arc::new(Faulty::default()), Arc::new(Flawed::default()));
    let parts = AgentParts {
        connector: Some(connector.clone()),
        disk: disk.clone(),
        ..parts()
    };
    let agent = Agent::start(config(dir.path(), &[&controller.endpoint], 1), parts)
        .await
        .unwrap();
    controller.offers(offer(1, CLUSTER, 5, &[me]));
    becomes(&agent, "it holds the list", |status| {
        holds(status, "1.5") && status.saved
    })
    .await;
    disk.full.store(true, Ordering::SeqCst);
    controller.says_once(FromController::Update(offer(2, CLUSTER, 6, &[me])));
    becomes(&agent, "it holds the next list in memory", |status| {
        holds(status, "1.6") && !status.saved
    })
    .await;

    let mut lists = agent.lists();
    lists.mark_unchanged();
    disk.panics.store(true, Ordering::SeqCst);
    connector.panics_next();
    controller.closes();
    // The scripted controller still offers the older list to every new session.
    becomes(&agent, "it is back and rejects the older list", |status| {
        open(status) == [1] && holds(status, "1.6") && status.offers.refused.contains_key("stale")
    })
    .await;
    assert!(!disk.panics.load(Ordering::SeqCst), "both faults struck");
    assert!(!lists.has_changed().unwrap(), "subscribers see no older list");
    assert!(!agent.status().borrow().saved);
    disk.full.store(false, Ordering::SeqCst);
    becomes(&agent, "the list is saved once the disk has room", |status| {
        status.saved
    })
    .await;
}
