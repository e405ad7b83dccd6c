//! Reads PEM even if an editor has indented it, or if `cat` has joined two files without a line break. The parser of
//! rustls silently skips a section that does not start at the beginning of a line, so the text is tidied first.

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::{Error, PemObject};
use zeroize::Zeroizing;

/// Most certificates between a leaf and its trust anchor. Two are enough in practice.
pub const INTERMEDIATES_MAX: usize = 4;

/// The text with each section at the start of a line, and without indentation or comments. The text may be a key, so
/// the result is wiped on drop.
pub(crate) fn tidy(text: &str) -> Zeroizing<String> {
    let mut tidy = Zeroizing::new(String::with_capacity(text.len() * 2));
    // After `cat`, the byte order mark of the second file stands where that file began.
    let lines = text.split(['\n', '\r', '\u{feff}']).map(str::trim);
    for mut line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        // Ten dashes are the end of one section, directly followed by the beginning of the next.
        while let Some(at) = line.find("----------BEGIN ") {
            let (end, rest) = line.split_at(at + "-----".len());
            tidy.extend([end, "\n"]);
            line = rest;
        }
        tidy.extend([line, "\n"]);
    }
    tidy
}

/// All certificates, in order. Other sections are skipped, but a certificate never is.
pub(crate) fn certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let text = tidy(text);
    let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    let read = read.map_err(describe)?;
    let marked = count_marks(&text, "BEGIN ").max(count_marks(&text, "END "));
    if marked > read.len() {
        return Err(format!(
            "{} of {marked} certificates can be read: each needs the lines BEGIN CERTIFICATE and END CERTIFICATE",
            read.len()
        ));
    }
    Ok(read)
}

/// The library prints the whole line of these two errors, as numbers.
fn describe(why: Error) -> String {
    match why {
        Error::MissingSectionEnd { .. } | Error::IllegalSectionStart { .. } => {
            "BEGIN and END must each be on a line of their own: is it cut off, or has it lost its line breaks?"
                .to_owned()
        }
        why => why.to_string(),
    }
}

/// Counts the lines that begin or end a certificate, as `word` says.
fn count_marks(text: &str, word: &str) -> usize {
    text.lines()
        .filter(|line| line.contains(word) && line.contains("CERTIFICATE-"))
        .count()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: &str = "-----BEGIN CERTIFICATE-----\nAQ==\n-----END CERTIFICATE-----";

    #[test]
    fn a_certificate_is_read_or_reported() {
        let count = |text: String| certificates(&text).map(|all| all.len());
        let (indented, commented) = (ONE.replace('\n', " \r\n  "), ONE.replace('\n', "\n# "));
        for text in [
            format!("{ONE}{ONE}"),
            format!("\u{feff}{ONE}\n\u{feff}{ONE}\n"),
            format!("subject=x\n  {indented}\n{ONE}\n# {commented}"),
        ] {
            assert_eq!(count(text), Ok(2));
        }
        for lost in [
            &ONE.replace("N C", "N TRUSTED C").replace("D C", "D TRUSTED C"),
            &ONE[1..],
            &ONE[..30],
        ] {
            assert!(count(format!("{ONE}\n{lost}\n{ONE}")).is_err(), "{lost}");
        }
    }

    #[test]
    fn certificate_without_line_breaks_gets_a_readable_error() {
        for separator in [" ", "\\n"] {
            let message = certificates(&ONE.replace('\n', separator)).unwrap_err();
            assert!(message.ends_with("line breaks?"), "{message}");
        }
    }
}
