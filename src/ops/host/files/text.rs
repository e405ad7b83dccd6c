//! Turns the bytes of a file that a person may edit into text. No other place knows about encodings.

use std::io::{self, Read};

/// Decodes UTF-8, or UTF-16 with a byte order mark, which PowerShell writes.
///
/// # Errors
/// [`io::ErrorKind::InvalidData`] for malformed bytes, because a guess could change a path or a secret.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if !is_malformed {
        return Ok(text.into_owned());
    }
    let readable = text.split(char::REPLACEMENT_CHARACTER).next().unwrap_or_default();
    let line = readable.split('\n').count();
    let message = format!("line {line} is not UTF-8: save the file as UTF-8");
    Err(io::Error::new(io::ErrorKind::InvalidData, message))
}

/// Like [`decode`], but replaces malformed bytes. It is for PEM, whose parser skips comments and checks the rest.
pub fn decode_lossy(bytes: &[u8]) -> String {
    encoding_rs::UTF_8.decode(bytes).0.into_owned()
}

/// Reads `source` to its end, and decodes it as [`decode`] does.
pub fn read(mut source: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    source.read_to_end(&mut bytes)?;
    decode(&bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_the_same_however_it_was_saved() {
        for saved in [
            &b"a\xc3\xa9"[..],
            b"\xef\xbb\xbfa\xc3\xa9",
            b"\xff\xfea\0\xe9\0",
            b"\xfe\xff\0a\0\xe9",
        ] {
            assert_eq!(decode(saved).unwrap(), "a\u{e9}");
        }
    }

    #[test]
    fn malformed_bytes_are_refused_with_their_line() {
        for saved in [&b"a\n\xe9"[..], b"\xff\xfea\0\n\0b"] {
            let message = decode(saved).unwrap_err().to_string();
            assert_eq!(message, "line 2 is not UTF-8: save the file as UTF-8");
        }
    }
}
