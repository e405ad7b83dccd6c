//! The table `[checks]`, as written and as validated. Messages repeat neither URLs nor commands: they may contain secrets.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use http::Uri;
use serde::{Deserialize, Serialize};

use pilothouse_domain::endpoint::{Endpoint, Scheme};
use pilothouse_domain::services::{Address, ServiceName};
use pilothouse_domain::text::excerpt;
use pilothouse_ops::config::Problems;
use pilothouse_tls::check_tls::CheckTls;

const CHECKS_MAX: usize = 64;
const INTERVAL_S: RangeInclusive<u64> = 1..=3_600;
const TIMEOUT_S: RangeInclusive<u64> = 1..=60;
const EXAMPLE: &str = "write it as in api = { url = \"http://{address}/readyz\" }";
/// Longest part of a name that a message repeats.
const SHOWN_CHARS_MAX: usize = 80;

/// How to check the addresses of one service, as written. It has either `url` or `command`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct CheckFile {
    /// Passes with a status from 200 to 299. It must contain `{address}` or `{host}`, and may contain `{port}`.
    pub url: Option<String>,
    /// Command line for `/bin/sh`, which passes with exit code 0. It gets `SERVICE_HOST` and `SERVICE_PORT`.
    pub command: Option<String>,
    /// CA certificates that verify an `https://` URL.
    pub ca: Option<PathBuf>,
    /// Client certificate for an `https://` URL.
    pub cert: Option<PathBuf>,
    /// Its key.
    pub key: Option<PathBuf>,
    /// Accepts any certificate of the server, instead of `ca`.
    pub insecure: bool,
    /// Whether routers use only one address at a time: the one that passes.
    pub primary: bool,
    /// Seconds between two checks of an address; at most 3,600. Default: 1.
    pub interval_s: Option<u64>,
    /// Seconds after which a check fails; at most 60. Default: 1.
    pub timeout_s: Option<u64>,
}

/// A validated [`CheckFile`].
#[derive(Clone, PartialEq, Eq)]
pub struct Check {
    pub(crate) method: Method,
    pub(crate) primary: bool,
    pub(crate) interval: Duration,
    pub(crate) timeout: Duration,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Method {
    Http { url: String, tls: Option<CheckTls> },
    Command(String),
}

impl fmt::Debug for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("Check");
        shown.field("primary", &self.primary).field("interval", &self.interval);
        shown.field("timeout", &self.timeout).finish_non_exhaustive()
    }
}

/// The server, the `Host` header and the path that a check's URL has for an address.
pub(crate) fn request_of(url: &str, address: &Address) -> Option<(Endpoint, String, String)> {
    let at = address.endpoint();
    let url = url.replace("{address}", &at.authority()).replace("{host}", at.host());
    let url = url.replace("{port}", &at.port().to_string());
    let uri: Uri = Some(url).filter(|url| !url.contains(['{', '}']))?.parse().ok()?;
    let (scheme, authority) = (uri.scheme_str()?, uri.authority()?.as_str());
    let usual_port = if scheme == "https" { 443 } else { 80 };
    let server = format!("{scheme}://{authority}").parse();
    let server = server
        .or_else(|_| format!("{scheme}://{authority}:{usual_port}").parse())
        .ok()?;
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    Some((server, authority.to_owned(), format!("{}{query}", uri.path())))
}

pub(super) fn resolve(written: BTreeMap<String, CheckFile>, problems: &mut Problems) -> BTreeMap<ServiceName, Check> {
    if written.len() > CHECKS_MAX {
        let reason = format!("has {} checks, the limit is {CHECKS_MAX}", written.len());
        problems.add("checks", reason, "use fewer");
    }
    let resolve = |(name, file): (String, CheckFile)| {
        let key = format!("checks.{}", excerpt(&name, SHOWN_CHARS_MAX));
        let name = name.parse::<ServiceName>();
        let name = name.map_err(|why| problems.add(&key, why.to_string(), EXAMPLE));
        let mut seconds = |name, value: Option<u64>, allowed: RangeInclusive<u64>| {
            let value = value.unwrap_or(1);
            if !allowed.contains(&value) {
                problems.add(
                    format!("{key}.{name}"),
                    format!("is {value}"),
                    format!("choose 1 to {}", allowed.end()),
                );
            }
            Duration::from_secs(value)
        };
        let check = Check {
            primary: file.primary,
            interval: seconds("interval_s", file.interval_s, INTERVAL_S),
            timeout: seconds("timeout_s", file.timeout_s, TIMEOUT_S),
            method: method(file)
                .map_err(|(reason, remedy)| problems.add(&key, reason, remedy))
                .ok()?,
        };
        Some((name.ok()?, check))
    };
    written.into_iter().take(CHECKS_MAX).filter_map(resolve).collect()
}

