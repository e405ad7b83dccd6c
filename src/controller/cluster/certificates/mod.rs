//! What a controller does about certificates while it runs. It judges the certificates of routers, notes them in the
//! cluster, tells routers of new trust anchors, and replaces its own certificate files.
//!
//! Terms: anchor, issuer in `guide/concepts.md`; renewal grace in `domain/replicated/certificates/grace.rs`; notes in
//! `domain/replicated/certificates/mod.rs`; statement in `tls/files/credentials/mod.rs`.

mod notes;

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use tokio::net::TcpStream;

pub(crate) use self::notes::{PendingNotes, write_notes};
use crate::config::CertificatesConfig;
use crate::transport::accept::{Gate, SecuredTcp};
use pilothouse_domain::access::Caller;
use pilothouse_domain::certificates::grace::GracePolicy;
use pilothouse_domain::certificates::{RouterNotes, Upkeep};
use pilothouse_domain::principal::Role;
use pilothouse_ops::blocking;
use pilothouse_proto::admin::{InstallCertificatesRequest, InstalledCertificates};
use pilothouse_proto::router;
use pilothouse_raft::Node;
use pilothouse_rpc::convert::certificates;
use pilothouse_rpc::errors::AdminError;
use pilothouse_tls::{ListenerKind, Security, Stream};

/// Clones share everything. This is also the [`Gate`] of the router port, because that is where each router's
/// certificate is seen.
#[derive(Clone)]
pub(crate) struct Certificates {
    node: Node,
    security: Security,
    config: CertificatesConfig,
    /// This controller's observations of routers that are not in the replicated state yet.
    pub(crate) notes: Arc<PendingNotes>,
}

impl Certificates {
    pub(crate) fn new(node: Node, security: Security, config: CertificatesConfig) -> Self {
        let notes = Arc::new(PendingNotes::new(node.clone()));
        Self {
            node,
            security,
            config,
            notes,
        }
    }

    /// The current time, grace and issuers, by which a router's certificate is judged.
    pub(crate) fn policy(&self) -> GracePolicy {
        let mut policy = GracePolicy::default();
        policy.now_s = self.node.clock_ms() / 1_000;
        policy.grace_s = self.config.grace.as_secs();
        if let Some(store) = self.security.store() {
            store.current().name_router_issuers(&mut policy);
        }
        policy
    }

    /// The part of each heartbeat from which a router learns when to renew its certificate or to fetch new anchors. It
    /// has the cluster's time, the number of the current statement of anchors, and the time at which the issuer of
    /// routers became valid. Returns `None` over plain text.
    pub(crate) fn upkeep(&self) -> Option<router::Upkeep> {
        let credentials = self.security.store()?.current();
        Some(router::Upkeep {
            time_s: self.node.clock_ms() / 1_000,
            anchors: credentials.offered_anchors(),
            issuer_s: credentials.router_issuer_s(),
        })
    }

    /// The signed statement of trust anchors that routers get. It is empty if there is none.
    pub(crate) fn statement(&self) -> Vec<u8> {
        let Some(store) = self.security.store() else {
            return Vec::new();
        };
        let credentials = store.current();
        match credentials.statement() {
            // `offered_anchors` is the number of the statement that this controller passes on, or 0 if there is none.
            Some(statement) if credentials.offered_anchors() > 0 => statement.to_bytes(),
            _ => Vec::new(),
        }
    }

    /// Replaces this controller's certificate files with those in the request, and describes the files in use
    /// afterwards. An empty request only describes them.
    pub(crate) async fn install(
        self,
        request: InstallCertificatesRequest,
    ) -> Result<InstalledCertificates, AdminError> {
        let Some(store) = self.security.store().cloned() else {
            return Err(AdminError::NotInstalled {
                reason: "it uses plain text".into(),
            });
        };
        let replaces_files = request != InstallCertificatesRequest::default();
        if self.config.is_read_only && replaces_files {
            return Err(AdminError::NotInstalled {
                reason: "certificates.read_only is set, so another tool manages its files".into(),
            });
        }
        blocking(move || certificates::install(&store, request)).await
    }
}

impl Gate for Certificates {
    type From = TcpStream;
    type Io = Stream;

    fn source(io: &TcpStream) -> Option<IpAddr> {
        SecuredTcp::source(io)
    }

    async fn first_bytes(&self, io: TcpStream) -> io::Result<TcpStream> {
        SecuredTcp(self.security.clone(), ListenerKind::Router)
            .first_bytes(io)
            .await
    }

    /// Makes the TLS handshake, and notes the certificate that a router has shown.
    async fn open(&self, io: TcpStream) -> io::Result<(Stream, Caller)> {
        // This fails if the client has already hung up, which saves the cost of the handshake.
        crate::transport::accept::check_present(&self.security, &io)?;
        // With a grace, a router whose certificate has lapsed gets a connection on which it can renew the certificate.
        let accepts_lapsed = !self.config.grace.is_zero();
        let (stream, caller, certificate) = self.security.accept_router(io, accepts_lapsed).await?;
        if let Some(Role::Router(router)) = caller.role() {
            // A handshake shows just the certificate. `Upkeep::Unknown` and 0 leave the other notes unchanged.
            self.notes
                .observe(router, RouterNotes::new(certificate, Upkeep::Unknown, 0));
        }
        Ok((stream, caller))
    }
}
