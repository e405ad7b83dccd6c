//! Notices a data directory that is older than its home remembers, such as the folder below a disk that is not mounted.
//! Its list is still of use, but its primaries may have become standbys.
//!
//! Both the home and the directory have a file with the number of the router's last start.

use std::io;
use std::path::Path;

use nix::unistd::{AccessFlags, access};

use super::{Disk, HostDisk, TEMPORARY, lock, primaries};

/// The file in the data directory.
pub(super) const STARTS: &str = "starts";
/// The file in the home.
pub const HOME_STARTS: &str = "router-starts";
/// Room for a number and a line break.
const STARTS_BYTES_MAX: u64 = 32;

/// Whether a data directory has seen the router's last start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataAge {
    /// It has, or the home remembers none.
    Current,
    /// Its primaries must not be used.
    Outdated,
}

/// Where the state in the data directory comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataOrigin {
    /// It has been in the configured directory.
    Configured,
    /// It is from the home, because the configured directory has none.
    Home,
    /// As `Home`, but the router is known to have used the configured directory before.
    FormerHome,
}

/// Compares the numbers of starts. It writes nothing, so it works on read-only disks too.
pub fn data_age(home: &Path, data_dir: &Path, origin: DataOrigin) -> DataAge {
    let of_home = read(&home.join(HOME_STARTS));
    let of_data = read(&data_dir.join(STARTS));
    let is_read_only = access(home, AccessFlags::W_OK).is_err();
    // A home that has not counted the starts in the configured directory cannot vouch for its own state.
    let has_uncounted_starts = match origin {
        DataOrigin::Configured => false,
        DataOrigin::Home => is_read_only,
        DataOrigin::FormerHome => is_read_only || of_home == 0,
    };
    if of_data < of_home || has_uncounted_starts {
        DataAge::Outdated
    } else {
        DataAge::Current
    }
}

/// Counts a start in both places, after it has dropped the primaries of an outdated directory.
///
/// # Errors
/// A file cannot be written, or another router uses the directory.
pub fn count_start(home: &Path, data_dir: &Path, age: DataAge) -> io::Result<()> {
    let _lock = lock(data_dir).map_err(io::Error::other)?;
    if age == DataAge::Outdated {
        primaries::distrust(data_dir, home)?;
    }
    count_takeover(home, data_dir)
}

/// Counts the start of a successor on current data. It needs no lock, because the running router writes neither file.
///
/// # Errors
/// A file cannot be written.
pub fn count_takeover(home: &Path, data_dir: &Path) -> io::Result<()> {
    let last = read(&home.join(HOME_STARTS)).max(read(&data_dir.join(STARTS)));
    let number = last.saturating_add(1);
    // In this order, a crash never makes the directory seem outdated.
    write(data_dir, STARTS, number)?;
    write(home, HOME_STARTS, number)
}

/// A file that is missing or unusable has counted no start.
fn read(file: &Path) -> u64 {
    let bytes = HostDisk.read(file, STARTS_BYTES_MAX).unwrap_or_default();
    String::from_utf8_lossy(&bytes).trim().parse().unwrap_or(0)
}

