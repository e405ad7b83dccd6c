//! Finds the controllers that an operator's command should ask, and connects to one of them. Their addresses come from
//! `--endpoint` or `PILOTHOUSE_ENDPOINT`, from a file, or else the command uses the local admin socket.
//!
//! `Reach` holds the flags with which the operator says how to reach the cluster. Without `--config`, the file is the
//! one that `with_usual_file` finds.

use std::future::Future;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::config_layers::{Layers, LoadError, PathBase, RawConfig, load};
use super::flags::{ADMIN_SOCKET, Reach};
use super::host::homes;
use super::output::console::Console;
use super::output::exit::ExitStatus;
use super::output::failure::Failure;
use super::output::progress::Progress;
use super::settings::operator_home;
use pilothouse_controller::config::ControllerFile;
use pilothouse_domain::endpoint::{Endpoint, Scheme};
use pilothouse_domain::principal::RoleKind;
use pilothouse_ops::config::Problems;
use pilothouse_proto::admin::InspectRequest;
use pilothouse_rpc::client::{AdminClient, ClientError};
use pilothouse_tls::{Expiry, Security, TlsConfig, TlsFile};

/// Default timeout of a request.
pub const ANSWER_MAX: Duration = Duration::from_secs(15);
/// Default timeout of a change without `--wait`.
pub const CHANGE_MAX: Duration = Duration::from_secs(60);
/// Default timeout of a change with `--wait`. A learner may need long to catch up; controllers end the wait if there is
/// no progress.
pub const WAIT_MAX: Duration = Duration::from_secs(24 * 3_600);

/// How long a command right after the start of a cluster waits for the first election.
const FORMS_WITHIN: Duration = Duration::from_secs(7);
/// How long such a command waits for a controller to open its ports.
const LISTENS_WITHIN: Duration = Duration::from_secs(1);
const FORMING_CHECKED_EVERY: Duration = Duration::from_millis(100);

const RENEW_OWN: &str = "`pilothouse pki rotate` or `pki renew` renews it, on the host of the CA";
pub const REBUILD: &str =
    "`pilothouse pki operator NAME --endpoint https://HOST:7003` writes your certificate and settings beside the CA";
/// A terminal shows that a command waits once it takes longer than this.
const QUIET_FOR: Duration = Duration::from_secs(1);
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";
/// Pause between two requests of `--watch` and `--wait`.
pub const REPEAT_EVERY: Duration = Duration::from_secs(1);

/// A client configuration for operators.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct OperatorFile {
    /// Admin ports of controllers, as `https://HOST:PORT`.
    endpoints: Vec<String>,
    /// The certificate of an admin, or `insecure`.
    tls: TlsFile,
}

impl RawConfig for OperatorFile {
    const PATH_BASE: PathBase = PathBase::File;

    fn defaults() -> Self {
        Self::default()
    }
}

/// Where a command connects to, and with which certificate.
#[derive(Debug, Default, PartialEq, Eq)]
struct Destination {
    endpoints: Vec<Endpoint>,
    socket: Option<PathBuf>,
    tls: Option<TlsConfig>,
}

/// Connects to the first controller that responds. The first call in a process waits a moment for a cluster that is
/// starting. It also warns, once, if the operator's certificate has expired or will soon.
pub async fn connect(reach: &Reach) -> Result<AdminClient, Failure> {
    static WARNED: Once = Once::new();
    static HAS_WAITED: AtomicBool = AtomicBool::new(false);
    let (endpoints, socket, security) = resolve_destination(reach)?;
    if let Some(warning) = own_expiry(&security) {
        WARNED.call_once(|| Console::detect().note(&format!("warning: {warning}\nhint: {RENEW_OWN}")));
    }
    let dial = || AdminClient::connect(&endpoints, socket.clone(), security.clone());
    if HAS_WAITED.swap(true, Relaxed) {
        return Ok(bind_to_saved_cluster(dial().await?, reach).await);
    }
    // If the addresses come from a file that `with_usual_file` has found, the controllers were usually prepared by
    // `cluster init`. They then need longer to listen, because they first unpack their files.
    let is_prepared = reach.endpoints.is_empty() && with_usual_file(reach).config != reach.config;
    let began = Instant::now();
    let patience = FORMS_WITHIN.min(reach.deadline_or(ANSWER_MAX) / 2);
    let listens_within = if is_prepared {
        patience
    } else {
        patience.min(LISTENS_WITHIN)
    };
    loop {
        let dialed = dial().await;
        let should_wait = match &dialed {
            Ok(client) => began.elapsed() < patience && is_forming(client.clone()).await,
            Err(why) => began.elapsed() < listens_within && matches!(why, ClientError::Unreachable { .. }),
        };
        if !should_wait {
            return Ok(bind_to_saved_cluster(dialed?, reach).await);
        }
        tokio::time::sleep(FORMING_CHECKED_EVERY).await;
    }
}

