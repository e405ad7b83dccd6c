//! Runs a check once: an HTTP request, a probe of a port, or a command.
//!
//! An attempt ends with a `Response`: a result, or `Silence` if nothing came back. `monitor.rs` repeats the attempts,
//! and turns them into this controller's result for a server.

use std::io::{self, ErrorKind};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::response::Response;
use super::{command, dial};
use crate::config::{Check, Method, request_of, tcp_target};
use pilothouse_balancer_rules::checks::{CheckOutcome, CheckResult, TIMEOUTS_UNTIL_DEAD};
use pilothouse_domain::endpoint::{Endpoint, Scheme};
use pilothouse_domain::services::{Address, ServiceName};
use pilothouse_net::{ServerName, connect_to, probe};
use pilothouse_ops::blocking;
use pilothouse_ops::host::descriptors;
use pilothouse_ops::http::client;
use pilothouse_tls::connections::check_tls::CheckConnector;

/// Time after which the certificates of a check are read again.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);
const NO_RESPONSE: &str = "no response";

/// Makes the attempts of one service's check, at any of its addresses.
#[derive(Debug)]
pub struct Attempts {
    pub service: ServiceName,
    pub check: Check,
    /// The TLS settings of an `https://` check, and when they were read.
    connector: Mutex<Option<(Instant, CheckConnector)>>,
}

impl Attempts {
    pub fn new(service: ServiceName, check: Check) -> Self {
        Self {
            service,
            check,
            connector: Mutex::default(),
        }
    }

    /// Loads what the check needs on this host. A check without TLS settings gets the default connector.
    ///
    /// # Errors
    /// What is missing, for the operator.
    pub async fn prepare(&self) -> Result<CheckConnector, String> {
        let tls = match &self.check.method {
            Method::Http { tls: Some(tls), .. } => tls.clone(),
            Method::Command(_) if !std::path::Path::new("/bin/sh").exists() => {
                return Err("a command needs /bin/sh, which this host lacks: use a url".to_owned());
            }
            _ => return Ok(CheckConnector::default()),
        };
        let cached = self.connector.lock().clone();
        if let Some((loaded_at, connector)) = cached
            && loaded_at.elapsed() < RELOAD_INTERVAL
        {
            return Ok(connector);
        }
        let connector = blocking(move || tls.load()).await.map_err(|error| error.to_string())?;
        *self.connector.lock() = Some((Instant::now(), connector.clone()));
        Ok(connector)
    }

    /// Checks an address once for an operator. A silent server is asked a second time.
    pub async fn run(&self, address: &Address) -> CheckResult {
        let mut response = self.ask(address, self.check.timeout).await;
        // All controllers try all services of a server at once, which overflows a short listen queue, such as Patroni's
        // five places. Only the dropped requests are repeated, so the second round finds room.
        if matches!(response, Response::Silence(_)) {
            response = self.ask(address, self.check.timeout).await;
        }
        match response {
            Response::Result(result) => result,
            Response::Silence(reason) => CheckResult::new(CheckOutcome::Unreachable, reason),
        }
    }

    /// How long a request waits for a response. The check has failed once its timeout has passed, but a late response
    /// still tells a slow server from a dead one.
    pub(super) fn patience(&self) -> Duration {
        self.check.timeout * TIMEOUTS_UNTIL_DEAD
    }

    /// Makes one attempt. An HTTP or TCP check ends after `within`, and a command ends at the timeout of the check.
    /// After a rejection by a command, or by the HTTP check of a primary, a probe of the server's port takes further
    /// time.
    pub(super) async fn ask(&self, address: &Address, within: Duration) -> Response {
        let response = match &self.check.method {
            Method::Http { url, .. } => self.get(url, address, within).await,
            Method::Tcp(url) => connect(url, address, within).await,
            Method::Command(line) => command::run(line, &self.service, address, self.check.timeout).await,
        };
        let Response::Result(CheckResult {
            outcome: CheckOutcome::Rejected,
            reason,
        }) = &response
        else {
            return response;
        };
        // Patroni rejects the check of a dead database as it does that of a replica, and so does a command. A probe of
        // the server's own port tells the two apart.
        let outcome_if_closed = match self.check.method {
            Method::Command(_) => CheckOutcome::Unreachable,
            Method::Http { .. } if self.check.primary => CheckOutcome::Stopped,
            Method::Http { .. } | Method::Tcp(_) => return response,
        };
        if dial::probe(address).await.is_ok() {
            return response;
        }
        let resolution = resolution_of(address.endpoint());
        Response::of(
            outcome_if_closed,
            format!("it accepts no connections{resolution}; {reason}"),
        )
    }

