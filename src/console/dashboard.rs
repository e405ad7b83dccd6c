//! `dashboard`: serves a controller's dashboard on this host, with the certificate of the command line.
//!
//! Any local user and any page in the browser can reach the port, so each path begins with a secret. It is no cookie,
//! because browsers send those to every port of a host.

use std::io::{IsTerminal as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use clap::Args;
use http::header::{self, HeaderValue};
use http::{StatusCode, Uri};
use hyper_util::rt::TokioIo;
use sha2::{Digest as _, Sha256};
use tokio::net::{TcpListener, UnixStream};

use crate::flags::Reach;
use crate::output::console::Console;
use crate::output::exit::ExitStatus;
use crate::output::failure::Failure;
use crate::process::signals;
use crate::reach::{request, resolve_destination};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_net::stagger::{self, Schedule};
use pilothouse_ops::http::ByteStream;
use pilothouse_tls::Security;

/// The controllers are tried in a fixed order, so that the same one answers for as long as it is up. That matters
/// because a controller accepts a change from the dashboard only with the token in the page that it has served itself.
const CONTROLLERS: Schedule = Schedule {
    interval: Duration::from_secs(1),
    concurrent_max: 4,
};
const ANSWER_WITHIN: Duration = Duration::from_secs(40);

/// `dashboard`
#[derive(Debug, Args)]
pub struct Dashboard {
    /// Port on 127.0.0.1 [default: any free one]
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    pub port: u16,
    /// Listen on this address instead, without TLS; with 0.0.0.0 in a container, publish the same port on 127.0.0.1
    #[arg(long, value_name = "IP", default_value = "127.0.0.1", hide_default_value = true)]
    pub listen: std::net::IpAddr,
    /// Text to print before the address, for Compose, whose image has no `echo`
    #[arg(long, hide = true)]
    pub greeting: Option<String>,
    /// Only print the address, and open no browser
    #[arg(long)]
    pub no_open: bool,
    /// How to reach the cluster.
    #[command(flatten)]
    pub reach: Reach,
}

struct Proxy {
    listen: SocketAddr,
    /// The random first segment of each path that is served.
    secret: String,
    endpoints: Vec<Endpoint>,
    /// The admin socket of a controller on this host. If it is set, `endpoints` are not used.
    socket: Option<PathBuf>,
    security: Security,
}

/// The dashboard's port on this host, which is bound but not served yet.
pub struct Listening {
    /// The address for a browser, with the secret.
    pub url: String,
    listener: TcpListener,
    proxy: Proxy,
}

impl Listening {
    /// Serves until the future is dropped.
    pub async fn serve(self) -> std::io::Result<()> {
        let routes = axum::Router::new().fallback(answer).with_state(Arc::new(self.proxy));
        axum::serve(self.listener, routes).await
    }
}

pub async fn serve(asked: &Dashboard, console: Console) -> Result<ExitStatus, Failure> {
    let listening = listen(asked).await?;
    let stop = signals::stop_requested()?;
    let url = &listening.url;
    if let Some(greeting) = &asked.greeting {
        console.data(&format!("{greeting} {url}\n"))?;
    } else {
        console.data(&format!("{url}\n"))?;
        console.note("this address gives your rights to anyone who knows it, until you press Ctrl-C");
    }
    // The browser opens a temporary file, which is deleted when `_page` is dropped.
    let _page = (!asked.no_open && std::io::stdout().is_terminal()).then(|| open_browser(url));
    stop.run_until_cancelled(listening.serve()).await.transpose()?;
    Ok(ExitStatus::Done)
}

pub async fn listen(asked: &Dashboard) -> Result<Listening, Failure> {
    let members = request(&asked.reach, async |mut client| client.status().await)
        .await?
        .members;
    let (mut endpoints, socket, security) = resolve_destination(&asked.reach)?;
    // The members are tried first, because a controller that the operator has named may have been removed, or not be a
    // member yet.
    let is_member = |at: &Endpoint| members.iter().any(|member| member.admin.contains(&at.to_string()));
    endpoints.sort_by_key(|at| !is_member(at));
    let listener = TcpListener::bind((asked.listen, asked.port)).await;
    let listener = listener.map_err(|why| Failure::from(why).doing(format!("cannot listen on port {}", asked.port)))?;
    let mut host = listener.local_addr()?;
    if host.ip().is_unspecified() {
        host.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    let proxy = Proxy {
        listen: listener.local_addr()?,
        secret: format!("{:032x}", rand::random::<u128>()),
        endpoints,
        socket,
        security,
    };
    let url = format!("http://{host}/{}/", proxy.secret);
    Ok(Listening { url, listener, proxy })
}

/// Opens the URL through a private file, because all users can see the arguments of a process.
fn open_browser(url: &str) -> std::io::Result<tempfile::NamedTempFile> {
    let mut page = tempfile::Builder::new()
        .prefix("pilothouse")
        .suffix(".html")
        .tempfile()?;
    writeln!(page, "<meta http-equiv=refresh content=\"0;url={url}\">")?;
    let mut opener = Command::new("xdg-open");
    opener
        .arg(page.path())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    opener.spawn().map(|_| page)
}

async fn answer(State(proxy): State<Arc<Proxy>>, mut request: Request) -> Response {
    let Some(path) = proxy.admit(&request) else {
        return (
            StatusCode::FORBIDDEN,
            "open the address that `pilothouse dashboard` has printed; with Compose, `logs dashboard` shows it\n",
        )
            .into_response();
    };
    *request.uri_mut() = path;
    let answered = tokio::time::timeout(ANSWER_WITHIN, proxy.pass_on(request)).await;
    let mut response = match answered.unwrap_or_else(|_| Err("no response".to_owned())) {
        Ok(response) => response,
        Err(why) => (
            StatusCode::BAD_GATEWAY,
            format!("no controller serves the dashboard: {why}\n"),
        )
            .into_response(),
    };
    let policy = HeaderValue::from_static("same-origin");
    response.headers_mut().insert(header::REFERRER_POLICY, policy);
    response
}

/// Whether a `Host` header names the listening address. No DNS name is admitted, because its owner could point it at
/// this host. Browsers leave out port 80.
fn is_own_host(host: &str, listen: SocketAddr) -> bool {
    let asked = host.parse::<SocketAddr>().or_else(|_| format!("{host}:80").parse());
    asked
        .is_ok_and(|asked| asked.port() == listen.port() && (asked.ip() == listen.ip() || listen.ip().is_unspecified()))
}

impl Proxy {
    /// Returns the path behind the secret; `None` if the secret is wrong, or the `Host` header does not name this
    /// listener. The request keeps its headers, so the controller can compare `Origin` with `Host`.
    fn admit(&self, request: &Request) -> Option<Uri> {
        let (secret, path) = request.uri().path_and_query()?.as_str().get(1..)?.split_once('/')?;
        let is_own = is_own_host(request.headers().get(header::HOST)?.to_str().ok()?, self.listen);
        // Hashes are compared, so that the time reveals nothing about the secret.
        if !is_own || Sha256::digest(secret) != Sha256::digest(&self.secret) {
            return None;
        }
        format!("/{path}").parse().ok()
    }

    async fn pass_on(&self, request: Request) -> Result<Response, String> {
        let stream = TokioIo::new(self.connect().await?);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream)
            .await
            .map_err(|why| why.to_string())?;
        tokio::spawn(connection);
        let response = sender.send_request(request).await.map_err(|why| why.to_string())?;
        Ok(response.into_response())
    }

    async fn connect(&self) -> Result<Box<dyn ByteStream>, String> {
        if let Some(socket) = &self.socket {
            return Ok(Box::new(
                UnixStream::connect(socket).await.map_err(|why| why.to_string())?,
            ));
        }
        let attempts: Vec<_> = self.endpoints.iter().map(|at| self.security.dial_pages(at)).collect();
        match stagger::first(futures::stream::iter(attempts), CONTROLLERS).await {
            Ok((dialed, _)) => Ok(Box::new(dialed.stream)),
            Err(tried) => Err(format!("{}; it needs version 0.6", crate::output::text::listed(&tried))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admits_the_addresses_that_it_listens_on_and_no_name() {
        for (host, listen, expected) in [
            ("127.0.0.1", "127.0.0.1:80", true),
            ("[::1]", "[::1]:80", true),
            ("10.0.0.1:81", "0.0.0.0:81", true),
            ("10.0.0.1:81", "127.0.0.1:81", false),
            ("127.0.0.1", "127.0.0.1:81", false),
            ("other.example:81", "0.0.0.0:81", false),
        ] {
            assert_eq!(
                is_own_host(host, listen.parse().unwrap()),
                expected,
                "{host} at {listen}"
            );
        }
    }
}
