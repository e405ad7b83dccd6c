//! Notices that a daemon's home was copied or moved. Its configuration has absolute paths, which then still lead to the
//! old place. Relative paths would be no remedy, because they are first looked up in the working directory.
//!
//! In a *conflict*, the configuration names a path outside the home for `data`, `tls` or a router's socket. If that
//! path has no files, a router uses the files in its home, and a controller refuses to start. If it has files, the
//! daemon uses them and warns.
//!
//! The same comparison notices that an operator has given a router a new `data_dir`. If that directory exists and has
//! no list, the router copies its saved state there when it starts. It does so only once, because a directory that has
//! lost its copy is probably a mount point without its disk.
//!
//! Terms: home in `guide/concepts.md`.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::config_layers::{FlagValue, HOME_FALLBACK, Origin, Setting};
use crate::host::homes::{self, CONTROLLER, ROUTER};
use crate::output::failure::Failure;
use pilothouse_domain::principal::Role;
use pilothouse_ops::Findings;
use pilothouse_ops::events::Event;
use pilothouse_ops::events::Severity;
use pilothouse_router::list_store::{self, DataOrigin};
use pilothouse_tls::enrolment::identity;

const MOUNT_HINT: &str = "if the disk of data_dir is not mounted, mount it and restart the router";

/// The paths on which a daemon's home and its configuration disagree.
pub struct MovedHome {
    role: &'static str,
    conflicts: Vec<Conflict>,
}

/// A directory or a socket in the home, while the configuration names another.
struct Conflict {
    /// The path in the daemon's home.
    own: PathBuf,
    /// The path in the configuration.
    named: PathBuf,
    /// Whether the daemon's files exist at the configured path.
    named_has_files: bool,
    /// False for a socket, which the operator need not copy.
    is_directory: bool,
    /// Whether the configured path is a router's `data_dir` that exists but has no list, as on a new disk.
    awaits_copy: bool,
    /// Whether the router has moved to this `data_dir` before. If so, the state in its home may be old.
    was_in_use: bool,
    /// The changes after which the configuration names the home's directory.
    edits: Vec<Edit>,
}

/// A line of the configuration, with the value that it should have.
struct Edit {
    line: Origin,
    key: String,
    value: String,
}

/// The result of copying a router's saved state to a new `data_dir`. The copy is made before the log is set up, so the
/// caller logs this result later.
pub enum StateCopy {
    NotNeeded,
    Made,
    Failed(std::io::Error),
}

impl StateCopy {
    pub fn log(&self) {
        match self {
            Self::NotNeeded => {}
            Self::Made => tracing::info!("copied the saved state to the configured data_dir"),
            Self::Failed(error) => tracing::warn!(%error, "cannot copy the saved state to the configured data_dir"),
        }
    }
}

impl MovedHome {
    /// Compares the settings of a configuration file with the directories beside that file. Returns `None` if they
    /// agree, if the file is not named `controller.toml` or `router.toml`, or if the directories are another daemon's.
    pub(super) fn find(file: &Path, settings: &[Setting]) -> Option<Self> {
        let file = std::path::absolute(file).ok()?;
        let home = file.parent()?;
        let role = [CONTROLLER, ROUTER]
            .into_iter()
            .find(|role| file == homes::config_in(home, role))?;
        let data = data_conflict(role, home, settings).or_else(|| socket_conflict(home, settings));
        let found = [data, tls_conflict(home, settings)];
        let conflicts = Vec::from_iter(found.into_iter().flatten());
        if conflicts.is_empty() || is_of_another_daemon(role, home, settings) {
            return None;
        }
        Some(Self { role, conflicts })
    }

    /// Values that make a router use its home wherever the configured directory has no files, because a router must
    /// always start.
    pub(super) fn fallbacks(&self) -> Vec<FlagValue> {
        let lost = self
            .conflicts
            .iter()
            .filter(|conflict| self.role == ROUTER && !conflict.named_has_files);
        let edits = lost.flat_map(|conflict| &conflict.edits);
        edits
            .map(|edit| FlagValue::new(&edit.key, HOME_FALLBACK, edit.value.as_str()))
            .collect()
    }