    /// Sends an HTTP request to the URL of a check. A status from 200 to 299 passes.
    pub(super) async fn get(&self, url: &str, address: &Address, within: Duration) -> Response {
        let connector = match self.prepare().await {
            Ok(connector) => connector,
            Err(reason) => return Response::of(CheckOutcome::CannotRun, reason),
        };
        let error = match timeout(within, self.status(connector, url, address)).await {
            Ok(Ok(status)) if status.is_success() => return Response::of(CheckOutcome::Passed, ""),
            // An error page may repeat the path, so the body is not part of the reason.
            Ok(Ok(status)) => return Response::of(CheckOutcome::Rejected, format!("status {status}")),
            Ok(Err(error)) => error,
            Err(elapsed) => elapsed.into(),
        };
        let asked = request_of(url, address).map(|(server, ..)| server);
        failure(&error, asked.as_ref(), address)
    }

    async fn status(&self, connector: CheckConnector, url: &str, address: &Address) -> io::Result<http::StatusCode> {
        let request = request_of(url, address);
        let (server, host, path) = request.ok_or_else(|| io::Error::other("the url is malformed with this address"))?;
        let connector = if server.scheme() == Scheme::Tls {
            connector
        } else {
            CheckConnector::default()
        };
        let name = self.check.server_name.as_deref();
        let stream = dial::first(&server, connect_to).await?;
        let stream = connector.handshake(stream, name.unwrap_or(server.host())).await?;
        let (status, body) = client::status(stream, name.unwrap_or(&host), &path).await?;
        // The body is read to its end in the background, so that the server sees an orderly close.
        tokio::spawn(timeout(self.check.timeout, body));
        Ok(status)
    }
}

/// Makes one attempt of a TCP check.
async fn connect(url: &str, address: &Address, within: Duration) -> Response {
    let Some(target) = tcp_target(url, address) else {
        return Response::of(CheckOutcome::CannotRun, "the url is malformed with this address");
    };
    let error = match timeout(within, dial::first(target.endpoint(), |at| probe(at, within))).await {
        Ok(Ok(())) => return Response::of(CheckOutcome::Passed, ""),
        Ok(Err(error)) => error,
        Err(elapsed) => elapsed.into(),
    };
    failure(&error, Some(target.endpoint()), address)
}

/// Turns a failed connection into a response. If the check `asked` another port than the one that clients use, the
/// reason names it, because the clients' port may still work.
fn failure(error: &io::Error, asked: Option<&Endpoint>, address: &Address) -> Response {
    let other_port = asked
        .map(Endpoint::port)
        .filter(|port| *port != address.endpoint().port());
    let place = other_port
        .map(|port| format!("its check at port {port}: "))
        .unwrap_or_default();
    let resolution = asked.map(resolution_of).unwrap_or_default();
    match error.kind() {
        // A host that is off causes these two errors in turn.
        ErrorKind::HostUnreachable | ErrorKind::TimedOut => {
            Response::Silence(format!("{place}{NO_RESPONSE}{resolution}"))
        }
        ErrorKind::NetworkUnreachable => Response::Silence(format!("{}{resolution}", error.kind())),
        ErrorKind::ConnectionRefused => Response::of(
            CheckOutcome::Unreachable,
            format!("{place}{}{resolution}", error.kind()),
        ),
        _ if descriptors::is_exhausted(error) => Response::of(CheckOutcome::CannotRun, error.to_string()),
        _ => Response::of(CheckOutcome::Unreachable, format!("{place}{error}{resolution}")),
    }
}

/// A remark on where a host name leads; empty for an IP address.
pub fn resolution_of(server: &Endpoint) -> String {
    let resolution = ServerName::of(server).and_then(|name| name.resolution());
    resolution.map(|text| format!(" ({text})")).unwrap_or_default()
}
