//! The directory of a certificate authority, and the directories of certificates that it issues.
//!
//! The authority has one issuer for each role: controllers, routers and admins. The anchors of a role are in its
//! *bundle*, `ca-ROLES.pem`, which has both the old and the new issuer during a replacement.
//!
//! Terms: anchor, authority, issuer in `guide/concepts.md`.

pub mod in_use;
mod records;
mod succession;

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use strum::VariantArray as _;

use super::output::failure::Failure;
use pilothouse_domain::ids::AdminId;
use pilothouse_domain::principal::{Principal, Role, RoleKind, TrustDomain};
use pilothouse_tls::authority::{
    Issuer, IssuerError, LeafSpec, PrivateKey, Request, ValidityPeriod, make_request, merge_bundles, plural,
    read_certificates, read_key, write_certificates, write_pair,
};
use pilothouse_tls::connections::config::file_names::{CERTIFICATE, KEY, ROUTER_ISSUER, ROUTER_ISSUER_KEY};

/// Only the owner has access.
const DIR_MODE: u32 = 0o700;

/// The directory of an authority, with one issuer per role.
pub struct AuthorityDir<'a>(pub &'a Path);

impl AuthorityDir<'_> {
    /// Path of the certificate of a role's issuer.
    pub fn certificate(&self, kind: RoleKind) -> PathBuf {
        self.0.join(format!("issuer-{}.pem", plural(kind)))
    }

    pub(crate) fn key(&self, kind: RoleKind) -> PathBuf {
        self.0.join(format!("issuer-{}-key.pem", plural(kind)))
    }

    /// Path of the trust anchors of a role.
    pub fn bundle(&self, kind: RoleKind) -> PathBuf {
        self.0.join(bundle_name(kind))
    }

    /// Founds the authority: creates its directory and the first issuer of each role. Fails if one of their files
    /// exists.
    pub fn found(&self, domain: &TrustDomain, valid: ValidityPeriod) -> Result<Vec<Issuer>, Failure> {
        let files = RoleKind::VARIANTS
            .iter()
            .copied()
            .flat_map(|kind| [self.certificate(kind), self.key(kind), self.bundle(kind)]);
        refuse_existing(
            &files.collect::<Vec<_>>(),
            "replace an issuer with `pilothouse pki renew --issuer`, or choose another directory with --dir",
        )?;
        make_authority(self.0)?;
        // A new authority has no operators yet, so its record of them is complete.
        self.mark_operators_known()?;
        let mut issuers = Vec::new();
        for &kind in RoleKind::VARIANTS {
            let issuer = Issuer::create(domain, kind, valid).map_err(Failure::of)?;
            self.put_issuer(&issuer)?;
            write_certificates(&self.bundle(kind), &issuer.certificate_pem()).map_err(Failure::of)?;
            issuers.push(issuer);
        }
        Ok(issuers)
    }

    /// Loads the current issuer of a role, with its key.
    pub fn issuer(&self, kind: RoleKind) -> Result<Issuer, Failure> {
        let path = self.certificate(kind);
        let doing = format!("cannot use the issuer {}", path.display());
        let certificate = read_certificates(&path).map_err(Failure::of);
        let read =
            certificate.and_then(|certificate| Ok((certificate, read_key(&self.key(kind)).map_err(Failure::of)?)));
        let (certificate, key) = read.map_err(|why| {
            why.doing(doing.clone()).hint(
                "run it on the CA's host; this must be a directory of `pilothouse pki init`, or the `ca` of \
                 `cluster init`; if the CA is lost, see `pilothouse help recovery`",
            )
        })?;
        match Issuer::open(&certificate, &key) {
            Ok(issuer) if issuer.kind() == kind => self.with_crosses(issuer).map_err(|why| why.doing(doing)),
            Ok(other) => Err(Failure::new(format!("it is the issuer of {}", plural(other.kind())))
                .doing(doing)
                .hint("restore the files of this directory as `pilothouse pki init` created them")),
            // Version 0.5 wrote the bundle first, then the key, then the certificate.
            Err(why @ IssuerError::Mismatch) => Err(Failure::of(why).doing(doing).hint(format!(
                "if its replacement was interrupted, the last certificate in {} matches this key: copy it to this file",
                bundle_name(kind)
            ))),
            Err(why) => Err(Failure::of(why).doing(doing)),
        }
    }

    fn put_issuer(&self, issuer: &Issuer) -> Result<(), Failure> {
        let kind = issuer.kind();
        write_pair(
            &self.key(kind),
            &issuer.key_pem(),
            &self.certificate(kind),
            &issuer.certificate_pem(),
        )
        .map_err(Failure::of)
    }

    /// The certificates in a role's bundle, as PEM. Fails if there are none.
    pub fn anchors(&self, kind: RoleKind) -> Result<String, Failure> {
        let path = self.bundle(kind);
        // The file may have been edited: use only the certificates in it.
        let text = read_certificates(&path).map_err(Failure::of)?;
        let anchors =
            merge_bundles(&[&text]).map_err(|why| Failure::of(why).doing(format!("cannot read {}", path.display())))?;
        if anchors.is_empty() {
            return Err(Failure::new(format!("{} contains no certificate", path.display()))
                .hint(format!("copy issuer-{}.pem to it", plural(kind))));
        }
        Ok(anchors)
    }

    /// Copies the CA files that a role needs: controllers accept connections of all roles, the others only call
    /// controllers.
    pub fn copy_trust(&self, kind: RoleKind, out: &Path) -> Result<(), Failure> {
        let trusted: &[RoleKind] = match kind {
            RoleKind::Controller => RoleKind::VARIANTS,
            RoleKind::Router | RoleKind::Admin => &[RoleKind::Controller],
        };
        for kind in trusted {
            write_certificates(&out.join(bundle_name(*kind)), &self.ca_file_text(*kind)?).map_err(Failure::of)?;
        }
        Ok(())
    }

    /// The content of a role's `ca-ROLES.pem` for a host: the anchors, and for controllers also the authority's last
    /// signed statement of its anchors.
    pub fn ca_file_text(&self, kind: RoleKind) -> Result<String, Failure> {
        Ok(self.anchors(kind)? + &self.appendix(kind))
    }

    /// Creates the directory of an identity with its CA files, the issuer of routers if wanted, and its certificate.
    /// The certificate is written last, so a directory that has one is complete.
    pub fn fill(
        &self,
        out: &Path,
        kind: RoleKind,
        router_issuer: bool,
        signed: &IssuedCertificate,
    ) -> Result<(), Failure> {
        make_private(out)?;
        self.copy_trust(kind, out)?;
        if router_issuer {
            self.copy_router_issuer(out)?;
        }
        signed.put(out)
    }

    /// Issues a certificate with a new key to an admin, into the directory `out`, and records that operator. Without
    /// `days`, `validity` chooses the lifetime.
    pub fn add_operator(
        &self,
        name: &AdminId,
        out: &Path,
        days: Option<u32>,
    ) -> Result<(Principal, IssuedCertificate), Failure> {
        let issuer = self.issuer(RoleKind::Admin)?;
        let leaf = LeafSpec {
            principal: Principal {
                domain: issuer.trust_domain().clone(),
                role: Role::Admin(name.clone()),
            },
            dns: Vec::new(),
            ips: Vec::new(),
            valid: self.validity(RoleKind::Admin, days, Some(out))?,
        };
        let signed = IssuedCertificate::with_new_key(&issuer, &leaf)?;
        // With `false`, the operator does not get the issuer of routers.
        self.fill(out, RoleKind::Admin, false, &signed)?;
        self.note_operator(&leaf.principal.role, &signed.chain);
        Ok((leaf.principal, signed))
    }

    /// Copies the issuer of routers. The other issuers never leave this directory.
    pub fn copy_router_issuer(&self, out: &Path) -> Result<(), Failure> {
        let issuer = self.issuer(RoleKind::Router)?;
        let key = out.join(ROUTER_ISSUER_KEY);
        let certificate = out.join(ROUTER_ISSUER);
        write_pair(&key, &issuer.key_pem(), &certificate, &issuer.certificate_pem()).map_err(Failure::of)
    }
}