    /// Copies a router's saved state into a new `data_dir`, which ends that conflict.
    pub fn fill_new_data_dir(&self) -> StateCopy {
        let Some(conflict) = self.conflicts.iter().find(|conflict| conflict.awaits_copy) else {
            return StateCopy::NotNeeded;
        };
        match list_store::copy_state(&conflict.own, &conflict.named) {
            Ok(()) => StateCopy::Made,
            Err(error) => StateCopy::Failed(error),
        }
    }

    /// Where the state comes from with which a router starts.
    pub fn data_origin(&self) -> DataOrigin {
        if self.conflicts.iter().any(Conflict::has_lost_data_dir) {
            DataOrigin::FormerHome
        } else if self.conflicts.iter().any(Conflict::lacks_data_dir) {
            DataOrigin::Home
        } else {
            DataOrigin::Configured
        }
    }

    /// A controller must not start blank beside its data. Nor may it choose that data, which could be an old copy.
    fn prevents_start(&self) -> bool {
        self.role == CONTROLLER && self.conflicts.iter().any(|conflict| !conflict.named_has_files)
    }

    /// The warning of a daemon that starts, or the reason why it does not.
    pub fn at_start(self) -> Result<Event, Failure> {
        if self.prevents_start() {
            return Err(Failure::new(self.message()).hint(self.hint()));
        }
        Ok(Event::HomeDiffers {
            message: self.message(),
            remedy: self.hint(),
        })
    }

    pub fn add_to(&self, findings: &mut Findings) {
        let grade = if self.prevents_start() {
            Severity::Error
        } else {
            Severity::Warning
        };
        findings.push(grade, "home", &self.message(), &self.hint());
    }

    pub fn message(&self) -> String {
        let sentences = self.conflicts.iter().map(|conflict| conflict.describe(self.role));
        Vec::from_iter(sentences).join("; ")
    }

    /// The remedy. It repeats no path, because the cluster shortens the hints that it passes on.
    fn hint(&self) -> String {
        if self.conflicts.iter().all(|conflict| conflict.awaits_copy) {
            return "the router copies its state when it starts: make sure that its user can write to data_dir, and \
                    start it again"
                .to_owned();
        }
        if self.conflicts.iter().all(Conflict::has_lost_data_dir) {
            return format!(
                "{MOUNT_HINT}; if the disk is lost, stop the router, create data_dir again, delete data/copied-to in \
                 its home, and start it"
            );
        }
        let edits = self.conflicts.iter().flat_map(|conflict| &conflict.edits);
        let lines = Vec::from_iter(edits.map(Edit::place)).join(" and ");
        // The copy in the home is out of date as soon as the daemon has run on the original.
        let steps = if self
            .conflicts
            .iter()
            .any(|conflict| conflict.named_has_files && conflict.is_directory)
        {
            format!("stop it, copy its old home again, and in the copy set {lines} to the new paths")
        } else {
            format!("in its new home, set {lines} to the new paths, and start it again")
        };
        if self.role == ROUTER && self.conflicts.iter().all(Conflict::lacks_data_dir) {
            return format!("if data_dir is right, create that directory and restart the router; otherwise, {steps}");
        }
        format!("{steps}; if the configured paths are right, rename the other directories")
    }
}

impl Conflict {
    /// Returns a conflict if the daemon's files are in `own`, but the configuration file names another directory.
    fn between(own: PathBuf, setting: &Setting, has_files: fn(&Path) -> bool) -> Option<Self> {
        let named = PathBuf::from(setting.value.as_str()?);
        // A flag or a variable was not copied with the directory, so it is the operator's choice.
        if !matches!(setting.origin, Origin::File(..)) || !has_files(&own) || inode(&own) == inode(&named) {
            return None;
        }
        Some(Self {
            edits: vec![Edit::of(setting, own.to_str()?.to_owned())],
            named_has_files: has_files(&named),
            is_directory: true,
            awaits_copy: false,
            was_in_use: false,
            own,
            named,
        })
    }

    fn lacks_data_dir(&self) -> bool {
        !self.named_has_files && self.own.ends_with("data")
    }

    fn has_lost_data_dir(&self) -> bool {
        self.was_in_use && !self.named_has_files
    }

    fn describe(&self, role: &str) -> String {
        let own = self.own.display();
        let named = self.named.display();
        if self.named_has_files {
            format!("the {role} is configured to use {named}, so {own} in its home is unused")
        } else if self.awaits_copy {
            format!("the router uses {own} in its home, until its saved state is copied to the configured {named}")
        } else if self.has_lost_data_dir() {
            format!("the router's data_dir {named} is missing or empty, so it starts with the older state in {own}")
        } else if role == ROUTER {
            format!("the router uses {own} in its home, because the configured {named} is missing or unused")
        } else {
            format!("the controller is configured to use {named}, but its files are in its home, in {own}")
        }
    }
}

