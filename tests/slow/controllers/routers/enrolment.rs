//! Join tokens in a real cluster. The issuer is a fake that signs nothing: real certificates are tested in `tls`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use pilothouse_controller::ControllerParts;
use pilothouse_controller::transport::rate_limits::FAILED_ENROLMENTS_PER_TOKEN;
use pilothouse_domain::ids::RouterId;
use pilothouse_ops::events::Event;
use pilothouse_proto::admin::CreateTokenRequest;
use pilothouse_proto::enrolment::enrolment_client::EnrolmentClient;
use pilothouse_proto::enrolment::{EnrollRequest, EnrollResponse, TrustRequest};
use pilothouse_raft::Seams;
use pilothouse_rpc::client::ClientError;
use pilothouse_rpc::join_token::JoinToken;
use pilothouse_rpc::status::{hint_of, reason_of, retry_after_of};
use pilothouse_tls::enrolment::enrol::{ClusterTrust, EnrolmentAuthority, RouterIssuer};
use sha2::{Digest, Sha256};
use tonic::{Code, Status};

use support::controllers::cluster::{Cluster, Controller, eventually};
use support::controllers::router::{register, registration};

const HOUR_MS: u64 = 60 * 60 * 1000;

/// Signs nothing: its certificates are a text that says so.
struct FakeIssuer;

impl RouterIssuer for FakeIssuer {
    fn sign(&self, request_der: &[u8], router: &RouterId, _: std::time::SystemTime) -> Result<String, String> {
        Ok(format!(
            "no certificate, but one for {router} would be for the request {}",
            request_der.len()
        ))
    }

    fn key_sha256(&self, request_der: &[u8]) -> Result<[u8; 32], String> {
        if request_der == b"garbage" {
            Err("it is garbage".into())
        } else {
            Ok(Sha256::digest(request_der).into())
        }
    }
}

impl ClusterTrust for FakeIssuer {
    fn domain(&self) -> String {
        "example.org".into()
    }

    fn ca_controllers(&self) -> String {
        "no authority".into()
    }

    fn ca_sha256(&self) -> Vec<[u8; 32]> {
        vec![Sha256::digest("no authority").into()]
    }
}

fn parts() -> ControllerParts {
    let enrolling = EnrolmentAuthority {
        issuer: Some(Arc::new(FakeIssuer)),
        trust: Some(Arc::new(FakeIssuer)),
    };
    ControllerParts {
        enrolling: Some(enrolling),
        ..ControllerParts::default()
    }
}

async fn create(controller: &Controller, router: &str, ttl_ms: u64) -> Result<JoinToken, ClientError> {
    let request = CreateTokenRequest {
        role: "router".into(),
        id: router.into(),
        ttl_ms,
        prefix: String::new(),
        uses: 0,
        ..Default::default()
    };
    let made = controller.admin_client().await.create_token(request).await?;
    Ok(made.token.parse().expect("a token that can be read"))
}

fn enroll_request(token: &JoinToken, key: &str) -> EnrollRequest {
    EnrollRequest {
        token_id: token.id.to_bytes().into(),
        secret: token.secret.bytes().to_vec(),
        router_id: token.router.to_string(),
        request: key.as_bytes().to_vec(),
    }
}

async fn ask(controller: &Controller, request: EnrollRequest) -> Result<EnrollResponse, Status> {
    let mut client = EnrolmentClient::connect(format!("http://{}", controller.router))
        .await
        .unwrap();
    Ok(client.enroll(request).await?.into_inner())
}

async fn enroll(controller: &Controller, token: &JoinToken, key: &str) -> Result<EnrollResponse, Status> {
    ask(controller, enroll_request(token, key)).await
}

/// The reason that the client gets.
async fn refused(controller: &Controller, request: EnrollRequest) -> String {
    let status = ask(controller, request).await.unwrap_err();
    assert_eq!(status.code(), Code::PermissionDenied, "{status}");
    assert!(hint_of(&status).is_some_and(|hint| !hint.is_empty()), "{status}");
    reason_of(&status).unwrap().to_owned()
}

