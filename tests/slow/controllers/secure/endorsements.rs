//! Signed lists: a router with a signed list accepts no unsigned one, through changes of members, certificates and
//! issuers.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use pilothouse_domain::endorsement::Rank;
use pilothouse_domain::negotiation::ProtocolVersion;
use pilothouse_domain::principal::RoleKind;
use pilothouse_proto::admin::AddMember;
use pilothouse_proto::admin::change_request::Change;
use pilothouse_router::status::HeldStatus;
use pilothouse_router::{Agent, AgentParts};
use tempfile::TempDir;

use support::controllers::cluster::{Cluster, eventually};

/// A router, and every list that it has held.
struct Watched {
    agent: Agent,
    held: Arc<Mutex<Vec<HeldStatus>>>,
}

impl Watched {
    async fn start(cluster: &Cluster, data: &TempDir, id: &str, seeds: &[usize]) -> Self {
        let file = cluster.router_file(id, data, seeds.iter().copied());
        let agent = Agent::start(file.validate().unwrap(), AgentParts::default())
            .await
            .unwrap();
        let held = Arc::<Mutex<Vec<HeldStatus>>>::default();
        let (mut status, seen) = (agent.status(), Arc::clone(&held));
        tokio::spawn(async move {
            while status.changed().await.is_ok() {
                let now = status.borrow_and_update().held.clone();
                let mut seen = seen.lock().unwrap();
                if let Some(now) = now.filter(|now| seen.last() != Some(now)) {
                    seen.push(now);
                }
            }
        });
        Self { agent, held }
    }

    /// Waits until the router holds the newest list of the cluster with as many signatures as it can have.
    async fn is_current(&self, cluster: &Cluster, through: usize) -> HeldStatus {
        eventually("a router holds the newest list, signed by a majority", async || {
            let committed = cluster.admin_of(through).await.status().await.ok()?;
            let held = self.agent.status().borrow().held.clone()?;
            let newest = held.version_text == format!("{}.{}", committed.epoch, committed.list_index);
            (newest && held.rank == Rank::Majority).then_some(held)
        })
        .await
    }
}

