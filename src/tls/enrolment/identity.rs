//! The directory in which an enrolling node keeps its key, certificate and trust anchors, under their default names.
//!
//! The caller calls `prepare`, sends the certificate request, and passes the response to `complete`.
//!
//! The key is written first, because a retry with the same join token must use the same key. The certificate is written
//! last: if it exists, the directory is complete.
//!
//! Terms: enroll in `guide/concepts.md`.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use crate::authority::{
    CertificateError, FileError, KeyAndRequest, RequestError, describe, make_request, make_request_with_key,
    read_certificates, read_key, write_certificates, write_key, write_pair,
};
use crate::connections::config::file_names;
use pilothouse_domain::principal::Principal;

/// Other users cannot read the key.
const DIR_MODE: u32 = 0o700;
/// The file in which the new key of a `Replacement` waits until its certificate is issued.
const NEXT_KEY: &str = "next-key.pem";

/// How far the enrolment of a directory has come.
#[derive(Debug)]
pub enum Enrolment {
    /// The key is on disk and the certificate is still to be requested.
    Requested(KeyAndRequest),
    /// The certificate of the expected identity is on disk.
    Complete,
}

/// Why a directory cannot be used for enrolment.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error("cannot create the directory {}: check the path and its permissions", path.display())]
    Directory {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error(transparent)]
    File(#[from] FileError),
    #[error("cannot use {}: {why}", path.display())]
    Key { path: PathBuf, why: RequestError },
    #[error("{} can be read by other users (mode {mode:o}): remove it, and a new key is created", path.display())]
    OpenKey { path: PathBuf, mode: u32 },
    #[error("{} exists and cannot be read: {why}", path.display())]
    Certificate { path: PathBuf, why: CertificateError },
    #[error("{} exists and belongs to {found}, not to {expected}: choose another directory with --tls-dir", path.display())]
    Other {
        path: PathBuf,
        /// The identity in the certificate, or a phrase if it has none.
        found: String,
        expected: Box<Principal>,
    },
}

/// The path of the certificate file in `dir`.
pub fn certificate(dir: &Path) -> PathBuf {
    dir.join(file_names::CERTIFICATE)
}

/// Prepares a directory for the enrolment of `principal`. Creates a key unless a key or a certificate exists.
/// No file is overwritten.
pub fn prepare(dir: &Path, principal: &Principal) -> Result<Enrolment, IdentityError> {
    if let Some(found) = certificate_owner(dir)? {
        if found.as_ref() == Some(principal) {
            return Ok(Enrolment::Complete);
        }
        let found = found.map_or_else(|| "an unknown identity".to_owned(), |found| found.to_string());
        return Err(IdentityError::Other {
            path: certificate(dir),
            found,
            expected: Box::new(principal.clone()),
        });
    }
    make_private(dir).map_err(|source| IdentityError::Directory {
        path: dir.into(),
        source,
    })?;
    request_with(dir.join(file_names::KEY), principal).map(Enrolment::Requested)
}

/// A request for the key in this file, which is created if it is missing.
fn request_with(path: PathBuf, principal: &Principal) -> Result<KeyAndRequest, IdentityError> {
    let unusable = |why| IdentityError::Key {
        path: path.clone(),
        why,
    };
    match fs::metadata(&path) {
        Ok(metadata) => {
            let mode = metadata.permissions().mode() & 0o777;
            if mode & 0o077 != 0 {
                return Err(IdentityError::OpenKey { path, mode });
            }
            make_request_with_key(principal, &read_key(&path)?).map_err(unusable)
        }
        Err(_) => {
            let request = make_request(principal).map_err(unusable)?;
            write_key(&path, &request.key)?;
            Ok(request)
        }
    }
}

/// A new enrolment for a directory that already has a certificate. The present files stay in use until
/// [`Replacement::complete`].
#[derive(Debug)]
pub struct Replacement {
    dir: PathBuf,
    made: KeyAndRequest,
}