/// An issued certificate, with its key if it was created here.
pub struct IssuedCertificate {
    /// The key; `None` if the certificate was issued for a request.
    pub key: Option<PrivateKey>,
    /// The certificate and that of its issuer, in PEM.
    pub chain: String,
}

impl IssuedCertificate {
    pub fn with_new_key(issuer: &Issuer, leaf: &LeafSpec) -> Result<Self, Failure> {
        let made = make_request(&leaf.principal).map_err(Failure::of)?;
        let request = Request::from_der(&made.request_der).map_err(Failure::of)?;
        Ok(Self {
            key: Some(made.key),
            chain: issuer.sign(&request, leaf).map_err(Failure::of)?,
        })
    }

    pub fn put(&self, out: &Path) -> Result<(), Failure> {
        let certificate = out.join(CERTIFICATE);
        match &self.key {
            Some(key) => write_pair(&out.join(KEY), key, &certificate, &self.chain).map_err(Failure::of),
            None => write_certificates(&certificate, &self.chain).map_err(Failure::of),
        }
    }
}

fn bundle_name(kind: RoleKind) -> String {
    format!("ca-{}.pem", plural(kind))
}

pub fn refuse_existing(paths: &[PathBuf], hint: &str) -> Result<(), Failure> {
    match paths.iter().find(|path| path.symlink_metadata().is_ok()) {
        Some(path) => Err(Failure::new(format!("{} already exists", path.display())).hint(hint)),
        None => Ok(()),
    }
}

