//! Issues and renews the certificate of one controller, router or operator of `pki cluster`.

use std::net::{IpAddr, Ipv4Addr};
use std::ops::Range;
use std::path::PathBuf;
use std::time::SystemTime;

use super::folder;
use crate::pki::arguments::PkiCluster;
use crate::pki::identities::report;
use pilothouse_console::authority_dir::{AuthorityDir, IssuedCertificate};
use pilothouse_console::lifetimes::{issuer_lifetime, leaf_lifetime};
use pilothouse_console::output::console::Console;
use pilothouse_console::output::failure::Failure;
use pilothouse_domain::principal::{Principal, Role, RoleKind};
use pilothouse_tls::authority::{
    LeafSpec, Request, ValidityPeriod, leaf_issued_by, make_request_with_key, read_certificates, read_key,
};
use pilothouse_tls::connections::config::file_names::{CERTIFICATE, KEY};
use pilothouse_tls::files::store::unix_now;

/// The owner of a certificate.
pub(super) struct CertificateOwner {
    principal: Principal,
    /// The name of its folder, and for a controller also its DNS name.
    pub(super) name: String,
    pub(super) folder: PathBuf,
}

impl CertificateOwner {
    pub(super) fn all(asked: &PkiCluster) -> Result<Vec<Self>, Failure> {
        let mut identities = Vec::new();
        for id in 1..=asked.controllers {
            identities.push(Self::new(
                asked,
                "controller",
                &id.to_string(),
                format!("controller-{id}"),
            )?);
        }
        for number in 1..=asked.routers {
            let id = format!("router-{number}");
            identities.push(Self::new(asked, "router", &id, id.clone())?);
        }
        for role in ["admin", "viewer"] {
            identities.push(Self::new(asked, role, role, role.to_owned())?);
        }
        Ok(identities)
    }

    fn new(asked: &PkiCluster, role: &str, id: &str, name: String) -> Result<Self, Failure> {
        Ok(Self {
            principal: Principal {
                domain: asked.trust_domain.clone(),
                role: Role::parse(role, id).map_err(Failure::usage)?,
            },
            folder: asked.out.join(&name),
            name,
        })
    }

    /// Fills the folder with a new key and its certificate.
    pub(super) fn issue(&self, authority: &AuthorityDir<'_>, console: Console) -> Result<(), Failure> {
        let kind = self.principal.role.kind();
        let is_controller = kind == RoleKind::Controller;
        let mut leaf = LeafSpec {
            principal: self.principal.clone(),
            dns: Vec::new(),
            ips: Vec::new(),
            valid: validity(kind),
        };
        if is_controller {
            leaf.dns = vec![self.name.clone(), "localhost".to_owned()];
            leaf.ips = vec![IpAddr::from(Ipv4Addr::LOCALHOST)];
        }
        let signed = IssuedCertificate::with_new_key(&authority.issuer(kind)?, &leaf)?;
        let draft = tempfile::tempdir_in(authority.0)
            .map_err(|why| Failure::from(why).doing(format!("cannot write to {}", authority.0.display())))?;
        // A controller also gets the issuer of routers, so that it can enroll routers.
        authority.fill(draft.path(), kind, is_controller, &signed)?;
        folder::fill_from(draft.path(), &self.folder)?;
        authority.note_operator(&self.principal.role, &signed.chain);
        report(&signed, &self.principal, &self.folder, console)
    }

    /// Signs a new certificate for the same key and the same names.
    pub(super) fn renew_if_due(&self, authority: &AuthorityDir<'_>, console: Console) -> Result<(), Failure> {
        let kind = self.principal.role.kind();
        let issuer = authority.issuer(kind)?;
        let path = self.folder.join(CERTIFICATE);
        let chain = read_certificates(&path).map_err(Failure::of)?;
        // Not a former issuer: during a replacement, the other hosts may not trust the new one yet.
        let held = leaf_issued_by(&chain, &issuer.certificate_pem())
            .map_err(|_| Failure::new("its certificate is not from the current issuer of this CA"))?;
        // A router can write to its folder, and could put the certificate of another router there.
        if held.principal.as_ref() != Some(&self.principal) {
            return Err(Failure::new(format!("its certificate is not for {}", self.principal)));
        }
        let valid_s = held.not_before.unix_timestamp()..held.not_after.unix_timestamp();
        if !is_due(kind, &valid_s, issuer.not_after().unix_timestamp(), unix_now()) {
            console.note(&format!("{} already exists and stays unchanged", self.folder.display()));
            return Ok(());
        }
        let key_path = self.folder.join(KEY);
        if path.is_symlink() || key_path.is_symlink() {
            return Err(Failure::new(
                "it has symbolic links, so another program seems to manage it",
            ));
        }
        let key = read_key(&key_path).map_err(Failure::of)?;
        let made = make_request_with_key(&self.principal, &key).map_err(Failure::of)?;
        let request = Request::from_der(&made.request_der).map_err(Failure::of)?;
        if !request.has_key_of(&chain) {
            return Err(Failure::new("its key does not match its certificate"));
        }
        let leaf = LeafSpec {
            principal: self.principal.clone(),
            dns: held.dns,
            ips: held.ips,
            valid: validity(kind),
        };
        let signed = IssuedCertificate {
            key: None,
            chain: issuer.sign(&request, &leaf).map_err(Failure::of)?,
        };
        folder::replace_certificate(&self.folder, &signed.chain)?;
        authority.note_operator(&self.principal.role, &signed.chain);
        report(&signed, &self.principal, &self.folder, console)
    }
}

/// A router renews its own certificate. Nothing renews the others while the cluster runs, so they last as long as their
/// issuer.
fn validity(kind: RoleKind) -> ValidityPeriod {
    let lifetime = match kind {
        RoleKind::Router => leaf_lifetime(None, kind),
        RoleKind::Controller | RoleKind::Admin => issuer_lifetime(None),
    };
    ValidityPeriod::starting(SystemTime::now(), lifetime)
}

/// Whether a certificate must be replaced. All times are seconds since 1970.
fn is_due(kind: RoleKind, valid_s: &Range<i64>, issuer_end_s: i64, now_s: i64) -> bool {
    let is_valid = valid_s.contains(&now_s);
    match kind {
        // A running router may be renewing its valid certificate at this moment.
        RoleKind::Router => !is_valid,
        RoleKind::Controller | RoleKind::Admin => !is_valid || valid_s.end < issuer_end_s,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routers_are_due_only_while_their_certificates_are_invalid() {
        let due = [9, 10, 19, 20].map(|now_s| is_due(RoleKind::Router, &(10..20), 100, now_s));
        assert_eq!(due, [true, false, false, true]);
    }

    #[test]
    fn others_are_also_due_if_they_end_before_their_issuer() {
        for kind in [RoleKind::Controller, RoleKind::Admin] {
            assert!(is_due(kind, &(10..99), 100, 10));
            assert!(!is_due(kind, &(10..100), 100, 99));
            assert!(is_due(kind, &(10..100), 100, 9));
        }
    }
}
