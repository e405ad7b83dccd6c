//! The daemon's side: takes SIGHUP and requests one at a time, reads the configuration, and passes the change on.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::Serialize;
use serde_json::Value;
use tokio::net::UnixListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot};
use tokio::task::block_in_place;
use tokio_util::sync::CancellationToken;

use super::socket::{self, Reply};
use super::{RELOAD, UPGRADE, shared_file, supervisor};
use crate::daemon::fleet_file;
use crate::shell::config_layers::{FlagValue, hidden_keys};
use crate::shell::configured::{Daemon, layered, validated};
use crate::shell::homes;
use crate::shell::output::failure::Failure;
use crate::shell::process::logging;
use pilothouse_ops::change::{Change, Changed, Changes, Outcome};
use pilothouse_ops::service_manager::ServiceManager;
use pilothouse_ops::{log_filter, log_queue};

/// The hidden flag of a successor.
const TAKE_OVER: &str = "--take-over";
/// Pause after a failed accept, for example without a free descriptor.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A daemon whose configuration can change while it runs.
pub(crate) trait Reloadable: Daemon<Config: Send + 'static> + Serialize + Send + 'static {
    fn log_level(config: &Self::Config) -> &str;

    /// Fails if a file or a port that the configuration names is unusable.
    async fn try_out(config: &Self::Config) -> Result<(), Failure>;

    /// `key` is as in `raft.heartbeat_ms`.
    fn needs_restart(key: &str) -> bool;
}

/// Where a daemon's configuration comes from.
pub(crate) struct Sources {
    pub(crate) file: Option<PathBuf>,
    pub(crate) flags: Vec<FlagValue>,
    pub(crate) exits_with_parent: bool,
    /// The identity in a router's certificate, by which `router enroll` notices it.
    pub(crate) identity: String,
}

impl Sources {
    /// Returns the configuration as written, and as validated.
    pub(crate) fn read<T: Reloadable>(&self) -> Result<(Value, T::Config), Failure> {
        let loaded = layered::<T>(self.file.clone(), self.flags.clone())?;
        let written = serde_json::to_value(&loaded.written).map_err(Failure::of)?;
        Ok((written, validated(loaded)?))
    }
}

/// What a reload has read.
struct Reading<T: Reloadable> {
    written: Value,
    files: Vec<PathBuf>,
    /// A warning for each key that has no effect.
    hidden: Vec<String>,
    config: T::Config,
}

struct Listening<T: Reloadable> {
    sources: Sources,
    /// The configuration as it was written at the start.
    first: Value,
    /// The configuration as it was written at the last reload.
    latest: Value,
    daemon: mpsc::Sender<(Change<T::Config>, oneshot::Sender<Outcome>)>,
}

/// Starts to take requests. After an upgrade, it ends the process.
pub(crate) fn start<T: Reloadable>(
    sources: Sources,
    first: Value,
    stop: CancellationToken,
) -> std::io::Result<Changes<T::Config>> {
    let mut hangup = signal(SignalKind::hangup())?;
    let listener = socket::listen(T::ROLE, sources.file.as_deref(), &sources.identity);
    let listener =
        listener.inspect_err(|error| tracing::warn!(%error, "cannot listen for commands; SIGHUP still reloads"));
    let (daemon, changes) = mpsc::channel(1);
    let mut this = Listening::<T> {
        sources,
        latest: first.clone(),
        first,
        daemon,
    };
    tokio::spawn(async move {
        let (reply, mut command_stream) = loop {
            let (request, mut command_stream) = tokio::select! {
                _ = hangup.recv() => (RELOAD.to_owned(), None),
                (request, stream) = next(listener.as_ref().ok()) => (request, Some(stream)),
            };
            let caller = command_stream
                .as_ref()
                .and_then(|stream| stream.peer_cred().ok()?.pid());
            let reply = this.carry_out(&request, caller).await;
            if reply.pid != std::process::id() {
                break (reply, command_stream);
            } else if let Some(stream) = &mut command_stream {
                socket::reply(stream, &reply).await;
            }
        };
        drop(listener);
        ServiceManager::from_env().hand_over(reply.pid).await;
        if stop.is_cancelled() {
            let _ = kill(Pid::from_raw(reply.pid.cast_signed()), Signal::SIGTERM);
        }
        if let Some(stream) = &mut command_stream {
            socket::reply(stream, &reply).await;
        }
        tracing::info!(pid = reply.pid, version = reply.version, "a new process has taken over");
        log_queue::flush();
        std::process::exit(0);
    });
    Ok(changes)
}

async fn next(listener: Option<&UnixListener>) -> (String, tokio::net::UnixStream) {
    let Some(listener) = listener else {
        return std::future::pending().await;
    };
    loop {
        match socket::accept(listener).await {
            Ok(request) => return request,
            Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
        }
    }
}

impl<T: Reloadable> Listening<T> {
    /// `caller` is the process id of the command.
    async fn carry_out(&mut self, request: &str, caller: Option<i32>) -> Reply {
        let outcome = match request {
            RELOAD => self.reload().await,
            UPGRADE => self.upgrade(caller).await,
            _ => Err(Failure::new("this release does not know the request")),
        };
        outcome.unwrap_or_else(|failure| {
            let (error, hint) = failure.into_texts();
            Reply {
                error: Some(error),
                hint,
                ..reply_for(Changed::default())
            }
        })
    }

