//! Renewal of a certificate: the new one has the same identity and key, and is tried before it replaces the present
//! one.
//!
//! The key stays the same because certificate and key are two files: a crash between two renames would leave a pair
//! that cannot be loaded. A new key needs a new enrolment. This module does not know who signs.

use crate::authority::{
    FileError, RequestError, StagedCertificateFile, UnexpectedCertificate, check_issued, make_request_with_key,
    read_key, stage_certificates,
};
use crate::certificate::{has_signed, since_s};
use crate::connections::security::Security;
use crate::files::credentials::{CredentialFiles, Credentials, CredentialsError};
use crate::files::store::CredentialStore;
use pilothouse_domain::principal::Principal;

#[derive(Debug, thiserror::Error)]
pub enum RenewalError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error(transparent)]
    UnexpectedCertificate(#[from] UnexpectedCertificate),
    #[error(transparent)]
    Unusable(#[from] CredentialsError),
    #[error(
        "the new certificate does not expire later than the present one: its issuer expires soon, or the clocks of this host \
        and of that controller differ"
    )]
    NoLonger,
}

/// A renewed certificate on disk that is not in use yet. Dropping it deletes the file.
#[derive(Debug)]
pub struct StagedCertificate {
    files: CredentialFiles,
    staged: StagedCertificateFile,
    security: Security,
    replaces: CredentialStore,
}

impl CredentialStore {
    /// A certificate request (PKCS#10, DER) for the present identity and the key on disk.
    pub fn request(&self) -> Result<Vec<u8>, RenewalError> {
        Ok(make_request_with_key(&self.principal(), &read_key(&self.files().key)?)?.request_der)
    }

    /// Writes an issued certificate (PEM) beside the present one, after checking that it answers this request.
    /// No file is left behind after an error.
    pub fn stage_renewal(&self, chain: &str, request_der: &[u8]) -> Result<StagedCertificate, RenewalError> {
        check_issued(chain, &self.principal(), request_der)?;
        let staged = stage_certificates(&self.files().certificate, chain)?;
        let files = CredentialFiles {
            certificate: staged.temporary().to_owned(),
            ..self.files().clone()
        };
        let mut store = Self::open(files.clone())?;
        store.correction_s = self.correction_s.clone();
        let (new, present) = (store.current(), self.current());
        if new.leaf().not_after <= present.leaf().not_after && new.issuer_s() <= present.issuer_s() {
            return Err(RenewalError::NoLonger);
        }
        Ok(StagedCertificate {
            files,
            staged,
            security: Security::Tls(store),
            replaces: self.clone(),
        })
    }

    fn principal(&self) -> Principal {
        self.current().leaf().principal.clone()
    }
}

impl Credentials {
    /// When the issuer of the certificate became valid, in Unix seconds. If the file lacks it, the leaf stands in.
    #[must_use]
    pub fn issuer_s(&self) -> u64 {
        self.chain().take(2).last().map_or(0, since_s)
    }
}

impl StagedCertificate {
    /// As [`Credentials::issuer_s`], for the new certificate.
    #[must_use]
    pub fn issuer_s(&self) -> u64 {
        self.security.store().map_or(0, |store| store.current().issuer_s())
    }

    /// Whether the issuer of the present certificate has signed the new one, or an issuer in the statement of anchors.
    #[must_use]
    pub fn has_known_issuer(&self) -> bool {
        let (present, new) = (
            self.replaces.current(),
            self.security.store().map(CredentialStore::current),
        );
        let stated = present.statement.as_ref().map_or("", |one| &one.anchors().routers);
        let stated = crate::pem::certificates(stated.as_bytes()).unwrap_or_default();
        let signed = |issuer: &[u8], of: &Credentials| of.chain().next().is_some_and(|leaf| has_signed(issuer, leaf));
        let own = present.chain().filter(|issuer| signed(issuer, &present));
        let mut known = own.chain(stated.iter().map(AsRef::as_ref));
        new.is_some_and(|new| known.any(|issuer| signed(issuer, &new)))
    }

    /// Transport security with the new certificate, to try it before [`StagedCertificate::replace`].
    pub fn security(&self) -> Security {
        self.security.clone()
    }

    /// Replaces the present certificate on disk, and puts the new one to use. After an error the present one stays.
    pub fn replace(self) -> Result<(), RenewalError> {
        // An operator may have replaced the key while the certificate was tried.
        let credentials = Credentials::load(&self.files)?;
        self.staged.switch()?;
        self.replaces.current.send_replace(credentials.into());
        Ok(())
    }
}
