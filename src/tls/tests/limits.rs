//! Limits, session resumption and plain text: each test shows what would happen without the guard.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ServerSessionMemoryCache;
use rustls::{ClientConfig, HandshakeKind, ServerConfig};
use sha2::{Digest, Sha256};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::authority::{Trust, issue, wanted};
use crate::authority::{Issuer, UnexpectedCertificate, ValidityPeriod, check_issued, make_request};
use crate::certificate::{InvalidLeaf, read_leaf};
use crate::files::credentials::{ANCHORS_MAX, FILE_BYTES_MAX};
use crate::{BootstrapClient, BootstrapError, CredentialFiles, Credentials, ListenerKind, TlsConfig, TlsFile};
use pilothouse_domain::principal::{Principal, RoleKind};
use pilothouse_net::connect_to;
use pilothouse_ops::config::Problems;

const CONTROLLER: &str = "spiffe://example.org/controller/1";
const ROUTER: &str = "spiffe://example.org/router/edge-7";

#[test]
fn rejects_a_certificate_with_trailing_bytes() {
    let trust = Trust::new();
    let mut der = CertificateDer::from_pem_slice(issue(&wanted(ROUTER), &trust.routers).pem.as_bytes())
        .unwrap()
        .to_vec();
    assert!(read_leaf(&der).is_ok());
    der.push(0);
    assert_eq!(read_leaf(&der), Err(InvalidLeaf::Unreadable));
}

#[test]
fn enrolment_rejects_a_ca_certificate() {
    let trust = Trust::new();
    let router: Principal = ROUTER.parse().unwrap();
    let leaf = issue(
        &super::authority::Wanted {
            ca: true,
            ..wanted(ROUTER)
        },
        &trust.routers,
    );
    let request = make_request(&router).unwrap();
    let why = check_issued(&leaf.pem, &router, &request.request_der).unwrap_err();
    assert!(
        matches!(
            why,
            UnexpectedCertificate::Issuer | UnexpectedCertificate::OtherIdentity { .. }
        ),
        "{why}"
    );
}

#[test]
fn certificate_files_and_trust_anchors_have_limits() {
    let trust = Trust::new();
    let own = issue(&wanted(ROUTER), &trust.routers);
    let load = |files| Credentials::load(&files).map(drop).map_err(|why| why.to_string());
    let padding = "\n".repeat(usize::try_from(FILE_BYTES_MAX).unwrap());
    let why = load(trust.files("large", RoleKind::Router, &format!("{}{padding}", own.pem), &own.key)).unwrap_err();
    assert!(why.contains("the limit is 262144"), "{why}");
    let why = load(trust.files("large", RoleKind::Router, &own.pem, &format!("{}{padding}", own.key))).unwrap_err();
    assert!(why.contains("the limit is 262144"), "{why}");
    trust.write("ca-controllers.pem", &trust.controllers.pem().repeat(ANCHORS_MAX));
    assert_eq!(load(trust.files("many", RoleKind::Router, &own.pem, &own.key)), Ok(()));
    trust.write("ca-controllers.pem", &trust.controllers.pem().repeat(ANCHORS_MAX + 1));
    let why = load(trust.files("many", RoleKind::Router, &own.pem, &own.key)).unwrap_err();
    assert!(why.contains("has 17 trust anchors, the limit is 16"), "{why}");
}

#[test]
fn bootstrap_reads_a_limited_number_of_issuers() {
    let trust = Trust::new();
    let known = [Sha256::digest(&trust.controllers.der()[..]).into()];
    let behind = |others: usize| {
        let pem = format!("{}{}", trust.routers.pem().repeat(others), trust.controllers.pem());
        BootstrapClient::with_pinned_issuers("example.org".parse().unwrap(), &pem, &known).map(drop)
    };
    assert_eq!(behind(ANCHORS_MAX - 1), Ok(()));
    assert_eq!(
        behind(ANCHORS_MAX),
        Err(BootstrapError::NoFingerprint { sent: ANCHORS_MAX })
    );
}

fn credentials(trust: &Trust, uri: &str, kind: RoleKind) -> Credentials {
    let by = if kind == RoleKind::Controller {
        &trust.controllers
    } else {
        &trust.routers
    };
    let issued = issue(&wanted(uri), by);
    Credentials::load(&trust.files(&kind.to_string(), kind, &issued.pem, &issued.key)).unwrap()
}

/// The kind of the second handshake between two configurations.
async fn second_handshake(server: Arc<ServerConfig>, client: Arc<ClientConfig>) -> HandshakeKind {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut kind = None;
    for _ in 0..2 {
        let serve = async {
            let (stream, _) = listener.accept().await.unwrap();
            let mut stream = tokio_rustls::TlsAcceptor::from(Arc::clone(&server))
                .accept(stream)
                .await
                .unwrap();
            stream.write_all(b"!").await.unwrap();
            stream.flush().await.unwrap();
            let _ = stream.read_u8().await;
        };
        let call = async {
            let stream = connect_to(listener.local_addr().unwrap()).await.unwrap();
            let name = ServerName::try_from("localhost").unwrap();
            let connecting = tokio_rustls::TlsConnector::from(Arc::clone(&client)).connect(name, stream);
            let mut stream = connecting.await.unwrap();
            stream.read_u8().await.unwrap();
            stream.get_ref().1.handshake_kind()
        };
        ((), kind) = tokio::join!(serve, call);
    }
    kind.unwrap()
}

