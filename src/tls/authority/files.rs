//! Key and certificate files. A file is replaced atomically: temporary file, fsync, rename, fsync of the directory. A
//! key file gets its private mode when it is created, so other users can never read it.

use std::fs::{File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use super::PrivateKey;
use pilothouse_ops::host::files::{NewFile, text};

/// Largest key or certificate file that is read, in bytes: room for some hundred certificates.
const FILE_BYTES_MAX: u64 = 1024 * 1024;
/// Only the owner may read a key.
const KEY_MODE: u32 = 0o600;
/// Everyone may read certificates: each handshake shows them anyway.
const CERTIFICATES_MODE: u32 = 0o644;

#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("cannot {doing} {}{}", .path.display(), advice(.why))]
    Failed {
        /// The operation, as a verb.
        doing: &'static str,
        path: PathBuf,
        #[source]
        why: io::Error,
    },
    #[error("{} has more than {FILE_BYTES_MAX} bytes: give a key or certificate file", .0.display())]
    TooLarge(PathBuf),
    #[error("{} belongs to another user, who could not read the new file: do this as that user or as root", .path.display())]
    Owner {
        path: PathBuf,
        #[source]
        why: io::Error,
    },
}

/// What follows the message of an error. Some callers show that message without the system's error, so this names the
/// usual causes.
fn advice(why: &io::Error) -> &'static str {
    match why.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => ", because the disk is full",
        io::ErrorKind::ReadOnlyFilesystem => ", because the disk is read-only",
        io::ErrorKind::InvalidData => ", because it is not text, and PEM is needed",
        _ => ": check that the directory exists and that this user has access",
    }
}

fn failed(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> FileError {
    move |why| FileError::Failed {
        doing,
        path: path.to_owned(),
        why,
    }
}

/// Reads a file as text, without parsing it. `read_key` uses it for keys too.
pub fn read_certificates(path: &Path) -> Result<String, FileError> {
    let file = File::open(path).map_err(failed("open", path))?;
    // Reads one byte more than allowed, to detect a file that is too large. The buffer has its full size from the
    // start: this text may be a key, and a growing buffer would leave copies in memory.
    let size = file.metadata().map_or(0, |metadata| metadata.len().min(FILE_BYTES_MAX));
    let mut bytes = zeroize::Zeroizing::new(Vec::with_capacity(usize::try_from(size).unwrap_or(0) + 1));
    file.take(FILE_BYTES_MAX + 1)
        .read_to_end(&mut bytes)
        .map_err(failed("read", path))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(FileError::TooLarge(path.to_owned()));
    }
    Ok(text::decode_lossy(&bytes))
}

pub fn read_key(path: &Path) -> Result<PrivateKey, FileError> {
    read_certificates(path).map(PrivateKey::from_pem)
}

/// Writes or replaces a key file, which only its owner can read.
pub fn write_key(path: &Path, key: &PrivateKey) -> Result<(), FileError> {
    switch(stage(path, KEY_MODE, key.pem())?)
}

/// Writes or replaces a certificate file, which everyone can read.
pub fn write_certificates(path: &Path, pem: &str) -> Result<(), FileError> {
    switch(stage(path, CERTIFICATES_MODE, pem)?)
}

/// A certificate file that is on disk under a temporary name. Dropping it deletes the file.
#[derive(Debug)]
pub struct StagedCertificateFile(NewFile);

/// Writes certificates under a temporary name beside the file that they are to replace.
pub fn stage_certificates(path: &Path, pem: &str) -> Result<StagedCertificateFile, FileError> {
    stage(path, CERTIFICATES_MODE, pem).map(StagedCertificateFile)
}

impl StagedCertificateFile {
    pub fn temporary(&self) -> &Path {
        self.0.temporary()
    }

    /// Renames the file to its final name.
    pub fn switch(self) -> Result<(), FileError> {
        switch(self.0)
    }
}

/// Writes or replaces a key and its certificate. For a moment the key file has both the new and the old key, and
/// readers pick the key that fits the certificate. So the pair is usable after a crash at any moment.
pub fn write_pair(key_path: &Path, key: &PrivateKey, certificate_path: &Path, chain: &str) -> Result<(), FileError> {
    stage_pair(key_path, key, certificate_path, chain)?
        .into_iter()
        .try_for_each(switch)
}

/// The files of [`write_pair`], in the order of their renames. All are written first, so a full disk changes nothing.
fn stage_pair(
    key_path: &Path,
    key: &PrivateKey,
    certificate_path: &Path,
    chain: &str,
) -> Result<Vec<NewFile>, FileError> {
    let new_key = stage(key_path, KEY_MODE, key.pem())?;
    let certificate = stage(certificate_path, CERTIFICATES_MODE, chain)?;
    let Ok(old) = read_key(key_path) else {
        return Ok(vec![new_key, certificate]);
    };
    let both = PrivateKey::from_pem([key.pem(), old.pem()].concat());
    Ok(vec![stage(key_path, KEY_MODE, both.pem())?, certificate, new_key])
}

