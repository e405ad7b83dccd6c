//! Handshakes in both directions.

use std::time::Duration;

use rcgen::ExtendedKeyUsagePurpose;
use sha2::{Digest, Sha256};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::authority::{Authority, Issued, Trust, Wanted, authority, intermediate, issue, wanted};
use crate::{BootstrapClient, BootstrapError, CredentialFiles, CredentialStore, ListenerKind, Security, failure_kind};
use pilothouse_domain::access::Caller;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::principal::RoleKind;

pub(super) const CONTROLLER: &str = "spiffe://example.org/controller/1";
pub(super) const ROUTER: &str = "spiffe://example.org/router/edge-7";
pub(super) const ADMIN: &str = "spiffe://example.org/admin/alice";

/// How each side of a handshake identified the other, or why it rejected it.
struct Outcome {
    caller: Result<Caller, String>,
    answered: Result<String, String>,
}

/// Connects and sends one byte each way: in TLS 1.3 a client notices its rejection only when it reads.
async fn connect(server: &Security, kind: ListenerKind, client: &Security) -> Outcome {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let scheme = client.scheme().as_str();
    let to: Endpoint = format!("{scheme}://{}", listener.local_addr().unwrap())
        .parse()
        .unwrap();
    let serve = async {
        let (stream, _) = listener.accept().await.unwrap();
        let (mut stream, caller) = server
            .accept(kind, stream)
            .await
            .map_err(|error| format!("{error} [{}]", failure_kind(&error)))?;
        stream.write_all(b"!").await.map_err(|error| error.to_string())?;
        let _ = stream.read_u8().await;
        Ok(caller)
    };
    let call = async {
        let mut dialed = client.dial(&to).await.map_err(|error| error.to_string())?;
        dialed.stream.write_all(b"!").await.map_err(|error| error.to_string())?;
        dialed.stream.read_u8().await.map_err(|error| error.to_string())?;
        Ok(dialed
            .principal
            .map_or_else(String::new, |principal| principal.to_string()))
    };
    let both = async { tokio::join!(serve, call) };
    let (caller, answered) = tokio::time::timeout(Duration::from_secs(10), both).await.unwrap();
    Outcome { caller, answered }
}

fn opened(files: CredentialFiles) -> Security {
    Security::Tls(CredentialStore::open(files).unwrap())
}

pub(super) fn side(trust: &Trust, name: &str, wanted: &Wanted, by: &Authority) -> Security {
    let Issued { pem, key } = issue(wanted, by);
    let kind = wanted.uris[0].split('/').nth(3).unwrap().parse().unwrap();
    opened(trust.files(name, kind, &pem, &key))
}

fn controller(trust: &Trust) -> Security {
    side(trust, "controller", &wanted(CONTROLLER), &trust.controllers)
}

#[tokio::test]
async fn identifies_each_side_by_its_leaf() {
    let trust = Trust::new();
    let server = controller(&trust);
    for (listener, uri, issuer) in [
        (ListenerKind::Peer, CONTROLLER, &trust.controllers),
        (ListenerKind::Router, ROUTER, &trust.routers),
        (ListenerKind::Admin, ADMIN, &trust.admins),
        (ListenerKind::Admin, CONTROLLER, &trust.controllers),
        (ListenerKind::Http, ADMIN, &trust.admins),
    ] {
        let client = side(&trust, "client", &wanted(uri), issuer);
        let outcome = connect(&server, listener, &client).await;
        // The gRPC client offers h2, which the HTTP port does not speak, so the handshake fails.
        if listener == ListenerKind::Http {
            assert!(outcome.caller.is_err(), "{uri}");
            continue;
        }
        assert_eq!(outcome.caller.unwrap().to_string(), uri);
        assert_eq!(outcome.answered, Ok(CONTROLLER.to_owned()));
    }
}

