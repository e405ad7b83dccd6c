//! Reads a data directory for `pilothouse router list`. Changes nothing, and works while a router uses the directory.
//!
//! Terms: floor, reserve in `guide/concepts.md`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::Serialize;

use super::record::SavedRecord;
use super::{
    CURRENT, Disk, FLOOR, FileDefect, Generation, HostDisk, OpenError, PREVIOUS, RESERVE, ReserveController, Trust,
    quarantine, read_record, same_cluster, trust_of,
};
use pilothouse_balancer_forwarder::verdicts::addresses_of;
use pilothouse_balancer_rules::following::Primaries;
use pilothouse_domain::controller_list::{ControllerList, ListVersion};
use pilothouse_domain::endorsement::Rank;
use pilothouse_domain::ids::{ClusterId, ControllerId};
use pilothouse_domain::services::{Address, ServiceName};

/// The content of a data directory.
#[derive(Debug, Clone, Serialize)]
pub struct Inspection {
    /// The directory that was inspected.
    pub data_dir: PathBuf,
    /// The router's cluster; `None` before the first list.
    pub cluster: Option<ClusterId>,
    /// The version at the floor: the router rejects older lists, unless they are better signed. `None` without a floor.
    pub floor: Option<ListVersion>,
    /// Controllers that were removed from the cluster. The router avoids them.
    pub retired: Vec<ControllerId>,
    /// `list.current`, then `list.previous`.
    pub lists: Vec<FileView<SavedListView>>,
    /// State of the file with the cluster and the minimum version.
    pub floor_file: FileView<()>,
    /// Former controllers to fall back to; the newest last.
    pub reserve: FileView<Vec<ReserveController>>,
    /// Names of files that were renamed because they were unusable or replaced.
    pub set_aside: Vec<String>,
}

/// A file and its state.
#[derive(Debug, Clone, Serialize)]
pub struct FileView<T> {
    /// Name within the directory.
    pub name: &'static str,
    /// Whether the file is usable, and its content if it is.
    #[serde(flatten)]
    pub state: FileState<T>,
}

/// State of a file.
#[derive(Debug, Clone, Serialize)]
#[serde(tag = "state", content = "content", rename_all = "snake_case")]
pub enum FileState<T> {
    /// The file does not exist.
    Absent,
    /// The file is usable.
    Valid(T),
    /// The file is unusable, for this reason. The next start of a router renames it.
    Unusable(String),
}

/// A saved list as [`inspect`] reports it.
#[derive(Debug, Clone, Serialize)]
pub struct SavedListView {
    /// The controllers and the version.
    pub list: ControllerList,
    /// Digest of the list's canonical bytes, in hexadecimal.
    pub digest: String,
    /// How well the list is signed.
    pub rank: Rank,
    /// Controllers whose signatures were verified.
    pub signers: Vec<ControllerId>,
    /// When the router adopted the list, in milliseconds since 1970.
    pub adopted_ms: u64,
    /// The services that have a primary, each with the saved one.
    pub primaries: BTreeMap<ServiceName, Option<Address>>,
}

impl Inspection {
    /// The first usable list: `list.current`, or else `list.previous`. A router would start with it, except with a
    /// previous list that the floor shows to be less well signed than a later one.
    pub fn in_use(&self) -> Option<&SavedListView> {
        self.lists.iter().find_map(|file| match &file.state {
            FileState::Valid(list) => Some(list),
            FileState::Absent | FileState::Unusable(_) => None,
        })
    }
}

/// Reads a data directory without locking or changing it.
///
/// # Errors
/// [`OpenError::Create`] if there is no such directory.
pub fn inspect(dir: &Path) -> Result<Inspection, OpenError> {
    let disk = HostDisk;
    let mut names = disk.names(dir).map_err(|source| OpenError::Create {
        path: dir.into(),
        source,
    })?;
    names.retain(|name| quarantine::is_set_aside(name));
    names.sort_unstable();
    let trust = read_record::<Trust>(&disk, &dir.join(FLOOR));
    let floor_file = FileView {
        name: FLOOR,
        state: state(&trust, |_| ()),
    };
    // As at a start, the floor decides which cluster the lists must belong to. Without a floor, the current list
    // decides.
    let mut trusted = trust
        .as_ref()
        .ok()
        .and_then(Option::as_ref)
        .and_then(|trust| trust.cluster);
    let current = read_list(dir, CURRENT, trusted);
    let newest = current.as_ref().ok().cloned().flatten();
    trusted = trusted.or(newest.as_ref().map(|list| list.held.list.identity().cluster));
    let previous = read_list(dir, PREVIOUS, trusted);
    let older = previous.as_ref().ok().cloned().flatten();
    let trust = trust_of(trust.ok().flatten(), newest.as_ref(), older.as_ref());
    let primaries = super::primaries::read(dir);
    Ok(Inspection {
        data_dir: dir.into(),
        cluster: trust.cluster,
        floor: trust.floor.map(|floor| floor.version),
        retired: trust.retired.into_iter().collect(),
        lists: [(CURRENT, current), (PREVIOUS, previous)]
            .into_iter()
            .map(|(name, list)| FileView {
                name,
                state: state(&list, |list| view(list, &primaries)),
            })
            .collect(),
        floor_file,
        reserve: FileView {
            name: RESERVE,
            state: state(&read::<Vec<ReserveController>>(dir, RESERVE), Clone::clone),
        },
        set_aside: names,
    })
}

/// Reads the file of a list. A list of another cluster than the `trusted` one is a defect.
fn read_list(dir: &Path, file: &str, trusted: Option<ClusterId>) -> Result<Option<Generation>, FileDefect> {
    let list = read::<Generation>(dir, file)?;
    if let Some(list) = &list {
        same_cluster(trusted, list)?;
    }
    Ok(list)
}

fn read<R: SavedRecord>(dir: &Path, file: &str) -> Result<Option<R>, FileDefect> {
    read_record(&HostDisk, &dir.join(file))
}

fn state<R, T>(read: &Result<Option<R>, FileDefect>, view: impl FnOnce(&R) -> T) -> FileState<T> {
    match read {
        Ok(None) => FileState::Absent,
        Ok(Some(record)) => FileState::Valid(view(record)),
        Err(why) => FileState::Unusable(why.to_string()),
    }
}

fn view(generation: &Generation, saved: &Primaries) -> SavedListView {
    let digest = generation
        .held
        .digest
        .bytes
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    let mut primaries = addresses_of(saved);
    for name in &generation.with_primary {
        primaries.entry(name.clone()).or_default();
    }
    SavedListView {
        primaries,
        list: ControllerList::clone(&generation.held.list),
        digest,
        rank: generation.held.rank,
        signers: generation.held.signers.iter().copied().collect(),
        adopted_ms: generation.adopted_ms,
    }
}
