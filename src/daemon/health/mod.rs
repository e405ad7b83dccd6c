//! `health`: requests `/readyz` or `/livez` of a daemon, at the HTTP address in its configuration.
//!
//! `status`, `check`, `debug bundle` and `router check` read a router's HTTP API through this module too.

pub mod arguments;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use self::arguments::HealthArguments;
use pilothouse_console::config_layers::{Layers, load, variables};
use pilothouse_console::host::homes::{self, OtherDaemon};
use pilothouse_console::host::host_daemons;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::settings::configured::{layered, validated};
use pilothouse_controller::config::ControllerFile;
use pilothouse_domain::endpoint::{Endpoint, Scheme};
use pilothouse_ops::http::{ByteStream, client};
use pilothouse_router::config::{HttpListen, RouterFile};
use pilothouse_router::connect_to_socket;
use pilothouse_tls::TlsConfig;
use pilothouse_tls::connections::webhook_tls;

const READINESS: &str = "/readyz";
const LIVENESS: &str = "/livez";
const METRICS: &str = "/metrics";
/// Status of a passed check.
const YES: u16 = 200;
/// Status of a failed check; the body has one line for each part.
const NO: u16 = 503;
/// Host header of requests over a Unix socket, where it has no meaning.
const LOCAL: &str = "localhost";
/// Longest wait of `router check` for a router on this host.
const FAILURES_WITHIN: Duration = Duration::from_secs(1);

/// The HTTP listener of a daemon.
#[derive(Debug, Clone, PartialEq, Eq)]
enum HttpListener {
    /// A controller's port on this host. The CA files in its own configuration verify its certificate.
    Controller { at: Endpoint, tls: TlsConfig },
    /// A router's port on this host.
    Router { at: Endpoint },
    /// A router's socket on this host.
    Socket(PathBuf),
    /// The address from `--url`; the certificate must name its host.
    Url { at: Endpoint, ca: Option<PathBuf> },
}

impl HttpListener {
    fn name(&self) -> String {
        match self {
            Self::Controller { at, .. } | Self::Router { at } | Self::Url { at, .. } => at.to_string(),
            Self::Socket(path) => format!("unix:{}", path.display()),
        }
    }

    /// Connects for a request of `path`. For `/livez`, the certificate of a configured controller is not verified.
    async fn connect(&self, path: &str) -> Result<Box<dyn ByteStream>, Failure> {
        let unreachable = |why: io::Error| {
            Failure::new(why)
                .doing(format!("{} does not respond", self.name()))
                .hint("check that the daemon runs, its log, and the address in its configuration (listen.http or http)")
        };
        Ok(match self {
            Self::Controller { at, tls } => {
                let security = tls.open().map_err(Failure::of)?;
                // An expired certificate does not make a daemon dead, and a restart would not help.
                let dialed = match path {
                    LIVENESS => security.dial_http_unverified(at).await,
                    _ => security.dial_http(at).await,
                };
                Box::new(dialed.map_err(|why| unreachable(why.into()))?.stream)
            }
            Self::Router { at } => Box::new(webhook_tls::dial(at, None).await.map_err(unreachable)?),
            Self::Socket(path) => Box::new(connect_to_socket(path).await.map_err(unreachable)?),
            Self::Url { at, ca } => Box::new(webhook_tls::dial(at, ca.clone()).await.map_err(unreachable)?),
        })
    }

    fn host(&self) -> String {
        match self {
            Self::Controller { at, .. } | Self::Router { at } | Self::Url { at, .. } => at.authority(),
            Self::Socket(_) => LOCAL.to_owned(),
        }
    }
}

/// Runs `health`. Without `--config` or `--url`, it asks this host's controller, or else its router.
pub async fn of_host(mut asked: HealthArguments, console: Console) -> Result<ExitStatus, Failure> {
    if asked.config.is_none() && asked.url.is_none() {
        asked.config = homes::any_config();
        if let Some(other) = OtherDaemon::besides(asked.config.as_deref()) {
            console.note(&other.note("health"));
        }
    }
    ask(&asked, console).await
}

async fn ask(asked: &HealthArguments, console: Console) -> Result<ExitStatus, Failure> {
    let listener = listener_of(asked)?;
    let path = if asked.alive { LIVENESS } else { READINESS };
    let deadline = Duration::from_secs(u64::from(asked.timeout.get()));
    let (status, body) = tokio::time::timeout(deadline, probe(&listener, path))
        .await
        .unwrap_or_else(|_| {
            Err(Failure::new(format!(
                "{} did not respond within {} s",
                listener.name(),
                deadline.as_secs()
            ))
            .hint("check the daemon's log; --timeout extends the time"))
        })?;
    judge(&listener.name(), path, status, &body)?;
    console.data(&body)?;
    Ok(ExitStatus::Done)
}

