//! Small files next to the log, each replaced as a whole. They save a controller work after a restart, and it runs
//! without them. Builds that do not know such a file ignore it.
//!
//! ```text
//! ...      title, such as "pilothouse endorsed\n"
//! 4 bytes  CRC-32C of the payload, big-endian
//! ...      payload: a message of `store.proto`
//! ```

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::disk;

const MIB: u64 = 1024 * 1024;

#[derive(Debug, Clone)]
pub struct SideFile {
    path: PathBuf,
    title: &'static str,
    /// A larger file is rejected unread.
    bytes_max: u64,
}

impl SideFile {
    /// `ENDORSED`: the published controller list with its signatures, so that a restarted controller need not collect
    /// them again. The limit covers three lists of the largest size.
    pub fn endorsed(directory: &Path) -> Self {
        Self {
            path: directory.join("ENDORSED"),
            title: "pilothouse endorsed\n",
            bytes_max: MIB,
        }
    }

    /// `EVENTS`: the newest events. The limit covers as many events as are saved, with the longest texts.
    pub fn events(directory: &Path) -> Self {
        Self {
            path: directory.join("EVENTS"),
            title: "pilothouse events\n",
            bytes_max: 8 * MIB,
        }
    }

    /// `AUDIT`: the audit trail. It has the same limit as the events.
    pub fn audit(directory: &Path) -> Self {
        Self {
            path: directory.join("AUDIT"),
            title: "pilothouse audit\n",
            bytes_max: 8 * MIB,
        }
    }

    /// `FORMER`: the members of the cluster that this one was recovered or restored from.
    pub fn former(directory: &Path) -> Self {
        Self {
            path: directory.join("FORMER"),
            title: "pilothouse former members\n",
            bytes_max: MIB,
        }
    }

    /// `PRIMARIES`: the primary of each service that has one, so that a restart of all controllers changes no primary.
    pub fn primaries(directory: &Path) -> Self {
        Self {
            path: directory.join("PRIMARIES"),
            title: "pilothouse primaries\n",
            bytes_max: MIB,
        }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the payload; `None` if the file does not exist. The error of a damaged file is `InvalidData`.
    pub fn load(&self) -> io::Result<Option<Vec<u8>>> {
        match fs::metadata(&self.path) {
            Ok(file) if file.len() > self.bytes_max => return Err(damaged()),
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        }
        let bytes = fs::read(&self.path)?;
        let (header, payload) = bytes.split_at_checked(self.title.len() + 4).ok_or_else(damaged)?;
        if header != self.header(payload) {
            return Err(damaged());
        }
        Ok(Some(payload.to_vec()))
    }

    /// Replaces the payload durably.
    pub fn save(&self, payload: &[u8]) -> io::Result<()> {
        disk::replace(&self.path, &[&self.header(payload), payload].concat())
    }

    fn header(&self, payload: &[u8]) -> Vec<u8> {
        [self.title.as_bytes(), &crc32c::crc32c(payload).to_be_bytes()].concat()
    }
}

fn damaged() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "it is damaged")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Frozen format: later builds must be able to read it.
    const GOLDEN: &[u8] = b"pilothouse endorsed\n\x3f\x0f\x3a\xc4list";

    #[test]
    fn encoding_is_frozen_and_damage_is_detected() {
        let folder = tempfile::tempdir().unwrap();
        let file = SideFile::endorsed(folder.path());
        assert_eq!(file.load().unwrap(), None);
        file.save(b"list").unwrap();
        let good = fs::read(file.path()).unwrap();
        assert_eq!(good, GOLDEN, "{good:02x?}");
        assert_eq!(file.load().unwrap().as_deref(), Some(&b"list"[..]));
        for at in 0..good.len() {
            let mut changed = good.clone();
            changed[at] ^= 1;
            fs::write(file.path(), changed).unwrap();
            assert_eq!(file.load().unwrap_err().kind(), ErrorKind::InvalidData, "byte {at}");
        }
    }
}