fn write(dir: &Path, name: &str, number: u64) -> io::Result<()> {
    let disk: &dyn Disk = &HostDisk;
    let text = format!("{number}\n");
    disk.replace(
        &dir.join(name),
        &dir.join(format!("{name}{TEMPORARY}")),
        text.as_bytes(),
    )
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::Arc;

    use tokio::sync::watch;

    use super::super::record::SavedRecord as _;
    use super::super::{Home, SavedPrimaries};
    use super::*;
    use pilothouse_balancer_rules::following::{Known, Primaries};
    use pilothouse_balancer_rules::verdicts::Primary;
    use pilothouse_domain::controller_list::Epoch;

    fn start(home: &Path, data_dir: &Path, origin: DataOrigin) {
        count_start(home, data_dir, data_age(home, data_dir, origin)).unwrap();
    }

    fn home_at(dir: &Path, has_outdated_data: bool) -> Option<Home> {
        Some(Home {
            dir: dir.to_owned(),
            has_outdated_data,
        })
    }

    #[tokio::test]
    async fn outdated_data_that_cannot_be_written_loses_its_primaries_in_memory() {
        let home = tempfile::tempdir().unwrap();
        let data = tempfile::tempdir().unwrap();
        let saved = |primary| Primaries::from([("db".parse().unwrap(), Known { primary, epoch: None })]);
        let primary = Primary {
            term: 1,
            address: "h:1".parse().unwrap(),
        };
        fs::write(data.path().join("primaries"), saved(Some(primary.clone())).seal()).unwrap();
        for (is_outdated, expected) in [(true, None), (false, Some(primary))] {
            let current = watch::channel(Primaries::new()).1;
            let file = SavedPrimaries::new(
                data.path(),
                home_at(home.path(), is_outdated),
                Arc::new(HostDisk),
                current,
            );
            assert_eq!(file.read().await, saved(expected));
        }
    }

    #[test]
    fn a_takeover_makes_an_older_copy_outdated() {
        let [home, disk, below] = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let _running = lock(disk.path()).unwrap();
        let age = |data: &Path| data_age(home.path(), data, DataOrigin::Configured);
        assert!(count_start(home.path(), disk.path(), DataAge::Current).is_err());
        assert_eq!(age(below.path()), DataAge::Current);
        count_takeover(home.path(), disk.path()).unwrap();
        assert_eq!(age(below.path()), DataAge::Outdated);
        assert_eq!(age(disk.path()), DataAge::Current);
    }

    #[test]
    fn only_data_that_has_missed_a_start_loses_its_primaries() {
        let primary = Primary {
            term: 1,
            address: "h:1".parse().unwrap(),
        };
        let saved = |primary| Primaries::from([("db".parse().unwrap(), Known { primary, epoch: None })]);
        for (of_home, of_data, was_left, is_kept, next) in [
            ("", "", false, true, "1\n"),
            ("", "", true, false, "1\n"),
            ("3\n", "3\n", true, true, "4\n"),
            ("3\n", "4\n", false, true, "5\n"),
            ("3\n", "2\n", false, false, "4\n"),
            ("3\n", "", false, false, "4\n"),
        ] {
            let home = tempfile::tempdir().unwrap();
            let data = home.path().join("data");
            fs::create_dir(&data).unwrap();
            fs::write(data.join("primaries"), saved(Some(primary.clone())).seal()).unwrap();
            let files = [home.path().join("router-starts"), data.join("starts")];
            fs::write(&files[0], of_home).unwrap();
            fs::write(&files[1], of_data).unwrap();
            let origin = if was_left {
                DataOrigin::FormerHome
            } else {
                DataOrigin::Home
            };
            start(home.path(), &data, origin);
            let expected = saved(is_kept.then(|| primary.clone()));
            assert_eq!(primaries::read(&data), expected, "{of_home:?} {of_data:?} {was_left}");
            assert_eq!(files.map(|file| fs::read_to_string(file).unwrap()), [next; 2]);
        }
    }

    #[tokio::test]
    async fn outdated_data_learns_from_the_home_which_services_have_a_primary() {
        let home = tempfile::tempdir().unwrap();
        let disk = tempfile::tempdir().unwrap();
        let below = tempfile::tempdir().unwrap();
        let known = |primary| {
            Primaries::from([(
                "db".parse().unwrap(),
                Known {
                    primary,
                    epoch: Epoch::new(2),
                },
            )])
        };
        let primary = Primary {
            term: 1,
            address: "h:1".parse().unwrap(),
        };
        let (sender, current) = watch::channel(known(Some(primary)));
        let saved = SavedPrimaries::new(disk.path(), home_at(home.path(), false), Arc::new(HostDisk), current);
        start(home.path(), disk.path(), DataOrigin::Configured);
        saved.save().await.unwrap();
        start(home.path(), below.path(), DataOrigin::Configured);
        assert_eq!(primaries::read(below.path()), known(None));

        // The operator makes the service plain.
        sender.send_replace(Primaries::new());
        saved.save().await.unwrap();
        let blank = tempfile::tempdir().unwrap();
        start(home.path(), blank.path(), DataOrigin::Configured);
        assert_eq!(primaries::read(blank.path()), Primaries::new());
    }
}