/// Whether variables alone configure a router, as in its container.
pub fn has_router_variables() -> bool {
    pilothouse_console::settings::configured::configured::<RouterFile>(None, Vec::new()).is_ok()
}

/// A response of the HTTP API of the router with this configuration.
pub async fn router_api(config: Option<&Path>, path: &str) -> Result<serde_json::Value, Failure> {
    let (status, body) = probe(&configured_listener(config)?, path).await?;
    let unknown = |_| {
        Failure::new(format!("the router responded to {path} with status {status}"))
            .hint("restart it with this version")
    };
    serde_json::from_str(&body).map_err(unknown)
}

/// The metrics of the router with this configuration.
pub async fn router_metrics(config: Option<&Path>) -> Result<String, Failure> {
    let listener = configured_listener(config)?;
    let (status, body) = probe(&listener, METRICS).await?;
    judge(&listener.name(), METRICS, status, &body)?;
    Ok(body)
}

/// The latest error of each controller address that a running router could not use. Returns `None` if the router does
/// not respond, and also if it has a session with a controller, because the errors may then be old.
pub(crate) async fn router_failures(http: &HttpListen) -> Option<BTreeMap<String, String>> {
    let listener = match http {
        HttpListen::Tcp(address) => HttpListener::Router {
            at: format!("http://{address}").parse().ok()?,
        },
        HttpListen::Unix(path) => HttpListener::Socket(path.clone()),
    };
    let (_, body) = tokio::time::timeout(FAILURES_WITHIN, probe(&listener, "/api/v1/status"))
        .await
        .ok()?
        .ok()?;
    let mut status: serde_json::Value = serde_json::from_str(&body).ok()?;
    if status
        .get("sessions")?
        .as_array()?
        .iter()
        .any(|session| session["state"] != "connecting")
    {
        return None;
    }
    serde_json::from_value(status.get_mut("failures")?.take()).ok()
}

async fn probe(listener: &HttpListener, path: &str) -> Result<(u16, String), Failure> {
    let stream = listener.connect(path).await?;
    let answer = client::get(stream, &listener.host(), path).await;
    answer.map_err(|why| {
        Failure::from(why)
            .doing(format!("{} sent no valid response", listener.name()))
            .hint("check the daemon's log")
    })
}

fn judge(name: &str, path: &str, status: u16, body: &str) -> Result<(), Failure> {
    match status {
        YES => Ok(()),
        NO if path == LIVENESS => Err(Failure::new(format!("{name} is not alive\n{}", body.trim_end()))
            .hint("its log may show where it hangs; restart it")),
        NO => Err(Failure::new(format!("{name} is not ready\n{}", body.trim_end()))
            .hint("each failed check shows its reason; a controller that just started becomes ready within seconds")),
        other => Err(Failure::new(format!("{name} responded to {path} with status {other}"))
            .hint("check that this is the HTTP port of a controller (listen.http) or router (http)")),
    }
}

fn listener_of(asked: &HealthArguments) -> Result<HttpListener, Failure> {
    let Some(at) = asked.url.clone() else {
        return configured_listener(asked.config.as_deref());
    };
    match (at.scheme(), &asked.ca) {
        (Scheme::Tls, None) => Err(Failure::usage(format!("no CA certificate is given to verify {at}"))
            .hint("give --ca FILE, as in --ca ca-controllers.pem, or --config FILE instead of --url")),
        (Scheme::Plain, Some(_)) => {
            Err(Failure::usage(format!("--ca has no effect on {at}, which does not use TLS")).hint("leave out --ca"))
        }
        _ => Ok(HttpListener::Url {
            at,
            ca: asked.ca.clone(),
        }),
    }
}

