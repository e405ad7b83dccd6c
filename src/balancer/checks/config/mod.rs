//! The table `[checks]`, as written and as validated. Each entry is the health check of one service, which this
//! controller runs against each address of that service.
//!
//! Messages repeat neither URLs nor commands, because those may contain secrets.

pub mod check_keys;
pub mod stored_checks;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use http::Uri;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use pilothouse_balancer_rules::checks::Policy;
use pilothouse_domain::endpoint::{Endpoint, Scheme};
use pilothouse_domain::services::definitions::is_tcp;
use pilothouse_domain::services::{Address, ServiceName};
use pilothouse_domain::text::excerpt;
use pilothouse_ops::config::Problems;
use pilothouse_tls::connections::check_tls::CheckTls;

pub(crate) const CHECKS_MAX: usize = 64;
/// The default of `interval_s` and `timeout_s`.
pub(super) const DEFAULT_S: u64 = 1;
const INTERVAL_S: RangeInclusive<u64> = 1..=3_600;
const TIMEOUT_S: RangeInclusive<u64> = 1..=60;
const EXAMPLE: &str = "write it as in api = { url = \"http://{address}/readyz\" }";
/// The check that `tcp` stands for.
const OWN_PORT: &str = "tcp://{address}";
const URL_FORMS: &str =
    "write it as in http://{address}/readyz; to test only that a port connects, write tcp or tcp://{host}:PORT";
/// Longest part of a name that a message repeats.
const SHOWN_CHARS_MAX: usize = 80;

/// How to check the addresses of one service, as written. It has either `url` or `command`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct CheckFile {
    /// Passes with a status from 200 to 299. It must contain `{address}` or `{host}`, and may contain `{port}`.
    /// `tcp`, `tcp://{address}` and `tcp://{host}:PORT` pass if the port accepts connections.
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
    /// Like `url`, and asked only while that fails. A bad status here resets the open connections without their grace.
    pub liveness_url: Option<String>,
    /// The name in the server's certificate, for SNI and the `Host` header. Default: the host of the URL.
    pub server_name: Option<String>,
    /// What happens to the open connections of a failing address: `drain` (default) or `reset`.
    pub on_failure: Option<String>,
}

/// A validated [`CheckFile`].
#[derive(Clone, PartialEq, Eq)]
pub struct Check {
    pub method: Method,
    pub primary: bool,
    pub interval: Duration,
    pub timeout: Duration,
    pub liveness_url: Option<String>,
    pub server_name: Option<String>,
    /// Whether `on_failure` is `reset`, so that routers end the open connections to a failing address at once.
    pub resets: bool,
}

impl Check {
    /// The settings that matter when the controllers turn the results of this check into a verdict.
    pub const fn policy(&self) -> Policy {
        Policy {
            primary: self.primary,
            resets: self.resets,
            interval_ms: self.interval.as_millis() as u32,
            timeout_ms: self.timeout.as_millis() as u32,
        }
    }

    /// A hash by which controllers compare their checks. It must stay equal to the hash that 0.7 computes. The TLS
    /// settings `ca`, `cert`, `key` and `insecure` do not count; the paths of files may differ between hosts.
    pub fn hash(&self) -> u64 {
        let Self {
            method,
            primary,
            interval,
            timeout,
            liveness_url,
            server_name,
            resets,
        } = self;
        let (Method::Http { url: text, .. } | Method::Tcp(text) | Method::Command(text)) = method;
        let mut description = format!("{primary} {} {} {text}", interval.as_secs(), timeout.as_secs());
        let optional_keys = [
            liveness_url.as_deref(),
            server_name.as_deref(),
            resets.then_some("reset"),
        ];
        for value in optional_keys.into_iter().flatten() {
            description += &format!(" {value}");
        }
        u64::from_be_bytes(Sha256::digest(description).as_chunks().0[0])
    }

    /// Why a valid check probably does not do what its author meant.
    pub fn flaw(&self) -> Option<&'static str> {
        match &self.method {
            Method::Http { url, .. } => {
                let keys = [
                    "primary",
                    "ca",
                    "insecure",
                    "interval_s",
                    "timeout_s",
                    "liveness_url",
                    "server_name",
                    "on_failure",
                    "cert",
                ];
                let has_key = keys.iter().any(|key| url.contains(&format!(",{key}=")));
                has_key.then_some("a key is part of its url: write a table, as in { url = \"…\", primary = true }")
            }
            Method::Tcp(_) => None,
            Method::Command(line) => {
                // A script may read the variables itself.
                let is_script = line.split_whitespace().take(2).any(|word| word.starts_with(['/', '.']));
                let names_a_host = ["localhost", "127.0.0.1", "{host}", "{address}"]
                    .iter()
                    .any(|host| line.contains(host));
                let ignores_address = !line.contains("SERVICE_") && (names_a_host || !is_script);
                ignores_address
                    .then_some("its command is the same for all addresses: use $SERVICE_HOST and $SERVICE_PORT")
            }
        }
    }
}