/// Makes a client skip the controllers of other clusters, if its endpoints come from a `client.toml` whose cluster is
/// known. If that cluster is not known yet, this may ask for its id, and save it beside the file.
pub async fn bind_to_saved_cluster(client: AdminClient, reach: &Reach) -> AdminClient {
    match with_usual_file(reach).config {
        Some(file) if file.ends_with(homes::CLIENT) && reach.endpoints.is_empty() => {
            operator_home::bind(client, &file).await
        }
        _ => client,
    }
}

/// Whether the controllers wait for their first election.
async fn is_forming(mut client: AdminClient) -> bool {
    tokio::time::timeout(LISTENS_WITHIN, has_no_list_yet(&mut client)).await == Ok(true)
}

/// Whether a controller has applied nothing, and knows of no controller list. It is false if a request fails.
async fn has_no_list_yet(client: &mut AdminClient) -> bool {
    let Ok(own) = client.inspect(InspectRequest::default()).await else {
        return false;
    };
    if !own.list.is_empty() || own.applied_index != 0 {
        return false;
    }
    client.status().await.is_ok_and(|status| status.list_index == 0)
}

/// A warning if the certificate that the command presents has expired, or will soon.
fn own_expiry(security: &Security) -> Option<String> {
    let store = security.store()?;
    let (_, validity) = *store.current().validities().first()?;
    let path = store.files().certificate.display();
    match validity.expiry(store.clock_s()) {
        Expiry::Far => None,
        Expiry::Expired => Some(format!("your certificate {path} has expired")),
        within => Some(format!("your certificate {path} expires {within}")),
    }
}

/// The endpoints, the admin socket and the credentials for a command, from its flags or from the defaults. It loads the
/// certificate files, and makes no connection.
pub fn resolve_destination(reach: &Reach) -> Result<(Vec<Endpoint>, Option<PathBuf>, Security), Failure> {
    let Destination { endpoints, socket, tls } = find_destination(&with_usual_file(reach), Path::new(ADMIN_SOCKET))?;
    let security = match tls {
        Some(tls) => tls.open().map_err(|why| Failure::new(why.to_string()))?,
        None if !endpoints.is_empty() => {
            return Err(Failure::new("no certificate to show to the controllers").hint(
                "give one with --tls-dir DIR (created by `pilothouse pki issue … admin NAME`) or --config FILE, or use \
                 --insecure for a controller on this host",
            ));
        }
        None if socket.is_none() && homes::authority().is_dir() => {
            return Err(Failure::new("no controller is given, and this host has only the CA").hint(REBUILD));
        }
        // Only the socket is left, which needs no certificate.
        None => Security::default(),
    };
    Ok((endpoints, socket, security))
}

/// Connects, and makes requests within the usual deadline.
pub async fn request<T>(
    reach: &Reach,
    ask: impl AsyncFnOnce(AdminClient) -> Result<T, ClientError>,
) -> Result<T, Failure> {
    within(
        reach.deadline_or(ANSWER_MAX),
        Box::pin(async { Ok(ask(connect(reach).await?).await?) }),
    )
    .await
}

/// Runs a command once, or with `--watch` until stdout is closed. A failure is then shown, and does not end it.
pub async fn repeat(
    watch: bool,
    console: Console,
    show: impl AsyncFn() -> Result<ExitStatus, Failure>,
) -> Result<ExitStatus, Failure> {
    if !watch {
        return show().await;
    }
    while console.more_data(if console.style().colour { CLEAR_SCREEN } else { "" })? {
        match show().await {
            Err(failure) if console.has_failed() => return Err(failure),
            Err(failure) => console.note(failure.rendered(str::to_owned).trim_end()),
            Ok(_) => {}
        }
        tokio::time::sleep(REPEAT_EVERY).await;
    }
    Ok(ExitStatus::Done)
}

/// The admin endpoints that the operator has named, with flags or in a file.
pub fn endpoints(reach: &Reach) -> Result<Vec<Endpoint>, Failure> {
    Ok(find_destination(&with_usual_file(reach), Path::new(ADMIN_SOCKET))?.endpoints)
}