#[tokio::test]
async fn exchanges_keys_with_p384_only_if_the_client_offers_nothing_else() {
    use rustls::crypto::ring::kx_group::{SECP384R1, X25519};
    let trust = Trust::new();
    let (server, listener) = (controller(&trust), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let usual = server.store().unwrap().current().client();
    for (kx_groups, expected) in [(vec![SECP384R1, X25519], X25519), (vec![SECP384R1], SECP384R1)] {
        let provider = rustls::crypto::CryptoProvider {
            kx_groups,
            ..(**usual.crypto_provider()).clone()
        };
        let builder = rustls::ClientConfig::builder_with_provider(provider.into());
        let builder = builder.with_safe_default_protocol_versions().unwrap();
        let client = builder
            .with_root_certificates(rustls::RootCertStore::empty())
            .with_no_client_auth();
        let client = crate::trust::handshake::with_trust(&client, crate::trust::verify::ServerTrust::AnyCertificate);
        let address = listener.local_addr().unwrap();
        let (socket, accepted) = tokio::try_join!(pilothouse_net::connect_to(address), listener.accept()).unwrap();
        let (stream, _) = tokio::try_join!(
            tokio_rustls::TlsConnector::from(std::sync::Arc::new(client)).connect(address.ip().into(), socket),
            server.accept(ListenerKind::Router, accepted.0)
        )
        .unwrap();
        let group = stream.get_ref().1.negotiated_key_exchange_group().unwrap();
        assert_eq!(group.name(), expected.name());
    }
}

/// Expects that the server rejects this client with an error that contains `words`.
async fn refused(trust: &Trust, client: &Security, words: &str) {
    let outcome = connect(&controller(trust), ListenerKind::Router, client).await;
    let why = outcome.caller.unwrap_err();
    assert!(why.contains(words), "{why:?} lacks {words:?}");
    assert!(outcome.answered.is_err(), "the client was not rejected");
}

#[tokio::test]
async fn rejects_clients_whose_leaf_is_invalid() {
    let trust = Trust::new();
    let by = &trust.routers;
    let make = |change: fn(&mut Wanted)| {
        let mut wanted = wanted(ROUTER);
        change(&mut wanted);
        let Issued { pem, key } = issue(&wanted, by);
        forced(&trust, &pem, &key)
    };
    refused(&trust, &make(|leaf| leaf.ca = true), "is a CA certificate").await;
    refused(&trust, &make(|leaf| leaf.uris.push(ADMIN.into())), "has 2 URI names").await;
    refused(&trust, &make(|leaf| leaf.uris.clear()), "has 0 URI names").await;
    refused(
        &trust,
        &make(|leaf| leaf.uris = vec!["https://example.org/router/x".into()]),
        "not of the form",
    )
    .await;
    refused(
        &trust,
        &make(|leaf| (leaf.from_days, leaf.until_days) = (-2, -1)),
        "expired",
    )
    .await;
    refused(
        &trust,
        &make(|leaf| (leaf.from_days, leaf.until_days) = (1, 2)),
        "not valid yet",
    )
    .await;
    refused(
        &trust,
        &make(|leaf| (leaf.from_days, leaf.until_days) = (-2, -1)),
        "[validity]",
    )
    .await;
    refused(&trust, &make(|leaf| leaf.ca = true), "[identity]").await;
    let other = |leaf: &mut Wanted| leaf.uris = vec!["spiffe://example.net/router/edge-7".into()];
    refused(&trust, &make(other), "the trust domain here is example.org").await;
    let server_only = |leaf: &mut Wanted| leaf.usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    refused(&trust, &make(server_only), "extended key usage").await;
}

/// The clock of this test is a day behind both certificates, like that of a device that starts in 1970.
#[tokio::test]
async fn own_certificate_corrects_a_late_clock() {
    let trust = Trust::new();
    let tomorrow = |uri, by| {
        let Issued { pem, key } = issue(
            &Wanted {
                from_days: 1,
                until_days: 2,
                ..wanted(uri)
            },
            by,
        );
        let Security::Tls(store) = side(&trust, uri.rsplit('/').next().unwrap(), &wanted(uri), by) else {
            unreachable!("both use TLS")
        };
        store.present(&pem, &key);
        Security::Tls(store)
    };
    let (server, late) = (
        tomorrow(CONTROLLER, &trust.controllers),
        tomorrow(ROUTER, &trust.routers),
    );
    // The client accepts the server, which then rejects it: a server trusts its own clock.
    let rejected = connect(&server, ListenerKind::Router, &late).await.caller.unwrap_err();
    assert!(rejected.contains("not valid yet"), "{rejected}");
    let today = side(&trust, "today", &wanted(ROUTER), &trust.routers);
    let rejects = connect(&server, ListenerKind::Router, &today)
        .await
        .answered
        .unwrap_err();
    assert!(rejects.contains("not valid yet"), "{rejects}");
    assert!(rejects.contains("check the clock"), "{rejects}");
}

/// A client that presents a chain which `Credentials::load` would reject, so that only the server can reject it.
fn forced(trust: &Trust, chain: &str, key: &str) -> Security {
    let good = issue(&wanted(ROUTER), &trust.routers);
    let store = CredentialStore::open(trust.files("forced", RoleKind::Router, &good.pem, &good.key)).unwrap();
    store.present(chain, key);
    Security::Tls(store)
}

#[tokio::test]
async fn rejects_leaves_that_borrow_a_valid_chain() {
    let trust = Trust::new();
    let (foreign, ours) = (authority("foreign"), intermediate("ours", &trust.routers));
    let leaf = issue(&wanted(ROUTER), &foreign);
    let padded = issue(&wanted(ROUTER), &trust.routers);
    // A valid chain of a foreign issuer, followed by ours.
    let chain = format!("{}{}{}{}", leaf.pem, foreign.pem(), ours.pem(), trust.routers.pem());
    refused(&trust, &forced(&trust, &chain, &leaf.key), "UnknownIssuer").await;
    // A foreign leaf, followed by one of our leaves whose key the client does not have.
    let chain = format!("{}{}", leaf.pem, padded.pem);
    refused(&trust, &forced(&trust, &chain, &leaf.key), "UnknownIssuer").await;
    // A leaf that signed another leaf.
    let signer = intermediate("leaf", &trust.routers);
    let below = issue(&wanted(ROUTER), &signer);
    let mut not_ca = wanted("spiffe://example.org/router/signer");
    not_ca.uris.truncate(1);
    let middle = issue(&not_ca, &trust.routers);
    let chain = format!("{}{}", below.pem, middle.pem);
    refused(&trust, &forced(&trust, &chain, &below.key), "UnknownIssuer").await;
    // A chain that is too long.
    let chain = format!("{}{}", padded.pem, ours.pem().repeat(5));
    refused(&trust, &forced(&trust, &chain, &padded.key), "has 5 intermediates").await;
}

#[tokio::test]
async fn accepts_a_leaf_signed_by_an_intermediate() {
    let trust = Trust::new();
    let middle = intermediate("middle", &trust.routers);
    let leaf = issue(&wanted(ROUTER), &middle);
    let client = opened(trust.files(
        "client",
        RoleKind::Router,
        &format!("{}{}", leaf.pem, middle.pem()),
        &leaf.key,
    ));
    assert!(
        connect(&controller(&trust), ListenerKind::Router, &client)
            .await
            .caller
            .is_ok()
    );
}

#[tokio::test]
async fn an_issuer_cannot_sign_for_another_role() {
    let trust = Trust::new();
    for (uri, issuer) in [
        (CONTROLLER, &trust.routers),
        (ADMIN, &trust.routers),
        (ROUTER, &trust.admins),
    ] {
        let Issued { pem, key } = issue(&wanted(uri), issuer);
        refused(&trust, &forced(&trust, &pem, &key), "UnknownIssuer").await;
    }
    // Nor can it sign a server that routers accept.
    let Issued { pem, key } = issue(&wanted(CONTROLLER), &trust.routers);
    let why = CredentialStore::open(trust.files("server", RoleKind::Controller, &pem, &key))
        .unwrap_err()
        .to_string();
    assert!(
        why.contains("would be rejected by every other controller") && why.contains("UnknownIssuer"),
        "{why}"
    );
    let good = issue(&wanted(CONTROLLER), &trust.controllers);
    let store = CredentialStore::open(trust.files("server", RoleKind::Controller, &good.pem, &good.key)).unwrap();
    store.present(&pem, &key);
    let client = side(&trust, "client", &wanted(ROUTER), &trust.routers);
    let answered = connect(&Security::Tls(store), ListenerKind::Router, &client)
        .await
        .answered;
    assert!(answered.unwrap_err().contains("UnknownIssuer"));
}

#[tokio::test]
async fn clients_reject_servers_that_are_not_trusted_controllers() {
    let trust = Trust::new();
    let client = side(&trust, "client", &wanted(ROUTER), &trust.routers);
    let answered = async |wanted: &Wanted, by: &Authority| {
        let Issued { pem, key } = issue(wanted, by);
        let good = issue(&self::wanted(CONTROLLER), &trust.controllers);
        let store = CredentialStore::open(trust.files("server", RoleKind::Controller, &good.pem, &good.key)).unwrap();
        store.present(&pem, &key);
        connect(&Security::Tls(store), ListenerKind::Router, &client)
            .await
            .answered
            .unwrap_err()
    };
    let words = answered(&wanted(ROUTER), &trust.routers).await;
    assert!(words.contains("the role controller is needed"), "{words}");
    let words = answered(&wanted(ROUTER), &trust.controllers).await;
    assert!(words.contains("the role controller is needed"), "{words}");
    let words = answered(&wanted("spiffe://example.net/controller/1"), &trust.controllers).await;
    assert!(words.contains("the trust domain here"), "{words}");
    let words = answered(&wanted(CONTROLLER), &authority("foreign")).await;
    assert!(
        words.contains("UnknownIssuer") && words.contains("it names \""),
        "{words}"
    );
    let words = answered(
        &Wanted {
            from_days: -2,
            until_days: -1,
            ..wanted(CONTROLLER)
        },
        &trust.controllers,
    )
    .await;
    assert!(words.contains("expired"), "{words}");
    let client_only = Wanted {
        usages: vec![ExtendedKeyUsagePurpose::ClientAuth],
        ..wanted(CONTROLLER)
    };
    assert!(
        answered(&client_only, &trust.controllers)
            .await
            .contains("extended key usage")
    );
}

#[tokio::test]
async fn sessions_are_never_resumed() {
    let trust = Trust::new();
    let server = controller(&trust);
    let client = side(&trust, "client", &wanted(ROUTER), &trust.routers);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let to: Endpoint = format!("https://{}", listener.local_addr().unwrap()).parse().unwrap();
    let serve = async {
        let (mut stream, _) = server
            .accept(ListenerKind::Router, listener.accept().await.unwrap().0)
            .await
            .unwrap();
        stream.write_all(b"!").await.unwrap();
    };
    let (dialed, ()) = tokio::join!(client.dial(&to), serve);
    let mut dialed = dialed.unwrap();
    dialed.stream.read_u8().await.unwrap();
    let crate::Stream::Tls(stream) = dialed.stream else {
        panic!("the stream is not encrypted")
    };
    let tokio_rustls::TlsStream::Client(stream) = *stream else {
        panic!("not a client stream")
    };
    assert_eq!(stream.get_ref().1.tls13_tickets_received(), 0);
    assert_eq!(
        stream.get_ref().1.protocol_version(),
        Some(rustls::ProtocolVersion::TLSv1_3)
    );
}

#[tokio::test]
async fn each_listener_accepts_its_own_roles() {
    let trust = Trust::new();
    let server = controller(&trust);
    let router = side(&trust, "router", &wanted(ROUTER), &trust.routers);
    let outcome = connect(&server, ListenerKind::Peer, &router).await;
    assert!(outcome.caller.unwrap_err().contains("the role controller is needed"));

    let anonymous = bootstrap(&trust, &[fingerprint(&trust.controllers.der()[..])]).unwrap();
    assert_eq!(
        connect(&server, ListenerKind::Router, &anonymous).await.caller,
        Ok(Caller::Anonymous)
    );
    for listener in [ListenerKind::Peer, ListenerKind::Admin] {
        let outcome = connect(&server, listener, &anonymous).await;
        assert!(
            outcome.caller.unwrap_err().contains("peer sent no certificates") && outcome.answered.is_err(),
            "{listener:?}"
        );
    }
}

fn fingerprint(der: &[u8]) -> [u8; 32] {
    Sha256::digest(der).into()
}

fn bootstrap(trust: &Trust, fingerprints: &[[u8; 32]]) -> Result<Security, BootstrapError> {
    let pem = format!("{}{}", trust.routers.pem(), trust.controllers.pem());
    let (bootstrap, issuers) =
        BootstrapClient::with_pinned_issuers("example.org".parse().unwrap(), &pem, fingerprints)?;
    assert_eq!(issuers.matches("BEGIN CERTIFICATE").count(), fingerprints.len());
    Ok(Security::Bootstrap(bootstrap))
}

#[tokio::test]
async fn bootstrap_trusts_only_issuers_with_a_fingerprint_of_the_token() {
    let trust = Trust::new();
    let server = controller(&trust);
    assert_eq!(
        bootstrap(&trust, &[[7; 32]]).unwrap_err(),
        BootstrapError::NoFingerprint { sent: 2 }
    );
    let right = bootstrap(&trust, &[fingerprint(&trust.controllers.der()[..])]).unwrap();
    assert_eq!(
        connect(&server, ListenerKind::Router, &right).await.answered,
        Ok(CONTROLLER.to_owned())
    );
    // An issuer that an attacker added to the bundle is ignored.
    let other = bootstrap(&trust, &[fingerprint(&trust.routers.der()[..])]).unwrap();
    assert!(
        connect(&server, ListenerKind::Router, &other)
            .await
            .answered
            .unwrap_err()
            .contains("UnknownIssuer")
    );
    let unverified_http_client_config = Security::Bootstrap(BootstrapClient::accept_any_server_certificate().unwrap());
    assert!(
        connect(&server, ListenerKind::Router, &unverified_http_client_config)
            .await
            .answered
            .is_ok()
    );
}

#[tokio::test]
async fn plain_text_and_tls_reject_each_other_with_a_hint() {
    let trust = Trust::new();
    let (tls, plain) = (controller(&trust), Security::default());
    let outcome = connect(&tls, ListenerKind::Router, &plain).await;
    assert!(outcome.caller.is_err());
    let endpoint = |text: &str| text.parse::<Endpoint>().unwrap();
    let refused = plain
        .dial(&endpoint("https://127.0.0.1:1"))
        .await
        .unwrap_err()
        .to_string();
    assert!(refused.contains("tls.certificate"), "{refused}");
    let refused = tls.dial(&endpoint("http://127.0.0.1:1")).await.unwrap_err().to_string();
    assert!(refused.contains("tls.insecure"), "{refused}");
    assert_eq!(
        connect(&plain, ListenerKind::Router, &plain).await.caller,
        Ok(Caller::Plain)
    );
}
