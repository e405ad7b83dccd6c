//! The credentials in use, and their reload: new connections use the newest credentials, open ones keep theirs.
//!
//! The *credentials* of a process are its certificate, its key, and its trust anchors (the CA certificates that it
//! trusts). While `CredentialStore::follow` runs, their files are read and compared every second. File system
//! notifications would miss a replaced Kubernetes secret and a renamed directory.

use std::io::Read;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rustls::ClientConfig;
use sha2::{Digest, Sha256};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::authority::PrivateKey;
use crate::files::credentials::{CredentialFiles, Credentials, CredentialsError, FILE_BYTES_MAX};
use crate::trust::handshake::with_trust;
use crate::trust::verify::ServerTrust;
use pilothouse_ops::OpaqueArc;
use pilothouse_ops::events::since_1970;
use pilothouse_ops::host::files::open_regular;

/// A reload, a renewal and an installation hold this lock from reading the files until the result is in use. Otherwise
/// a reload could replace what was installed meanwhile.
pub(crate) static REPLACING: Mutex<()> = Mutex::new(());

/// Interval between two comparisons of the files.
pub const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long files may fail to fit together before that is reported: certificate and key are replaced one after the
/// other.
pub const SETTLE_WITHIN: Duration = Duration::from_secs(3);

/// The credentials in use. Clones share them.
#[derive(Debug, Clone)]
pub struct CredentialStore {
    files: Arc<CredentialFiles>,
    /// Hash of the files, taken before they were first loaded.
    first: [u8; 32],
    pub(crate) current: OpaqueArc<watch::Sender<Arc<Credentials>>>,
    /// Seconds by which the controllers are ahead of this host's clock. It is 0 until a router calls `correct_clock`.
    pub(crate) correction_s: Arc<AtomicI64>,
    /// Set by `ignoring_the_clock`: a client then accepts a controller whose certificate was valid at some moment since
    /// this time, in Unix seconds. With `None`, the certificate must be valid now.
    valid_since_s: Option<i64>,
}

/// Delay before files that do not fit together are loaded again.
const OPEN_AGAIN_AFTER: Duration = Duration::from_millis(200);

/// The result of comparing the files with the credentials in use.
#[derive(Debug, Clone)]
pub enum Reload {
    /// The files changed, and these credentials are now in use.
    Replaced(Arc<Credentials>),
    /// The files are as `follow` last loaded them, or as they were at the start. These credentials stay in use.
    Unchanged(Arc<Credentials>),
    /// The files changed and cannot be used, for this reason. The earlier credentials stay in use.
    Failed(String),
}

impl CredentialStore {
    pub fn open(files: CredentialFiles) -> Result<Self, CredentialsError> {
        // Hashed before loading, so that a change in between is found by the next comparison.
        let first = fingerprint(&files);
        let current = watch::Sender::new(Arc::new(Credentials::load(&files)?));
        Ok(Self {
            files: Arc::new(files),
            first,
            current: OpaqueArc::new(current),
            correction_s: Arc::default(),
            valid_since_s: None,
        })
    }

    /// As [`CredentialStore::open`], but tries for [`SETTLE_WITHIN`], because the files may be in the middle of a
    /// replacement.
    pub async fn open_with_retry(files: CredentialFiles) -> Result<Self, CredentialsError> {
        let deadline = tokio::time::Instant::now() + SETTLE_WITHIN;
        loop {
            match Self::open(files.clone()) {
                Err(_) if tokio::time::Instant::now() < deadline => tokio::time::sleep(OPEN_AGAIN_AFTER).await,
                opened => return opened,
            }
        }
    }

    /// Copies the store with another certificate chain and key (both PEM) that are in no file and are never reloaded.
    pub fn with_identity(&self, chain: &str, key: &PrivateKey) -> Result<Self, String> {
        Ok(self.with_credentials(self.current().with_identity(chain, key)?))
    }

    /// A separate store with these credentials. It shares the paths and the clock correction with this store.
    pub(crate) fn with_credentials(&self, credentials: Credentials) -> Self {
        Self {
            current: OpaqueArc::new(watch::Sender::new(Arc::new(credentials))),
            ..self.clone()
        }
    }

    pub fn current(&self) -> Arc<Credentials> {
        self.current.borrow().clone()
    }

    pub fn files(&self) -> &CredentialFiles {
        &self.files
    }

    /// Seconds that `clock_s` and `now_s` add to this host's clock.
    pub fn correction_s(&self) -> i64 {
        self.correction_s.load(Relaxed)
    }

    /// Sets that correction. The clock itself stays as it is.
    pub fn correct_clock(&self, by_s: i64) {
        self.correction_s.store(by_s, Relaxed);
    }

    /// The corrected clock, in Unix seconds.
    pub fn clock_s(&self) -> i64 {
        unix_now().saturating_add(self.correction_s())
    }

    /// The corrected clock, but never before the start of this process's certificate. A device without a battery starts
    /// in 1970, when no controller's certificate is valid yet.
    pub fn now_s(&self) -> i64 {
        self.clock_s().max(self.current().leaf().not_before)
    }

