//! Replaces trust anchors, a certificate or the issuer of routers in the files of a running process.
//!
//! New anchors arrive as a `Statement`. Controllers get their updates from `pilothouse pki rotate`. Routers get
//! statements from the controllers.
//!
//! The sender needs no trust, because each update is checked against the files in use. New anchors and a new
//! certificate are also written under a temporary name, and loaded from there before they count.
//!
//! Terms: anchor, issuer in `guide/concepts.md`; statement in `tls/files/credentials/mod.rs`.

use std::path::{Path, PathBuf};
use std::sync::PoisonError;

use crate::authority::{
    FileError, Issuer, PrivateKey, StagedCertificateFile, certificate_text, make_request_with_key, merge_bundles,
    stage_certificates, write_pair,
};
use crate::files::credentials::{CredentialFiles, Credentials, CredentialsError, certificates};
use crate::files::store::{CredentialStore, REPLACING};
use crate::trust::statement::{Statement, is_pilothouse_issuer, newest_s};
use pilothouse_domain::certificates::grace::GracePolicy;
use pilothouse_domain::principal::RoleKind;

/// What to replace.
#[derive(Debug)]
#[non_exhaustive]
pub enum Update {
    /// The trust anchors of each role that this process verifies.
    Anchors(Statement),
    /// This process's certificate chain as PEM, for the same key.
    Certificate(String),
    /// The issuer that signs routers.
    RouterIssuer(Box<Issuer>),
}