/// Fails with the reason and the remedy.
fn method(file: CheckFile) -> Result<Method, (&'static str, &'static str)> {
    const NEEDLESS: (&str, &str) = (
        "has TLS settings, but no https:// url",
        "remove ca, cert, key and insecure",
    );
    let has_tls = file.ca.is_some() || file.cert.is_some() || file.key.is_some() || file.insecure;
    let url = match (file.url, file.command.filter(|line| !line.trim().is_empty())) {
        (Some(url), None) => url.trim().to_owned(),
        (None, Some(_)) if has_tls => return Err(NEEDLESS),
        (None, Some(line)) => return Ok(Method::Command(line)),
        _ => return Err(("needs either url or command", EXAMPLE)),
    };
    if !url.contains("{address}") && !url.contains("{host}") {
        return Err((
            "has a url without {address} or {host}, which is the same for all addresses",
            EXAMPLE,
        ));
    }
    let sample = "sample:1".parse().expect("it is an address");
    let (server, ..) = request_of(&url, &sample).ok_or((
        "has a malformed url",
        "use http:// or https://, no user or password, and no placeholder but {address}, {host} and {port}",
    ))?;
    let tls = match (server.scheme(), file.cert, file.key) {
        (Scheme::Plain, ..) if has_tls => return Err(NEEDLESS),
        (Scheme::Plain, ..) => None,
        _ if file.ca.is_some() == file.insecure => {
            return Err((
                "has an https:// url, which needs either ca or insecure",
                "name the issuer's certificate in ca",
            ));
        }
        (_, cert, key) if cert.is_some() != key.is_some() => return Err(("has only one of cert and key", "give both")),
        (_, cert, key) => Some(CheckTls {
            ca: file.ca,
            identity: cert.zip(key),
        }),
    };
    Ok(Method::Http { url, tls })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn url_takes_the_address_as_data() {
        let request = |url, address: &str| {
            let (server, host, path) = request_of(url, &address.parse().unwrap()).unwrap();
            format!("{server} {host} {path}")
        };
        assert_eq!(request("http://{address}", "[::1]:5"), "http://[::1]:5 [::1]:5 /");
        assert_eq!(request("https://{host}/a?b={port}", "c:5"), "https://c:443 c /a?b=5");
        assert_eq!(
            request("http://{host}:8008/primary", "c:5"),
            "http://c:8008 c:8008 /primary"
        );
    }

    #[test]
    fn each_wrong_setting_has_its_reason() {
        for (written, reason) in [
            (json!({}), "either url or command"),
            (
                json!({ "url": "http://{host}", "command": "true" }),
                "either url or command",
            ),
            (json!({ "url": "http://localhost/secret" }), "without {address}"),
            (json!({ "url": "{address}/secret" }), "malformed"),
            (json!({ "url": "http://a:secret@{address}" }), "malformed"),
            (json!({ "url": "http://{address}:80/secret" }), "malformed"),
            (json!({ "url": "http://{address}/{secret}" }), "malformed"),
            (json!({ "url": "https://{address}" }), "ca or insecure"),
            (
                json!({ "url": "https://{address}", "ca": "a", "key": "b" }),
                "one of cert and key",
            ),
            (json!({ "url": "http://{address}", "ca": "a" }), "no https"),
            (json!({ "command": "secret", "timeout_s": 0 }), "checks.api.timeout_s"),
        ] {
            let mut problems = Problems::default();
            resolve(
                [("api".to_owned(), serde_json::from_value(written).unwrap())].into(),
                &mut problems,
            );
            let said = format!("{:?}", problems.into_invalid());
            assert!(said.contains(reason) && !said.contains("secret"), "{said}");
        }
    }
}
