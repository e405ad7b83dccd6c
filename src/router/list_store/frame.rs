//! The envelope of the files in which a router saves its state. It distinguishes empty, truncated, damaged and foreign
//! files from valid ones.
//!
//! ```text
//! 8 bytes  "PLTHROUT"
//! 2 bytes  kind of the file (FileKind), big-endian
//! 2 bytes  format version, big-endian
//! 4 bytes  length of the payload, big-endian
//! 4 bytes  CRC-32C over all of the above and the payload, big-endian
//! ...      payload: a protocol buffer message, see `record`
//! ```

use pilothouse_domain::acceptance::Refusal;
use pilothouse_domain::ids::ClusterId;

/// The first bytes of every file.
const MAGIC: &[u8; 8] = b"PLTHROUT";
/// The format version that this build writes, and the newest that it reads.
const FORMAT: u16 = 1;
const HEADER_BYTES: usize = 20;
/// Largest file that is read. It is several times a list at its size limit, and bounds what a foreign file can cost.
pub(super) const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// The kind of a file. The numbers are stored on disks: add new ones, never change any.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FileKind {
    List = 1,
    /// The router's cluster, and the version of the best list that it has adopted, with how well that list was signed.
    Floor = 2,
    /// Controllers of replaced lists, which the router falls back to until a member of the newest list has responded.
    Reserve = 3,
    /// Boot id and sequence number of the last registration.
    Registration = 4,
    /// The last good addresses of host names.
    Addresses = 5,
    /// The services that have a primary, with its address.
    Primaries = 6,
}

/// Why a file in the data directory is unusable.
#[derive(Debug, thiserror::Error)]
pub enum FileDefect {
    /// The operating system cannot read it.
    #[error("the file cannot be read")]
    Unreadable(#[source] std::io::Error),
    /// It has no content.
    #[error("the file is empty")]
    Empty,
    /// It was not written by a Pilothouse router.
    #[error("the file was not written by a Pilothouse router")]
    NotOurs,
    /// It is another kind of file, under a wrong name.
    #[error("the file has another kind of content than its name says")]
    WrongKind,
    /// It was written by a newer build.
    #[error("the file has format {found}, but this build reads only up to {FORMAT}: use the newer build again")]
    NewerFormat {
        /// Format version of the file.
        found: u16,
    },
    /// It is shorter or longer than its header says.
    #[error("the file has {found} bytes, but its header says {expected}")]
    Length {
        /// Length according to the header, in bytes.
        expected: usize,
        /// Actual length, in bytes.
        found: usize,
    },
    /// Its checksum does not match.
    #[error("the checksum does not match: the file was damaged or edited")]
    Corrupt,
    /// Its checksum matches, but the content is invalid.
    #[error("the content cannot be decoded: {detail}")]
    Undecodable {
        /// What is invalid.
        detail: String,
    },
    /// It holds a list that the router would refuse from a controller.
    #[error("{0}")]
    Refused(Refusal),
    /// It belongs to another cluster than the router.
    #[error("the file belongs to cluster {found}, but this router belongs to cluster {trusted}")]
    ForeignCluster {
        /// The router's cluster.
        trusted: ClusterId,
        /// The file's cluster.
        found: ClusterId,
    },
}

/// Wraps a payload in an envelope.
pub(super) fn seal(kind: FileKind, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("a list is at most 192 KiB, and everything else is bounded");
    let mut bytes = Vec::with_capacity(HEADER_BYTES + payload.len());
    bytes.extend_from_slice(MAGIC);
    bytes.extend_from_slice(&(kind as u16).to_be_bytes());
    bytes.extend_from_slice(&FORMAT.to_be_bytes());
    bytes.extend_from_slice(&length.to_be_bytes());
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&bytes), payload);
    bytes.extend_from_slice(&checksum.to_be_bytes());
    bytes.extend_from_slice(payload);
    bytes
}

/// Checks the envelope of a file and returns its payload.
pub(super) fn open(kind: FileKind, bytes: &[u8]) -> Result<&[u8], FileDefect> {
    if bytes.is_empty() {
        return Err(FileDefect::Empty);
    }
    if !bytes.starts_with(&MAGIC[..bytes.len().min(MAGIC.len())]) {
        return Err(FileDefect::NotOurs);
    }
    let Some((header, payload)) = bytes.split_at_checked(HEADER_BYTES) else {
        return Err(FileDefect::Length {
            expected: HEADER_BYTES,
            found: bytes.len(),
        });
    };
    let u16_at = |at: usize| u16::from_be_bytes([header[at], header[at + 1]]);
    let u32_at = |at: usize| u32::from_be_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
    let format = u16_at(10);
    if format > FORMAT {
        return Err(FileDefect::NewerFormat { found: format });
    }
    let expected = u32_at(12) as usize;
    if payload.len() != expected {
        return Err(FileDefect::Length {
            expected: HEADER_BYTES + expected,
            found: bytes.len(),
        });
    }
    if crc32c::crc32c_append(crc32c::crc32c(&header[..16]), payload) != u32_at(16) {
        return Err(FileDefect::Corrupt);
    }
    if u16_at(8) != kind as u16 {
        return Err(FileDefect::WrongKind);
    }
    Ok(payload)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        let expected = b"PLTHROUT\x00\x01\x00\x01\x00\x00\x00\x04";
        let sealed = seal(FileKind::List, b"list");
        assert_eq!(&sealed[..16], expected);
        assert_eq!(
            &sealed[16..],
            [0x95, 0x69, 0xb9, 0xdb, b'l', b'i', b's', b't'],
            "{sealed:02x?}"
        );
        assert_eq!(open(FileKind::List, &sealed).unwrap(), b"list");
    }

    #[test]
    fn detects_every_truncation_and_every_flipped_bit() {
        let sealed = seal(FileKind::List, b"some list");
        for length in 0..sealed.len() {
            assert!(
                open(FileKind::List, &sealed[..length]).is_err(),
                "cut to {length} bytes"
            );
        }
        for bit in 0..sealed.len() * 8 {
            let mut bytes = sealed.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(open(FileKind::List, &bytes).is_err(), "bit {bit} flipped");
        }
        let tail = [sealed, vec![0]].concat();
        assert!(matches!(open(FileKind::List, &tail), Err(FileDefect::Length { .. })));
    }

    #[test]
    fn distinguishes_all_defects() {
        assert!(matches!(open(FileKind::List, b""), Err(FileDefect::Empty)));
        assert!(matches!(
            open(FileKind::List, b"{\"addresses\": []}"),
            Err(FileDefect::NotOurs)
        ));
        assert!(matches!(
            open(FileKind::List, b"PLTHROUT"),
            Err(FileDefect::Length { .. })
        ));
        assert!(matches!(
            open(FileKind::Floor, &seal(FileKind::List, b"x")),
            Err(FileDefect::WrongKind)
        ));
        let mut newer = seal(FileKind::List, b"x");
        newer[11] = 2;
        assert!(matches!(
            open(FileKind::List, &newer),
            Err(FileDefect::NewerFormat { found: 2 })
        ));
    }
}
