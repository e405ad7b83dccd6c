//! Runs a check once: an HTTP request or a command.

use std::ffi::OsStr;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, timeout, timeout_at};

use crate::config::checks::{Check, Method, request_of};
use crate::transport::tasks::blocking;
use pilothouse_domain::services::{Address, ServiceName};
use pilothouse_domain::text::excerpt;
use pilothouse_net::{CachedName, Resolver, probe};
use pilothouse_ops::command::{CommandError, run_contained};
use pilothouse_ops::http::client;
use pilothouse_tls::check_tls::CheckConnector;

/// Time after which the certificates of a check are read again.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);
/// It leaves room for one lost SYN. A look-up gets as long.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Characters at the end of a command's output that a reason has room for.
const OUTPUT_CHARS_MAX: usize = 120;
/// A word of a command or the name of a variable with one of these announces a secret.
const SECRET_MARKS: [&str; 6] = ["pass", "pwd", "token", "secret", "auth", "bearer"];

/// Why a check has failed.
#[doc(hidden)]
#[derive(Debug)]
pub struct Failed {
    /// Without secrets.
    pub reason: String,
    /// The application works, and is only not the primary.
    pub(super) is_standby: bool,
}

impl From<String> for Failed {
    fn from(reason: String) -> Self {
        let is_standby = false;
        Self { reason, is_standby }
    }
}

/// Runs one check again and again.
#[derive(Debug)]
pub struct Attempts {
    service: ServiceName,
    check: Check,
    connector: Option<(Instant, CheckConnector)>,
}

impl Attempts {
    #[must_use]
    pub const fn new(service: ServiceName, check: Check) -> Self {
        Self {
            service,
            check,
            connector: None,
        }
    }

    /// Loads what the check needs on this host.
    ///
    /// # Errors
    /// What is missing, for the operator.
    pub async fn prepare(&mut self) -> Result<CheckConnector, String> {
        let tls = match &self.check.method {
            Method::Http { tls: Some(tls), .. } => tls.clone(),
            Method::Command(_) if !std::path::Path::new("/bin/sh").exists() => {
                return Err("a command needs /bin/sh, which this host lacks: use a url".to_owned());
            }
            _ => return Ok(CheckConnector::default()),
        };
        if let Some((_, connector)) = self.connector.as_ref().filter(|(at, _)| at.elapsed() < RELOAD_INTERVAL) {
            return Ok(connector.clone());
        }
        let connector = blocking(move || tls.load()).await.map_err(|error| error.to_string())?;
        self.connector = Some((Instant::now(), connector.clone()));
        Ok(connector)
    }

    /// Checks an address.
    ///
    /// # Errors
    /// Why it fails.
    pub async fn run(&mut self, address: &Address) -> Result<(), Failed> {
        let Some(reason) = self.ask(address).await? else {
            return Ok(());
        };
        if !self.check.primary {
            return Err(reason.into());
        }
        // Patroni and a command respond to a dead server as they do to a replica.
        if !accepts_connections(address).await {
            return Err(format!("it accepts no connections; {reason}").into());
        }
        let is_standby = true;
        Err(Failed { reason, is_standby })
    }

    /// Returns the status or exit code that fails the check, if any. An error is the lack of a response.
    async fn ask(&mut self, address: &Address) -> Result<Option<String>, String> {
        let connector = self.prepare().await?;
        let within = self.check.timeout;
        match &self.check.method {
            Method::Http { url, .. } => get(&connector, url, address, within).await,
            Method::Command(line) => {
                let at = address.endpoint();
                let host = at.host().trim_matches(['[', ']']);
                let values = [self.service.as_str(), &at.authority(), host, &at.port().to_string()].map(str::to_owned);
                let names = ["SERVICE_NAME", "SERVICE_ADDRESS", "SERVICE_HOST", "SERVICE_PORT"];
                let variables: Vec<_> = names.into_iter().zip(values.iter().map(OsStr::new)).collect();
                let Err((error, output)) = run_contained(line, within, &variables).await else {
                    return Ok(None);
                };
                let reason = format!("{error}{}", end_of(&output, line));
                match error {
                    CommandError::Failed(_) => Ok(Some(reason)),
                    _ => Err(reason),
                }
            }
        }
    }
}

