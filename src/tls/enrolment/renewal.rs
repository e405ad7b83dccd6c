//! Renewal of a certificate: the new one has the same identity and key, and is tried before it replaces the present
//! one.
//!
//! A new key needs a new enrolment. This module does not know who signs.
//!
//! A router renews in these steps. It sends a controller the result of `request`. `stage_renewal` turns the response
//! into a `StagedCertificate`, with which the router tries to connect to the controllers. `use_from_memory` then puts
//! the certificate to use. It is *unsaved* until `save` has written it, so a full disk does not prevent a renewal.

use std::path::Path;
use std::sync::PoisonError;

use nix::unistd::{AccessFlags, access};

use crate::authority::{
    FileError, RequestError, UnexpectedCertificate, certificate_text, check_issued, issuer_scope,
    make_request_with_key, read_key, stage_certificates,
};
use crate::certificate::{has_signed, since_s};
use crate::connections::security::Security;
use crate::files::credentials::{CredentialFiles, Credentials, CredentialsError};
use crate::files::store::{CredentialStore, REPLACING};
use pilothouse_domain::principal::{Principal, RoleKind};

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

/// A renewed certificate that is neither in use nor on the disk yet.
#[derive(Debug)]
pub struct StagedCertificate {
    /// The new certificate and its intermediates, as PEM.
    chain: String,
    /// `Security::Tls` with a separate store that has the new certificate.
    security: Security,
    /// The store of the running process, which still has the present certificate.
    replaces: CredentialStore,
}

impl CredentialStore {
    /// A certificate request (PKCS#10, DER) for the present identity and the key on disk.
    pub fn request(&self) -> Result<Vec<u8>, RenewalError> {
        let credentials = self.current();
        let key = read_key(&self.files().key)?.matching(credentials.chain().next().unwrap_or_default());
        Ok(make_request_with_key(&self.principal(), &key)?.request_der)
    }

    /// Checks that an issued certificate (PEM) answers this request, and fits the other files. It writes nothing.
    pub fn stage_renewal(&self, chain: &str, request_der: &[u8]) -> Result<StagedCertificate, RenewalError> {
        check_issued(chain, &self.principal(), request_der)?;
        let store = self.with_credentials(Credentials::load_unsaved(self.files(), chain)?);
        let new = store.current();
        let present = self.current();
        let ends_later = new.leaf().not_after > present.leaf().not_after;
        let has_newer_issuer = new.issuer_s() > present.issuer_s();
        // The present certificate is then from a time at which the controllers' clocks were ahead.
        let begins_in_time = (new.leaf().not_before..present.leaf().not_before).contains(&self.clock_s());
        if !(ends_later || has_newer_issuer || begins_in_time) {
            return Err(RenewalError::NoLonger);
        }
        Ok(StagedCertificate {
            chain: chain.to_owned(),
            security: Security::Tls(store),
            replaces: self.clone(),
        })
    }

    /// Whether the cluster's own issuer of routers has signed the certificate, and no other program seems to manage its
    /// files, as a link or a read-only file would show. It blocks.
    pub fn is_renewable_by_default(&self) -> bool {
        let credentials = self.current();
        let own_scope = (credentials.domain().clone(), RoleKind::Router);
        let mut issuers = credentials
            .chain()
            .filter(|issuer| has_signed_leaf(issuer, &credentials));
        let has_own_issuer = issuers.any(|issuer| issuer_scope(&certificate_text(issuer)).as_ref() == Ok(&own_scope));
        has_own_issuer && is_replaceable(&self.files().certificate) && is_replaceable(&self.files().ca_controllers)
    }

    /// Whether the certificate in use is only in memory.
    pub fn has_unsaved(&self) -> bool {
        self.current().unsaved.is_some()
    }

    /// Writes the certificate in use to the disk, if it is only in memory. It stays in use after an error.
    pub fn save(&self) -> Result<(), RenewalError> {
        let _turn = REPLACING.lock().unwrap_or_else(PoisonError::into_inner);
        match &self.current().unsaved {
            Some(unsaved) => self.write(&unsaved.pem),
            None => Ok(()),
        }
    }

    /// Replaces the certificate on the disk, and uses it. The caller holds `REPLACING`.
    fn write(&self, chain: &str) -> Result<(), RenewalError> {
        let staged = stage_certificates(&self.files().certificate, chain)?;
        let files = CredentialFiles {
            certificate: staged.temporary().to_owned(),
            ..self.files().clone()
        };
        // An operator may have replaced the key since the certificate was issued.
        let credentials = Credentials::load(&files)?;
        staged.switch()?;
        self.current.send_replace(credentials.into());
        Ok(())
    }

    fn principal(&self) -> Principal {
        self.current().leaf().principal.clone()
    }
}

impl Credentials {
    /// When the issuer of the certificate became valid, in Unix seconds, which tells a newer issuer from an older one.
    /// If the chain lacks the issuer, this is the start of the leaf.
    pub fn issuer_s(&self) -> u64 {
        self.chain().take(2).last().map_or(0, since_s)
    }
}

impl StagedCertificate {
    /// As [`Credentials::issuer_s`], for the new certificate.
    pub fn issuer_s(&self) -> u64 {
        self.security.store().map_or(0, |store| store.current().issuer_s())
    }

    /// Whether a known issuer has signed the new certificate: the issuer of the present certificate, or an issuer of
    /// routers in the statement of trust anchors, which is the CA's signed list of its issuers.
    pub fn has_known_issuer(&self) -> bool {
        let present = self.replaces.current();
        let Some(new) = self.security.store().map(CredentialStore::current) else {
            return false;
        };
        let stated_pem = present
            .statement
            .as_ref()
            .map_or("", |statement| &statement.anchors().routers);
        let stated = crate::pem::certificates(stated_pem).unwrap_or_default();
        let present_issuers = present.chain().filter(|issuer| has_signed_leaf(issuer, &present));
        let mut known = present_issuers.chain(stated.iter().map(AsRef::as_ref));
        known.any(|issuer| has_signed_leaf(issuer, &new))
    }

    /// Transport security with the new certificate, to try it before [`StagedCertificate::replace`].
    pub fn security(&self) -> Security {
        self.security.clone()
    }

    /// Replaces the present certificate on disk, and puts the new one to use. After an error the present one stays.
    pub fn replace(self) -> Result<(), RenewalError> {
        let _turn = REPLACING.lock().unwrap_or_else(PoisonError::into_inner);
        self.replaces.write(&self.chain)
    }

    /// Puts the new certificate to use without writing it. [`CredentialStore::save`] does that.
    pub fn use_from_memory(self) -> Result<(), RenewalError> {
        let _turn = REPLACING.lock().unwrap_or_else(PoisonError::into_inner);
        // An operator may have replaced the key while the certificate was tried.
        let credentials = Credentials::load_unsaved(self.replaces.files(), &self.chain)?;
        self.replaces.current.send_replace(credentials.into());
        Ok(())
    }
}

fn is_replaceable(file: &Path) -> bool {
    let is_plain = file
        .symlink_metadata()
        .is_ok_and(|found| found.is_file() && !found.permissions().readonly());
    let may_write = |path: &Path| access(path, AccessFlags::W_OK).is_ok();
    is_plain && may_write(file) && may_write(&file.with_file_name("."))
}

fn has_signed_leaf(issuer: &[u8], credentials: &Credentials) -> bool {
    credentials.chain().next().is_some_and(|leaf| has_signed(issuer, leaf))
}