async fn change(cluster: &Cluster, through: usize, change: Change) {
    cluster
        .change(through, change)
        .await
        .unwrap_or_else(|error| panic!("{error}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn every_list_is_signed_by_two_while_the_cluster_shrinks_and_grows() {
    let (mut cluster, data) = (Cluster::secure(3).await, TempDir::new().unwrap());
    // A router is not sent the same list again for a signature beyond the majority.
    for controller in &cluster.controllers {
        eventually("all three have signed", async || {
            let newest = controller.running().publisher().newest()?;
            (newest.held().signers.len() == 3).then_some(())
        })
        .await;
    }
    let follower = Watched::start(&cluster, &data, "edge-1", &[0, 1, 2]).await;
    let away = Watched::start(&cluster, &data, "edge-2", &[0, 1, 2]).await;
    assert_eq!(follower.is_current(&cluster, 0).await.signers.len(), 3);
    away.is_current(&cluster, 0).await;
    away.agent.stop().await;

    // A learner does not sign, and neither does a learner that is being promoted.
    let newcomer = cluster.newcomer("controller-4").await;
    let peer = cluster.at(cluster.controllers[newcomer].peer).to_string();
    change(&cluster, 0, Change::Add(AddMember { peer })).await;
    follower.is_current(&cluster, 0).await;
    change(&cluster, 0, Change::Promote(4)).await;
    change(&cluster, 0, Change::Demote(3)).await;
    follower.is_current(&cluster, 0).await;

    // A departing voter signs the list without it: the last controller's signature alone would not be enough.
    for id in [3, 4, 2] {
        change(&cluster, 0, Change::Remove(id)).await;
        follower.is_current(&cluster, 0).await;
    }
    for controller in [1, 2, newcomer] {
        cluster.stop(controller).await;
    }
    let newcomer = cluster.newcomer("controller-5").await;
    let peer = cluster.at(cluster.controllers[newcomer].peer).to_string();
    change(&cluster, 0, Change::Add(AddMember { peer })).await;
    change(&cluster, 0, Change::Promote(5)).await;
    follower.is_current(&cluster, 0).await;

    // Waiting for signatures raises no event.
    let events = cluster.controllers[0].running().events().kept();
    assert!(
        events.iter().all(|kept| kept.event.code() != "publication_withheld"),
        "{events:#?}"
    );
    let held = follower.held.lock().unwrap().clone();
    // A slow router skips lists that the test does not wait for.
    assert!(held.len() > 5, "{held:#?}");
    let signed = held.iter().skip_while(|list| list.rank < Rank::Majority);
    assert!(
        signed.clone().count() + 1 >= held.len(),
        "only the first list may have too few signatures: {held:#?}"
    );
    assert!(signed.clone().all(|list| list.rank == Rank::Majority), "{held:#?}");

    // A router that was offline during all changes recovers, also through the new controller.
    let back = Watched::start(&cluster, &data, "edge-2", &[newcomer]).await;
    let now = back.is_current(&cluster, 0).await;
    assert_eq!(now.controllers.iter().map(|id| id.get()).collect::<Vec<_>>(), [1, 5]);
    back.agent.stop().await;
    follower.agent.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_stay_signed_while_certificates_and_issuers_change() {
    let (cluster, data) = (Cluster::secure(3).await, TempDir::new().unwrap());
    let router = Watched::start(&cluster, &data, "edge-1", &[0, 1, 2]).await;
    router.is_current(&cluster, 0).await;
    let pki = cluster.pki.as_ref().unwrap();
    let signed_by = |controller: usize| -> BTreeSet<Vec<u8>> {
        let newest = cluster.controllers[controller].running().publisher().newest().unwrap();
        let newest = newest.encoding(ProtocolVersion::STRUCTURED);
        newest
            .endorsements
            .iter()
            .map(|one| one.certificates[0].to_vec())
            .collect()
    };
    let before = signed_by(0);
    pki.replace_issuer(RoleKind::Controller);
    pki.directories().iter().for_each(|directory| pki.trust(directory));
    for id in 1..=3 {
        pki.issue(&format!("controller/{id}"));
    }
    for controller in 0..3 {
        eventually("the list is signed again by the new certificates", async || {
            let now = signed_by(controller);
            (now.len() == 3 && now.is_disjoint(&before)).then_some(())
        })
        .await;
    }
    // A new router that does not know the earlier issuer accepts the list.
    pki.drop_earlier();
    let newcomer = Watched::start(&cluster, &data, "edge-2", &[0]).await;
    newcomer.is_current(&cluster, 0).await;
    newcomer.agent.stop().await;
    router.agent.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn controller_that_restarts_alone_serves_its_last_signed_list() {
    let (mut cluster, data) = (Cluster::secure(3).await, TempDir::new().unwrap());
    let router = Watched::start(&cluster, &data, "edge-1", &[0, 1, 2]).await;
    router.is_current(&cluster, 0).await;
    router.agent.stop().await;
    for controller in [0, 1, 2] {
        cluster.stop(controller).await;
    }
    cluster.restart(2).await;
    cluster.serves(2).await;
    let router = Watched::start(&cluster, &data, "edge-2", &[2]).await;
    let held = eventually("a new router gets the list", async || {
        router.agent.status().borrow().held.clone()
    })
    .await;
    assert_eq!((held.rank, held.controllers.len()), (Rank::Majority, 3));
    router.agent.stop().await;
}

async fn publishes_voters(cluster: &Cluster, controller: usize, voters: usize) {
    let what = format!("controller {} publishes a list of {voters} voters", controller + 1);
    eventually(&what, async || {
        let newest = cluster.controllers[controller].running().publisher().newest()?;
        (newest.held().list.voters().len() == voters).then_some(())
    })
    .await;
}

async fn adopts_a_sole_voter(router: &Agent) {
    eventually("the router adopts the list of one voter", async || {
        let held = router.lists().borrow().clone()?;
        (held.list.voters().len() == 1).then_some(())
    })
    .await;
}

/// Shrinks a cluster of two to one voter, while a router is away. With `unsaved`, that voter keeps only
/// the earlier list, and the other controller none.
async fn router_follows_after_restarts(unsaved: bool) {
    let (mut cluster, data) = (Cluster::secure(2).await, TempDir::new().unwrap());
    let away = Watched::start(&cluster, &data, "edge-1", &[0]).await;
    away.is_current(&cluster, 0).await;
    away.agent.stop().await;
    let files = [0, 1].map(|controller| cluster.data_dir(controller).join("ENDORSED"));
    let before = eventually("the list is saved", async || std::fs::read(&files[0]).ok()).await;
    change(&cluster, 0, Change::Demote(2)).await;
    let has_bridge = |file| std::fs::read(file).is_ok_and(|saved| saved.len() > before.len() * 3 / 2);
    eventually("both save the new list", async || {
        files.iter().all(has_bridge).then_some(())
    })
    .await;
    for controller in [0, 1] {
        cluster.stop(controller).await;
    }
    if unsaved {
        std::fs::write(&files[0], &before).unwrap();
        std::fs::remove_file(&files[1]).unwrap();
    }
    for controller in [0, 1] {
        cluster.restart(controller).await;
        cluster.serves(controller).await;
    }
    let back = Watched::start(&cluster, &data, "edge-1", &[0]).await;
    adopts_a_sole_voter(&back.agent).await;
    back.agent.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sole_voter_keeps_the_second_signature_over_a_restart() {
    router_follows_after_restarts(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sole_voter_collects_a_second_signature_that_was_not_saved() {
    router_follows_after_restarts(true).await;
}

/// It must take the list of two voters while no leader sends it the log: else it would sign as the voter that it once was.
#[tokio::test(flavor = "multi_thread")]
async fn controller_that_missed_its_demotion_leads_routers_to_the_sole_voter() {
    let mut cluster = Cluster::secure(3).await;
    let data = TempDir::new().unwrap();
    let saved = cluster.data_dir(2).join("ENDORSED");
    eventually("it saves the list of three voters", async || {
        let lists = std::fs::read(&saved).ok()?;
        let newest = cluster.controllers[2].running().publisher().newest()?;
        let bytes = &newest.encoding(ProtocolVersion::STRUCTURED).bytes;
        let is_saved = lists.windows(bytes.len()).any(|part| part == bytes);
        (is_saved && newest.held().list.voters().len() == 3).then_some(())
    })
    .await;
    cluster.stop(2).await;
    cluster.leader().await;
    change(&cluster, 0, Change::Demote(3)).await;
    let away = Watched::start(&cluster, &data, "edge-1", &[0]).await;
    away.is_current(&cluster, 0).await;
    away.agent.stop().await;
    change(&cluster, 0, Change::Demote(2)).await;
    publishes_voters(&cluster, 1, 1).await;
    cluster.stop(0).await;

    cluster.restart(2).await;
    publishes_voters(&cluster, 2, 2).await;
    cluster.restart(0).await;
    publishes_voters(&cluster, 2, 1).await;
    cluster.stop(0).await;
    cluster.stop(1).await;
    let back = Watched::start(&cluster, &data, "edge-1", &[2]).await;
    adopts_a_sole_voter(&back.agent).await;
    back.agent.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_shrinks_to_one_voter_only_from_a_saved_list() {
    let cluster = Cluster::secure(3).await;
    let leader = cluster.leader().await;
    // No file can replace a directory.
    let file = cluster.data_dir(leader).join("ENDORSED");
    let block = || std::fs::remove_file(&file).and_then(|()| std::fs::create_dir(&file));
    eventually("saving fails from now on", async || block().ok()).await;
    let [first, second] = [1, 2].map(|next| cluster.controllers[(leader + next) % 3].id().unwrap().get());
    change(&cluster, leader, Change::Demote(first)).await;
    let refused = cluster.change(leader, Change::Demote(second)).await.unwrap_err();
    assert!(
        refused.to_string().contains("lacks signatures or is not saved"),
        "{refused}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn router_follows_from_one_voter_to_three_in_one_change() {
    let (mut cluster, data) = (Cluster::secure(1).await, TempDir::new().unwrap());
    let router = Watched::start(&cluster, &data, "edge-1", &[0]).await;
    for name in ["controller-2", "controller-3"] {
        let newcomer = cluster.newcomer(name).await;
        let peer = cluster.at(cluster.controllers[newcomer].peer).to_string();
        change(&cluster, 0, Change::Add(AddMember { peer })).await;
    }
    cluster
        .run(0, "cluster promote 2 3 --wait")
        .await
        .is(0, "controllers 2, 3 are now voters");
    router.is_current(&cluster, 0).await;
    router.agent.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sole_voter_sends_lists_when_the_second_signature_is_void() {
    let (mut cluster, data) = (Cluster::secure(2).await, TempDir::new().unwrap());
    let router = Watched::start(&cluster, &data, "edge-1", &[0]).await;
    change(&cluster, 0, Change::Remove(2)).await;
    router.is_current(&cluster, 0).await;
    router.agent.stop().await;
    cluster.stop(1).await;
    cluster.stop(0).await;
    let pki = cluster.pki.as_ref().unwrap();
    pki.replace_issuer(RoleKind::Controller);
    pki.drop_earlier();
    pki.directories().iter().for_each(|directory| pki.trust(directory));
    pki.issue("controller/1");
    cluster.restart_with(0, |_| {}).await;

    let router = Watched::start(&cluster, &data, "edge-1", &[0]).await;
    let newcomer = cluster.newcomer("controller-3").await;
    let peer = cluster.at(cluster.controllers[newcomer].peer).to_string();
    change(&cluster, 0, Change::Add(AddMember { peer })).await;
    assert_eq!(router.is_current(&cluster, 0).await.controllers.len(), 2);
    router.agent.stop().await;
}
