//! Clients that verify a host name, not a principal: scrapers and webhooks.

use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::authority::{Issued, Trust, Wanted, issue, wanted};
use super::handshakes::{ADMIN, CONTROLLER, ROUTER, side};
use crate::{ListenerKind, Security, connections::webhook_tls};
use pilothouse_domain::access::Caller;
use pilothouse_net::connect_to;

/// Connects as a Prometheus scraper does: with a CA and a host name, over HTTP/1.1.
async fn scrape(server: &Security, trust: &Trust, name: &str, own: Option<&Issued>) -> Result<Caller, String> {
    let mut roots = RootCertStore::empty();
    roots.add(trust.controllers.der().clone()).unwrap();
    let provider = crate::provider::ring();
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap();
    let config = config.with_root_certificates(roots);
    let mut config = match own {
        None => config.with_no_client_auth(),
        Some(Issued { pem, key }) => {
            let chain = CertificateDer::pem_slice_iter(pem.as_bytes())
                .collect::<Result<_, _>>()
                .unwrap();
            config
                .with_client_auth_cert(chain, PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap())
                .unwrap()
        }
    };
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let stream = connect_to(listener.local_addr().unwrap()).await.unwrap();
    let name = ServerName::try_from(name.to_owned()).unwrap();
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    let (called, accepted) = tokio::join!(
        connector.connect(name, stream),
        server.accept(ListenerKind::Http, listener.accept().await.unwrap().0)
    );
    called.map_err(|error| error.to_string())?;
    accepted.map(|(_, caller)| caller).map_err(|error| error.to_string())
}

#[tokio::test]
async fn scrapers_verify_the_host_name_and_need_no_certificate() {
    let trust = Trust::new();
    let named = Wanted {
        dns: vec!["localhost".into()],
        ..wanted(CONTROLLER)
    };
    let server = side(&trust, "controller", &named, &trust.controllers);
    assert_eq!(scrape(&server, &trust, "localhost", None).await, Ok(Caller::Anonymous));
    assert!(scrape(&server, &trust, "elsewhere", None).await.is_err());
    let admin = issue(&wanted(ADMIN), &trust.admins);
    let known = scrape(&server, &trust, "localhost", Some(&admin)).await;
    assert_eq!(known.unwrap().to_string(), ADMIN);
    let router = issue(&wanted(ROUTER), &trust.routers);
    let refused = scrape(&server, &trust, "localhost", Some(&router)).await.unwrap_err();
    assert!(refused.contains("the role admin is needed"), "{refused}");
}

#[tokio::test]
async fn webhook_tls_verifies_host_name_and_configured_issuer() {
    let trust = Trust::new();
    let named = Wanted {
        dns: vec!["localhost".into()],
        ..wanted(CONTROLLER)
    };
    let server = side(&trust, "controller", &named, &trust.controllers);
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str, pem: &str| {
        let path = folder.path().join(name);
        std::fs::write(&path, pem).unwrap();
        path
    };
    let right = file("right.pem", &trust.controllers.pem());
    let wrong = file("wrong.pem", &trust.routers.pem());
    let none = file("none.pem", "nothing");
    let reach = async |host: &str, ca: Option<std::path::PathBuf>| {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let to = format!("https://{host}:{}", listener.local_addr().unwrap().port())
            .parse()
            .unwrap();
        let serve = async {
            let (stream, _) = listener.accept().await.unwrap();
            if let Ok((mut stream, _)) = server.accept(ListenerKind::Http, stream).await {
                let _ = stream.write_all(b"!").await;
                let _ = stream.read_u8().await;
            }
        };
        let call = async {
            let mut stream = webhook_tls::dial(&to, ca).await.map_err(|error| error.to_string())?;
            stream.read_u8().await.map_err(|error| error.to_string())
        };
        tokio::select! {
            answered = call => answered,
            // A client that rejects the server closes first and reports the reason a moment later.
            () = async { serve.await; std::future::pending::<()>().await } => unreachable!("it never validities"),
        }
    };
    assert_eq!(reach("localhost", Some(right.clone())).await, Ok(b'!'));
    assert!(
        reach("127.0.0.1", Some(right)).await.is_err(),
        "the certificate does not name the address"
    );
    assert!(
        reach("localhost", Some(wrong)).await.is_err(),
        "another issuer signed the certificate"
    );
    assert!(
        reach("localhost", Some(none))
            .await
            .unwrap_err()
            .contains("no certificate in it")
    );
    assert!(reach("localhost", None).await.unwrap_err().contains("trusted issuers"));
}
