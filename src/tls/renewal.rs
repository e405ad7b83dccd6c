//! Renewal of a certificate: the new one has the same identity and key, and is tried before it replaces the present
//! one.
//!
//! The key stays the same because certificate and key are two files: a crash between two renames would leave a pair
//! that cannot be loaded. A new key needs a new enrolment. This module does not know who signs.

use super::authority::{
    FileError, RequestError, StagedCertificateFile, UnexpectedCertificate, check_issued, make_request_with_key,
    read_key, stage_certificates,
};
use super::credentials::{CredentialFiles, Credentials, CredentialsError};
use super::security::Security;
use super::store::CredentialStore;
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
        let store = Self::open(files.clone())?;
        if store.current().leaf().not_after <= self.current().leaf().not_after {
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

impl StagedCertificate {
    /// Transport security with the new certificate, to try it before [`StagedCertificate::replace`].
    pub fn security(&self) -> Security {
        self.security.clone()
    }

    /// Replaces the present certificate on disk. The reload of [`CredentialStore::follow`] then puts it to use.
    /// After an error the present certificate stays.
    pub fn replace(self) -> Result<(), RenewalError> {
        // An operator may have replaced the key while the certificate was tried.
        self.replaces
            .tried
            .send_replace(Some(Credentials::load(&self.files)?.leaf().clone()));
        Ok(self.staged.switch()?)
    }
}
