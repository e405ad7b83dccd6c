//! What a look-up remembers, so that a name which is refreshed every few seconds costs little.

use std::collections::HashMap;
use std::io::Read as _;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::host_files::in_hosts_file;
use super::resolver::REMEMBERED_MAX;

/// Most bytes read of a file. Hosts files that block advertisements have a few MiB.
const FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// A smaller hosts file is read each time, because two quick changes may have the same time.
const LARGE_FILE_BYTES: u64 = 64 * 1024;
/// Time after which all search domains are tried in their order again, because an earlier one may have got the name.
const SEARCH_INTERVAL: Duration = Duration::from_secs(60);

/// The inode, the size, and the time of the last change in seconds and nanoseconds.
type FileVersion = (u64, u64, i64, i64);

#[derive(Debug, Default)]
pub(super) struct Shortcuts {
    in_hosts: Mutex<HashMap<String, (FileVersion, Vec<IpAddr>)>>,
    full_names: Mutex<HashMap<String, (Instant, String)>>,
}

impl Shortcuts {
    /// The addresses of a name in the hosts file. It blocks.
    pub(super) fn listed(&self, hosts: &Path, name: &str) -> Vec<IpAddr> {
        let Some(file) = hosts.metadata().ok().filter(|file| file.len() >= LARGE_FILE_BYTES) else {
            return in_hosts_file(&read(hosts), name);
        };
        let version = (file.ino(), file.len(), file.ctime(), file.ctime_nsec());
        let mut known = self.in_hosts.lock();
        known.retain(|_, (read_at, _)| *read_at == version);
        if known.len() >= REMEMBERED_MAX {
            known.clear();
        }
        let (_, listed) = known
            .entry(name.to_owned())
            .or_insert_with(|| (version, in_hosts_file(&read(hosts), name)));
        listed.clone()
    }

    /// Puts the full name first that has answered last.
    pub(super) fn reorder(&self, name: &str, full_names: &mut [String]) {
        let mut known = self.full_names.lock();
        known.retain(|_, (since, _)| since.elapsed() < SEARCH_INTERVAL);
        if let Some((_, last)) = known.get(name) {
            full_names.sort_by_key(|full| full != last);
        }
    }

    pub(super) fn answered(&self, name: &str, full_name: &str) {
        let mut known = self.full_names.lock();
        if known.len() < REMEMBERED_MAX {
            known.insert(name.to_owned(), (Instant::now(), full_name.to_owned()));
        }
    }
}

/// The content of a file, cut at [`FILE_BYTES_MAX`]; empty if the file is missing.
pub(super) fn read(path: &Path) -> String {
    let mut bytes = Vec::new();
    if let Ok(file) = std::fs::File::open(path) {
        let _ = file.take(FILE_BYTES_MAX).read_to_end(&mut bytes);
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
