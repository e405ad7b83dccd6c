//! The file `FORMAT` is the format marker, which identifies a data directory. The log and the snapshots are checked
//! against it.
//!
//! It is a text file, so that operators can read it, and it is replaced atomically. A directory of a newer format is
//! rejected before sled touches it. The *incarnation* is a random id that the directory gets when it is formatted. The
//! header in sled's `meta` tree repeats it, which reveals a log that was copied under another marker. The *store* is
//! the sled database, and the *journal* is the write-ahead log in front of it.
//!
//! ```text
//! pilothouse data directory
//! format 1               2 while the journal may contain writes that the store lacks; older builds know no journal
//! incarnation 6f1c…
//! cluster 0a44…          this line and the next two: once the directory is assigned
//! epoch 1
//! controller 3
//! crc32c 5d2e11aa        of all lines above
//! ```

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::{FromStr, Lines};

use crate::error::OpenError;
use pilothouse_domain::controller_list::Epoch;
use pilothouse_domain::ids::{ClusterId, ControllerId, Incarnation};

/// The newest directory format that this build reads: a store with a journal in front of it.
pub const FORMAT: u32 = 2;
/// Format of a directory whose store is complete without its journal.
const WITHOUT_JOURNAL: u32 = 1;
const TITLE: &str = "pilothouse data directory";
/// No valid marker has this many bytes.
pub const MARKER_BYTES_MAX: u64 = 4096;

/// The content of `FORMAT`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Marker {
    /// Random id, drawn when the directory was formatted.
    pub incarnation: Incarnation,
    /// The owner; `None` until the directory is assigned.
    pub assignment: Option<Assignment>,
    /// Whether the journal may contain writes that the store lacks. False after an orderly shutdown.
    pub needs_replay: bool,
}

/// The owner of a data directory. It is assigned once, and never changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Assignment {
    pub cluster: ClusterId,
    /// Epoch of the cluster; a forced recovery begins a new one.
    pub epoch: Epoch,
    pub id: ControllerId,
}

impl fmt::Display for Marker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{TITLE}")?;
        writeln!(f, "format {}", if self.needs_replay { FORMAT } else { WITHOUT_JOURNAL })?;
        writeln!(f, "incarnation {}", self.incarnation)?;
        if let Some(Assignment { cluster, epoch, id }) = &self.assignment {
            writeln!(f, "cluster {cluster}")?;
            writeln!(f, "epoch {epoch}")?;
            writeln!(f, "controller {id}")?;
        }
        Ok(())
    }
}

impl Marker {
    pub fn encode(&self) -> String {
        let lines = self.to_string();
        format!("{lines}crc32c {:08x}\n", crc32c::crc32c(lines.as_bytes()))
    }

    /// Checks the format version before the rest, so that the directory of a newer build does not count as damaged.
    pub fn decode(directory: &Path, path: &Path, content: &[u8]) -> Result<Self, OpenError> {
        let damaged = |reason: &str| OpenError::DamagedMarker {
            path: path.to_path_buf(),
            reason: reason.to_owned(),
        };
        let text = std::str::from_utf8(content).map_err(|_| damaged("it is not text"))?;
        let mut lines = text.lines();
        if lines.next() != Some(TITLE) {
            return Err(damaged("its first line is not that of a format marker"));
        }
        let found: u32 = next_field(&mut lines, "format").ok_or_else(|| damaged("it has no format version"))?;
        if found > FORMAT {
            return Err(OpenError::NewerFormat {
                path: PathBuf::from(directory),
                found,
                supported: FORMAT,
            });
        }
        let (covered, checksum) = text
            .rsplit_once("crc32c ")
            .ok_or_else(|| damaged("it has no checksum"))?;
        if checksum != format!("{:08x}\n", crc32c::crc32c(covered.as_bytes())) {
            return Err(damaged("its checksum does not match"));
        }
        let incarnation = next_field(&mut lines, "incarnation").ok_or_else(|| damaged("it has no incarnation"))?;
        let mut assignment = None;
        // The clone only looks at the next line, because an unassigned directory has no line `cluster`.
        if let Some(cluster) = next_field(&mut lines.clone(), "cluster") {
            lines.next();
            let epoch = next_field(&mut lines, "epoch")
                .and_then(Epoch::new)
                .ok_or_else(|| damaged("it has no epoch"))?;
            let id = next_field(&mut lines, "controller").ok_or_else(|| damaged("it has no controller id"))?;
            assignment = Some(Assignment { cluster, epoch, id });
        }
        if found == 0 || !lines.next().is_some_and(|line| line.starts_with("crc32c ")) {
            return Err(damaged("it does not follow this format"));
        }
        Ok(Self {
            incarnation,
            assignment,
            needs_replay: found > WITHOUT_JOURNAL,
        })
    }
}

fn next_field<T: FromStr>(lines: &mut Lines<'_>, name: &str) -> Option<T> {
    lines.next()?.strip_prefix(name)?.strip_prefix(' ')?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn marker() -> Marker {
        Marker {
            incarnation: Incarnation::from_u128(0x1234),
            assignment: Some(Assignment {
                cluster: ClusterId::from_u128(0x5678),
                epoch: Epoch::FIRST,
                id: ControllerId::new(3).unwrap(),
            }),
            needs_replay: false,
        }
    }

    fn decode(content: &[u8]) -> Result<Marker, OpenError> {
        Marker::decode(Path::new("dir"), Path::new("dir/FORMAT"), content)
    }

    #[test]
    fn encoding_is_frozen() {
        let expected = "pilothouse data directory\nformat 1\nincarnation 00000000-0000-0000-0000-000000001234\n\
                        cluster 00000000-0000-0000-0000-000000005678\nepoch 1\ncontroller 3\ncrc32c ";
        assert!(marker().encode().starts_with(expected), "{}", marker().encode());
        let dirty = Marker {
            needs_replay: true,
            ..marker()
        }
        .encode();
        assert!(dirty.starts_with(&expected.replace("format 1", "format 2")), "{dirty}");
    }

    #[test]
    fn a_marker_survives_a_round_trip() {
        assert_eq!(decode(marker().encode().as_bytes()).unwrap(), marker());
        let blank = Marker {
            assignment: None,
            needs_replay: true,
            ..marker()
        };
        assert_eq!(decode(blank.encode().as_bytes()).unwrap(), blank);
    }

    #[test]
    fn rejects_every_changed_or_missing_byte() {
        let good = marker().encode().into_bytes();
        for at in 0..good.len() {
            let mut changed = good.clone();
            changed[at] ^= 1;
            assert!(decode(&changed).is_err(), "byte {at}");
            assert!(decode(&good[..at]).is_err(), "cut at {at}");
        }
    }

    #[test]
    fn a_newer_format_is_recognized_whatever_follows_it() {
        let newer = b"pilothouse data directory\nformat 3\nsomething else entirely\n";
        assert!(matches!(
            decode(newer),
            Err(OpenError::NewerFormat {
                found: 3,
                supported: 2,
                ..
            })
        ));
    }
}
