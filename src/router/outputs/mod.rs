//! Outputs for the data plane on the router's host: a JSON file and a command, updated after each change of the list. A
//! failed output is retried and never delays the list itself.

use std::ffi::OsStr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use tokio::sync::watch;

use super::config::Output;
use super::list_store::Disk;
use super::telemetry::Telemetry;
use pilothouse_domain::acceptance::HeldList;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::{ClusterId, ControllerId, ControllerName};
use pilothouse_domain::retry::{self, Backoff};
use pilothouse_ops::command;
use pilothouse_ops::events::{Event, Kind, Subject};

/// Longest run time of `output.on_change`.
pub const COMMAND_MAX: Duration = Duration::from_secs(30);

/// Delay before a failed output is retried.
const AGAIN: Backoff = Backoff {
    base: Duration::from_secs(1),
    cap: Duration::from_secs(60),
};

/// A list as the data plane reads it, in the JSON file and from `/api/v1/controllers`. New fields may be added;
/// existing ones never change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ListView {
    /// The cluster that published the list.
    pub cluster: ClusterId,
    /// Version as `EPOCH.INDEX`.
    pub version: String,
    /// First bytes of the list's digest, in hexadecimal, as in logs.
    pub digest: String,
    /// The listed controllers, ordered by id. Never empty.
    pub controllers: Vec<ControllerView>,
}

/// A controller in the list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ControllerView {
    /// Id, unique within the cluster and never reused.
    pub id: ControllerId,
    /// Name that the operator gave it.
    pub name: ControllerName,
    /// `voter` or `learner`.
    pub role: String,
    /// Addresses of its router service, in order of preference.
    pub endpoints: Vec<Endpoint>,
}

impl ListView {
    /// Converts the held list.
    #[must_use]
    pub fn of(held: &HeldList) -> Self {
        let controllers = held.list.controllers().iter().map(|controller| ControllerView {
            id: controller.id,
            name: controller.name.clone(),
            role: controller.role.to_string(),
            endpoints: controller.endpoints.clone(),
        });
        Self {
            cluster: held.list.identity().cluster,
            version: held.list.version().to_string(),
            digest: held.digest.to_string(),
            controllers: controllers.collect(),
        }
    }
}

/// Updates all outputs after each change of the list, until the list's sender is gone.
pub(super) async fn follow(
    output: Output,
    mut lists: watch::Receiver<Option<HeldList>>,
    disk: Arc<dyn Disk>,
    telemetry: Telemetry,
    random: Arc<dyn Fn() -> u32 + Send + Sync>,
) {
    let mut attempt = 0;
    loop {
        let held = lists.borrow_and_update().clone();
        let done = match &held {
            Some(held) => bring_up_to_date(&output, held, &disk, &telemetry).await,
            None => true,
        };
        let again = async {
            match done {
                true => std::future::pending().await,
                false => tokio::time::sleep(retry::delay(AGAIN, attempt, random())).await,
            }
        };
        tokio::select! {
            changed = lists.changed() => match changed {
                Ok(()) => attempt = 0,
                Err(_) => return,
            },
            () = again => attempt = attempt.saturating_add(1),
        }
    }
}

/// Updates all outputs and returns whether all succeeded. The file comes first, because the command may read it.
async fn bring_up_to_date(output: &Output, held: &HeldList, disk: &Arc<dyn Disk>, telemetry: &Telemetry) -> bool {
    let view = ListView::of(held);
    if let Some(path) = &output.json_file {
        let (path, disk, view) = (path.clone(), Arc::clone(disk), view.clone());
        let written = tokio::task::spawn_blocking(move || write(&path, &view, &*disk)).await;
        let written = written.unwrap_or_else(|panicked| std::panic::resume_unwind(panicked.into_panic()));
        if let Err(error) = written {
            return stale("json_file", &error, telemetry);
        }
    }
    if let Some(line) = &output.on_change
        && let Err(error) = run_command(line, &view.version, output.json_file.as_deref()).await
    {
        return stale("on_change", &error, telemetry);
    }
    telemetry.events.resolve(Kind::OutputStale, &Subject::Itself);
    true
}

fn stale(output: &'static str, error: &dyn std::error::Error, telemetry: &Telemetry) -> bool {
    telemetry.metrics.output_failed(output);
    telemetry.events.raise(Event::OutputStale {
        output,
        message: error.to_string(),
    });
    false
}

/// Passes the version of the list and the path of the JSON file to the command, as environment variables.
async fn run_command(line: &str, version: &str, file: Option<&Path>) -> Result<(), command::CommandError> {
    let mut variables = vec![("CONTROLLER_LIST_VERSION", OsStr::new(version))];
    variables.extend(file.map(|file| ("CONTROLLER_LIST_FILE", file.as_os_str())));
    command::run(line, COMMAND_MAX, &variables).await
}

/// Replaces the file atomically, so that a reader never sees a part of it.
fn write(path: &Path, view: &ListView, disk: &dyn Disk) -> std::io::Result<()> {
    let mut bytes = serde_json::to_vec_pretty(view)?;
    bytes.push(b'\n');
    let path = &pilothouse_ops::files::replaceable(path)?;
    let mut made = path.as_os_str().to_owned();
    made.push(".tmp");
    let made = Path::new(&made);
    // Other users may read this file: create it with the process's default mode, and not with that of the data
    // directory. It must be new, because another user may have put a symbolic link there.
    let _ = std::fs::remove_file(made);
    std::fs::File::create_new(made)?;
    disk.replace(path, made, &bytes)
}

#[doc(hidden)]
#[deprecated(note = "use `ops::command::CommandError`")]
pub type CommandError = pilothouse_ops::command::CommandError;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::generation;
    use crate::list_store::HostDisk;

    #[test]
    fn json_file_is_not_written_through_a_symbolic_link() {
        let folder = tempfile::tempdir().unwrap();
        let [list, link, other] = ["list.json", "list.json.tmp", "other"].map(|name| folder.path().join(name));
        std::fs::write(&other, "kept").unwrap();
        std::os::unix::fs::symlink(&other, link).unwrap();
        write(&list, &ListView::of(&generation(5, &[1]).held), &HostDisk).unwrap();
        assert!(list.is_file());
        assert_eq!(std::fs::read_to_string(other).unwrap(), "kept");
    }
}
