//! Renders a template, replaces its destination, and has the data plane check and reload it.
//!
//! Until both commands have succeeded, a hidden file beside the destination holds the previous content. So a router that
//! is killed in between runs them again, and can still go back.

mod rendering;

use std::ffi::OsStr;
use std::io::{self, ErrorKind, Read as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use self::rendering::{TemplateError, render};
use super::files::{blocking, replace, replace_like};
use super::{COMMAND_MAX, ListView, VERSION_VARIABLE};
use crate::config::Template;
use pilothouse_domain::text::excerpt;
use pilothouse_ops::command::run_captured;
use pilothouse_ops::files::{open_regular, replaceable};

/// Time that the data plane gets to load a file before the next one. Most reload commands only send a signal, and
/// HAProxy drops a signal that arrives while it loads.
const RELOAD_PAUSE: Duration = Duration::from_secs(2);
/// Characters at the end of a command's output that an event has room for.
const SHOWN_CHARS_MAX: usize = 200;
/// Precedes the previous content. Without it the hidden file is empty: there was no destination.
const EXISTED: &[u8] = b"# previous content:\n";

/// A destination that has content which the data plane has not accepted yet.
struct Trial {
    destination: PathBuf,
    marker: PathBuf,
    previous: Option<Vec<u8>>,
}

/// Brings the destination and the data plane up to date. Fails with a message for the operator.
pub(super) async fn apply(template: &Template, view: ListView) -> Result<(), String> {
    let (owned, version) = (template.clone(), view.version.clone());
    let begun = blocking(move || {
        let text = render(&owned.source, &view).map_err(|error| error.to_string())?;
        Trial::begin(&owned.destination, text.as_bytes()).map_err(|error| format!("cannot write it: {error}"))
    });
    let Some(trial) = begun.await? else { return Ok(()) };
    let variables = [
        (VERSION_VARIABLE, OsStr::new(&version)),
        ("TEMPLATE_DESTINATION", template.destination.as_os_str()),
    ];
    for (key, line) in [("check", &template.check), ("reload", &template.reload)] {
        let Some(line) = line else { continue };
        if let Err((error, output)) = run_captured(line, COMMAND_MAX, &variables).await {
            // A program that needs the file for its first start cannot be reloaded yet.
            let stays = key == "reload" && trial.previous.is_none();
            let undone = if stays {
                Ok(())
            } else {
                blocking(move || trial.undo()).await
            };
            let stuck = undone
                .err()
                .map(|error| format!(" (cannot put the previous file back: {error})"));
            return Err(format!(
                "{key}: {error}{}{}",
                stuck.unwrap_or_default(),
                end_of(&output)
            ));
        }
    }
    if template.reload.is_some() {
        tokio::time::sleep(RELOAD_PAUSE).await;
    }
    let ended = blocking(move || std::fs::remove_file(trial.marker)).await;
    ended.map_err(|error| format!("cannot remove the copy of the previous file: {error}"))
}

/// The end of a command's output, on one line.
fn end_of(output: &str) -> String {
    let output = output.trim();
    let cut = output.char_indices().rev().nth(SHOWN_CHARS_MAX).map(|(at, _)| at);
    match cut {
        _ if output.is_empty() => String::new(),
        Some(at) => format!(": …{}", excerpt(&output[at..], usize::MAX)),
        None => format!(": {}", excerpt(output, usize::MAX)),
    }
}

impl Trial {
    /// Replaces the destination; `None` if it has these bytes, and the data plane has accepted them.
    fn begin(destination: &Path, bytes: &[u8]) -> io::Result<Option<Self>> {
        let destination = replaceable(destination)?;
        let name = destination.file_name().unwrap_or_default().to_string_lossy();
        let marker = destination.with_file_name(format!(".{name}.pilothouse-previous"));
        let current = read(&destination)?;
        let is_same = current.as_deref() == Some(bytes);
        let previous = match read(&marker)? {
            Some(saved) => saved.strip_prefix(EXISTED).map(<[u8]>::to_vec),
            None if is_same => return Ok(None),
            None => {
                let saved = current.as_ref().map(|current| [EXISTED, current].concat());
                replace_like(&marker, &destination, &saved.unwrap_or_default())?;
                current
            }
        };
        if !is_same {
            replace(&destination, bytes)?;
        }
        Ok(Some(Self {
            destination,
            marker,
            previous,
        }))
    }

    fn undo(self) -> io::Result<()> {
        match &self.previous {
            Some(previous) => replace(&self.destination, previous)?,
            None => std::fs::remove_file(&self.destination)?,
        }
        std::fs::remove_file(&self.marker)
    }
}

/// The content of a file; `None` if it does not exist.
fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let mut file = match open_regular(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file?.take(2 * rendering::RENDERED_BYTES_MAX as u64),
    };
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    if file.limit() == 0 {
        return Err(io::Error::other(
            "it is far larger than any rendered file: choose another destination",
        ));
    }
    Ok(Some(bytes))
}
