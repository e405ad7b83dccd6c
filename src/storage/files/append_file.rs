//! A small file next to the log that grows by one durable piece at a time. Builds that do not know it ignore it.
//!
//! ```text
//! ...      title, such as "pilothouse audit, newest\n"
//! 4 bytes  length of a piece, big-endian                     ┐
//! 4 bytes  CRC-32C of that length and the piece, big-endian  │ repeated
//! ...      the piece                                         ┘
//! ```

use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::path::{Path, PathBuf};

use super::disk;

/// Largest size of the file.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

#[derive(Debug)]
pub struct AppendFile {
    path: PathBuf,
    title: &'static str,
    /// The file and its size, while its end is known to be intact.
    open: Option<(File, u64)>,
}

impl AppendFile {
    /// `AUDIT-NEWEST`: audit entries that `AUDIT` does not have yet.
    pub fn audit(directory: &Path) -> Self {
        Self {
            path: directory.join("AUDIT-NEWEST"),
            title: "pilothouse audit, newest\n",
            open: None,
        }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the content of all pieces, joined, up to the first incomplete or damaged piece. The result is empty if
    /// the file does not exist.
    pub fn load(&self) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        let mut pieces = Vec::new();
        match File::open(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(pieces),
            file => file?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?,
        };
        let Some(mut rest) = bytes.strip_prefix(self.title.as_bytes()) else {
            return Err(io::Error::new(ErrorKind::InvalidData, "it is damaged"));
        };
        while let Some(piece) = take_piece(&mut rest) {
            pieces.extend(piece);
        }
        Ok(pieces)
    }

    /// Durably replaces the file with one that has no pieces.
    pub fn clear(&mut self) -> io::Result<()> {
        self.open = None;
        disk::replace(&self.path, self.title.as_bytes())?;
        self.open = Some((File::options().append(true).open(&self.path)?, self.title.len() as u64));
        Ok(())
    }

    /// Appends a piece with one sync.
    ///
    /// # Errors
    /// It fails if the file is full. After a start or a failure, it fails until [`AppendFile::clear`] is called, because a
    /// piece behind an incomplete one could not be read.
    pub fn append(&mut self, piece: &[u8]) -> io::Result<()> {
        // The file is taken out and put back only on success, so that any failure blocks further appends.
        let (mut file, size) = self.open.take().ok_or(ErrorKind::NotConnected)?;
        let framed = [&header(piece), piece].concat();
        let size = size + framed.len() as u64;
        if size > FILE_BYTES_MAX {
            return Err(ErrorKind::FileTooLarge.into());
        }
        file.write_all(&framed)?;
        file.sync_data()?;
        self.open = Some((file, size));
        Ok(())
    }
}

/// The length and the checksum of a piece. The checksum covers the length too, so that a run of zeros is no valid
/// piece.
fn header(piece: &[u8]) -> [u8; 8] {
    let length = u32::try_from(piece.len()).unwrap_or(u32::MAX);
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&length.to_be_bytes()), piece);
    (u64::from(length) << 32 | u64::from(checksum)).to_be_bytes()
}

fn take_piece<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let stated = rest.split_off(..8)?;
    let piece = rest.split_off(..u32::from_be_bytes(*stated.first_chunk()?) as usize)?;
    (stated == header(piece)).then_some(piece)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Frozen format: later builds must be able to read it.
    const GOLDEN: &[u8] = b"pilothouse audit, newest\n\0\0\0\x03\x93\xec\xf2\xc7one\0\0\0\x03\xeb\xa0\xf3\x8dtwo";

    #[test]
    fn encoding_is_frozen_and_damage_ends_the_pieces() {
        let folder = tempfile::tempdir().unwrap();
        let mut file = AppendFile::audit(folder.path());
        assert_eq!(file.load().unwrap(), b"");
        file.clear().unwrap();
        [b"one", b"two"].iter().for_each(|piece| file.append(*piece).unwrap());
        assert_eq!(fs::read(file.path()).unwrap(), GOLDEN);
        assert_eq!(file.load().unwrap(), b"onetwo");
        for at in GOLDEN.len() - 11..GOLDEN.len() {
            let mut flipped = GOLDEN.to_vec();
            flipped[at] ^= 1;
            for damaged in [&flipped, &GOLDEN[..at], &[&GOLDEN[..at], &[0; 64]].concat()] {
                fs::write(file.path(), damaged).unwrap();
                assert_eq!(file.load().unwrap(), b"one", "byte {at}");
            }
        }
        fs::write(file.path(), &GOLDEN[1..]).unwrap();
        assert_eq!(file.load().unwrap_err().kind(), ErrorKind::InvalidData);
    }

    #[test]
    fn appends_only_to_a_cleared_file_with_room() {
        let folder = tempfile::tempdir().unwrap();
        let mut file = AppendFile::audit(folder.path());
        fs::write(file.path(), &GOLDEN[..GOLDEN.len() - 1]).unwrap();
        assert!(file.append(b"lost").is_err());
        file.clear().unwrap();
        let most = vec![7; FILE_BYTES_MAX as usize - file.title.len() - 8];
        file.append(&most).unwrap();
        assert_eq!(file.append(b"").unwrap_err().kind(), ErrorKind::FileTooLarge);
        assert!(file.load().unwrap() == most);
    }
}
