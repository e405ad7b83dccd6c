//! What a controller does about certificates while it runs. It judges the certificates of routers, notes them in the
//! cluster, tells routers of new trust anchors, and replaces its own certificate files.

mod notes;

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use tokio::net::TcpStream;

pub(crate) use self::notes::{PendingNotes, write_notes};
use crate::config::CertificatesConfig;
use crate::transport::accept::{Gate, SecuredTcp};
use pilothouse_domain::access::Caller;
use pilothouse_domain::certificates::grace::Policy;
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
    pub(crate) fn policy(&self) -> Policy {
        let mut policy = Policy::default();
        policy.now_s = self.node.clock_ms() / 1_000;
        policy.grace_s = self.config.grace.as_secs();
        if let Some(store) = self.security.store() {
            store.current().name_router_issuers(&mut policy);
        }
        policy
    }

    /// What each heartbeat tells routers about the time, the trust anchors and the issuer. Returns `None` over plain
    /// text.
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
        crate::transport::accept::check_present(&self.security, &io)?;
        let accepts_lapsed = !self.config.grace.is_zero();
        let (stream, caller, certificate) = self.security.accept_router(io, accepts_lapsed).await?;
        if let Some(Role::Router(router)) = caller.role() {
            self.notes
                .observe(router, RouterNotes::new(certificate, Upkeep::Unknown, 0));
        }
        Ok((stream, caller))
    }
}
