//! Finds out whether TLS with a controller fails because of a certificate. A failed request does not show that reliably,
//! because in TLS 1.3 a server refuses a client's certificate only after the client has finished its handshake.
//!
//! A controller uses it to find out whether TLS with another controller works. Each call opens a connection of its own.

use std::io;
use std::sync::{Arc, OnceLock};

use rustls::pki_types::ServerName;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::security::{HandshakeRejection, Security, readable, server_name};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_net::{ADDRESS_TIMEOUT, Handshake, Resolver, Stage};

impl Security {
    /// Why one side refuses the other. `None` if TLS works at one of the endpoint's addresses, if the connection fails
    /// for another reason, or if this process has no certificate.
    pub async fn refusal_at(&self, to: &Endpoint) -> Option<String> {
        let Self::Tls(store) = self else { return None };
        let connector = TlsConnector::from(store.client());
        let name = server_name(to);
        // The handshake leaves the reason in this cell, and still fails. If it returned the reason as its result, the
        // resolver would save the address as a good one.
        let refusal = Arc::new(OnceLock::new());
        let found = refusal.clone();
        let handshake: Handshake<u8> = Arc::new(move |stream| {
            let reading = first_byte(connector.clone(), name.clone(), stream);
            let found = found.clone();
            Box::pin(async move { reading.await.map_err(|error| note_refusal(error, &found)) })
        });
        let connected = pilothouse_net::connect(Resolver::system(), to, ADDRESS_TIMEOUT, handshake).await;
        refusal.get().filter(|_| connected.is_err()).cloned()
    }
}

/// Completes the handshake and reads one byte. It writes nothing, so a broken pipe cannot hide the server's alert.
async fn first_byte(connector: TlsConnector, name: ServerName<'static>, stream: TcpStream) -> io::Result<u8> {
    connector.connect(name, stream).await?.read_u8().await
}

/// Turns an error into the failure of a handshake. If this side refused the certificate, or the other side sent an
/// alert, it also keeps the first such reason in `refusal`.
fn note_refusal(error: io::Error, refusal: &OnceLock<String>) -> (Stage, String) {
    let reason = match readable(error).downcast::<HandshakeRejection>() {
        Ok(rejection) => refusal.get_or_init(|| rejection.to_string()).clone(),
        Err(other) => other.to_string(),
    };
    (Stage::Tls, reason)
}