/// Writes and syncs `text` under a temporary name beside `path`, with the owner of the file that it is to replace.
fn stage(path: &Path, mode: u32, text: &str) -> Result<NewFile, FileError> {
    let staged = NewFile::begin(path, mode).map_err(failed("create", path))?;
    staged.keep_owner().map_err(|why| FileError::Owner {
        path: path.to_owned(),
        why,
    })?;
    let mut file = staged.file();
    // The umask may have removed permissions from a file that everyone may read.
    file.set_permissions(Permissions::from_mode(mode))
        .map_err(failed("set the mode of", path))?;
    let written = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
    written.map_err(failed("write", path))?;
    Ok(staged)
}

/// Durably renames a staged file to its final name.
fn switch(staged: NewFile) -> Result<(), FileError> {
    staged
        .commit()
        .map_err(|error| failed(error.doing, staged.target())(error.why))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn key_file_is_private_before_it_has_content() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key.pem");
        let new = NewFile::begin(&path, KEY_MODE).unwrap();
        assert_eq!(
            (mode(new.temporary()), new.file().metadata().unwrap().len()),
            (0o600, 0)
        );
    }

    #[test]
    fn replaced_file_gets_its_own_mode_and_no_temporary_file_stays() {
        let dir = tempfile::tempdir().unwrap();
        let (key, certificate) = (dir.path().join("key.pem"), dir.path().join("certificate.pem"));
        for path in [&key, &dir.path().join(".key.pem.0.pilothouse-part")] {
            fs::write(path, "old").unwrap();
            fs::set_permissions(path, Permissions::from_mode(0o666)).unwrap();
        }
        write_pair(&key, &PrivateKey::from_pem("new".into()), &certificate, "chain").unwrap();
        assert_eq!((mode(&key), mode(&certificate)), (0o600, 0o644));
        assert_eq!(read_key(&key).unwrap().pem(), "new");
        assert_eq!(read_certificates(&certificate).unwrap(), "chain");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
    }

    #[test]
    fn pair_is_usable_after_each_rename() {
        use crate::authority::{Issuer, LeafSpec, Request, ValidityPeriod, make_request};
        use crate::files::credentials::{CredentialFiles, Credentials};
        use pilothouse_domain::principal::{Principal, RoleKind};

        let dir = tempfile::tempdir().unwrap();
        let principal: Principal = "spiffe://example.org/router/edge-1".parse().unwrap();
        let valid = ValidityPeriod::starting(std::time::SystemTime::now(), std::time::Duration::from_secs(86_400));
        let issuer = Issuer::create(&principal.domain, RoleKind::Router, valid).unwrap();
        let issue = || {
            let made = make_request(&principal).unwrap();
            let spec = LeafSpec {
                principal: principal.clone(),
                dns: Vec::new(),
                ips: Vec::new(),
                valid,
            };
            let chain = issuer.sign(&Request::from_pem(&made.request_pem).unwrap(), &spec);
            (made.key, chain.unwrap())
        };
        let files = CredentialFiles {
            certificate: dir.path().join("certificate.pem"),
            key: dir.path().join("key.pem"),
            ca_controllers: dir.path().join("ca.pem"),
            ca_routers: None,
            ca_admins: None,
            router_issuer: None,
            trust_domain: None,
            expected: RoleKind::Router,
        };
        let anchor = Issuer::create(&principal.domain, RoleKind::Controller, valid).unwrap();
        write_certificates(&files.ca_controllers, &anchor.certificate_pem()).unwrap();
        let (old_key, old_chain) = issue();
        write_pair(&files.key, &old_key, &files.certificate, &old_chain).unwrap();

        let (key, chain) = issue();
        let steps = stage_pair(&files.key, &key, &files.certificate, &chain).unwrap();
        for (step, expected) in steps.into_iter().zip([&old_key, &key, &key]) {
            switch(step).unwrap();
            let credentials = Credentials::load(&files).unwrap();
            let in_use = read_key(&files.key)
                .unwrap()
                .matching(credentials.chain().next().unwrap());
            assert_eq!(in_use.pem(), expected.pem());
        }
        assert_eq!(read_key(&files.key).unwrap().pem(), key.pem());

        let others = PrivateKey::from_pem([old_key.pem(), issue().0.pem()].concat());
        write_key(&files.key, &others).unwrap();
        let refusal = Credentials::load(&files).unwrap_err().to_string();
        assert!(refusal.contains("is not the key of"), "{refusal}");
    }

    #[test]
    fn replaced_key_keeps_its_owner() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key.pem");
        write_key(&path, &PrivateKey::from_pem("old".into())).unwrap();
        // Only root can give a file away; other users have nothing to keep.
        let (uid, gid) = match std::os::unix::fs::chown(&path, Some(12_345), Some(12_346)) {
            Ok(()) => (12_345, 12_346),
            Err(_) => (fs::metadata(&path).unwrap().uid(), fs::metadata(&path).unwrap().gid()),
        };
        write_key(&path, &PrivateKey::from_pem("new".into())).unwrap();
        let metadata = fs::metadata(&path).unwrap();
        assert_eq!((metadata.uid(), metadata.gid(), mode(&path)), (uid, gid, 0o600));
    }

    #[test]
    fn errors_name_the_large_or_missing_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("large.pem");
        File::create(&path).unwrap().set_len(FILE_BYTES_MAX + 1).unwrap();
        assert!(matches!(read_certificates(&path), Err(FileError::TooLarge(named)) if named == path));
        let missing = read_key(&dir.path().join("missing.pem")).unwrap_err().to_string();
        assert!(missing.contains("missing.pem"), "{missing}");
    }
}
