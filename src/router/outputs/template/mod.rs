//! Renders the templates of one program, replaces their destinations, and has the program check and reload them.
//!
//! A template's *destination* is the file that it renders. The *program* reads that file, as nginx does, and `check`
//! and `reload` are the operator's commands for it. A `PendingFile` is a destination whose new content the program has
//! not accepted yet, and it can bring the previous content back.

mod names;
mod pending_file;
mod rendering;
mod variables;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::path::PathBuf;

use self::names::{Names, Resolved};
use self::pending_file::PendingFile;
pub use self::rendering::{TemplateError, render};
use super::files::Written;
use super::progress::OutputReporter;
use super::{COMMAND_MAX, ListView, VERSION_VARIABLE};
use crate::config::{Template, TemplateSource};
use pilothouse_domain::acceptance::HeldList;
use pilothouse_domain::text::excerpt;
use pilothouse_ops::blocking;
use pilothouse_ops::events::{Event, Events, Kind, Subject};
use pilothouse_ops::host::command::run_captured;

/// Characters at the end of a command's output that an event has room for.
const SHOWN_CHARS_MAX: usize = 200;
const DESTINATION_VARIABLE: &str = "TEMPLATE_DESTINATION";

/// The templates that share a `check` or a `reload`.
#[derive(Clone)]
pub(super) struct Program {
    templates: Vec<(Template, OutputReporter)>,
    events: Events,
    names: Names,
    /// The IP addresses of the host names, as of the last rendering.
    resolved: Resolved,
    /// The destinations as the program has last accepted them.
    accepted: BTreeMap<PathBuf, Written>,
    /// Checksum of files that the program did not reload, while it did reload the previous ones.
    rejected: Option<u32>,
}

/// The templates whose destinations change for one list.
struct Change<'a> {
    trials: Vec<(&'a Template, PendingFile)>,
    /// The version of the list, which the commands get in their environment.
    version: &'a str,
}

/// Like [`render`], with the host names resolved as the agent does.
#[doc(hidden)]
pub async fn resolve_and_render(source: &TemplateSource, list: &ListView) -> Result<String, TemplateError> {
    let mut names = Names::default();
    if rendering::needs_names(source) {
        names.set_names(list);
    }
    rendering::render_with(source, list, &names.resolve().await)
}

impl Program {
    /// Groups the templates into programs.
    pub(super) fn all(templates: impl Iterator<Item = (Template, OutputReporter)>, events: &Events) -> Vec<Self> {
        let mut groups: Vec<Vec<(Template, OutputReporter)>> = Vec::new();
        for (new, reporter) in templates {
            let shares = |(other, _): &(Template, _)| {
                (new.check.is_some() && new.check == other.check)
                    || (new.reload.is_some() && new.reload == other.reload)
            };
            let mut joined: Vec<_> = groups
                .extract_if(.., |group| group.iter().any(shares))
                .flatten()
                .collect();
            joined.push((new, reporter));
            groups.push(joined);
        }
        let program = |templates| Self {
            templates,
            events: events.clone(),
            names: Names::default(),
            resolved: Resolved::new(),
            accepted: BTreeMap::new(),
            rejected: None,
        };
        groups.into_iter().map(program).collect()
    }

    /// Brings the destinations and the program up to date, and reports that. Returns whether all succeeded.
    pub(super) async fn apply(&mut self, held: &HeldList, view: &ListView) -> bool {
        self.resolve(view).await;
        let mut change = Change {
            trials: Vec::new(),
            version: &view.version,
        };
        // These are the templates that were rendered and written, each with whether it has a trial. They report their
        // outcome once the commands have run.
        let mut waiting = Vec::new();
        for (template, reporter) in &self.templates {
            let owned = template.clone();
            let view = view.clone();
            let resolved = self.resolved.clone();
            let accepted = self.accepted.get(&template.destination).cloned();
            match blocking(move || begin(&owned, &view, &resolved, accepted.as_ref())).await {
                Ok((written, trial)) => {
                    waiting.push((template, reporter, written, trial.is_some()));
                    change.trials.extend(trial.map(|trial| (template, trial)));
                }
                Err(error) => {
                    // Without its file, the program uses no server from this template, so the failure need not block a
                    // drain.
                    let destination = template.destination.clone();
                    let is_missing = blocking(move || matches!(destination.try_exists(), Ok(false))).await;
                    reporter.report_failure(error, is_missing.then(|| held.list.clone()));
                }
            }
        }
        let installed = change.install(&mut self.rejected).await;
        let has_succeeded = installed.is_ok() && waiting.len() == self.templates.len();
        for (template, reporter, written, has_changed) in waiting {
            let outcome = if has_changed { installed.clone() } else { Ok(()) };
            if outcome.is_ok() {
                self.accepted.insert(template.destination.clone(), written);
            }
            reporter.report(outcome.map(|()| held.list.clone()));
        }
        has_succeeded
    }

    /// Looks the servers' host names up if a template needs their addresses, and raises or resolves the condition for
    /// names that do not resolve.
    async fn resolve(&mut self, view: &ListView) {
        let sources: Vec<_> = self
            .templates
            .iter()
            .map(|(template, _)| template.source.clone())
            .collect();
        if !blocking(move || sources.iter().any(rendering::needs_names)).await {
            return;
        }
        self.names.set_names(view);
        self.resolved = self.names.resolve().await;
        match self.resolved.values().find_map(|found| found.clone().err()) {
            Some(message) => self.events.raise(Event::NameUnresolved { message }),
            None => self.events.resolve(Kind::NameUnresolved, &Subject::Itself),
        }
    }

