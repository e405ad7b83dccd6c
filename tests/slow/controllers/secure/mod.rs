//! Clusters with TLS: permissions, and identities over time.

mod endorsements;
mod enrolment;
mod grace;
mod impostors;
mod joins;
mod lying_members;
mod pki_rotate;
mod recovery;
mod renewal;
mod revocation;
mod roles;
mod rotation;
mod slow_leader;
mod startup;
mod tokens;

use std::net::SocketAddr;
use std::time::Duration;

use pilothouse_router::{Connector, TcpConnector};
use pilothouse_tls::{BootstrapClient, Security};
use tonic::transport::Channel;

use support::controllers::cluster::Cluster;
use support::pki::{Pki, TRUST_DOMAIN};

/// A channel to a port of a cluster.
async fn channel(cluster: &Cluster, security: Security, to: SocketAddr) -> Result<Channel, String> {
    let connected = TcpConnector(security)
        .connect(cluster.at(to), Duration::from_secs(5))
        .await;
    connected
        .map(|connected| connected.channel)
        .map_err(|error| error.to_string())
}

/// A client that knows the trusted issuers but has no certificate.
fn anonymous_client(pki: &Pki) -> Security {
    let pem = pki.controllers();
    let der = pilothouse_tls::authority::describe(&pem).unwrap();
    let fingerprints: Vec<[u8; 32]> = der.iter().map(|one| fingerprint(&one.sha256)).collect();
    let (newcomer, _) =
        BootstrapClient::with_pinned_issuers(TRUST_DOMAIN.parse().unwrap(), &pem, &fingerprints).unwrap();
    Security::Bootstrap(newcomer)
}

fn fingerprint(hex: &str) -> [u8; 32] {
    let digits: String = hex.chars().filter(char::is_ascii_hexdigit).collect();
    std::array::from_fn(|at| u8::from_str_radix(&digits[2 * at..2 * at + 2], 16).unwrap())
}
