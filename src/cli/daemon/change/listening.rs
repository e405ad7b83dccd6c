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
use tokio_util::sync::CancellationToken;

use super::socket::{self, Reply};
use super::{RELOAD, UPGRADE, supervisor};
use crate::shell::config_layers::{FlagValue, hidden_keys};
use crate::shell::configured::{Daemon, layered, validated};
use crate::shell::output::failure::Failure;
use pilothouse_ops::change::{Change, Changed, Changes, Outcome};
use pilothouse_ops::service_manager::ServiceManager;
use pilothouse_ops::{log_filter, log_queue};

/// The hidden flag of a successor.
const TAKE_OVER: &str = "--take-over";
/// Pause after a failed accept, for example without a free descriptor.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A daemon whose configuration can change while it runs.
pub(crate) trait Reloadable: Daemon<Config: Send + 'static> + Serialize + 'static {
    const ROLE: &str;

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
}

impl Sources {
    /// Returns the configuration as written, and as validated.
    pub(crate) fn read<T: Reloadable>(&self) -> Result<(Value, T::Config), Failure> {
        let loaded = layered::<T>(self.file.clone(), self.flags.clone())?;
        let written = serde_json::to_value(&loaded.written).map_err(Failure::of)?;
        Ok((written, validated(loaded)?))
    }

    fn hidden_keys<T: Reloadable>(&self) -> Vec<String> {
        let effective = layered::<T>(self.file.clone(), self.flags.clone());
        effective
            .map(|effective| hidden_keys(self.file.clone(), &effective))
            .unwrap_or_default()
    }
}

struct Listening<T: Reloadable> {
    sources: Sources,
    /// The configuration as it was written at the start.
    first: Value,
    daemon: mpsc::Sender<(Change<T::Config>, oneshot::Sender<Outcome>)>,
}

/// Starts to take requests. After an upgrade, it ends the process.
pub(crate) fn start<T: Reloadable>(
    sources: Sources,
    first: Value,
    stop: CancellationToken,
) -> std::io::Result<Changes<T::Config>> {
    let mut hangup = signal(SignalKind::hangup())?;
    let listener = socket::listen(T::ROLE, sources.file.as_deref());
    let listener =
        listener.inspect_err(|error| tracing::warn!(%error, "cannot listen for commands; SIGHUP still reloads"));
    let (daemon, changes) = mpsc::channel(1);
    let this = Listening::<T> { sources, first, daemon };
    tokio::spawn(async move {
        let (reply, mut asker) = loop {
            let (request, mut asker) = tokio::select! {
                _ = hangup.recv() => (RELOAD.to_owned(), None),
                (request, stream) = next(listener.as_ref().ok()) => (request, Some(stream)),
            };
            let reply = this.carry_out(&request).await;
            if reply.pid != std::process::id() {
                break (reply, asker);
            } else if let Some(stream) = &mut asker {
                socket::reply(stream, &reply).await;
            }
        };
        drop(listener);
        ServiceManager::from_env().hand_over(reply.pid).await;
        if stop.is_cancelled() {
            let _ = kill(Pid::from_raw(reply.pid.cast_signed()), Signal::SIGTERM);
        }
        if let Some(stream) = &mut asker {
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
    async fn carry_out(&self, request: &str) -> Reply {
        let mut reply = Reply::default();
        let outcome = match request {
            RELOAD => self.reload(&mut reply.needs_restart).await,
            UPGRADE => match supervisor::objection(self.sources.exits_with_parent) {
                Some(objection) => Err(objection),
                None => self.pass(Change::Upgrade(successor())).await,
            },
            _ => Err("this release does not know the request".to_owned()),
        };
        let changed = outcome.unwrap_or_else(|error| {
            reply.error = Some(error);
            Changed::default()
        });
        let own = (std::process::id(), env!("CARGO_PKG_VERSION").to_owned());
        (reply.pid, reply.version) = changed.successor.unwrap_or(own);
        reply.warnings = changed.warnings;
        reply
    }

    async fn reload(&self, needs_restart: &mut Vec<String>) -> Outcome {
        let read = tokio::task::block_in_place(|| {
            let (written, config) = self.sources.read::<T>()?;
            crate::shell::process::logging::parse(T::log_level(&config))?;
            tokio::runtime::Handle::current().block_on(T::try_out(&config))?;
            Ok((written, config))
        });
        let (written, config) = match read.map_err(Failure::into_texts) {
            Ok(read) => read,
            Err((reason, _)) => {
                tracing::warn!(
                    reason,
                    "cannot reload; the configuration is unchanged, and the current filter stays"
                );
                return self.pass(Change::Reload(Err(reason))).await;
            }
        };
        let level = T::log_level(&config).to_owned();
        let mut changed = self.pass(Change::Reload(Ok(config))).await?;
        changed
            .warnings
            .extend(tokio::task::block_in_place(|| self.sources.hidden_keys::<T>()));
        let before = log_filter::replace(&level)?;
        needs_restart.extend(
            differences("", &self.first, &written)
                .into_iter()
                .filter(|key| T::needs_restart(key)),
        );
        tracing::info!(before, "reloaded log.level and the configuration");
        if !needs_restart.is_empty() {
            tracing::warn!(keys = needs_restart.join(", "), "only a restart applies these changes");
        }
        Ok(changed)
    }

    async fn pass(&self, change: Change<T::Config>) -> Outcome {
        let (reply, outcome) = oneshot::channel();
        let _ = self.daemon.send((change, reply)).await;
        outcome.await.unwrap_or_else(|_| Err("it is stopping".to_owned()))
    }
}

/// The command line of this process once more, so that it starts what a restart would start.
fn successor() -> Command {
    let mut arguments = std::env::args_os().filter(|argument| argument != TAKE_OVER);
    let mut command = Command::new(arguments.next().unwrap_or_default());
    // Without it, the watchdog is for whichever process has the variables.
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