/// The application does not see this probe.
pub(crate) async fn accepts_connections(address: &Address) -> bool {
    let at = address.endpoint();
    let name = CachedName::new(Resolver::system(), at.name_to_resolve());
    let ips = match at.address() {
        Some(ip) => vec![ip],
        None => {
            let _ = timeout(PROBE_TIMEOUT, name.addresses()).await;
            name.known()
        }
    };
    let probes = ips.into_iter().map(|ip| probe((ip, at.port()).into(), PROBE_TIMEOUT));
    join_all(probes).await.iter().any(Result::is_ok)
}

async fn get(
    connector: &CheckConnector,
    url: &str,
    address: &Address,
    within: Duration,
) -> Result<Option<String>, String> {
    let (server, host, path) = request_of(url, address).ok_or("the url is malformed with this address")?;
    let deadline = Instant::now() + within;
    let request = async { client::status(connector.connect(&server, 2 * within).await?, &host, &path).await };
    let (status, body) = match timeout_at(deadline, request).await {
        Ok(answer) => answer.map_err(|error| error.to_string())?,
        Err(_) => return Err(format!("no response within {} s", within.as_secs())),
    };
    // An error page may repeat the path, so the body is not part of the reason.
    let _ = timeout_at(deadline, body).await;
    Ok((!status.is_success()).then(|| format!("status {status}")))
}

/// The end of a command's output on one line, without what looks like a secret of the command or its environment.
fn end_of(output: &str, line: &str) -> String {
    let is_marked = |word: &str| SECRET_MARKS.iter().any(|mark| word.to_lowercase().contains(mark));
    let words: Vec<_> = line
        .split([' ', '\t', '\n', '=', '"', '\'', '&', ';'])
        .filter(|word| !word.is_empty())
        .collect();
    let announced = words
        .windows(2)
        .filter(|pair| is_marked(pair[0]) || ["-a", "-u"].contains(&pair[0]));
    let in_urls = words
        .iter()
        .filter_map(|word| Some(word.rsplit_once('@')?.0.rsplit_once(':')?.1));
    let attached = words.iter().filter_map(|word| word.strip_prefix("-p"));
    let variables = std::env::vars_os().filter(|(name, _)| name != "PWD" && is_marked(&name.to_string_lossy()));
    let variables: Vec<_> = variables.filter_map(|(_, value)| value.into_string().ok()).collect();
    let secrets = announced
        .map(|pair| pair[1])
        .chain(in_urls)
        .chain(attached)
        .chain(variables.iter().map(String::as_str));
    let hide = |output: String, secret| output.replace(secret, "(hidden)");
    let output = secrets
        .filter(|secret| secret.len() > 2)
        .fold(output.trim().to_owned(), hide);
    match output.char_indices().rev().nth(OUTPUT_CHARS_MAX) {
        _ if output.is_empty() => output,
        Some((at, _)) => format!(": …{}", excerpt(&output[at..], usize::MAX)),
        None => format!(": {}", excerpt(&output, usize::MAX)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_has_no_secret_of_the_command() {
        for line in [
            "redis-cli -a hunter2 ping",
            "PGPASSWORD='hunter2' psql",
            "mysql -phunter2",
            "curl http://me:hunter2@$SERVICE_HOST",
            "curl -H \"Authorization: Bearer hunter2\"",
            "curl 'http://h/?a=1&token=hunter2'",
        ] {
            assert_eq!(end_of("wrong:\nhunter2\n", line), ": wrong: (hidden)", "{line}");
        }
    }
}
