//! Reload of files that change while they are in use.

use std::time::Duration;

use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::authority::{Trust, Wanted, issue, issue_for, wanted};
use crate::{CredentialStore, Reload};
use pilothouse_domain::principal::RoleKind;

const ROUTER: &str = "spiffe://example.org/router/edge-7";

/// The next report that is not [`Reload::Unchanged`].
async fn next(reports: &mut mpsc::Receiver<Reload>) -> Reload {
    let next = async {
        loop {
            match reports.recv().await.unwrap() {
                Reload::Unchanged(_) => {}
                other => return other,
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(20), next)
        .await
        .expect("a report")
}

#[tokio::test(start_paused = true)]
async fn follow_finds_a_change_that_came_right_after_opening() {
    let trust = Trust::new();
    let first = issue(&wanted(ROUTER), &trust.routers);
    let store = CredentialStore::open(trust.files("a", RoleKind::Router, &first.pem, &first.key)).unwrap();
    let second = issue(&wanted(ROUTER), &trust.routers);
    trust.write("a-key.pem", &second.key);
    trust.write("a.pem", &second.pem);
    let (sender, mut reports) = mpsc::channel(64);
    let following = store.follow(CancellationToken::new(), move |reload| drop(sender.try_send(reload)));
    tokio::select! {
        () = following => {}
        reload = next(&mut reports) => assert!(matches!(reload, Reload::Replaced(_))),
    }
}

#[tokio::test(start_paused = true)]
async fn open_with_retry_waits_for_the_end_of_a_replacement() {
    let trust = Trust::new();
    let (first, second) = (
        issue(&wanted(ROUTER), &trust.routers),
        issue(&wanted(ROUTER), &trust.routers),
    );
    let files = trust.files("a", RoleKind::Router, &first.pem, &second.key);
    let mut opening = Box::pin(CredentialStore::open_with_retry(files));
    assert!(
        futures::poll!(&mut opening).is_pending(),
        "key and certificate do not match yet"
    );
    trust.write("a.pem", &second.pem);
    opening.await.unwrap();
}

/// An unsupported key. It is used nowhere.
const P521_KEY: &str = "\
-----BEGIN PRIVATE KEY-----
MIHuAgEAMBAGByqGSM49AgEGBSuBBAAjBIHWMIHTAgEBBEIBZ8oHcB0FsiNruqU+
RwyXq2iXdOJ9TokMQPOSvuk8AN3vB4Ny0VJ4pExxoMQvaOAR10a1mDcodjVbzSQd
Uvp+x42hgYkDgYYABAFxIPlhKN04xBsXIvdR552G1L9bs3YHrAsACD19ONKX0t/j
SxKpVywELxcAOGaEDxIfu/icvhxFzrwqhw4EI5U0pQG+snlrIUDjtBYKkBK240YB
GYFLrHR419u7Fa4/KFGtmmaxpuPR4K8NMY/8PnYhgyD4xr20oed3PQUX3fAaBLu/
VQ==
-----END PRIVATE KEY-----
";

#[test]
fn error_names_the_type_of_an_unsupported_key() {
    let trust = Trust::new();
    let issued = issue(&wanted(ROUTER), &trust.routers);
    let why = CredentialStore::open(trust.files("a", RoleKind::Router, &issued.pem, P521_KEY))
        .unwrap_err()
        .to_string();
    assert!(
        why.contains("a-key.pem is an ECDSA P-521 key") && why.contains("P-256 or P-384"),
        "{why}"
    );
}

#[tokio::test(start_paused = true)]
async fn uses_valid_replacements_and_reports_invalid_ones() {
    let trust = Trust::new();
    let first = issue(&wanted(ROUTER), &trust.routers);
    let store = CredentialStore::open(trust.files("a", RoleKind::Router, &first.pem, &first.key)).unwrap();
    let (sender, mut reports) = mpsc::channel(64);
    let stop = CancellationToken::new();
    let following = {
        let (store, stop) = (store.clone(), stop.clone());
        tokio::spawn(async move { store.follow(stop, move |reload| drop(sender.try_send(reload))).await })
    };
    assert!(
        matches!(reports.recv().await, Some(Reload::Unchanged(_))),
        "the first comparison"
    );

    let second = issue(&wanted(ROUTER), &trust.routers);
    trust.write("a-key.pem", &second.key);
    trust.write("a.pem", &second.pem);
    let Reload::Replaced(credentials) = next(&mut reports).await else {
        panic!("not replaced")
    };
    assert_eq!(credentials.chain().next(), store.current().chain().next());
    let used = store.current().chain().next().map(<[u8]>::to_vec);

    trust.write("a-key.pem", &first.key);
    let Reload::Failed(why) = next(&mut reports).await else {
        panic!("not reported")
    };
    assert!(why.contains("a-key.pem is not the key of"), "{why}");
    assert_eq!(
        store.current().chain().next().map(<[u8]>::to_vec),
        used,
        "the earlier credentials stay in use"
    );

    trust.write("a.pem", &first.pem);
    assert!(matches!(next(&mut reports).await, Reload::Replaced(_)));

    // A valid certificate of another router.
    let other = issue(&wanted("spiffe://example.org/router/edge-8"), &trust.routers);
    trust.write("a-key.pem", &other.key);
    trust.write("a.pem", &other.pem);
    let Reload::Failed(why) = next(&mut reports).await else {
        panic!("not rejected")
    };
    assert!(
        why.contains("edge-8, but this process is spiffe://example.org/router/edge-7"),
        "{why}"
    );
    stop.cancel();
    following.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn keeps_a_valid_certificate_instead_of_one_that_peers_reject() {
    let usages = vec![rcgen::ExtendedKeyUsagePurpose::ServerAuth];
    let cases = [
        (
            Wanted {
                from_days: -3,
                until_days: -2,
                ..wanted(ROUTER)
            },
            "has expired",
        ),
        (
            Wanted {
                from_days: 2,
                until_days: 3,
                ..wanted(ROUTER)
            },
            "is not valid for another",
        ),
        (
            Wanted {
                usages,
                ..wanted(ROUTER)
            },
            "lacks clientAuth",
        ),
    ];
    let rejects = async |(next_one, reason): (Wanted, &str)| {
        let trust = Trust::new();
        let (first, second) = (issue(&wanted(ROUTER), &trust.routers), issue(&next_one, &trust.routers));
        let store = CredentialStore::open(trust.files("a", RoleKind::Router, &first.pem, &first.key)).unwrap();
        trust.files("a", RoleKind::Router, &second.pem, &second.key);
        let (sender, mut reports) = mpsc::channel(64);
        tokio::select! {
            () = store.follow(CancellationToken::new(), move |reload| drop(sender.try_send(reload))) => {}
            reload = next(&mut reports) => assert!(matches!(&reload, Reload::Failed(why) if why.contains(reason)), "{reload:?}"),
        }
    };
    futures::future::join_all(cases.map(rejects)).await;
}

#[tokio::test(start_paused = true)]
async fn uses_a_renewed_certificate_although_the_own_clock_is_late() {
    let trust = Trust::new();
    let first = issue(&wanted(ROUTER), &trust.routers);
    let store = CredentialStore::open(trust.files("a", RoleKind::Router, &first.pem, &first.key)).unwrap();
    let tomorrow = Wanted {
        from_days: 1,
        until_days: 3,
        ..wanted(ROUTER)
    };
    let renewed = issue_for(
        &tomorrow,
        &rcgen::KeyPair::from_pem(&first.key).unwrap(),
        &trust.routers,
    );
    store
        .stage_renewal(&renewed, &store.request().unwrap())
        .unwrap()
        .replace()
        .unwrap();
    let (sender, mut reports) = mpsc::channel(64);
    tokio::select! {
        () = store.follow(CancellationToken::new(), move |reload| drop(sender.try_send(reload))) => {}
        reload = next(&mut reports) => assert!(matches!(reload, Reload::Replaced(_)), "{reload:?}"),
    }
}