impl Replacement {
    /// Prepares the certificate request. A new key waits in a file of its own, because a retry with the same token must
    /// use the same key. Without `with_new_key`, the request is for the present key, unless an earlier attempt has left
    /// a new key waiting.
    pub fn prepare(dir: &Path, principal: &Principal, with_new_key: bool) -> Result<Self, IdentityError> {
        let is_new = with_new_key || dir.join(NEXT_KEY).exists();
        let key_file = if is_new { NEXT_KEY } else { file_names::KEY };
        let made = request_with(dir.join(key_file), principal)?;
        Ok(Self { dir: dir.into(), made })
    }

    /// The certificate request (PKCS#10).
    pub fn request_der(&self) -> &[u8] {
        &self.made.request_der
    }

    /// Writes the key of the request as the directory's key, with what a controller has issued.
    pub fn complete(self, certificate_pem: &str, ca_controllers_pem: &str) -> Result<(), FileError> {
        write_certificates(&self.dir.join(file_names::CA_CONTROLLERS), ca_controllers_pem)?;
        let key_path = self.dir.join(file_names::KEY);
        write_pair(&key_path, &self.made.key, &certificate(&self.dir), certificate_pem)?;
        // If the file cannot be removed, the only harm is that the next enrolment keeps this key.
        let _ = fs::remove_file(self.dir.join(NEXT_KEY));
        Ok(())
    }
}

/// Writes the trust anchors and the certificate that a controller issued.
pub fn complete(dir: &Path, certificate_pem: &str, ca_controllers_pem: &str) -> Result<(), FileError> {
    write_certificates(&dir.join(file_names::CA_CONTROLLERS), ca_controllers_pem)?;
    write_certificates(&certificate(dir), certificate_pem)
}

/// The owner of the certificate in `dir`. Returns `None` without a certificate, and `Some(None)` if its certificate
/// names no identity of ours.
pub fn certificate_owner(dir: &Path) -> Result<Option<Option<Principal>>, IdentityError> {
    let path = certificate(dir);
    if path.symlink_metadata().is_err() {
        return Ok(None);
    }
    let described = describe(&read_certificates(&path)?).map_err(|why| IdentityError::Certificate { path, why })?;
    Ok(Some(described.into_iter().next().and_then(|leaf| leaf.principal)))
}

/// Creates a private directory. An existing one keeps its mode unless it is empty, because other programs may use its
/// files.
fn make_private(dir: &Path) -> io::Result<()> {
    pilothouse_ops::host::files::create_durably(dir)?;
    if fs::read_dir(dir)?.next().is_none() {
        fs::set_permissions(dir, fs::Permissions::from_mode(DIR_MODE))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn router(id: &str) -> Principal {
        format!("spiffe://example.org/router/{id}").parse().unwrap()
    }

    #[test]
    fn prepare_keeps_the_key_and_overwrites_no_file() {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path().join("new").join("tls");
        let request_key = || match prepare(&dir, &router("a")) {
            Ok(Enrolment::Requested(request)) => request.key.pem().to_owned(),
            other => panic!("{other:?}"),
        };
        let key = request_key();
        assert_eq!(
            request_key(),
            key,
            "a retry must use the same key, because the first answer may have been lost"
        );
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&dir), mode(&dir.join(file_names::KEY))), (0o700, 0o600));

        fs::set_permissions(dir.join(file_names::KEY), fs::Permissions::from_mode(0o644)).unwrap();
        assert!(matches!(
            prepare(&dir, &router("a")),
            Err(IdentityError::OpenKey { .. })
        ));
        fs::write(dir.join(file_names::KEY), "no key").unwrap();
        fs::set_permissions(dir.join(file_names::KEY), fs::Permissions::from_mode(0o600)).unwrap();
        assert!(matches!(prepare(&dir, &router("a")), Err(IdentityError::Key { .. })));

        fs::write(certificate(&dir), "no certificate").unwrap();
        let error = prepare(&dir, &router("a")).unwrap_err().to_string();
        assert!(error.contains("certificate.pem exists"), "{error}");
        assert_eq!(fs::read_to_string(dir.join(file_names::KEY)).unwrap(), "no key");
    }
}