/// Finds the HTTP listener in a configuration, which is read as a controller's or else as a router's.
fn configured_listener(file: Option<&Path>) -> Result<HttpListener, Failure> {
    let environment = variables()?;
    if file.is_none() && environment.is_empty() {
        return Err(Failure::usage("no daemon is given").hint(
            "give the configuration of the daemon with --config FILE, or its address with --url; in its container, the \
             PILOTHOUSE_… variables are enough",
        ).or_advice(host_daemons::without_settings(&[homes::CONTROLLER, homes::ROUTER])));
    }
    let layers = Layers {
        file: file.map(Path::to_owned),
        environment,
        ..Layers::default()
    };
    let no_controller = match load::<ControllerFile>(&layers) {
        Ok(loaded) => {
            let config = validated(loaded)?;
            return Ok(HttpListener::Controller {
                at: local_endpoint(config.tls.scheme(), config.listen.http)?,
                tls: config.tls,
            });
        }
        Err(why) => why,
    };
    match layered::<RouterFile>(layers.file, Vec::new()) {
        Ok(loaded) => match validated(loaded)?.http {
            Some(HttpListen::Tcp(address)) => Ok(HttpListener::Router {
                at: local_endpoint(Scheme::Plain, address)?,
            }),
            Some(HttpListen::Unix(path)) => Ok(HttpListener::Socket(path)),
            None => Err(Failure::new("this router has no HTTP listener")
                .hint("set http = \"127.0.0.1:7080\" in its configuration, and restart it")),
        },
        Err(failure) => {
            let no_router = failure.summary();
            let hint = "`pilothouse controller check` and `pilothouse router check` show the details".to_owned();
            Err(Failure::new(format!(
                "the configuration is valid neither for a controller ({no_controller}) nor for a router ({no_router})"
            ))
            .hint(hint))
        }
    }
}

/// The address for connecting to a listener from this host.
fn local_endpoint(scheme: Scheme, listen: SocketAddr) -> Result<Endpoint, Failure> {
    let ip = match listen.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(ip) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
        ip => ip,
    };
    let address = SocketAddr::new(ip, listen.port());
    format!("{}://{address}", scheme.as_str()).parse().map_err(|why| {
        Failure::new(format!("cannot connect to {address}: it {why}")).hint("give the actual port with --url")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(place: Result<HttpListener, Failure>) -> String {
        place.map_or_else(|failure| failure.rendered(str::to_owned), |place| place.name())
    }

    #[test]
    fn finds_the_daemon_in_its_own_configuration() {
        let folder = tempfile::tempdir().unwrap();
        let find = |text: &str| {
            let path = folder.path().join("daemon.toml");
            std::fs::write(&path, text).unwrap();
            shown(configured_listener(Some(&path)))
        };
        let controller = "name = \"c\"\ndata_dir = \"/d\"\njoin = true\n";
        let tls = "[tls]\ndir = \"/t\"\n";
        assert_eq!(find(&format!("{controller}{tls}")), "https://127.0.0.1:7004");
        assert_eq!(
            find(&format!("{controller}[listen]\nhttp = \"0.0.0.0:9\"\n{tls}")),
            "https://127.0.0.1:9"
        );
        assert_eq!(
            find(&format!("{controller}[listen]\nhttp = \"[::]:9\"\n{tls}")),
            "https://[::1]:9"
        );
        assert!(find(&format!("{controller}[listen]\nhttp = \"127.0.0.1:0\"\n{tls}")).contains("--url"));

        let router = "id = \"edge-1\"\ndata_dir = \"/d\"\nseeds = [\"https://a:1\"]\n";
        assert_eq!(
            find(&format!("{router}http = \"127.0.0.1:8\"\n{tls}")),
            "http://127.0.0.1:8"
        );
        assert_eq!(find(&format!("{router}http = \"unix:/run/r\"\n{tls}")), "unix:/run/r");
        assert!(find(&format!("{router}{tls}")).contains("has no HTTP listener"));
        assert!(find("nonsense = 1").contains("valid neither for a controller"));
    }

    #[test]
    fn https_url_requires_a_ca_and_http_url_rejects_one() {
        let find = |url: &str, ca: Option<&str>| {
            let timeout = std::num::NonZeroU32::MIN;
            shown(listener_of(&HealthArguments {
                config: None,
                url: Some(url.parse().unwrap()),
                ca: ca.map(Into::into),
                alive: false,
                timeout,
            }))
        };
        assert_eq!(find("http://a:1", None), "http://a:1");
        assert_eq!(find("https://a:1", Some("ca.pem")), "https://a:1");
        assert!(find("https://a:1", None).contains("--ca"));
        assert!(find("http://a:1", Some("ca.pem")).contains("leave out --ca"));
    }

    #[test]
    fn only_status_200_passes_and_failed_checks_are_printed() {
        assert!(judge("a", READINESS, 200, "ready\n").is_ok());
        assert!(judge("a", LIVENESS, 200, "").is_ok());
        let failure = judge("a", LIVENESS, 503, "[-] progress\n")
            .unwrap_err()
            .rendered(str::to_owned);
        assert!(failure.contains("a is not alive\n[-] progress\nhint: "), "{failure}");
        let failure = judge("http://a:1", READINESS, 503, "[-] list failed: none\n")
            .unwrap_err()
            .rendered(str::to_owned);
        assert!(
            failure.contains("http://a:1 is not ready\n[-] list failed: none\nhint: "),
            "{failure}"
        );
        assert!(judge("a", READINESS, 404, "").is_err());
    }
}