/// The reasons that a controller reports to its operator.
fn reported_reasons(controller: &Controller) -> Vec<&'static str> {
    let kept = controller.running().events().kept();
    let reason = |event: &Event| match event {
        Event::EnrolmentRefused { reason, .. } => Some(*reason),
        _ => None,
    };
    kept.iter().filter_map(|recorded| reason(&recorded.event)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn token_works_on_any_controller_for_a_single_key() {
    let cluster = Cluster::with(3, parts()).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    for (makes, redeems) in [(follower, leader), (leader, follower), (follower, follower)] {
        let token = create(&cluster.controllers[makes], "edge-7", HOUR_MS).await.unwrap();
        assert_eq!(
            (token.router.as_str(), token.trust_domain.as_str()),
            ("edge-7", "example.org")
        );
        assert_eq!(token.ca_sha256, FakeIssuer.ca_sha256());
        let routers: Vec<_> = cluster
            .controllers
            .iter()
            .map(|controller| format!("http://{}", controller.router))
            .collect();
        assert_eq!(
            token.controllers.iter().map(ToString::to_string).collect::<Vec<_>>(),
            routers
        );

        let answer = enroll(&cluster.controllers[redeems], &token, "key one").await.unwrap();
        assert!(answer.certificate.contains("for edge-7"), "{answer:?}");
        assert_eq!(
            (answer.ca_controllers.as_str(), answer.controllers),
            ("no authority", routers)
        );
        // The answer may have been lost: the same key may retry on any controller.
        for controller in &cluster.controllers {
            enroll(controller, &token, "key one").await.unwrap();
            assert_eq!(
                refused(controller, enroll_request(&token, "key two")).await,
                "token_used"
            );
        }
    }
    for controller in &cluster.controllers {
        assert_eq!(reported_reasons(controller), ["token_used"; 3]);
    }
    let mut client = EnrolmentClient::connect(format!("http://{}", cluster.controllers[0].router))
        .await
        .unwrap();
    let trust = client.trust(TrustRequest {}).await.unwrap().into_inner();
    assert_eq!(
        (trust.ca_controllers.as_str(), trust.trust_domain.as_str()),
        ("no authority", "example.org")
    );
}

/// Three controllers whose clocks are all ahead of the system's by `ahead_ms`.
async fn cluster_with_clocks(ahead_ms: Arc<AtomicU64>) -> Cluster {
    let (mut parts, system) = (parts(), Seams::default().clock);
    parts.raft.clock = Arc::new(move || system() + ahead_ms.load(Ordering::Relaxed));
    Cluster::with(3, parts).await
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_bad_tokens_without_a_log_entry_or_a_detailed_reason() {
    let ahead_ms = Arc::new(AtomicU64::new(0));
    let cluster = cluster_with_clocks(ahead_ms.clone()).await;
    let controller = &cluster.controllers[cluster.follower().await];
    let token = create(controller, "edge-7", HOUR_MS).await.unwrap();
    // A follower applies an entry a moment after its leader acknowledged it.
    let looked = |controller: &Controller| {
        controller
            .running()
            .node()
            .read(|state| (state.applied, state.announcements.len()))
    };
    let settled = async || {
        let first = looked(&cluster.controllers[0]);
        (first.1 == 3 && cluster.controllers.iter().all(|controller| looked(controller) == first)).then_some(())
    };
    eventually("all are announced and have applied the same entries", settled).await;
    let node = controller.running().node().clone();
    let before = node.read(|state| state.applied.unwrap());

    let sound = || enroll_request(&token, "key one");
    let mut guessed = sound();
    guessed.secret[31] ^= 1;
    assert_eq!(refused(controller, guessed).await, "token_refused");
    let mut unknown = sound();
    unknown.token_id = vec![7; 16];
    assert_eq!(refused(controller, unknown).await, "token_refused");
    let mut borrowed = sound();
    borrowed.router_id = "edge-8".into();
    assert_eq!(refused(controller, borrowed).await, "token_wrong_subject");
    let leads = cluster.controllers[cluster.leader().await].running().node();
    let now_ms = leads.clock_ms();
    ahead_ms.store(HOUR_MS, Ordering::Relaxed);
    // All clocks agree, which the leader learns from the next responses.
    let follows = async || (leads.clock_ms() >= now_ms + HOUR_MS).then_some(());
    eventually("the leader follows the clocks of all", follows).await;
    assert_eq!(refused(controller, sound()).await, "token_expired");
    let after = node.read(|state| state.applied.unwrap());
    assert!(
        after == before || after.term > before.term,
        "a rejection wrote a log entry: {before:?} {after:?}"
    );
    assert_eq!(
        reported_reasons(controller),
        [
            "token_wrong_secret",
            "token_unknown",
            "token_wrong_subject",
            "token_expired"
        ]
    );

    ahead_ms.store(0, Ordering::Relaxed);
    rejects_malformed_requests(controller, sound).await;
    enroll(controller, &token, "key one")
        .await
        .expect("the token is still unused");
}

async fn rejects_malformed_requests(controller: &Controller, sound: impl Fn() -> EnrollRequest) {
    for unusable in [
        EnrollRequest {
            token_id: vec![7; 15],
            ..sound()
        },
        EnrollRequest {
            secret: Vec::new(),
            ..sound()
        },
        EnrollRequest {
            router_id: "a b".into(),
            ..sound()
        },
        EnrollRequest {
            request: b"garbage".to_vec(),
            ..sound()
        },
        EnrollRequest {
            request: vec![0; 9_000],
            ..sound()
        },
    ] {
        let status = ask(controller, unusable).await.unwrap_err();
        assert_eq!(
            (status.code(), reason_of(&status)),
            (Code::InvalidArgument, Some("invalid")),
            "{status}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn guesses_of_a_token_are_rate_limited() {
    let cluster = Cluster::with(1, parts()).await;
    let controller = &cluster.controllers[0];
    let [guessed, other] = [
        create(controller, "edge-7", HOUR_MS).await.unwrap(),
        create(controller, "edge-8", HOUR_MS).await.unwrap(),
    ];
    for n in 0..FAILED_ENROLMENTS_PER_TOKEN.burst {
        let secret = vec![u8::try_from(n).unwrap(); 32];
        assert_eq!(
            refused(
                controller,
                EnrollRequest {
                    secret,
                    ..enroll_request(&guessed, "key")
                }
            )
            .await,
            "token_refused"
        );
    }
    let mut guess = enroll_request(&guessed, "key");
    guess.secret = vec![99; 32];
    let status = ask(controller, guess).await.unwrap_err();
    assert_eq!(
        (status.code(), reason_of(&status)),
        (Code::ResourceExhausted, Some("too_fast")),
        "{status}"
    );
    let retry_after = retry_after_of(&status).unwrap();
    assert!(retry_after.as_millis() > 0 && retry_after.as_millis() <= FAILED_ENROLMENTS_PER_TOKEN.every_ms.into());
    enroll(controller, &other, "key")
        .await
        .expect("other tokens are not delayed");
    enroll(controller, &guessed, "key")
        .await
        .expect("nor is the holder of the secret");
    assert_eq!(
        reported_reasons(controller).len(),
        FAILED_ENROLMENTS_PER_TOKEN.burst as usize
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn ban_revokes_tokens_and_a_new_token_lifts_the_ban() {
    let cluster = Cluster::with(1, parts()).await;
    let controller = &cluster.controllers[0];
    let token = create(controller, "edge-7", HOUR_MS).await.unwrap();
    controller.admin_client().await.ban(&token.router).await.unwrap();
    assert_eq!(
        refused(controller, enroll_request(&token, "key")).await,
        "token_refused"
    );
    let reason_and_hint = |refused: ClientError| match refused {
        ClientError::Refused { reason, hint, .. } => (reason, hint.unwrap_or_default()),
        other => panic!("{other}"),
    };
    let later = create(controller, "edge-7", HOUR_MS).await.unwrap();
    let kept_out = register(controller.router, registration("edge-7", 1, 1))
        .await
        .unwrap_err();
    assert_eq!(reason_of(&kept_out), Some("banned"));
    enroll(controller, &later, "another key").await.unwrap();
    register(controller.router, registration("edge-7", 1, 1)).await.unwrap();
    assert_eq!(
        reason_and_hint(create(controller, "edge-8", 1_000).await.unwrap_err()).0,
        "token_lifetime"
    );
    let admin = CreateTokenRequest {
        role: "admin".into(),
        id: "alice".into(),
        ttl_ms: HOUR_MS,
        prefix: String::new(),
        uses: 0,
        ..Default::default()
    };
    let (reason, hint) = reason_and_hint(controller.admin_client().await.create_token(admin).await.err().unwrap());
    assert!(
        reason == "token_wrong_role" && hint.contains("pilothouse pki"),
        "{reason} {hint}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_and_their_users_survive_a_restart() {
    let mut cluster = Cluster::with(1, parts()).await;
    let used = create(&cluster.controllers[0], "edge-7", HOUR_MS).await.unwrap();
    let fresh = create(&cluster.controllers[0], "edge-8", HOUR_MS).await.unwrap();
    enroll(&cluster.controllers[0], &used, "key one").await.unwrap();
    cluster.restart(0).await;
    cluster.serves(0).await;
    let controller = &cluster.controllers[0];
    assert_eq!(
        refused(controller, enroll_request(&used, "key two")).await,
        "token_used"
    );
    enroll(controller, &used, "key one").await.unwrap();
    enroll(controller, &fresh, "key two").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn enrolment_names_a_missing_issuer_or_certificate() {
    let enrolling = EnrolmentAuthority {
        trust: Some(Arc::new(FakeIssuer)),
        issuer: None,
    };
    let cluster = Cluster::with(
        1,
        ControllerParts {
            enrolling: Some(enrolling),
            ..ControllerParts::default()
        },
    )
    .await;
    let token = create(&cluster.controllers[0], "edge-7", HOUR_MS).await.unwrap();
    let status = enroll(&cluster.controllers[0], &token, "key").await.unwrap_err();
    assert_eq!(
        (status.code(), reason_of(&status)),
        (Code::FailedPrecondition, Some("no_issuer")),
        "{status}"
    );
    assert!(status.message().contains("tls.router_issuer"), "{status}");

    let plain = Cluster::of(1).await;
    match create(&plain.controllers[0], "edge-7", HOUR_MS).await.unwrap_err() {
        ClientError::Refused { reason, .. } => assert_eq!(reason, "no_trust"),
        other => panic!("{other}"),
    }
    let mut client = EnrolmentClient::connect(format!("http://{}", plain.controllers[0].router))
        .await
        .unwrap();
    assert_eq!(
        reason_of(&client.trust(TrustRequest {}).await.unwrap_err()),
        Some("no_trust")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn token_accepts_exactly_one_of_many_concurrent_keys() {
    let cluster = Cluster::with(3, parts()).await;
    let token = create(&cluster.controllers[0], "edge-7", HOUR_MS).await.unwrap();
    let keys: Vec<_> = (0..6).map(|n| format!("key {n}")).collect();
    let asking = keys
        .iter()
        .zip(cluster.controllers.iter().cycle())
        .map(|(key, controller)| enroll(controller, &token, key));
    let answers = futures::future::join_all(asking).await;
    let (gave, refused): (Vec<_>, Vec<_>) = answers.into_iter().partition(Result::is_ok);
    assert_eq!(gave.len(), 1);
    assert!(
        refused
            .into_iter()
            .all(|answer| reason_of(&answer.unwrap_err()) == Some("token_used"))
    );
}
