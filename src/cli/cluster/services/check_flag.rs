//! The value of `--check` for a stored service, in both directions.

use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

use crate::shell::config_layers::value::toml_text;
use crate::shell::config_layers::{lenient, parse_value};
use crate::shell::output::failure::Failure;
use pilothouse_controller::config::{CheckFile, STORED_CHECK_BYTES_MAX};
use pilothouse_proto::admin::StoredCheck;
use pilothouse_tls::check_tls::CheckTls;

const EXAMPLE: &str =
    "write --check 'http://{address}/readyz', or --check '{url=\"https://{address}/readyz\", ca=\"ca.crt\"}'";

/// Begins a value of `ca` that has the certificates themselves, in DER and with commas between them.
const INLINE: &str = "base64:";

/// Takes a URL, or a table as in `[checks]`.
pub(super) fn parse(text: &str) -> Result<CheckFile, Failure> {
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

/// Reads the CA, whose content the cluster stores.
pub(super) fn stored(check: CheckFile) -> Result<StoredCheck, Failure> {
    if check.command.is_some() || check.cert.is_some() || check.key.is_some() {
        return Err(
            Failure::usage("the cluster stores no command and no client certificate")
                .hint("leave out --check, and put this check into [checks] of each controller's file"),
        );
    }
    let url = check
        .url
        .ok_or_else(|| Failure::usage("--check has no url").hint(EXAMPLE))?;
    Ok(StoredCheck {
        url: url.trim().to_owned(),
        liveness_url: check.liveness_url,
        server_name: check.server_name,
        ca: check.ca.as_deref().map(read_ca).transpose()?.unwrap_or_default(),
        insecure: check.insecure,
        interval_s: check.interval_s.unwrap_or(1),
        timeout_s: check.timeout_s.unwrap_or(1),
        resets: match check.on_failure.as_deref() {
            None | Some("drain") => false,
            Some("reset") => true,
            Some(_) => return Err(Failure::usage("on_failure is unknown").hint("choose \"drain\" or \"reset\"")),
        },
    })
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

/// Quoted for a shell, and without defaults.
pub(super) fn text(check: &StoredCheck) -> String {
    let keys = [
        ("url", json!(check.url)),
        ("liveness_url", json!(check.liveness_url)),
        ("server_name", json!(check.server_name)),
        ("ca", json!((!check.ca.is_empty()).then(|| inline_ca(&check.ca)))),
        ("insecure", json!(check.insecure.then_some(true))),
        ("interval_s", json!((check.interval_s != 1).then_some(check.interval_s))),
        ("timeout_s", json!((check.timeout_s != 1).then_some(check.timeout_s))),
        ("on_failure", json!(check.resets.then_some("reset"))),
    ];
    let given: Vec<_> = keys.into_iter().filter(|(_, value)| !value.is_null()).collect();
    let text = if given.len() == 1 {
        check.url.clone()
    } else {
        toml_text(&Value::from_iter(given))
    };
    format!("'{}'", text.replace('\'', "'\\''"))
}
