//! Outputs for the data plane on the router's host. Each follows the list in a task of its own, so that one that hangs
//! delays neither the others nor the list. A failed output is retried.
//!
//! | module | content |
//! |---|---|
//! | `view` | the list as the data plane reads it |
//! | `forward` | a TCP forwarder to the addresses of a service |
//! | `template` | renders a file, and has the data plane check and reload it |
//! | `files` | replaces a file that the data plane reads |
//! | `progress` | which list each output has applied, for the status and for the cluster |

mod files;
mod forward;
mod progress;
#[cfg(feature = "templates")]
mod template;
mod view;

use std::ffi::OsStr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::registry::Registry;
use tokio::sync::watch;

use self::forward::{ForwardMetrics, Forwarder};
use self::progress::{Progress, Reporter};
#[cfg(feature = "templates")]
pub use self::template::{TemplateError, render};
pub use self::view::{AddressView, ControllerView, ListView};
use super::config::RouterConfig;
use super::side_tasks::SideTasks;
use super::telemetry::Telemetry;
use pilothouse_domain::acceptance::HeldList;
use pilothouse_domain::ids::Zone;
use pilothouse_domain::retry::{self, Backoff};
use pilothouse_ops::command;

/// Longest run time of `output.on_change`, and of each command of a template.
pub const COMMAND_MAX: Duration = Duration::from_secs(30);

/// Delay before a failed output is retried.
const AGAIN: Backoff = Backoff {
    base: Duration::from_secs(1),
    cap: Duration::from_secs(60),
};
/// Tells a command the version of the list.
const VERSION_VARIABLE: &str = "CONTROLLER_LIST_VERSION";

type Lists = watch::Receiver<Option<HeldList>>;

/// An output that is brought up to date once for each list.
enum Output {
    /// Passes each list on once it is in the file, because the command may read that.
    JsonFile(PathBuf, watch::Sender<Option<HeldList>>),
    OnChange(String, Option<PathBuf>),
    #[cfg(feature = "templates")]
    Template(super::config::Template),
}

/// Starts all configured outputs. The forwarders have tried to listen when it returns.
pub(super) fn start(
    config: &RouterConfig,
    lists: &Lists,
    tasks: &SideTasks,
    telemetry: &Telemetry,
    registry: &mut Registry,
) {
    let (outputs, progress) = (&config.output, Progress::new(telemetry.clone()));
    let spawn = |reporter: Reporter, output: Output, lists: Lists| {
        let (output, zone, random) = (Arc::new(output), config.zone.clone(), tasks.random.clone());
        tasks.spawn("output", move || {
            follow(
                output.clone(),
                lists.clone(),
                zone.clone(),
                reporter.clone(),
                random.clone(),
            )
        });
    };
    let mut for_command = lists.clone();
    if let Some(path) = &outputs.json_file {
        let written;
        (written, for_command) = watch::channel(None);
        let output = Output::JsonFile(path.clone(), written);
        spawn(
            progress.add("json_file", path.display().to_string()),
            output,
            lists.clone(),
        );
    }
    if let Some(line) = &outputs.on_change {
        // The command line may contain a secret.
        let output = Output::OnChange(line.clone(), outputs.json_file.clone());
        spawn(progress.add("on_change", String::new()), output, for_command);
    }
    #[cfg(feature = "templates")]
    for template in &outputs.template {
        let reporter = progress.add("template", template.destination.display().to_string());
        spawn(reporter, Output::Template(template.clone()), lists.clone());
    }
    let metrics = ForwardMetrics::new(registry);
    for forward in &outputs.forward {
        let reporter = progress.add("forward", format!("{} on {}", forward.service, forward.listen));
        let forwarder = Forwarder::new(forward, config, reporter, &metrics, tasks);
        let lists = lists.clone();
        tasks.spawn("forwarder", move || forwarder.clone().run(lists.clone()));
    }
}

/// Applies each list, until the list's sender is gone.
async fn follow(
    output: Arc<Output>,
    mut lists: Lists,
    zone: Option<Zone>,
    reporter: Reporter,
    random: Arc<dyn Fn() -> u32 + Send + Sync>,
) {
    let mut attempt = 0;
    loop {
        let held = lists.borrow_and_update().clone();
        let mut has_failed = false;
        if let Some(held) = held {
            let applied = output.apply(&held, zone.as_ref()).await;
            has_failed = applied.is_err();
            reporter.report(applied.map(|()| held.list));
        }
        tokio::select! {
            changed = lists.changed() => match changed {
                Ok(()) => attempt = 0,
                Err(_) => return,
            },
            () = tokio::time::sleep(retry::delay(AGAIN, attempt, random())), if has_failed => {
                attempt = attempt.saturating_add(1);
            }
        }
    }
}

impl Output {
    /// Fails with a message for the operator.
    async fn apply(&self, held: &HeldList, zone: Option<&Zone>) -> Result<(), String> {
        let view = ListView::in_zone(held, zone);
        match self {
            Self::JsonFile(path, written) => {
                let mut bytes = serde_json::to_vec_pretty(&view).map_err(|error| error.to_string())?;
                bytes.push(b'\n');
                let path = path.clone();
                files::blocking(move || files::replace(&path, &bytes))
                    .await
                    .map_err(|error| error.to_string())?;
                written.send_replace(Some(held.clone()));
                Ok(())
            }
            Self::OnChange(line, file) => {
                let mut variables = vec![(VERSION_VARIABLE, OsStr::new(&view.version))];
                variables.extend(file.as_ref().map(|file| ("CONTROLLER_LIST_FILE", file.as_os_str())));
                command::run(line, COMMAND_MAX, &variables)
                    .await
                    .map_err(|error| error.to_string())
            }
            #[cfg(feature = "templates")]
            Self::Template(template) => template::apply(template, view).await,
        }
    }
}

#[doc(hidden)]
#[deprecated(note = "use `ops::command::CommandError`")]
pub type CommandError = pilothouse_ops::command::CommandError;