#[tokio::test]
async fn neither_side_alone_resumes_a_session() {
    let trust = Trust::new();
    let (server, client) = (
        credentials(&trust, CONTROLLER, RoleKind::Controller),
        credentials(&trust, ROUTER, RoleKind::Router),
    );
    // A server that would resume sessions.
    let mut eager = (*server.server(ListenerKind::Router).usual).clone();
    eager.session_storage = ServerSessionMemoryCache::new(8);
    eager.send_tls13_tickets = 2;
    let resuming_server = Arc::new(eager);
    // A client that would resume sessions.
    let mut keen = (*client.client()).clone();
    keen.resumption = rustls::client::Resumption::in_memory_sessions(8);
    let resuming_client = Arc::new(keen);
    let both = second_handshake(resuming_server.clone(), resuming_client.clone()).await;
    assert_eq!(both, HandshakeKind::Resumed, "resumption works if both sides want it");

    assert_eq!(
        second_handshake(resuming_server.clone(), client.client()).await,
        HandshakeKind::Full
    );
    assert_eq!(
        second_handshake(
            resuming_server,
            BootstrapClient::accept_any_server_certificate().unwrap().config()
        )
        .await,
        HandshakeKind::Full
    );
    for listener in [
        ListenerKind::Peer,
        ListenerKind::Router,
        ListenerKind::Admin,
        ListenerKind::Http,
    ] {
        let config = server.server(listener).usual.clone();
        assert_eq!(config.send_tls13_tickets, 0, "{listener:?}");
        assert!(!config.session_storage.put(vec![1], vec![1]), "{listener:?}");
    }
    assert_eq!(
        second_handshake(server.server(ListenerKind::Router).usual.clone(), resuming_client).await,
        HandshakeKind::Full
    );
}

/// The keys of a `[tls]` table that validation complains about.
fn wrong(file: TlsFile) -> Vec<String> {
    let mut problems = Problems::default();
    let config = file.resolve(RoleKind::Router, &mut problems);
    let keys: Vec<_> = problems
        .into_invalid()
        .problems
        .into_iter()
        .map(|problem| problem.key)
        .collect();
    assert_eq!(config.is_none(), !keys.is_empty(), "{keys:?}");
    keys
}

#[test]
fn plain_text_needs_a_setting_and_other_hosts_need_another() {
    let files = || TlsFile {
        dir: Some("/etc/pilothouse".into()),
        ..TlsFile::default()
    };
    assert!(wrong(files()).is_empty() && wrong(TlsFile::plain()).is_empty());
    assert_eq!(
        wrong(TlsFile {
            insecure: Some(true),
            ..files()
        }),
        ["tls.insecure"]
    );
    assert_eq!(
        wrong(TlsFile {
            insecure_off_loopback: Some(true),
            ..files()
        }),
        ["tls.insecure_off_loopback"]
    );
    let alone = TlsFile {
        insecure_off_loopback: Some(true),
        ..TlsFile::default()
    };
    assert_eq!(wrong(alone), ["tls.insecure_off_loopback"]);
}

#[test]
fn address_scheme_must_match_the_tls_settings() {
    let plain = TlsConfig::Insecure { off_loopback: true };
    let trust = Trust::new();
    let files = TlsConfig::Files(Box::new(trust.files("a", RoleKind::Router, "", "")));
    for (config, address, fits) in [
        (&plain, "http://10.0.0.1:1", true),
        (&plain, "https://10.0.0.1:1", false),
        (&files, "https://10.0.0.1:1", true),
        (&files, "http://127.0.0.1:1", false),
    ] {
        let mut problems = Problems::default();
        config.check("key", &address.parse().unwrap(), &mut problems);
        assert_eq!(problems.is_empty(), fits, "{address}");
    }
}

#[test]
fn rejects_a_router_issuer_that_is_not_trusted() {
    let trust = Trust::new();
    let own = issue(&wanted("spiffe://example.org/controller/1"), &trust.controllers);
    let valid = ValidityPeriod::starting(SystemTime::now(), Duration::from_secs(60));
    let made = |domain: &str, kind| Issuer::create(&domain.parse().unwrap(), kind, valid).unwrap();
    let load = |issuer: &Issuer, trusted: &str| {
        trust.write("issuer.pem", &issuer.certificate_pem());
        trust.write("issuer-key.pem", issuer.key_pem().pem());
        trust.write("ca-routers.pem", trusted);
        let router_issuer = Some((trust.path("issuer.pem"), trust.path("issuer-key.pem")));
        let files = CredentialFiles {
            router_issuer,
            ..trust.files("a", RoleKind::Controller, &own.pem, &own.key)
        };
        Credentials::load(&files)
    };
    let right = made("example.org", RoleKind::Router);
    let credentials = load(&right, &right.certificate_pem()).unwrap();
    let names: Vec<_> = credentials.validities().iter().map(|(name, _)| *name).collect();
    assert_eq!(
        names,
        [
            "certificate",
            "ca-controllers",
            "ca-routers",
            "ca-admins",
            "router-issuer"
        ]
    );

    let why = load(&right, &trust.routers.pem()).unwrap_err().to_string();
    assert!(why.contains("issuer.pem is not listed in ca_routers"), "{why}");
    for wrong in [
        made("example.net", RoleKind::Router),
        made("example.org", RoleKind::Admin),
    ] {
        let why = load(&wrong, &wrong.certificate_pem()).unwrap_err().to_string();
        assert!(why.contains("the issuer of routers of example.org is needed"), "{why}");
    }
}
