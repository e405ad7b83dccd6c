//! Carries out `InstallCertificates` on the files of one process: a controller, or the operator's own.
//!
//! The anchors arrive in a statement.
//!
//! Terms: anchor in `guide/concepts.md`; router issuer in `tls/connections/config.rs`; statement in
//! `tls/files/credentials/mod.rs`.

use crate::errors::AdminError;
use pilothouse_proto::admin::{InstallCertificatesRequest, InstalledCertificates};
use pilothouse_tls::CredentialStore;
use pilothouse_tls::authority::{Issuer, PrivateKey};
use pilothouse_tls::rotation::{Statement, Update};

/// Replaces the files for which the request has content, and describes the files in use afterwards. So an empty request
/// only reads. If one replacement fails, the earlier ones stay in effect. It blocks.
pub fn install(
    store: &CredentialStore,
    request: InstallCertificatesRequest,
) -> Result<InstalledCertificates, AdminError> {
    let mut updates = Vec::new();
    if !request.anchors.is_empty() {
        let statement = Statement::from_bytes(&request.anchors);
        updates.push(Update::Anchors(
            statement.ok_or_else(|| refused("the CA certificates are malformed"))?,
        ));
    }
    if !request.certificate.is_empty() {
        updates.push(Update::Certificate(request.certificate));
    }
    if !request.router_issuer.is_empty() {
        let issuer = Issuer::open(&request.router_issuer, &PrivateKey::from_pem(request.router_issuer_key));
        updates.push(Update::RouterIssuer(issuer.map_err(refused)?.into()));
    }
    updates
        .iter()
        .try_for_each(|update| store.install(update))
        .map_err(refused)?;
    let credentials = store.current();
    Ok(InstalledCertificates {
        anchors: credentials.anchors_number(),
        trusted: credentials.trusted().to_vec(),
        certificate: credentials.chain_pem(),
        // These two are certificate signing requests. Each is empty if it cannot be made.
        request: store.request().unwrap_or_default(),
        router_issuer_request: credentials.router_issuer_request().unwrap_or_default(),
    })
}

fn refused(why: impl ToString) -> AdminError {
    AdminError::NotInstalled {
        reason: why.to_string(),
    }
}