    /// Whether a destination or a name has changed since the last list was applied.
    pub(super) async fn is_outdated(&self) -> bool {
        for written in self.accepted.values() {
            if written.is_changed().await {
                return true;
            }
        }
        let now = self.names.resolve().await;
        !now.values()
            .map(Result::as_ref)
            .map(Result::ok)
            .eq(self.resolved.values().map(|before| before.as_ref().ok()))
    }
}

/// Renders a template, and replaces its destination if the text differs from the file on the disk. The trial is `None`
/// if the program has already accepted that text.
fn begin(
    template: &Template,
    view: &ListView,
    resolved: &Resolved,
    accepted: Option<&Written>,
) -> Result<(Written, Option<PendingFile>), String> {
    let text = rendering::render_with(&template.source, view, resolved).map_err(|error| error.to_string())?;
    let trial = PendingFile::begin(&template.destination, text.clone().into_bytes(), accepted);
    let trial = trial.map_err(|error| format!("cannot write it: {error}"))?;
    Ok((Written::new(&template.destination, text.as_bytes()), trial))
}

/// Takes unchecked files back if the agent stops during the check, because the host may be about to reboot. With
/// `None`, dropping it does nothing.
struct Unchecked<'a>(Option<&'a Change<'a>>);

impl Drop for Unchecked<'_> {
    fn drop(&mut self) {
        for (_, trial) in self.0.iter().flat_map(|change| &change.trials) {
            // After a failure, the next start tries again.
            let _ = trial.undo();
        }
    }
}

impl Change<'_> {
    /// Has the program check and reload the new files. The previous files come back after a failed check, and after a
    /// failed reload if they do reload. An error is a message for the operator.
    async fn install(&self, rejected: &mut Option<u32>) -> Result<(), String> {
        let mut unchecked = Unchecked(Some(self));
        let checked = self.check().await;
        unchecked.0 = None;
        if let Err(failure) = checked {
            return Err(with_cause(failure, self.for_each_file(PendingFile::undo).await));
        }
        match self.reload().await {
            Ok(()) => self
                .for_each_file(PendingFile::end)
                .await
                .map_err(|error| format!("cannot remove the previous file: {error}")),
            Err(failure) => Err(with_cause(failure, self.go_back_if_it_helps(rejected).await)),
        }
    }

    /// After a failed reload, goes back to the previous files, but only if the program reloads those. A program that
    /// does not run reloads nothing, and may need the new files to start.
    async fn go_back_if_it_helps(&self, rejected: &mut Option<u32>) -> io::Result<()> {
        let trials = || self.trials.iter().map(|(_, trial)| trial);
        if trials().any(PendingFile::has_previous) {
            self.for_each_file(PendingFile::put_previous).await?;
            let checksum = trials().fold(0, |sum, trial| crc32c::crc32c_append(sum, &trial.new));
            // This reloads the previous files. Each reload of a running proxy leaves processes behind, so a retry with
            // the same new files skips it.
            if *rejected == Some(checksum) || self.reload().await.is_ok() {
                *rejected = Some(checksum);
                return self.for_each_file(PendingFile::end).await;
            }
            self.for_each_file(PendingFile::put_new).await?;
        }
        // The new files stay, and stay on trial. If they have passed a check, a later failure goes back to them.
        if self.trials.iter().any(|(template, _)| template.check.is_some()) {
            self.for_each_file(PendingFile::forget_previous).await?;
        }
        Ok(())
    }

    async fn check(&self) -> Result<(), String> {
        for (template, _) in &self.trials {
            self.run("check", template.check.as_deref(), template).await?;
        }
        Ok(())
    }

    /// Runs each distinct reload command once. A command that mentions `TEMPLATE_DESTINATION` runs once for each file.
    async fn reload(&self) -> Result<(), String> {
        let mut done = Vec::new();
        for (template, _) in &self.trials {
            let is_due = |line: &&str| !done.contains(line) || line.contains(DESTINATION_VARIABLE);
            let Some(line) = template.reload.as_deref().filter(is_due) else {
                continue;
            };
            self.run("reload", Some(line), template).await?;
            done.push(line);
            tokio::time::sleep(super::RELOAD_PAUSE).await;
        }
        Ok(())
    }

    /// Runs a template's command, if it has one. `key` names the command in the error.
    async fn run(&self, key: &str, line: Option<&str>, template: &Template) -> Result<(), String> {
        let Some(line) = line else { return Ok(()) };
        let variables = [
            (VERSION_VARIABLE, OsStr::new(self.version)),
            (DESTINATION_VARIABLE, template.destination.as_os_str()),
        ];
        let ended = run_captured(line, COMMAND_MAX, &variables).await;
        ended.map_err(|(error, output)| format!("{key}: {error}{}", end_of(&output)))
    }

    /// Takes a step with every file, even if it fails for one.
    async fn for_each_file(&self, step: fn(&PendingFile) -> io::Result<()>) -> io::Result<()> {
        let trials: Vec<_> = self.trials.iter().map(|(_, trial)| trial.clone()).collect();
        let outcomes: Vec<_> = blocking(move || trials.iter().map(step).collect()).await;
        outcomes.into_iter().collect()
    }
}

fn with_cause(failure: String, restored: io::Result<()>) -> String {
    match restored {
        Ok(()) => failure,
        Err(error) => format!("(cannot put a file back: {error}) {failure}"),
    }
}

/// The end of a command's output, on one line.
fn end_of(output: &str) -> String {
    let output = output.trim();
    if output.is_empty() {
        return String::new();
    }
    match output.char_indices().rev().nth(SHOWN_CHARS_MAX) {
        Some((start, _)) => format!(": …{}", excerpt(&output[start..], usize::MAX)),
        None => format!(": {}", excerpt(output, usize::MAX)),
    }
}
