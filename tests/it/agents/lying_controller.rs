//! One controller of three lies, signing with its real key: a router that holds a list signed by two controllers
//! accepts no other, regardless of the sender, also after a restart.

use pilothouse_domain::endorsement::Rank;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_proto::router::ListUpdate;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::router_message::Kind as FromRouter;
use pilothouse_router::keeper::Verifier;
use pilothouse_router::status::AgentStatus;
use pilothouse_router::{Agent, AgentParts};
use pilothouse_rpc::list_codec;

use super::scripted::{CLUSTER, Controller, Manner, offer, offer_that_retires};
use super::{becomes, config, holds, open, parts};
use support::pki::Pki;
use support::{SOON, eventually};

/// The list signed by these principals, with the keys that the authority issued to them.
fn signed(pki: &Pki, list: ListUpdate, signers: &[&str]) -> ListUpdate {
    let sign = |signer: &&str| {
        let security = pki.security(signer);
        list_codec::endorsement_to_wire(&security.store().unwrap().current().endorse(&list.list).unwrap())
    };
    ListUpdate {
        endorsements: signers.iter().map(sign).collect(),
        ..list
    }
}

/// The lists that controller 3 offers, each newer than the held one: a description, and the offer without a nonce.
fn lies(pki: &Pki, good: &ListUpdate, [first, second, liar]: [&Endpoint; 3]) -> Vec<(&'static str, ListUpdate)> {
    let dead: Endpoint = "http://127.0.0.1:1".parse().unwrap();
    let alone = |index| offer_that_retires(0, CLUSTER, index, &[(3, liar)], &[1, 2]);
    let extended = || offer(0, CLUSTER, 6, &[(1, first), (2, second), (3, liar), (77, &dead)]);
    let foreign = Pki::new();
    let mut borrowed = extended();
    borrowed.endorsements.clone_from(&good.endorsements);
    let mut renamed = signed(pki, extended(), &["controller/3", "controller/3"]);
    renamed.endorsements[1].controller_id = 2;
    vec![
        ("it is unsigned", extended()),
        ("it has one signature", signed(pki, extended(), &["controller/3"])),
        (
            "it has the same signature twice",
            signed(pki, extended(), &["controller/3", "controller/3"]),
        ),
        ("its second signature names another signer", renamed),
        ("its signatures are those of the held list", borrowed),
        (
            "foreign controllers signed it",
            signed(&foreign, extended(), &["controller/1", "controller/2"]),
        ),
        (
            "it names only its sender, which signed it",
            signed(pki, alone(6), &["controller/3"]),
        ),
        (
            "its version leaves no room for later ones",
            signed(pki, alone(u64::MAX), &["controller/3"]),
        ),
    ]
}

/// Offers a list until the router rejects it, and returns the reason. The router may just have moved its session.
async fn refusal(liar: &Controller, lie: &ListUpdate) -> String {
    let reason = |heard: &FromRouter| match heard {
        FromRouter::Nack(nack) if nack.nonce == lie.nonce => vec![nack.reason.clone()],
        _ => Vec::new(),
    };
    eventually("the router rejects it", SOON, || async {
        liar.says_once(Kind::Update(lie.clone()));
        liar.all(reason).pop().ok_or("it has not answered")
    })
    .await
}

fn is_signed(status: &AgentStatus) -> bool {
    status.held.as_ref().is_some_and(|held| held.rank == Rank::Majority)
}

#[tokio::test]
async fn rejects_every_list_that_only_one_controller_signed() {
    let (dir, pki) = (tempfile::tempdir().unwrap(), Pki::new());
    let [first, second, liar] = [
        Controller::start(1, Manner::Proper).await,
        Controller::start(2, Manner::Proper).await,
        Controller::start(3, Manner::Proper).await,
    ];
    let at = [&first.endpoint, &second.endpoint, &liar.endpoint];
    let all = [(1, at[0]), (2, at[1]), (3, at[2])];
    let good = signed(&pki, offer(1, CLUSTER, 5, &all), &["controller/1", "controller/2"]);
    for controller in [&first, &second, &liar] {
        controller.offers(good.clone());
    }
    let (security, mut nonce) = (pki.security("router/edge-1"), 10);
    let verifier = Verifier::by(move || security.store().cloned());
    for life in ["before a restart", "after a restart"] {
        let parts = AgentParts {
            verifier: Some(verifier.clone()),
            ..parts()
        };
        let agent = Agent::start(config(dir.path(), &[at[2]], 3), parts).await.unwrap();
        becomes(&agent, "it is connected to all", |status| {
            is_signed(status) && open(status).len() == 3
        })
        .await;
        for (what, lie) in lies(&pki, &good, at) {
            nonce += 1;
            let reason = refusal(&liar, &ListUpdate { nonce, ..lie }).await;
            assert_eq!(reason, "unendorsed", "{life}: {what}");
            assert!(holds(&agent.status().borrow(), "1.5"), "{life}: {what}");
        }
        agent.stop().await;
    }
    let agent = Agent::start(
        config(dir.path(), &[at[2]], 3),
        AgentParts {
            verifier: Some(verifier),
            ..parts()
        },
    )
    .await
    .unwrap();
    let newer = signed(&pki, offer(3, CLUSTER, 7, &all), &["controller/1", "controller/2"]);
    liar.offers(newer);
    becomes(
        &agent,
        "it accepts a list signed by two, also from the liar",
        |status| holds(status, "1.7"),
    )
    .await;
}
