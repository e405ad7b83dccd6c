//! The file `STARTS` counts the starts of a controller on a data directory, with the boot id of each start. That is a
//! random id of the process, not of the operating system. Other controllers compare this history, the *lineage*, with
//! the last start that they saw, and so detect a directory that was restored from an older copy.
//!
//! The controller writes the file at each start, before it sends anything to another controller. Builds that do not
//! know this file ignore it.
//!
//! ```text
//! pilothouse starts
//! number 3
//! boot 6f1c…
//! before 0a44…           one line for each earlier start, oldest first, at most 512
//! before 51b0…
//! crc32c 5d2e11aa        of all lines above
//! ```
//!
//! Terms: boot id in `domain/replicated/state/router_record.rs`.

use std::fmt::Write as _;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use crate::error::OpenError;
use crate::error::failed;
use crate::files::disk;
use pilothouse_domain::ids::BootId;
use pilothouse_domain::starts::{EARLIER_BOOTS_MAX, Lineage, Start};

pub(crate) const STARTS_FILE: &str = "STARTS";
const TITLE: &str = "pilothouse starts";

/// The number of the last start; 0 if the file is missing. Returns `None` if it is unusable, which fails a start anyway.
pub(crate) fn last_number(file: &Path) -> Option<u64> {
    match fs::read(file) {
        Ok(content) => Some(decode(&content)?.start.number),
        Err(error) => (error.kind() == ErrorKind::NotFound).then_some(0),
    }
}

/// Adds this start to the file, durably.
pub(crate) fn begin(directory: &Path, boot: BootId) -> Result<Lineage, OpenError> {
    let path = directory.join(STARTS_FILE);
    let last = match fs::read(&path) {
        Ok(content) => Some(decode(&content).ok_or_else(|| OpenError::DamagedStarts { path: path.clone() })?),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => return Err(failed(directory, "read", &path)(error)),
    };
    let started = Lineage::next(last, boot);
    disk::replace(&path, encode(&started).as_bytes()).map_err(failed(directory, "write", &path))?;
    Ok(started)
}

fn encode(lineage: &Lineage) -> String {
    let Start { number, boot } = lineage.start;
    let mut lines = format!("{TITLE}\nnumber {number}\nboot {boot}\n");
    for boot in &lineage.earlier {
        let _ = writeln!(lines, "before {boot}");
    }
    format!("{lines}crc32c {:08x}\n", crc32c::crc32c(lines.as_bytes()))
}

fn decode(content: &[u8]) -> Option<Lineage> {
    let text = std::str::from_utf8(content).ok()?;
    let mut lines = text.strip_prefix(TITLE)?.lines().skip(1);
    let number = lines
        .next()?
        .strip_prefix("number ")?
        .parse()
        .ok()
        .filter(|number| *number > 0)?;
    let boot = lines.next()?.strip_prefix("boot ")?.parse().ok()?;
    let earlier: Vec<BootId> = lines
        .map_while(|line| line.strip_prefix("before ")?.parse().ok())
        .collect();
    let lineage = Lineage {
        start: Start { number, boot },
        earlier,
    };
    // Comparing the whole text also checks the checksum, and rejects any other spelling.
    (lineage.earlier.len() <= EARLIER_BOOTS_MAX && encode(&lineage) == text).then_some(lineage)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Frozen format: later builds must be able to read it.
    const GOLDEN: &str = "pilothouse starts\nnumber 3\nboot 00000000-0000-0000-0000-000000000003\n\
                          before 00000000-0000-0000-0000-000000000001\nbefore 00000000-0000-0000-0000-000000000002\n\
                          crc32c 12c2ccfa\n";

    #[test]
    fn encoding_is_frozen_and_counts_every_start() {
        let folder = tempfile::tempdir().unwrap();
        let start = |boot| begin(folder.path(), BootId::from_u128(boot)).unwrap();
        let started = [start(1), start(2), start(3)];
        let content = fs::read(folder.path().join(STARTS_FILE)).unwrap();
        assert_eq!(std::str::from_utf8(&content).unwrap(), GOLDEN);
        assert_eq!(decode(&content).as_ref(), started.last());
    }

    #[test]
    fn rejects_every_changed_or_missing_byte() {
        let folder = tempfile::tempdir().unwrap();
        begin(folder.path(), BootId::from_u128(1)).unwrap();
        begin(folder.path(), BootId::from_u128(2)).unwrap();
        let path = folder.path().join(STARTS_FILE);
        let good = fs::read(&path).unwrap();
        for at in 0..good.len() {
            let mut changed = good.clone();
            changed[at] ^= 1;
            assert!(decode(&changed).is_none() && decode(&good[..at]).is_none(), "byte {at}");
        }
        fs::write(&path, &good[1..]).unwrap();
        assert!(matches!(
            begin(folder.path(), BootId::from_u128(3)),
            Err(OpenError::DamagedStarts { .. })
        ));
    }
}
