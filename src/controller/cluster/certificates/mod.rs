//! Certificates over time: the grace of routers, what the cluster notes of them, and this controller's own files.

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
use pilothouse_tls::rotation::Statement;
use pilothouse_tls::{CredentialStore, ListenerKind, Security, Stream};

/// Clones share everything. It is also the gate of the router port, where it sees each router's certificate.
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

    pub(crate) fn policy(&self) -> Policy {
        let mut policy = Policy::default();
        (policy.now_s, policy.grace_s) = (self.node.clock_ms() / 1_000, self.config.grace.as_secs());
        if let Some(store) = self.security.store() {
            store.current().name_router_issuers(&mut policy);
        }
        policy
    }

    /// What heartbeats tell routers; `None` over plain text.
    pub(crate) fn upkeep(&self) -> Option<router::Upkeep> {
        let own = self.security.store()?.current();
        Some(router::Upkeep {
            time_s: self.node.clock_ms() / 1_000,
            anchors: own.offered_anchors(),
            issuer_s: own.router_issuer_s(),
        })
    }

    /// The statement of anchors for routers; empty if there is none.
    pub(crate) fn statement(&self) -> Vec<u8> {
        let own = self.security.store().map(CredentialStore::current);
        let own = own.filter(|own| own.offered_anchors() > 0);
        own.and_then(|own| own.statement().map(Statement::to_bytes))
            .unwrap_or_default()
    }

    /// Replaces the files that the request has, and describes those in use afterwards.
    pub(crate) async fn install(
        self,
        request: InstallCertificatesRequest,
    ) -> Result<InstalledCertificates, AdminError> {
        let reason = match self.security.store().cloned() {
            None => "it uses plain text",
            Some(_) if self.config.is_read_only && request != InstallCertificatesRequest::default() => {
                "certificates.read_only is set, so another tool manages its files"
            }
            Some(store) => return blocking(move || certificates::install(&store, request)).await,
        };
        Err(AdminError::NotInstalled { reason: reason.into() })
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

    async fn open(&self, io: TcpStream) -> io::Result<(Stream, Caller)> {
        crate::transport::accept::check_present(&self.security, &io)?;
        let (stream, caller, certificate) = self.security.accept_router(io, !self.config.grace.is_zero()).await?;
        if let Some(Role::Router(router)) = caller.role() {
            self.notes
                .observe(router, RouterNotes::new(certificate, Upkeep::Unknown, 0));
        }
        Ok((stream, caller))
    }
}