/// Whether neither the flags nor this host's files and daemons lead to a controller or to the CA of a cluster.
pub fn knows_no_controller(reach: &Reach) -> bool {
    let destination = find_destination(&with_usual_file(reach), Path::new(ADMIN_SOCKET));
    let has_other_roles = homes::config(homes::CONTROLLER).is_some() || homes::authority().is_dir();
    destination.is_ok_and(|found| found == Destination::default()) && !has_other_roles
}

/// Waits for `asking`, and fails after the deadline. A terminal shows that the command waits if it takes long.
pub async fn within<T>(deadline: Duration, asking: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let mut asking = std::pin::pin!(tokio::time::timeout(deadline, asking));
    let outcome = match tokio::time::timeout(QUIET_FOR, &mut asking).await {
        Ok(outcome) => outcome,
        Err(_) => {
            let _progress = Progress::begin(Console::detect(), "waiting for the cluster …");
            asking.await
        }
    };
    outcome.unwrap_or_else(|_| {
        Err(Failure::new(format!("no result within {} s", deadline.as_secs()))
            .hint("extend the time with --timeout; check `pilothouse cluster status` before you repeat a change"))
    })
}

/// Fills in a missing `--config`, unless `--insecure` is given. The default is the `client.toml` of `cluster init`. If
/// neither that file nor the package's admin socket exists, it is the configuration of this host's controller, if any.
pub(super) fn with_usual_file(reach: &Reach) -> Reach {
    let mut config = reach.config.clone();
    if config.is_none() && !reach.insecure {
        config = homes::client();
        if config.is_none() && !Path::new(ADMIN_SOCKET).exists() {
            config = homes::written_config(homes::CONTROLLER);
        }
    }
    Reach {
        config,
        ..reach.clone()
    }
}

/// Reads the file of `--config`, and lays the other flags over it. Without a file, the default is `socket`.
fn find_destination(reach: &Reach, socket: &Path) -> Result<Destination, Failure> {
    let mut found = match &reach.config {
        Some(path) => from_file(path)?,
        None => Destination {
            socket: socket.exists().then(|| socket.to_owned()),
            ..Destination::default()
        },
    };
    if !reach.endpoints.is_empty() {
        found.endpoints.clone_from(&reach.endpoints);
        found.socket = None;
    }
    if reach.insecure {
        found.tls = Some(TlsConfig::Insecure { off_loopback: false });
    } else if let Some(dir) = &reach.tls_dir {
        found.tls = tls_in(dir)?;
    }
    let tls_endpoint = found.endpoints.iter().find(|endpoint| endpoint.scheme() == Scheme::Tls);
    if let Some(endpoint) = tls_endpoint
        && matches!(found.tls, Some(TlsConfig::Insecure { .. }))
    {
        return Err(
            Failure::usage(format!("{endpoint} uses TLS, which --insecure turns off"))
                .hint("replace --insecure (PILOTHOUSE_INSECURE, tls.insecure) by --tls-dir, or use http://"),
        );
    }
    if let Some(path) = &reach.config
        && found.endpoints.is_empty()
        && found.socket.is_none()
    {
        return Err(Failure::new(format!("{} names no endpoint", path.display()))
            .hint("add endpoints = [\"https://HOST:PORT\"] with the admin ports of the controllers"));
    }
    Ok(found)
}

/// The TLS settings for a directory with an operator's certificate.
pub fn tls_in(dir: &Path) -> Result<Option<TlsConfig>, Failure> {
    resolve_tls(TlsFile {
        dir: Some(dir.to_owned()),
        ..TlsFile::default()
    })
}

fn resolve_tls(file: TlsFile) -> Result<Option<TlsConfig>, Failure> {
    if file == TlsFile::default() {
        return Ok(None);
    }
    let mut problems = Problems::default();
    match file.resolve(RoleKind::Admin, &mut problems) {
        Some(tls) => Ok(Some(tls)),
        None => Err(Failure::new(problems.into_invalid().to_string())),
    }
}

/// The TLS settings in the configuration of an operator or a controller.
pub(crate) fn tls_of(path: &Path) -> Result<Option<TlsConfig>, Failure> {
    Ok(from_file(path)?.tls)
}

/// The endpoints and the TLS settings in a client configuration. The configuration of a controller is refused.
pub fn operator_settings(path: &Path) -> Result<(Vec<Endpoint>, Option<TlsConfig>), Failure> {
    load::<OperatorFile>(&only_file(path))?;
    let found = from_file(path)?;
    Ok((found.endpoints, found.tls))
}

