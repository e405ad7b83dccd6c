//! Reads single files of certificates, keys and trust anchors, with limits on their size and permissions. It does not
//! know whether they fit together.

use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::unistd::geteuid;
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::authority::PrivateKey;
use crate::certificate::InvalidLeaf;
use crate::pem;
use pilothouse_domain::principal::{Principal, RoleKind};
use pilothouse_ops::host::files::{open_regular, text};

/// Largest certificate or key file that is read, in bytes.
pub const FILE_BYTES_MAX: u64 = 256 * 1024;
/// Most trust anchors (trusted CA certificates) of one role. Two are needed while an issuer is being replaced.
pub const ANCHORS_MAX: usize = 16;

#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    #[error("cannot read {}: {source}; check the path and its permissions", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("{} can be read by other users (mode {mode:o}): chmod 600 it, or 640 if root owns it and this process is in its group", path.display())]
    OpenKey { path: PathBuf, mode: u32 },
    #[error("{} {reason}", path.display())]
    Content {
        path: PathBuf,
        /// What is wrong, as the end of a sentence that begins with the path.
        reason: String,
    },
    #[error("{}: the certificate {why}", path.display())]
    InvalidLeaf { path: PathBuf, why: InvalidLeaf },
    #[error("{}: the certificate belongs to {principal}, but {expected}{of} is needed", path.display())]
    OtherPrincipal {
        path: PathBuf,
        principal: Box<Principal>,
        expected: RoleKind,
        /// `" of DOMAIN"` if a trust domain is configured, else empty.
        of: String,
    },
    #[error("{} is not the key of {}: issue both together", key.display(), certificate.display())]
    Mismatch { key: PathBuf, certificate: PathBuf },
}

pub(crate) fn read(path: &Path) -> Result<String, CredentialsError> {
    read_up_to(path, FILE_BYTES_MAX)
}

fn read_up_to(path: &Path, bytes_max: u64) -> Result<String, CredentialsError> {
    let failed = |source| CredentialsError::Read {
        path: path.to_path_buf(),
        source,
    };
    let mut file = open_regular(path).map_err(failed)?;
    let length = file.metadata().map_err(failed)?.len();
    if length > bytes_max {
        let reason = format!("has {length} bytes, the limit is {bytes_max}: is it the right file?");
        return Err(CredentialsError::Content {
            path: path.to_path_buf(),
            reason,
        });
    }
    // The file may hold a key.
    let mut bytes = zeroize::Zeroizing::new(Vec::new());
    file.read_to_end(&mut bytes).map_err(failed)?;
    Ok(text::decode_lossy(&bytes))
}

/// Reads a key file without parsing it. Fails if other users have access to the file.
pub(super) fn read_key(path: &Path) -> Result<PrivateKey, CredentialsError> {
    let failed = |source| CredentialsError::Read {
        path: path.to_path_buf(),
        source,
    };
    let metadata = std::fs::metadata(path).map_err(failed)?;
    let mode = metadata.mode() & 0o777;
    if is_open(mode, metadata.uid(), geteuid().as_raw()) {
        return Err(CredentialsError::OpenKey {
            path: path.to_path_buf(),
            mode,
        });
    }
    read(path).map(PrivateKey::from_pem)
}

/// Whether other users can read a key. If root owns the file and this process has another user, the process reads it
/// through the group, so group access is allowed. Kubernetes mounts secrets that way, and PostgreSQL has the same rule.
const fn is_open(mode: u32, owner_uid: u32, process_uid: u32) -> bool {
    let reads_through_group = owner_uid == 0 && process_uid != 0;
    let forbidden_bits = if reads_through_group { 0o037 } else { 0o077 };
    mode & forbidden_bits != 0
}

/// The certificates of a PEM file, in order. A file without a certificate is an error, so the result is not empty.
pub(crate) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, CredentialsError> {
    certificates_up_to(path, FILE_BYTES_MAX)
}

pub(crate) fn certificates_up_to(
    path: &Path,
    bytes_max: u64,
) -> Result<Vec<CertificateDer<'static>>, CredentialsError> {
    let text = read_up_to(path, bytes_max)?;
    let content = |reason: String| CredentialsError::Content {
        path: path.to_path_buf(),
        reason,
    };
    let certificates = pem::certificates(&text).map_err(|why| content(format!("is not readable PEM ({why})")))?;
    if certificates.is_empty() {
        return Err(content(
            "has no certificate in it: PEM is needed, BEGIN CERTIFICATE".into(),
        ));
    }
    Ok(certificates)
}

/// The key in a file. If the file has several keys, it is the key of `certificate`.
pub(crate) fn key(path: &Path, certificate: &[u8]) -> Result<PrivateKeyDer<'static>, CredentialsError> {
    let key = read_key(path)?.matching(certificate);
    PrivateKeyDer::from_pem_slice(pem::tidy(key.pem()).as_bytes()).map_err(|_| CredentialsError::Content {
        path: path.to_path_buf(),
        reason: "has no private key in it: PEM is needed, BEGIN PRIVATE KEY, not encrypted".into(),
    })
}

pub(super) fn anchors(path: &Path) -> Result<Vec<CertificateDer<'static>>, CredentialsError> {
    let anchors = certificates(path)?;
    if anchors.len() > ANCHORS_MAX {
        let reason = format!("has {} trust anchors, the limit is {ANCHORS_MAX}", anchors.len());
        return Err(CredentialsError::Content {
            path: path.to_path_buf(),
            reason,
        });
    }
    Ok(anchors)
}

/// Builds the rustls store of these trust anchors. `path` only names their file in an error.
pub(super) fn store(path: &Path, anchors: &[CertificateDer<'static>]) -> Result<RootCertStore, CredentialsError> {
    let mut store = RootCertStore::empty();
    for anchor in anchors {
        store.add(anchor.clone()).map_err(|why| CredentialsError::Content {
            path: path.to_path_buf(),
            reason: format!("has a certificate that cannot be a trust anchor ({why})"),
        })?;
    }
    Ok(store)
}

#[cfg(test)]
mod tests {
    use super::is_open;

    #[test]
    fn key_may_be_group_readable_only_if_root_owns_it() {
        for (mode, owner, own, open) in [
            (0o600, 1000, 1000, false),
            (0o400, 1000, 1000, false),
            (0o640, 1000, 1000, true),
            (0o604, 1000, 1000, true),
            (0o440, 0, 65_532, false),
            (0o640, 0, 65_532, false),
            (0o444, 0, 65_532, true),
            (0o460, 0, 65_532, true),
            (0o450, 0, 65_532, true),
            (0o440, 1000, 65_532, true),
            (0o640, 0, 0, true),
        ] {
            assert_eq!(is_open(mode, owner, own), open, "{mode:o} of {owner}, read by {own}");
        }
    }
}
