//! Parses the value of `--check` for a stored service, and prints a stored check as such a value.
//!
//! The value describes a health check. A stored service is defined in the cluster, and not in the controllers' files.
//! So its check contains the CA certificates themselves, and not the path of their file.

use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

use pilothouse_console::config_layers::value::toml_text;
use pilothouse_console::config_layers::{lenient, parse_value};
use pilothouse_console::output::failure::Failure;
use pilothouse_controller::config::{CheckFile, STORED_CHECK_BYTES_MAX, UnstorableCheck};
use pilothouse_domain::text::shell_word;
use pilothouse_proto::admin::StoredCheck;
use pilothouse_raft::codec::definitions::{decode_check, encode_check};
use pilothouse_tls::connections::check_tls::CheckTls;

const EXAMPLE: &str = "write --check tcp, --check 'http://{address}/readyz', or --check '{url=\"https://{address}/readyz\", ca=\"ca.crt\"}'";

/// Begins a value of `ca` that has the certificates themselves, in DER and with commas between them.
const INLINE: &str = "base64:";

/// Takes a URL, or a table as in `[checks]`.
pub(super) fn parse(text: &str) -> Result<CheckFile, Failure> {
    // A table may be written in TOML, in JSON, or in the looser form that `lenient` accepts.
    let table = [
        parse_value(text),
        serde_json::from_str(text).unwrap_or_default(),
        lenient::parse(text),
    ]
    .into_iter()
    .find(Value::is_object);
    let scheme = text.split("://").next().unwrap_or_default();
    if table.is_none() && scheme.contains(['=', '"']) {
        let reason = if scheme.contains('{') {
            "its table needs KEY=\"VALUE\", with commas between them"
        } else {
            "it takes no NAME= before the URL"
        };
        return Err(Failure::usage(format!("--check is malformed: {reason}")).hint(EXAMPLE));
    }
    serde_json::from_value(table.unwrap_or_else(|| json!({ "url": text })))
        .map_err(|why| Failure::usage(format!("--check is malformed: {why}")).hint(EXAMPLE))
}

/// Converts a check to the form that the cluster stores. That includes the content of its CA file.
pub(super) fn stored(check: CheckFile) -> Result<StoredCheck, Failure> {
    let certificates = check.ca.as_deref().map(read_ca).transpose()?;
    let stored = check.into_stored(certificates.unwrap_or_default()).map_err(refusal)?;
    Ok(encode_check(stored))
}

fn refusal(why: UnstorableCheck) -> Failure {
    let hint = match why {
        UnstorableCheck::NeedsHost => "leave out --check, and put this check into [checks] of each controller's file",
        UnstorableCheck::NoUrl => EXAMPLE,
        UnstorableCheck::UnknownOnFailure => "choose \"drain\" or \"reset\"",
    };
    Failure::usage(why.to_string()).hint(hint)
}

fn read_ca(given: &Path) -> Result<Vec<Vec<u8>>, Failure> {
    let Some(inline) = given.to_str().and_then(|text| text.strip_prefix(INLINE)) else {
        return read_ca_file(given);
    };
    let decoded: Result<_, _> = inline.split(',').map(|der| BASE64_STANDARD.decode(der)).collect();
    decoded.map_err(|why| {
        Failure::usage(format!("the ca of --check is damaged: {why}")).hint("copy the whole line, or name a file")
    })
}

fn read_ca_file(file: &Path) -> Result<Vec<Vec<u8>>, Failure> {
    let certificates = CheckTls::read_ca(file)?;
    let bytes: usize = certificates.iter().map(Vec::len).sum();
    if bytes > STORED_CHECK_BYTES_MAX {
        let message = format!(
            "{} has {bytes} bytes of certificates, and the limit of a stored check is {STORED_CHECK_BYTES_MAX}",
            file.display()
        );
        return Err(Failure::new(message).hint(
            "name a file with only the servers' root, or put the check into [checks] of each controller's file",
        ));
    }
    Ok(certificates)
}

fn inline_ca(certificates: &[Vec<u8>]) -> String {
    let encoded: Vec<_> = certificates.iter().map(|der| BASE64_STANDARD.encode(der)).collect();
    format!("{INLINE}{}", encoded.join(","))
}

/// The value of `--check` that gives this check. It is quoted for a shell, and leaves out defaults.
pub(super) fn text(check: &StoredCheck) -> String {
    let written = CheckFile::from_stored(decode_check(check.clone()), inline_ca(&check.ca).into());
    let defaults = json!(CheckFile::default());
    let mut given = json!(written).as_object().cloned().unwrap_or_default();
    given.retain(|key, value| *value != defaults[key]);
    // A check that sets nothing but its URL is printed as that URL.
    let text = if given.len() == 1 {
        check.url.clone()
    } else {
        toml_text(&Value::Object(given))
    };
    shell_word(text)
}