    /// The same credentials for a client that cannot rely on the time. It accepts a controller whose certificate was
    /// valid at any moment since `since_s`, in Unix seconds.
    #[must_use]
    pub fn ignoring_the_clock(&self, since_s: i64) -> Self {
        Self {
            valid_since_s: Some(since_s),
            ..self.clone()
        }
    }

    /// The rustls configuration for gRPC clients, which honours `ignoring_the_clock` and the clock correction.
    pub(crate) fn client(&self) -> Arc<ClientConfig> {
        let current = self.current();
        // The controller's certificate must be valid at some moment in this range of Unix seconds.
        let range = match self.valid_since_s {
            Some(since_s) => since_s..=i64::MAX,
            None if self.correction_s() != 0 => {
                let now_s = self.now_s();
                now_s..=now_s
            }
            None => return current.client(),
        };
        let trust = ServerTrust::ControllersWithin(current.anchors().clone(), range);
        Arc::new(with_trust(&current.client(), trust))
    }

    /// Compares the files every [`POLL_INTERVAL`] until `stop`, puts changed files to use, and reports the result.
    /// Changed files that cannot be used are reported once, after they have stayed the same for `SETTLE_WITHIN`.
    pub async fn follow(&self, stop: CancellationToken, mut report: impl FnMut(Reload)) {
        let mut in_use = self.first;
        // The hash of the changed files that do not load yet, since when they have it, and whether that was reported.
        let mut pending = None;
        let mut pending_since = tokio::time::Instant::now();
        let mut reported = false;
        while stop
            .run_until_cancelled(tokio::time::sleep(POLL_INTERVAL))
            .await
            .is_some()
        {
            let on_disk = self.fingerprint().await;
            if on_disk == in_use {
                pending = None;
                reported = false;
                report(Reload::Unchanged(self.current()));
                continue;
            }
            if pending != Some(on_disk) {
                pending = Some(on_disk);
                pending_since = tokio::time::Instant::now();
                reported = false;
            }
            let store = self.clone();
            let Ok(loaded) = tokio::task::spawn_blocking(move || store.reload()).await else {
                continue;
            };
            match loaded {
                // The files may have changed after they were hashed; the next comparison then finds a difference.
                Ok(credentials) => {
                    in_use = on_disk;
                    pending = None;
                    report(Reload::Replaced(credentials));
                }
                Err(why) if !reported && pending_since.elapsed() >= SETTLE_WITHIN => {
                    reported = true;
                    report(Reload::Failed(why));
                }
                Err(_) => {}
            }
        }
    }

    /// Loads the files and puts them to use. It blocks.
    pub(crate) fn reload(&self) -> Result<Arc<Credentials>, String> {
        let _turn = REPLACING.lock().unwrap_or_else(PoisonError::into_inner);
        let loaded = self.current().load_again(&self.files).map_err(|why| why.to_string())?;
        let credentials = Arc::new(self.check_successor(loaded)?);
        self.current.send_replace(Arc::clone(&credentials));
        Ok(credentials)
    }

    async fn fingerprint(&self) -> [u8; 32] {
        let files = Arc::clone(&self.files);
        tokio::task::spawn_blocking(move || fingerprint(&files))
            .await
            .unwrap_or_default()
    }

    /// Rejects a certificate with another identity, because a running process cannot change its identity. Also rejects
    /// a certificate that has expired or is not valid yet, if the present certificate is valid. `follow` loads rejected
    /// files again at each comparison, so it accepts an early certificate once that becomes valid.
    pub(crate) fn check_successor(&self, credentials: Credentials) -> Result<Credentials, String> {
        let current = self.current();
        let path = self.files.certificate.display();
        let used = current.leaf();
        let new = credentials.leaf();
        if new.principal != used.principal {
            let new = &new.principal;
            let used = &used.principal;
            return Err(format!(
                "{path}: the certificate belongs to {new}, but this process is {used}: restore its own certificate"
            ));
        }
        let now = self.clock_s();
        if (used.not_before..=used.not_after).contains(&now) && used != new {
            if new.not_after < now {
                return Err(format!("{path}: the certificate has expired: issue a new one"));
            }
            if new.not_before > now {
                let wait_s = new.not_before - now;
                return Err(format!(
                    "{path}: the certificate is not valid for another {wait_s} s: wait, or check the clocks"
                ));
            }
        }
        Ok(credentials)
    }
}

/// Hashes the content of all files. An unreadable file counts as empty; loading it reports the error.
fn fingerprint(files: &CredentialFiles) -> [u8; 32] {
    let mut hash = Sha256::new();
    for path in files.paths() {
        let mut bytes = Vec::new();
        let file = open_regular(path);
        let _ = file.and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
        hash.update((bytes.len() as u64).to_be_bytes());
        hash.update(&bytes);
    }
    hash.finalize().into()
}

#[cfg(test)]
impl CredentialStore {
    /// Presents a chain and key that [`Credentials::load`] would reject.
    pub(crate) fn present(&self, chain: &str, key: &str) {
        let other = self.current().presenting(chain, key);
        self.current.send_replace(Arc::new(other));
    }
}

/// Seconds since 1970.
pub fn unix_now() -> i64 {
    i64::try_from(since_1970().as_secs()).unwrap_or(i64::MAX)
}
