//! Notices a data directory that is older than its home remembers, such as the folder below a disk that is not mounted.
//! Its list is still of use, but its primaries may have become standbys.
//!
//! Both the home and the directory have a file with the number of the router's last start.

use std::io;
use std::path::Path;

use super::{Disk, HostDisk, OpenError, TEMPORARY, lock, primaries};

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
    /// Its saved primaries have been dropped.
    Outdated,
}

/// Counts a start in both places, after it has dropped the primaries of an outdated directory. `was_left` says that the
/// router has moved away from this directory, which counts if the home has no number yet.
///
/// # Errors
/// A file cannot be written.
pub fn count_start(home: &Path, data_dir: &Path, was_left: bool) -> io::Result<DataAge> {
    let _lock = match lock(data_dir) {
        Ok(lock) => lock,
        // The start fails anyway, and the running router must keep its files.
        Err(OpenError::Locked { .. }) => return Ok(DataAge::Current),
        Err(error) => return Err(io::Error::other(error)),
    };
    let of_home = read(&home.join(HOME_STARTS));
    let of_data = read(&data_dir.join(STARTS));
    let age = if of_data < of_home || (was_left && of_home == 0) {
        primaries::distrust(data_dir, home)?;
        DataAge::Outdated
    } else {
        DataAge::Current
    };
    let number = of_home.max(of_data).saturating_add(1);
    // In this order, a crash never makes the directory seem outdated.
    write(data_dir, STARTS, number)?;
    write(home, HOME_STARTS, number)?;
    Ok(age)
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

    use super::super::SavedPrimaries;
    use super::super::record::SavedRecord as _;
    use super::*;
    use pilothouse_balancer_rules::following::{Known, Primaries};
    use pilothouse_balancer_rules::verdicts::Primary;
    use pilothouse_domain::controller_list::Epoch;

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
            count_start(home.path(), &data, was_left).unwrap();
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
        let saved = SavedPrimaries::new(disk.path(), Some(home.path().to_owned()), Arc::new(HostDisk), current);
        count_start(home.path(), disk.path(), false).unwrap();
        saved.save().await.unwrap();
        count_start(home.path(), below.path(), false).unwrap();
        assert_eq!(primaries::read(below.path()), known(None));

        // The operator makes the service plain.
        sender.send_replace(Primaries::new());
        saved.save().await.unwrap();
        let blank = tempfile::tempdir().unwrap();
        count_start(home.path(), blank.path(), false).unwrap();
        assert_eq!(primaries::read(blank.path()), Primaries::new());
    }
}
