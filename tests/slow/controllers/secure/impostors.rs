//! `router enroll` against servers that pose as controllers: they get no secret, and their certificates are rejected.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use pilothouse_domain::endpoint::Endpoint;
use pilothouse_proto::enrolment::enrolment_server::{Enrolment, EnrolmentServer};
use pilothouse_proto::enrolment::{
    AcceptRequest, AcceptResponse, EnrollRequest, EnrollResponse, RenewRequest, RenewResponse, TrustRequest,
    TrustResponse,
};
use pilothouse_rpc::join_token::JoinToken;
use pilothouse_tls::ListenerKind;
use pilothouse_tls::authority::describe;
use tokio::net::TcpListener;
use tonic::{Request, Response, Status};

use super::enrolment::{Host, token};
use super::fingerprint;
use support::controllers::cluster::Cluster;
use support::pki::Pki;

/// Claims that these are the issuers to trust, and counts the secrets that it receives.
struct Impostor {
    issuers: String,
    asked: Arc<AtomicU32>,
    secrets: Arc<AtomicU32>,
    /// The certificate that every client gets.
    grants: Option<String>,
}

#[tonic::async_trait]
impl Enrolment for Impostor {
    async fn accept(&self, _: Request<AcceptRequest>) -> Result<Response<AcceptResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn trust(&self, _: Request<TrustRequest>) -> Result<Response<TrustResponse>, Status> {
        self.asked.fetch_add(1, Ordering::SeqCst);
        Ok(Response::new(TrustResponse {
            ca_controllers: self.issuers.clone(),
            trust_domain: "test.example".into(),
            ..TrustResponse::default()
        }))
    }

    async fn enroll(&self, _: Request<EnrollRequest>) -> Result<Response<EnrollResponse>, Status> {
        self.secrets.fetch_add(1, Ordering::SeqCst);
        let certificate = self.grants.clone().ok_or_else(|| Status::internal("thank you"))?;
        let ca_controllers = self.issuers.clone();
        Ok(Response::new(EnrollResponse {
            cluster_id: Vec::new(),
            certificate,
            ca_controllers,
            controllers: Vec::new(),
        }))
    }

    async fn renew(&self, _: Request<RenewRequest>) -> Result<Response<RenewResponse>, Status> {
        Err(Status::internal("it renews nothing"))
    }
}

/// An impostor with a certificate of its own authority. Returns its endpoint and its counts of calls and of secrets.
async fn impostor(pki: &Pki, issuers: String) -> (Endpoint, Arc<AtomicU32>, Arc<AtomicU32>) {
    let (asked, secrets) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicU32::new(0)));
    let at = serve(
        pki,
        Impostor {
            issuers,
            asked: asked.clone(),
            secrets: secrets.clone(),
            grants: None,
        },
    )
    .await;
    (at, asked, secrets)
}

async fn serve(pki: &Pki, impostor: Impostor) -> Endpoint {
    let service = EnrolmentServer::new(impostor);
    let security = pki.security("controller/1");
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("https://{}", listener.local_addr().unwrap()).parse().unwrap();
    let incoming = futures::stream::unfold((listener, security), async |(listener, security)| {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            if let Ok((stream, _)) = security.accept(ListenerKind::Router, stream).await {
                return Some((Ok::<_, std::io::Error>(stream), (listener, security)));
            }
        }
    });
    tokio::spawn(
        tonic::transport::Server::builder()
            .add_service(service)
            .serve_with_incoming(Box::pin(incoming)),
    );
    endpoint
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_a_certificate_for_another_router_or_key() {
    let cluster = Cluster::secure(1).await;
    let pki = cluster.pki.as_ref().unwrap();
    let mut token = token(&cluster, 0, "edge-7").await;
    // The first certificate names another router, the second names this one, and neither matches the requested key.
    for granted in ["router/edge-8", "router/edge-7"] {
        let grants = Some(fs::read_to_string(pki.directory(granted).join("certificate.pem")).unwrap());
        let issuers = pki.controllers();
        let at = serve(
            pki,
            Impostor {
                issuers,
                asked: Arc::default(),
                secrets: Arc::default(),
                grants,
            },
        )
        .await;
        token.controllers = vec![at];
        let host = Host::new();
        let answer = host.enroll(&token, &[]).await;
        assert_eq!((answer.code, answer.out.as_str()), (1, ""));
        assert!(
            answer.err.contains("no controller issued a certificate"),
            "{}",
            answer.err
        );
        assert_eq!(host.names("tls"), ["key.pem"]);
        assert!(!host.config().exists());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn impostor_never_receives_the_secret() {
    let cluster = Cluster::secure(1).await;
    let pki = cluster.pki.as_ref().unwrap();
    let (mut token, stranger) = (token(&cluster, 0, "edge-7").await, Pki::new());
    let living = token.controllers.clone();
    let both = stranger.controllers() + &pki.controllers();
    for (issuers, why) in [
        (
            stranger.controllers(),
            "or the issuer was replaced since; create a new token",
        ),
        (pki.controllers(), "invalid peer certificate"),
        (both, "invalid peer certificate"),
        ("nothing".to_owned(), "another cluster made this token"),
    ] {
        let (at, asked, secrets) = impostor(&stranger, issuers).await;
        token.controllers = vec![at.clone()];
        let host = Host::new();
        let answer = host.enroll(&token, &[]).await;
        assert_eq!((answer.code, answer.out.as_str()), (1, ""));
        assert!(answer.err.contains(&at.to_string()), "{}", answer.err);
        assert!(answer.err.contains(why), "{why}: {}", answer.err);
        assert_eq!((asked.load(Ordering::SeqCst), secrets.load(Ordering::SeqCst)), (1, 0));
        assert_eq!(host.names("tls"), ["key.pem"]);
        assert!(!host.config().exists());
    }
    // A client would send only a token of the impostor's own cluster: this shows that the count works.
    let (at, _, secrets) = impostor(&stranger, stranger.controllers()).await;
    let its = describe(&stranger.controllers()).unwrap();
    let its = its.iter().map(|issuer| fingerprint(&issuer.sha256)).collect();
    let fooled = JoinToken {
        ca_sha256: its,
        controllers: vec![at],
        ..token.clone()
    };
    assert_eq!(Host::new().enroll(&fooled, &[]).await.code, 1);
    assert_eq!(secrets.load(Ordering::SeqCst), 1);
    // The impostor does not keep clients from the real controllers either.
    let (at, _, secrets) = impostor(&stranger, stranger.controllers()).await;
    token.controllers = [vec![at], living].concat();
    let host = Host::new();
    let answer = host.enroll(&token, &[]).await;
    assert_eq!((answer.code, secrets.load(Ordering::SeqCst)), (0, 0), "{}", answer.err);
}
