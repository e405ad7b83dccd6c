//! The outputs, through which a router passes its list on to the *data plane*: the programs on its host that use the
//! list, such as nginx, and the router's own forwarders.
//!
//! Outputs follow the list in tasks of their own, so that one that hangs delays neither the list nor unrelated outputs.
//! Templates that share a command share a task, and `on_change` gets a list only once the JSON file has it. A failed
//! output is retried, and a file that another program has changed is written again.
//!
//! | module | content |
//! |---|---|
//! | `view` | the list as the data plane reads it |
//! | `template` | renders the files of a program, and has it check and reload them |
//! | `files` | replaces a file that the data plane reads |
//! | `primaries` | the conditions for a service whose primary is unknown or forgotten |
//! | `progress` | which list each output has applied, for the status and for the cluster |

mod files;
mod primaries;
mod progress;
#[cfg(feature = "templates")]
mod template;
mod view;

use std::ffi::OsStr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::registry::Registry;
use tokio::sync::{OwnedRwLockWriteGuard, RwLock, watch};
use tokio::time::sleep;

use self::files::Written;
pub use self::files::check_destination;
use self::progress::{OutputProgress, OutputReporter};
#[cfg(feature = "templates")]
pub use self::template::{TemplateError, render, resolve_and_render};
#[cfg(feature = "http")]
pub(crate) use self::view::primaries_tag;
pub use self::view::{AddressView, ControllerView, ListView};
use super::config::RouterConfig;
use crate::reporting::telemetry::Telemetry;
use pilothouse_balancer_forwarder::ForwardMetrics;
pub(crate) use pilothouse_balancer_forwarder::Forwarders;
use pilothouse_balancer_forwarder::verdicts::Selection;
use pilothouse_domain::ids::Zone;
use pilothouse_domain::retry::{self, Backoff};
use pilothouse_ops::host::command;
use pilothouse_ops::host::side_tasks::SideTasks;

/// Longest run time of `output.on_change`, and of each command of a template.
pub const COMMAND_MAX: Duration = Duration::from_secs(30);

/// Time that a program gets to load its files after `on_change`, or a template's reload command. Most such commands only
/// send a signal, and HAProxy drops a signal that arrives while it loads.
const RELOAD_PAUSE: Duration = Duration::from_secs(2);
/// Delay before a failed output is retried.
const AGAIN: Backoff = Backoff {
    base: Duration::from_secs(1),
    cap: Duration::from_secs(60),
};
/// Time between two comparisons of the files with what was written, and of the host names in them with their addresses.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(5);
/// Tells a command the version of the list.
const VERSION_VARIABLE: &str = "CONTROLLER_LIST_VERSION";

/// The list that the router holds, with its primaries; `None` before its first list.
type Lists = watch::Receiver<Option<Selection>>;

/// A lock that the outputs, except forwarders, hold for reading while they apply a list. A reload or an upgrade takes
/// it for writing, so that it does not interrupt a command. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Applying(Arc<RwLock<()>>);

impl Applying {
    /// Waits until the outputs' commands have ended. No new command begins until the guard is dropped. Returns `None`
    /// if the wait takes longer than one command may take.
    #[cfg_attr(not(feature = "http"), allow(dead_code, reason = "only a daemon hands over"))]
    pub(crate) async fn finished(&self) -> Option<OwnedRwLockWriteGuard<()>> {
        tokio::time::timeout(COMMAND_MAX, self.0.clone().write_owned())
            .await
            .ok()
    }
}

/// An output that is brought up to date once for each list, and once for each new primary.
#[derive(Clone)]
enum Output {
    JsonFile {
        path: PathBuf,
        /// The file as this output has last written it; `None` before the first write.
        written: Option<Written>,
        /// Passes each list on to `OnChange` once it is in the file, because the command may read that file.
        for_command: watch::Sender<Option<Selection>>,
        reporter: OutputReporter,
    },
    OnChange {
        /// The command line of `output.on_change`.
        line: String,
        json_file: Option<PathBuf>,
        reporter: OutputReporter,
    },
    #[cfg(feature = "templates")]
    Templates(template::Program),
}

/// Starts all configured outputs but the forwarders, which may have to wait for the sockets of earlier ones.
pub(super) fn start(
    config: &RouterConfig,
    tasks: &SideTasks,
    telemetry: &Telemetry,
    registry: &mut Registry,
) -> (Forwarders, Applying) {
    let outputs = &config.output;
    let lists = telemetry.verdicts.selections.subscribe();
    let progress = OutputProgress::new(telemetry.clone());
    let applying = Applying::default();
    let spawn = |output: Output, lists: Lists| {
        let zone = config.zone.clone();
        let random = tasks.random.clone();
        let applying = applying.clone();
        tasks.spawn("output", move || {
            apply_each_list(
                output.clone(),
                lists.clone(),
                zone.clone(),
                applying.clone(),
                random.clone(),
            )
        });
    };
    // With a JSON file, the command gets its lists from that output instead of directly.
    let mut command_lists = lists.clone();
    if let Some(path) = &outputs.json_file {
        let for_command = watch::Sender::default();
        command_lists = for_command.subscribe();
        let output = Output::JsonFile {
            path: path.clone(),
            written: None,
            for_command,
            reporter: progress.add("json_file", path.display().to_string()),
        };
        spawn(output, lists.clone());
    }
    if let Some(line) = &outputs.on_change {
        let output = Output::OnChange {
            line: line.clone(),
            json_file: outputs.json_file.clone(),
            // The command line may contain a secret.
            reporter: progress.add("on_change", String::new()),
        };
        spawn(output, command_lists);
    }

    #[cfg(feature = "templates")]
    {
        let templates = outputs.template.iter().map(|template| {
            let reporter = progress.add("template", template.destination.display().to_string());
            (template.clone(), reporter)
        });
        for program in template::Program::all(templates, &tasks.events) {
            spawn(Output::Templates(program), lists.clone());
        }
    }
    primaries::start(outputs, &telemetry.verdicts, tasks);
    let metrics = ForwardMetrics::new(registry);
    let forwarders = Forwarders::new(
        &config.id,
        config.zone.as_ref(),
        &outputs.forward,
        &telemetry.verdicts,
        Arc::new(progress),
        metrics,
        tasks,
    );
    (forwarders, applying)
}