/// How a check finds out whether a server works.
#[derive(Clone, PartialEq, Eq)]
pub enum Method {
    Http {
        url: String,
        /// `None` if neither `url` nor the check's `liveness_url` is `https://`.
        tls: Option<CheckTls>,
    },
    Command(String),
    /// Opens a connection to the port that this `tcp://` URL names.
    Tcp(String),
}

impl fmt::Debug for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("Check");
        shown.field("primary", &self.primary).field("interval", &self.interval);
        shown.field("timeout", &self.timeout).finish_non_exhaustive()
    }
}

/// Fills an address into the placeholders of a check's URL. Returns the server to connect to, the `Host` header, and
/// the path with its query; `None` if the URL is malformed.
pub(crate) fn request_of(url: &str, address: &Address) -> Option<(Endpoint, String, String)> {
    let endpoint = address.endpoint();
    let url = url
        .replace("{address}", &endpoint.authority())
        .replace("{host}", endpoint.host());
    let url = url.replace("{port}", &endpoint.port().to_string());
    if url.contains(['{', '}']) {
        return None;
    }
    let uri: Uri = url.parse().ok()?;
    let scheme = uri.scheme_str()?;
    let authority = uri.authority()?.as_str();
    let usual_port = if scheme == "https" { 443 } else { 80 };
    let server = format!("{scheme}://{authority}").parse();
    let server = server
        .or_else(|_| format!("{scheme}://{authority}:{usual_port}").parse())
        .ok()?;
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    Some((server, authority.to_owned(), format!("{}{query}", uri.path())))
}

/// The port that a TCP check probes for an address; `None` if the URL is malformed.
pub(crate) fn tcp_target(url: &str, address: &Address) -> Option<Address> {
    if [OWN_PORT, "tcp://{host}:{port}"].contains(&url) {
        return Some(address.clone());
    }
    let port: u16 = url.strip_prefix("tcp://{host}:")?.parse().ok()?;
    format!("{}:{port}", address.endpoint().host()).parse().ok()
}

/// The URL without spaces around it, and with `tcp` written out.
pub(super) fn spelled_out(url: &str) -> String {
    match url.trim() {
        "tcp" => OWN_PORT.to_owned(),
        url => url.to_owned(),
    }
}

pub fn resolve(written: BTreeMap<String, CheckFile>, problems: &mut Problems) -> BTreeMap<ServiceName, Check> {
    if written.len() > CHECKS_MAX {
        let reason = format!("has {} checks, the limit is {CHECKS_MAX}", written.len());
        problems.add("checks", reason, "use fewer");
    }
    let mut checks = BTreeMap::new();
    for (name, file) in written.into_iter().take(CHECKS_MAX) {
        let key = format!("checks.{}", excerpt(&name, SHOWN_CHARS_MAX));
        let name = name
            .parse::<ServiceName>()
            .map_err(|why| problems.add(&key, why.to_string(), EXAMPLE));
        let check = resolve_check(&key, file, problems);
        if let (Ok(name), Some(check)) = (name, check) {
            checks.insert(name, check);
        }
    }
    checks
}

fn resolve_check(key: &str, file: CheckFile, problems: &mut Problems) -> Option<Check> {
    Some(Check {
        primary: file.primary,
        interval: seconds(format!("{key}.interval_s"), file.interval_s, INTERVAL_S, problems),
        timeout: seconds(format!("{key}.timeout_s"), file.timeout_s, TIMEOUT_S, problems),
        liveness_url: file.liveness_url.as_ref().map(|url| url.trim().to_owned()),
        server_name: file.server_name.clone(),
        resets: file.on_failure.as_deref() == Some("reset"),
        method: method(file)
            .map_err(|(reason, remedy)| problems.add(key, reason, remedy))
            .ok()?,
    })
}

fn seconds(key: String, value: Option<u64>, allowed: RangeInclusive<u64>, problems: &mut Problems) -> Duration {
    let value = value.unwrap_or(DEFAULT_S);
    if !allowed.contains(&value) {
        problems.add(key, format!("is {value}"), format!("choose 1 to {}", allowed.end()));
    }
    Duration::from_secs(value)
}