/// Creates a directory that only its owner can access.
pub fn make_private(dir: &Path) -> Result<(), Failure> {
    let made = pilothouse_ops::host::files::create_durably(dir);
    made.map_err(|why| Failure::from(why).doing(format!("cannot create the directory {}", dir.display())))
}

/// Creates the directory of an authority, or uses an existing one if it is empty or private.
pub(crate) fn make_authority(dir: &Path) -> Result<(), Failure> {
    make_private(dir)?;
    let is_private = restrict_if_empty(dir)
        .map_err(|why| Failure::from(why).doing(format!("cannot use the directory {}", dir.display())))?;
    if !is_private {
        return Err(Failure::new(format!(
            "{} is not empty, and other users have access to it",
            dir.display()
        ))
        .hint("choose a new directory, or run `chmod 700` on this one"));
    }
    Ok(())
}

/// Makes a directory private if it is empty. Returns whether it is private now.
fn restrict_if_empty(dir: &Path) -> io::Result<bool> {
    if dir.metadata()?.mode() & 0o077 == 0 {
        return Ok(true);
    }
    let is_empty = fs::read_dir(dir)?.next().is_none();
    if is_empty {
        fs::set_permissions(dir, fs::Permissions::from_mode(DIR_MODE))?;
    }
    Ok(is_empty)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use pilothouse_tls::authority::leaf_issued_by;

    use super::*;
    use crate::lifetimes::issuer_lifetime;

    /// The days for which a new operator's certificate in `out` lasts, if the cluster's certificates last 1,000 days.
    fn days_of_operator_in(out: &str) -> u64 {
        let folder = tempfile::tempdir().unwrap();
        let ca = folder.path().join("ca");
        let authority = AuthorityDir(&ca);
        let now = SystemTime::now();
        let valid = ValidityPeriod::starting(now, issuer_lifetime(None));
        authority
            .found(&TrustDomain::new("example.org").unwrap(), valid)
            .unwrap();
        authority.remember_days(1_000).unwrap();

        let name = "operator".parse().unwrap();
        let (_, signed) = authority.add_operator(&name, &folder.path().join(out), None).unwrap();
        let leaf = leaf_issued_by(&signed.chain, &authority.current(RoleKind::Admin).unwrap()).unwrap();
        let lifetime = SystemTime::from(leaf.not_after).duration_since(now).unwrap() + Duration::from_secs(60);
        lifetime.as_secs() / 86_400
    }

    #[test]
    fn operator_in_a_new_folder_beside_the_ca_gets_the_clusters_lifetime() {
        assert_eq!(days_of_operator_in("tls"), 1_000);
    }

    #[test]
    fn operator_elsewhere_gets_the_short_lifetime() {
        assert_eq!(days_of_operator_in("other/tls"), 90);
    }
}