    async fn upgrade(&self, caller: Option<i32>) -> Result<Reply, Failure> {
        // The service of a successor has already outlived its first process.
        let is_successor = std::env::args_os().any(|argument| argument == TAKE_OVER);
        let warning = match is_successor {
            true => None,
            false => supervisor::consent(self.sources.exits_with_parent, caller)
                .await
                .map_err(Failure::new)?,
        };
        let config = match block_in_place(|| layered::<T>(self.sources.file.clone(), self.sources.flags.clone())) {
            Ok(loaded) => {
                shared_file::keeps_ports(&loaded, &self.latest)?;
                validated(loaded).ok()
            }
            Err(failure) if failure.is_syntax_error() => return Err(self.report(failure).await),
            Err(_) => None,
        };
        let successor = successor();
        let mut changed = self.pass(Change::Upgrade { successor, config }).await?;
        changed.warnings.extend(warning);
        Ok(reply_for(changed))
    }

    /// Reads the configuration, and tries its files. It blocks.
    fn read(&self) -> Result<Reading<T>, Failure> {
        let loaded = layered::<T>(self.sources.file.clone(), self.sources.flags.clone())?;
        shared_file::keeps_ports(&loaded, &self.latest)?;
        let reading = Reading::<T> {
            written: serde_json::to_value(&loaded.written).map_err(Failure::of)?,
            files: loaded.origins.files().to_vec(),
            hidden: hidden_keys(&loaded),
            config: validated(loaded)?,
        };
        logging::parse(T::log_level(&reading.config))?;
        tokio::runtime::Handle::current().block_on(T::try_out(&reading.config))?;
        Ok(reading)
    }

    async fn reload(&mut self) -> Result<Reply, Failure> {
        let Reading {
            written,
            files,
            hidden,
            config,
        } = match block_in_place(|| self.read()) {
            Ok(reading) => reading,
            Err(failure) => {
                let reason = failure.summary();
                tracing::warn!(
                    reason,
                    "cannot reload; the configuration is unchanged, and the current filter stays"
                );
                return Err(self.report(failure).await);
            }
        };
        let level = T::log_level(&config).to_owned();
        let mut changed = self.pass(Change::Reload(config)).await?;
        changed.warnings.extend(hidden);
        changed.warnings.extend(logging::unknown_subjects(&level));
        changed.warnings.extend(unread_files::<T>(&files));
        let before = log_filter::replace(&level).map_err(Failure::new)?;
        let mut needs_restart = differences("", &self.first, &written);
        needs_restart.retain(|key| T::needs_restart(key));
        let mut keys = BTreeSet::from_iter(differences("", &self.latest, &written));
        keys.retain(|key| !T::needs_restart(key));
        keys.extend(changed.edited.drain(..));
        self.latest = written;
        tracing::info!(before, changed = ?keys, "reloaded log.level and the configuration");
        if !needs_restart.is_empty() {
            tracing::warn!(keys = needs_restart.join(", "), "only a restart applies these changes");
        }
        let files = files.iter().flat_map(std::path::absolute);
        Ok(Reply {
            needs_restart,
            files: files.map(|file| file.display().to_string()).collect(),
            changed: Some(Vec::from_iter(keys)),
            ..reply_for(changed)
        })
    }

    /// Has the daemon raise its condition.
    async fn report(&self, failure: Failure) -> Failure {
        let _ = self.pass(Change::Refused(failure.summary())).await;
        failure
    }

    async fn pass(&self, change: Change<T::Config>) -> Result<Changed, Failure> {
        let (reply, outcome) = oneshot::channel();
        let _ = self.daemon.send((change, reply)).await;
        outcome
            .await
            .map_err(|_| Failure::new("it is stopping"))?
            .map_err(Failure::new)
    }
}

/// A warning if a router ignores the package's shared file.
fn unread_files<T: Reloadable>(files: &[PathBuf]) -> Option<String> {
    (T::ROLE == homes::ROUTER).then(|| fleet_file::warn_if_unread(files))?
}

fn reply_for(changed: Changed) -> Reply {
    let own = (std::process::id(), env!("CARGO_PKG_VERSION").to_owned());
    let (pid, version) = changed.successor.unwrap_or(own);
    Reply {
        pid,
        version,
        warnings: changed.warnings,
        ..Reply::default()
    }
}

/// The command line of this process once more, so that it starts what a restart would start.
fn successor() -> Command {
    let mut arguments = std::env::args_os().filter(|argument| argument != TAKE_OVER);
    let mut command = Command::new(arguments.next().unwrap_or_default());
    // Without WATCHDOG_PID, the watchdog is for whichever process has the variables.
    command.args(arguments).arg(TAKE_OVER).env_remove("WATCHDOG_PID");
    command
}

/// The keys whose values differ, below `prefix`.
fn differences(prefix: &str, one: &Value, other: &Value) -> Vec<String> {
    if !one.is_object() && !other.is_object() {
        return Vec::from_iter((one != other).then(|| prefix.trim_start_matches('.').to_owned()));
    }
    let keys = [one, other]
        .into_iter()
        .filter_map(Value::as_object)
        .flat_map(|table| table.keys());
    let below = |key: &String| differences(&format!("{prefix}.{key}"), &one[key], &other[key]);
    BTreeSet::from_iter(keys).into_iter().flat_map(below).collect()
}