/// Applies each list, until the list's sender is gone.
async fn apply_each_list(
    mut output: Output,
    mut lists: Lists,
    zone: Option<Zone>,
    applying: Applying,
    random: Arc<dyn Fn() -> u32 + Send + Sync>,
) {
    let mut attempt = 0;
    loop {
        let selection = lists.borrow_and_update().clone();
        let has_run = selection.is_some();
        let has_failed = match selection {
            Some(selection) => {
                let _applying = applying.0.read().await;
                !output.apply(&selection, &ListView::of(&selection, zone.as_ref())).await
            }
            None => false,
        };
        let pause = sleep(RELOAD_PAUSE);
        let needs_pause = matches!(output, Output::OnChange { .. }) && has_run;
        tokio::select! {
            changed = lists.changed() => match changed {
                Ok(()) => attempt = 0,
                Err(_) => return,
            },
            () = sleep(retry::delay(AGAIN, attempt, random())), if has_failed => attempt = attempt.saturating_add(1),
            () = output.outdated(), if !has_failed => attempt = 0,
        }
        if needs_pause {
            pause.await;
        }
    }
}

impl Output {
    /// Applies a list and reports the outcome. Returns whether it has succeeded.
    async fn apply(&mut self, selection: &Selection, view: &ListView) -> bool {
        let held = &selection.held;
        let (reporter, outcome) = match self {
            Self::JsonFile {
                path,
                written,
                for_command,
                reporter,
            } => {
                let outcome = write_json(path.clone(), written.clone(), view)
                    .await
                    .map(|file| *written = Some(file));
                if outcome.is_ok() && for_command.borrow().as_ref() != Some(selection) {
                    for_command.send_replace(Some(selection.clone()));
                }
                (reporter, outcome.map_err(|error| error.to_string()))
            }
            Self::OnChange {
                line,
                json_file,
                reporter,
            } => {
                let mut variables = vec![(VERSION_VARIABLE, OsStr::new(&view.version))];
                variables.extend(
                    json_file
                        .as_ref()
                        .map(|file| ("CONTROLLER_LIST_FILE", file.as_os_str())),
                );
                let outcome = command::run(line, COMMAND_MAX, &variables).await;
                (reporter, outcome.map_err(|error| error.to_string()))
            }
            #[cfg(feature = "templates")]
            Self::Templates(program) => return program.apply(held, view).await,
        };
        reporter.report(outcome.clone().map(|()| held.list.clone()));
        outcome.is_ok()
    }

    /// Returns when the same list has to be applied again, because another program has changed a file, or a host name
    /// in a template has other addresses. It never returns for `OnChange`.
    async fn outdated(&self) {
        loop {
            sleep(COMPARISON_INTERVAL).await;
            match self {
                Self::JsonFile {
                    written: Some(file), ..
                } if file.is_changed().await => return,
                #[cfg(feature = "templates")]
                Self::Templates(program) if program.is_outdated().await => return,
                _ => {}
            }
        }
    }
}

async fn write_json(path: PathBuf, before: Option<Written>, view: &ListView) -> std::io::Result<Written> {
    let mut bytes = serde_json::to_vec_pretty(view)?;
    bytes.push(b'\n');
    let write = move || {
        // A deleted file is put back first, so that the new file inherits its permissions.
        if let Some(before) = &before {
            before.undelete()?;
        }
        files::replace(&path, &bytes).map(|()| Written::new(&path, &bytes))
    };
    pilothouse_ops::blocking(write).await
}

#[cfg(test)]
mod tests {
    use crate::config::RouterFile;
    use crate::{Agent, AgentParts, TlsFile};
    use pilothouse_balancer_forwarder::parked::{Connection, Parked, Socket};

    #[tokio::test]
    async fn counts_a_connection_that_cannot_be_taken_over() {
        let folder = tempfile::tempdir().unwrap();
        let file = RouterFile {
            id: Some("edge".into()),
            data_dir: Some(folder.path().into()),
            seeds: vec!["http://127.0.0.1:1".into()],
            tls: TlsFile::plain(),
            ..RouterFile::default()
        };
        let mut agent = Agent::start(file.validate().unwrap(), AgentParts::default())
            .await
            .unwrap();
        let malformed = Socket {
            listen: "127.0.0.1:80".into(),
            service: "api".into(),
            connection: Some(Connection::default()),
            ..Socket::default()
        };
        agent.forwarders.start(Parked {
            sockets: vec![(malformed, Vec::new())],
            verdicts: None,
        });
        let mut metrics = String::new();
        prometheus_client::encoding::text::encode(&mut metrics, agent.registry()).unwrap();
        assert!(metrics.contains(r#"reason="handover"} 1"#), "{metrics}");
    }
}