fn only_file(path: &Path) -> Layers {
    Layers {
        file: Some(path.to_owned()),
        ..Layers::default()
    }
}

/// Reads a client configuration, or else the configuration of a controller.
fn from_file(path: &Path) -> Result<Destination, Failure> {
    let layers = only_file(path);
    match load::<OperatorFile>(&layers) {
        Ok(file) => {
            let parsed = file.written.endpoints.iter().map(|text| {
                text.parse()
                    .map_err(|why| Failure::new(format!("{}: endpoints: {text:?} {why}", path.display())))
            });
            let endpoints: Vec<_> = parsed.collect::<Result<_, _>>()?;
            let mut tls = file.written.tls;
            tls.dir = tls.dir.map(|dir| operator_home::tls_after_a_move(path, dir));
            Ok(Destination {
                endpoints,
                socket: None,
                tls: resolve_tls(tls)?,
            })
        }
        // A key that a client configuration lacks is taken as the sign of a controller's configuration.
        Err(LoadError::UnknownKey { .. }) => from_controller(&load::<ControllerFile>(&layers)?.written, path),
        Err(other) => Err(other.into()),
    }
}

/// How to reach the controller with this configuration from its own host.
fn from_controller(file: &ControllerFile, path: &Path) -> Result<Destination, Failure> {
    let listen = file.listen.admin.as_deref().unwrap_or_default();
    let address: SocketAddr = listen.parse().map_err(|_| {
        Failure::new(format!(
            "{}: listen.admin: {listen:?} is not ADDRESS:PORT",
            path.display()
        ))
    })?;
    let ip = match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(ip) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
        ip => ip,
    };
    let mut problems = Problems::default();
    let tls = file.tls.clone().resolve(&mut problems);
    if tls.is_none() {
        return Err(Failure::new(problems.into_invalid().to_string()));
    }
    let scheme = tls.as_ref().map_or(Scheme::Tls, TlsConfig::scheme).as_str();
    let endpoint = format!("{scheme}://{}", SocketAddr::new(ip, address.port()));
    let endpoint = endpoint
        .parse()
        .map_err(|why| Failure::new(format!("{}: listen.admin: {why}", path.display())))?;
    let socket = file.admin_socket.clone().filter(|socket| socket.exists());
    Ok(Destination {
        endpoints: vec![endpoint],
        socket,
        tls,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flags::{Output, OutputFlag};

    fn reach(endpoints: &[&str], config: Option<PathBuf>) -> Reach {
        let endpoints = endpoints.iter().map(|text| text.parse().unwrap()).collect();
        Reach {
            endpoints,
            config,
            tls_dir: None,
            insecure: false,
            timeout: None,
            output: OutputFlag {
                output: Output::Table,
                wide: false,
                junit: false,
            },
        }
    }

    fn shown(found: Result<Destination, Failure>) -> String {
        match found {
            Ok(found) => {
                let endpoints: Vec<_> = found.endpoints.iter().map(Endpoint::to_string).collect();
                format!("{} {:?}", endpoints.join(" "), found.socket)
            }
            Err(failure) => failure.rendered(str::to_owned),
        }
    }

    #[test]
    fn flags_override_the_file_and_the_file_overrides_the_socket() {
        let folder = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            let path = folder.path().join(name);
            std::fs::write(&path, text).unwrap();
            path
        };
        let socket = file("admin.sock", "");
        let operator = file("operator.toml", "endpoints = [\"http://a:1\", \"http://b:2\"]\n");
        let controller = file(
            "controller.toml",
            "name = \"c\"\n[listen]\nadmin = \"0.0.0.0:7003\"\n[tls]\ninsecure = true\n",
        );
        let find = |endpoints: &[&str], config: Option<&PathBuf>| {
            shown(find_destination(&reach(endpoints, config.cloned()), &socket))
        };

        assert_eq!(find(&["http://x:9"], Some(&operator)), "http://x:9 None");
        assert_eq!(find(&[], Some(&operator)), "http://a:1 http://b:2 None");
        assert_eq!(find(&[], Some(&controller)), "http://127.0.0.1:7003 None");
        assert_eq!(find(&[], None), format!(" Some({socket:?})"));

        assert!(find(&[], Some(&file("empty.toml", ""))).contains("names no endpoint"));
        assert!(find(&[], Some(&file("typo.toml", "endpoint = [\"http://a:1\"]"))).contains("unknown key"));
        assert!(find(&[], Some(&file("bad.toml", "endpoints = [\"a:1\"]"))).contains("\"a:1\""));
    }
}