impl Edit {
    fn of(setting: &Setting, value: String) -> Self {
        Self {
            line: setting.origin.clone(),
            key: setting.key.clone(),
            value,
        }
    }

    fn place(&self) -> String {
        match &self.line {
            Origin::File(file, line) => format!(
                "{} ({}:{line})",
                self.key,
                file.file_name().unwrap_or_default().display()
            ),
            other => format!("{} ({other})", self.key),
        }
    }
}

fn data_conflict(role: &str, home: &Path, settings: &[Setting]) -> Option<Conflict> {
    let has_files = match role {
        CONTROLLER => pilothouse_storage::recovery::has_data,
        _ => list_store::has_list,
    };
    let mut conflict = Conflict::between(home.join("data"), setting(settings, "data_dir")?, has_files)?;
    // The router has copied its state to the configured directory, so the one in its home is unused on purpose.
    if conflict.named_has_files && list_store::is_copy_of(&conflict.named, &conflict.own) {
        return None;
    }
    conflict.was_in_use = list_store::was_copied_to(&conflict.own, &conflict.named);
    conflict.awaits_copy =
        role == ROUTER && !conflict.named_has_files && conflict.named.is_dir() && !conflict.was_in_use;
    // An enrollment puts the router's socket into its data directory.
    if let Some(http) = setting(settings, "http")
        && http.value == socket_in(&conflict.named)
    {
        conflict.edits.push(Edit::of(http, socket_in(&conflict.own)));
    }
    Some(conflict)
}

/// The operator has edited a router's `data_dir`, but has left its socket in the old one.
fn socket_conflict(home: &Path, settings: &[Setting]) -> Option<Conflict> {
    let http = setting(settings, "http").filter(|http| matches!(http.origin, Origin::File(..)))?;
    let named = Path::new(http.value.as_str()?.strip_prefix("unix:")?);
    let data = home.join("data");
    let is_in_use = inode(&data)? == inode(setting(settings, "data_dir")?.value.as_str()?.as_ref())?;
    if !is_in_use || !named.ends_with("data/http.sock") || inode(named.parent()?) == inode(&data) {
        return None;
    }
    Some(Conflict {
        own: data.join("http.sock"),
        named: named.to_owned(),
        named_has_files: named.parent()?.exists(),
        is_directory: false,
        awaits_copy: false,
        was_in_use: false,
        edits: vec![Edit::of(http, socket_in(&data))],
    })
}

fn tls_conflict(home: &Path, settings: &[Setting]) -> Option<Conflict> {
    let dir = setting(settings, "tls.dir")?;
    // Any other name is not that of a former home: the operator manages the certificates.
    if !Path::new(dir.value.as_str()?).ends_with("tls") || setting(settings, "tls.certificate").is_some() {
        return None;
    }
    Conflict::between(home.join("tls"), dir, |dir| identity::certificate(dir).exists())
}

/// Several daemons may keep their configurations in one folder, where `data` and `tls` belong to only one of them.
fn is_of_another_daemon(role: &str, home: &Path, settings: &[Setting]) -> bool {
    // The home may have no certificate, and a certificate may name no owner.
    let Ok(Some(Some(owner))) = identity::certificate_owner(&home.join("tls")) else {
        return false;
    };
    let id = setting(settings, "id");
    match owner.role {
        Role::Router(owner) if role == ROUTER => id.is_some_and(|id| id.value != owner.as_str()),
        Role::Controller(owner) if role == CONTROLLER => id.is_some_and(|id| id.value != owner.get()),
        _ => true,
    }
}

fn setting<'a>(settings: &'a [Setting], key: &str) -> Option<&'a Setting> {
    settings
        .iter()
        .find(|setting| setting.key == key && !setting.value.is_null())
}

fn socket_in(data_dir: &Path) -> String {
    format!("unix:{}", data_dir.join("http.sock").display())
}

/// The device and the inode of a path. They identify a directory even if a link or a bind mount gives it several paths.
fn inode(path: &Path) -> Option<(u64, u64)> {
    let metadata = path.metadata().ok()?;
    Some((metadata.dev(), metadata.ino()))
}
