//! What a look-up remembers, so that a name which is refreshed every few seconds costs little.
//!
//! There are two caches. One has the addresses that a large hosts file gives a name. The other has the full name that
//! answered for a name.
//!
//! Terms: full name in `net/nameservers.rs`.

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
/// A smaller hosts file is read each time, because two quick changes may have the same modification time.
const LARGE_FILE_BYTES: u64 = 64 * 1024;
/// Time after which all search domains are tried in their order again, because an earlier one may have got the name.
const SEARCH_INTERVAL: Duration = Duration::from_secs(60);

/// The inode, the size, and the time of the last change in seconds and nanoseconds.
type FileVersion = (u64, u64, i64, i64);

#[derive(Debug, Default)]
pub(super) struct Shortcuts {
    in_hosts: Mutex<HashMap<String, (FileVersion, Vec<IpAddr>)>>,
    full_names: Mutex<HashMap<String, FullName>>,
}

/// Of the full names that have ever answered for a short name, the earliest in the search order.
#[derive(Debug)]
struct FullName {
    name: String,
    /// When the full names were last tried in their regular order.
    searched_at: Instant,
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

    /// The order in which to try the full names. The remembered one comes first, unless a search in the regular order
    /// is due. In that case, the call also begins the next `SEARCH_INTERVAL`.
    pub(super) fn order(&self, name: &str, search_order: &[String]) -> Vec<String> {
        let mut order = search_order.to_vec();
        match self.full_names.lock().get_mut(name) {
            Some(known) if known.searched_at.elapsed() >= SEARCH_INTERVAL => known.searched_at = Instant::now(),
            Some(known) => order.sort_by_key(|full| *full != known.name),
            None => {}
        }
        order
    }

    /// Remembers the full name that has answered. A later search domain never replaces an earlier one, because it names
    /// another host, and answers only during a gap in DNS.
    pub(super) fn answered(&self, name: &str, full_name: &str, search_order: &[String]) {
        let mut full_names = self.full_names.lock();
        let mut earlier = search_order.iter().take_while(|other| *other != full_name);
        if let Some(known) = full_names.get_mut(name) {
            if !earlier.any(|other| *other == known.name) {
                full_name.clone_into(&mut known.name);
            }
            return;
        }
        if full_names.len() >= REMEMBERED_MAX {
            full_names.retain(|_, known| known.searched_at.elapsed() < SEARCH_INTERVAL);
        }
        if full_names.len() < REMEMBERED_MAX {
            let known = FullName {
                name: full_name.to_owned(),
                searched_at: Instant::now(),
            };
            full_names.insert(name.to_owned(), known);
        }
    }
}

/// The content of a file, cut at [`FILE_BYTES_MAX`]; empty if the file cannot be opened.
pub(super) fn read(path: &Path) -> String {
    let mut bytes = Vec::new();
    if let Ok(file) = std::fs::File::open(path) {
        let _ = file.take(FILE_BYTES_MAX).read_to_end(&mut bytes);
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_gap_in_dns_does_not_put_a_later_domain_first() {
        let search = ["web.a", "web.b", "web.c"].map(str::to_owned);
        let shortcuts = Shortcuts::default();
        for (pause_s, tried_first, answering) in [
            (0, "web.a", "web.b"),
            (0, "web.b", "web.c"),
            (59, "web.b", "web.c"),
            (1, "web.a", "web.c"),
            (0, "web.b", "web.b"),
            (60, "web.a", "web.a"),
            (0, "web.a", "web.b"),
            (0, "web.a", "web.a"),
        ] {
            tokio::time::advance(Duration::from_secs(pause_s)).await;
            assert_eq!(shortcuts.order("web", &search)[0], tried_first);
            shortcuts.answered("web", answering, &search);
        }
    }
}