/// Works out how the check is run. An error has the reason and the remedy.
fn method(file: CheckFile) -> Result<Method, (&'static str, &'static str)> {
    const NEEDLESS_TLS: (&str, &str) = (
        "has TLS settings, but no https:// url",
        "remove ca, cert, key and insecure",
    );
    if !matches!(file.on_failure.as_deref(), None | Some("drain" | "reset")) {
        return Err(("has an unknown on_failure", "choose \"drain\" or \"reset\""));
    } else if file.url.is_none() && (file.liveness_url.is_some() || file.server_name.is_some()) {
        return Err((
            "has liveness_url or server_name, but no url",
            "remove them, or use a url",
        ));
    } else if file
        .server_name
        .as_ref()
        .is_some_and(|name| format!("{name}:1").parse::<Address>().is_err())
    {
        return Err(("has a malformed server_name", "give a host name without a port"));
    }
    let has_tls = file.ca.is_some() || file.cert.is_some() || file.key.is_some() || file.insecure;
    let url = match (file.url, file.command.filter(|line| !line.trim().is_empty())) {
        (Some(url), None) => spelled_out(&url),
        (None, Some(_)) if has_tls => return Err(NEEDLESS_TLS),
        // Controllers compare their checks, whatever the line ends of their files.
        (None, Some(line)) => return Ok(Method::Command(line.replace("\r\n", "\n"))),
        _ => return Err(("needs either url or command", EXAMPLE)),
    };
    if is_tcp(&url) {
        if has_tls || file.liveness_url.is_some() || file.server_name.is_some() {
            return Err((
                "has settings that a TCP check cannot use",
                "remove ca, cert, key, insecure, liveness_url and server_name",
            ));
        }
        tcp_target(&url, &sample()).ok_or(("has a malformed url", URL_FORMS))?;
        return Ok(Method::Tcp(url));
    }
    let mut scheme = scheme_of(&url)?;
    if let Some(url) = &file.liveness_url {
        let other = scheme_of(url.trim()).map_err(|_| {
            (
                "has a malformed liveness_url",
                "write it like url, with {address} or {host}",
            )
        })?;
        // The two URLs share the TLS settings, which are therefore needed if either is `https://`.
        if other == Scheme::Tls {
            scheme = other;
        }
    }
    let tls = match (scheme, file.cert, file.key) {
        (Scheme::Plain, ..) if has_tls => return Err(NEEDLESS_TLS),
        (Scheme::Plain, ..) => None,
        _ if file.ca.is_some() && file.insecure => return Err(("has both ca and insecure", "remove one of them")),
        _ if file.ca.is_none() && !file.insecure => {
            return Err((
                "has an https:// url, which needs either ca or insecure",
                "name the issuer's certificate in ca",
            ));
        }
        (_, cert, key) if cert.is_some() != key.is_some() => return Err(("has only one of cert and key", "give both")),
        (_, cert, key) => Some(CheckTls {
            ca: file.ca,
            stored_ca: Vec::new(),
            identity: cert.zip(key),
        }),
    };
    Ok(Method::Http { url, tls })
}

/// An address with which a URL's placeholders are filled in, to see whether the URL is well formed.
fn sample() -> Address {
    "sample:1".parse().expect("it is an address")
}

fn scheme_of(url: &str) -> Result<Scheme, (&'static str, &'static str)> {
    if !url.contains("{address}") && !url.contains("{host}") {
        return Err((
            "has a url without {address} or {host}, which is the same for all addresses",
            URL_FORMS,
        ));
    }
    let (server, ..) = request_of(url, &sample()).ok_or((
        "has a malformed url",
        "use http:// or https://, no user or password, and no placeholder but {address}, {host} and {port}; to test only that the \
         port connects, write tcp",
    ))?;
    Ok(server.scheme())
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
    fn tcp_check_probes_the_servers_own_port_or_another() {
        let server = "[::1]:5".parse().unwrap();
        for (url, port) in [
            (" tcp", "[::1]:5"),
            ("tcp://{address}", "[::1]:5"),
            ("tcp://{host}:6", "[::1]:6"),
        ] {
            assert_eq!(tcp_target(&spelled_out(url), &server).unwrap().to_string(), port);
        }
    }

    #[test]
    fn each_wrong_setting_has_its_reason() {
        for (written, reason) in [
            (json!({}), "either url or command"),
            (json!({ "url": "connect" }), "write tcp"),
            (json!({ "url": "{address}" }), "write tcp"),
            (json!({ "url": "tcp://{host}" }), "malformed"),
            (json!({ "url": "tcp://{host}:0" }), "malformed"),
            (json!({ "url": "tcp://other:80" }), "malformed"),
            (json!({ "url": "tcp://{address}/secret" }), "malformed"),
            (json!({ "url": "tcp", "insecure": true }), "cannot use"),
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
                json!({ "url": "https://{address}", "ca": "a", "insecure": true }),
                "both ca and insecure",
            ),
            (
                json!({ "url": "https://{address}", "ca": "a", "key": "b" }),
                "one of cert and key",
            ),
            (json!({ "url": "http://{address}", "ca": "a" }), "no https"),
            (json!({ "command": "secret", "on_failure": "cut" }), "on_failure"),
            (
                json!({ "command": "secret", "liveness_url": "http://{host}" }),
                "but no url",
            ),
            (
                json!({ "url": "http://{host}", "liveness_url": "/secret" }),
                "liveness_url",
            ),
            (
                json!({ "url": "http://{host}", "server_name": "a\r\nb" }),
                "server_name",
            ),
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
