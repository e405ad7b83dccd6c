//! The daemon's side of `reload` and `upgrade`. It takes SIGHUP and the requests of commands one at a time, reads the
//! configuration, and passes the change on to the daemon.
//!
//! `process.rs` calls `start` when a daemon starts. In an upgrade, a router starts its binary again, and hands
//! its sockets and connections to that new process, the successor. A controller refuses an upgrade.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::Serialize;
use serde_json::Value;
use tokio::net::UnixListener;
use tokio::net::UnixStream;
use tokio::signal::unix::Signal as SignalStream;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot};
use tokio::task::block_in_place;
use tokio_util::sync::CancellationToken;

use super::socket::{self, Reply};
use super::{RELOAD, UPGRADE, shared_file, supervisor};
use crate::fleet_file;
use pilothouse_console::config_layers::{FlagValue, hidden_keys};
use pilothouse_console::host::homes;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::process::logging;
use pilothouse_console::settings::configured::{Daemon, layered, validated};
use pilothouse_ops::change::{Change, Changed, Changes, Outcome};
use pilothouse_ops::health::service_manager::ServiceManager;
use pilothouse_ops::logging::{log_filter, log_queue};

/// The hidden flag of a successor.
const TAKE_OVER: &str = "--take-over";
/// Pause after a failed accept, for example without a free descriptor.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A daemon whose configuration can change while it runs.
pub(crate) trait Reloadable: Daemon<Config: Send + 'static> + Serialize + Send + 'static {
    fn log_level(config: &Self::Config) -> &str;

    /// Fails if a file or a port that the configuration names is unusable.
    async fn try_out(config: &Self::Config) -> Result<(), Failure>;

    /// Whether a change of this key, such as `raft.heartbeat_ms`, takes effect only at a restart.
    fn needs_restart(key: &str) -> bool;
}

/// Where a daemon's configuration comes from.
pub(crate) struct Sources {
    pub(crate) file: Option<PathBuf>,
    pub(crate) flags: Vec<FlagValue>,
    /// Whether the daemon was started with `--exit-with-parent`.
    pub(crate) exits_with_parent: bool,
    /// The identity in a router's certificate, by which `router enroll` finds the running router; empty for a
    /// controller.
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

/// Starts to take requests, and returns the channel on which the daemon receives them. `first` is the configuration as
/// written at the start. After an upgrade, the spawned task ends the process.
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
    let mut listening = Listening::<T> {
        sources,
        latest: first.clone(),
        first,
        daemon,
    };
    tokio::spawn(async move {
        let (reply, mut command_stream) = listening.serve_until_upgrade(&mut hangup, listener.as_ref().ok()).await;
        // A successor has taken over. Commands must no longer find this process, and systemd must learn of its new main
        // process before this process exits.
        drop(listener);
        ServiceManager::from_env().hand_over(reply.pid).await;
        // A request to stop that arrived during the upgrade is passed on to the successor.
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

/// Waits for the request of a command. Without a listener, it waits forever.
async fn next_request(listener: Option<&UnixListener>) -> (String, UnixStream) {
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
    /// Carries out requests until another process has taken over. Returns the reply to that last request, which is not
    /// sent yet, and the connection of its command.
    async fn serve_until_upgrade(
        &mut self,
        hangup: &mut SignalStream,
        listener: Option<&UnixListener>,
    ) -> (Reply, Option<UnixStream>) {
        loop {
            let (request, mut command_stream) = tokio::select! {
                _ = hangup.recv() => (RELOAD.to_owned(), None),
                (request, stream) = next_request(listener) => (request, Some(stream)),
            };
            let caller = command_stream
                .as_ref()
                .and_then(|stream| stream.peer_cred().ok()?.pid());
            let reply = self.carry_out(&request, caller).await;
            // The reply names another process only after a successful upgrade.
            if reply.pid != std::process::id() {
                return (reply, command_stream);
            }
            if let Some(stream) = &mut command_stream {
                socket::reply(stream, &reply).await;
            }
        }
    }

    /// Carries out one request. `caller` is the process id of the command.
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
        // The service of a successor has already outlived its first process, so it will outlive this process too.
        let is_successor = std::env::args_os().any(|argument| argument == TAKE_OVER);
        let warning = if is_successor {
            None
        } else {
            // This fails if a supervisor would end the service when this process exits.
            supervisor::consent(self.sources.exits_with_parent, caller)
                .await
                .map_err(Failure::new)?
        };
        // A syntax error, or a mistake that `keeps_ports` finds, refuses the upgrade. After any other error, `config`
        // is `None`, and the successor judges the configuration.
        let config = match block_in_place(|| layered::<T>(self.sources.file.clone(), self.sources.flags.clone())) {
            Ok(loaded) => {
                shared_file::keeps_ports(&loaded, &self.latest)?;
                validated(loaded).ok()
            }
            Err(failure) if failure.is_syntax_error() => return Err(self.report_refusal(failure).await),
            // The successor may be a later release, which knows more keys.
            Err(_) => None,
        };
        let successor = successor();
        let mut changed = self.pass_to_daemon(Change::Upgrade { successor, config }).await?;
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
                return Err(self.report_refusal(failure).await);
            }
        };
        let level = T::log_level(&config).to_owned();
        let mut changed = self.pass_to_daemon(Change::Reload(config)).await?;
        changed.warnings.extend(hidden);
        changed.warnings.extend(logging::unknown_subjects(&level));
        changed.warnings.extend(unread_files::<T>(&files));
        let before = log_filter::replace(&level).map_err(Failure::new)?;
        // Keys that need a restart are compared with the start, so that each reload names them until the restart. The
        // other keys are compared with the last reload.
        let mut needs_restart = differences("", &self.first, &written);
        needs_restart.retain(|key| T::needs_restart(key));
        let mut keys = BTreeSet::from_iter(differences("", &self.latest, &written));
        keys.retain(|key| !T::needs_restart(key));
        // `edited` has the keys that name a file whose content has changed.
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

    /// Has the daemon raise the condition `change_failed`, and returns the failure.
    async fn report_refusal(&self, failure: Failure) -> Failure {
        let _ = self.pass_to_daemon(Change::Refused(failure.summary())).await;
        failure
    }

    /// Sends a change to the daemon, and waits for its outcome.
    async fn pass_to_daemon(&self, change: Change<T::Config>) -> Result<Changed, Failure> {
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
    if T::ROLE != homes::ROUTER {
        return None;
    }
    fleet_file::warn_if_unread(files)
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
    let mut differing = Vec::new();
    if !one.is_object() && !other.is_object() {
        if one != other {
            differing.push(prefix.trim_start_matches('.').to_owned());
        }
        return differing;
    }
    let tables = [one, other].into_iter().filter_map(Value::as_object);
    let keys: BTreeSet<_> = tables.flat_map(|table| table.keys()).collect();
    for key in keys {
        differing.extend(differences(&format!("{prefix}.{key}"), &one[key], &other[key]));
    }
    differing
}