/// Why files were not replaced.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InstallError {
    #[error("{} {why}, so another tool or a person manages it: replace it there", path.display())]
    Managed { path: PathBuf, why: &'static str },
    #[error("{0}")]
    Refused(String),
    #[error("{0} ({cause})", cause = std::error::Error::source(.0).map(ToString::to_string).unwrap_or_default())]
    File(#[from] FileError),
    #[error("the new files do not fit together: {0}")]
    Unusable(#[from] CredentialsError),
}

fn refused(why: impl ToString) -> InstallError {
    InstallError::Refused(why.to_string())
}

impl Credentials {
    /// The statement in the file of the controllers' anchors.
    pub fn statement(&self) -> Option<&Statement> {
        self.statement.as_deref()
    }

    /// The number of that statement; 0 if there is none.
    pub fn anchors_number(&self) -> u64 {
        self.statement().map_or(0, Statement::number)
    }

    /// The issuers of controllers (DER) that installing `statement` would leave. `None` if the statement is not newer
    /// than the present one, has no trusted signature, or would go back to older issuers.
    pub fn anchors_after(&self, statement: &Statement) -> Option<Vec<Vec<u8>>> {
        let trusted: Vec<_> = self.controller_anchors().map(|anchor| anchor.to_vec().into()).collect();
        let is_valid = statement.number() > self.anchors_number()
            && statement.is_signed_by(&trusted)
            && !statement.goes_back_from(&trusted, self.leaf().principal.role.kind());
        let stated = crate::pem::certificates(&statement.anchors().controllers).ok()?;
        is_valid.then(|| stated.iter().map(|anchor| anchor.to_vec()).collect())
    }

    /// Writes into `policy` the issuers of routers that this controller trusts, and those that were replaced. The
    /// policy decides whether a router may still renew its certificate.
    pub fn name_router_issuers(&self, policy: &mut GracePolicy) {
        self.anchors().router_issuers.name_in(policy);
    }

    /// This process's certificate chain as PEM.
    pub fn chain_pem(&self) -> String {
        self.chain().map(certificate_text).collect()
    }

    /// A certificate request (DER) that proves that this controller has the key of its issuer of routers.
    pub fn router_issuer_request(&self) -> Option<Vec<u8>> {
        let (certificate, key) = self.router_issuer()?;
        let issuer = Issuer::open(certificate, &PrivateKey::from_pem(key.to_owned())).ok()?;
        let made = make_request_with_key(&self.leaf().principal, &issuer.key_pem());
        Some(made.ok()?.request_der)
    }
}

impl CredentialStore {
    /// Replaces files and puts them to use. It blocks. A statement whose number is not higher than that of the
    /// statement on disk replaces no file.
    pub fn install(&self, update: &Update) -> Result<(), InstallError> {
        let _turn = REPLACING.lock().unwrap_or_else(PoisonError::into_inner);
        // The files are loaded again, because an operator may just have replaced them after a theft.
        let present = Credentials::load(self.files())?;
        // Staging points the paths in `next` at the temporary files. A new issuer of routers is written at once.
        let mut next = self.files().clone();
        let staged = match update {
            Update::Anchors(statement) if statement.number() <= present.anchors_number() => Vec::new(),
            Update::Anchors(statement) => self.stage_anchors(statement, &mut next)?,
            Update::Certificate(chain) => vec![self.stage(&mut next.certificate, chain)?],
            Update::RouterIssuer(issuer) => {
                self.replace_router_issuer(issuer, &present)?;
                Vec::new()
            }
        };
        let loaded = self.current().load_again(&next)?;
        let loaded = self.check_successor(loaded).map_err(refused)?;
        // Every certificate is public, so anyone could send an earlier certificate, or the present one with a shorter
        // chain.
        let is_same = loaded.chain().next() == present.chain().next();
        // A present certificate that starts in the future was made with a wrong clock, so an earlier one may replace
        // it.
        let is_earlier =
            loaded.leaf().not_before < present.leaf().not_before && present.leaf().not_before <= self.clock_s();
        if matches!(update, Update::Certificate(_)) && (is_same || is_earlier) {
            return Err(refused(
                "the certificate is not newer than the one in use: check the clocks",
            ));
        }
        staged.into_iter().try_for_each(StagedCertificateFile::switch)?;
        self.current.send_replace(loaded.into());
        Ok(())
    }

    /// Writes the next files of trust anchors beside the present ones, and points `next` at them. The file with the
    /// statement comes last in the result, so that an interrupted installation keeps the old number and is repeated.
    fn stage_anchors(
        &self,
        statement: &Statement,
        next: &mut CredentialFiles,
    ) -> Result<Vec<StagedCertificateFile>, InstallError> {
        let trusted = certificates(&next.ca_controllers)?;
        if !statement.is_signed_by(&trusted) {
            return Err(refused(
                "no trusted issuer of controllers has signed the CA certificates: copy the files by hand",
            ));
        }
        if statement.goes_back_from(&trusted, next.expected) {
            return Err(refused("the CA certificates are older than those in use"));
        }
        let stated = statement.anchors();
        let roles = [
            (next.ca_routers.as_mut(), &stated.routers, String::new()),
            (next.ca_admins.as_mut(), &stated.admins, String::new()),
            (Some(&mut next.ca_controllers), &stated.controllers, statement.to_pem()),
        ];
        let mut staged = Vec::new();
        for (path, anchors, appendix) in roles {
            let Some(path) = path else { continue };
            let anchors = merge_bundles(&[anchors]).map_err(refused)?;
            // An anchor that `pilothouse pki` did not create comes from an operator, and must not be dropped.
            let is_lost = |anchor| !is_pilothouse_issuer(anchor) && !anchors.contains(&certificate_text(anchor));
            if certificates(path)?.iter().any(is_lost) {
                return Err(managed(path, "has a certificate of another CA"));
            }
            staged.push(self.stage(path, &(anchors + &appendix))?);
        }
        Ok(staged)
    }

    fn replace_router_issuer(&self, issuer: &Issuer, present: &Credentials) -> Result<(), InstallError> {
        let files = self.files();
        let Some(((certificate, key), anchors)) = files.router_issuer.as_ref().zip(files.ca_routers.as_ref()) else {
            return Err(refused("this controller has no issuer of routers to replace"));
        };
        let pem = issuer.certificate_pem();
        let is_trusted = certificates(anchors)?.iter().any(|one| certificate_text(one) == pem);
        let signs_own_routers = issuer.kind() == RoleKind::Router && issuer.trust_domain() == present.domain();
        if !is_trusted || !signs_own_routers || newest_s(&pem) < present.router_issuer_s() {
            return Err(refused(
                "the issuer of routers is not trusted here, or older than the one in use",
            ));
        }
        self.check_replaceable(certificate)?;
        self.check_replaceable(key)?;
        Ok(write_pair(
            key,
            &issuer.key_pem(),
            certificate,
            &issuer.certificate_pem(),
        )?)
    }

    /// Writes the next content of a file beside it, and points `path` there.
    fn stage(&self, path: &mut PathBuf, content: &str) -> Result<StagedCertificateFile, InstallError> {
        self.check_replaceable(path)?;
        let staged = stage_certificates(path, content)?;
        *path = staged.temporary().to_owned();
        Ok(staged)
    }

    /// Refuses a file that seems to be managed by another tool or by a person.
    fn check_replaceable(&self, path: &Path) -> Result<(), InstallError> {
        match path.symlink_metadata() {
            Ok(found) if found.is_symlink() => Err(managed(path, "is a link")),
            Ok(found) if found.permissions().readonly() => Err(managed(path, "is read-only")),
            _ if self.files().paths().filter(|one| *one == path).count() > 1 => Err(managed(path, "has several uses")),
            _ => Ok(()),
        }
    }
}

fn managed(path: &Path, why: &'static str) -> InstallError {
    InstallError::Managed { path: path.into(), why }
}
