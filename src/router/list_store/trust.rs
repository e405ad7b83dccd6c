//! Moves a router to another cluster, or resets a wrong floor, for `pilothouse router trust`. Former files are renamed,
//! not deleted.
//!
//! Terms: floor, reserve in `guide/concepts.md`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::quarantine::Quarantine;
use super::{
    CURRENT, Disk, HostDisk, ListStore, OpenError, PREVIOUS, RESERVE, RESERVE_MAX, ReserveController, SaveError,
    SavedState, Trust,
};
use pilothouse_domain::controller_list::ListVersion;
use pilothouse_domain::ids::ClusterId;

/// What to do with the floor if the router already belongs to the requested cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FloorPolicy {
    /// Keep it. Then there is nothing to change, which is an error.
    Kept,
    /// Remove it, so that the router accepts a list of any version.
    Reset,
}

/// The changes that [`trust`] made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrustChange {
    /// The router's former cluster.
    pub before: Option<ClusterId>,
    /// The former floor, which no longer applies.
    pub floor_before: Option<ListVersion>,
    /// The router's cluster now.
    pub cluster: ClusterId,
    /// New paths of the former files.
    pub kept: Vec<PathBuf>,
}

/// Why a router could not be assigned to a cluster.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    /// The directory cannot be opened, for example because a router is running.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The router already belongs to the requested cluster.
    #[error(
        "the router already belongs to cluster {cluster}: nothing to change; if it holds a wrong list and \
         refuses every later one, add --reset-floor"
    )]
    AlreadyTrusted {
        /// The cluster that the router already trusts.
        cluster: ClusterId,
    },
    /// The new floor could not be saved.
    #[error("the router's cluster and floor are unchanged: free space or repair the data directory, and try again")]
    Save(#[from] SaveError),
}

/// Assigns a stopped router to a cluster. The router then accepts lists of any version from this cluster, and no
/// others.
///
/// # Errors
/// After an error, the router still belongs to its former cluster. A reset of the floor may be incomplete: repeat it.
pub fn trust(dir: &Path, cluster: ClusterId, floors: FloorPolicy) -> Result<TrustChange, TrustError> {
    trust_on(dir, Arc::new(HostDisk), cluster, floors)
}

/// Assigns a stopped router to a cluster, unless it has already adopted a list.
pub fn trust_if_new(dir: &Path, cluster: ClusterId) -> Result<(), TrustError> {
    let (store, loaded) = ListStore::open(dir, Arc::new(HostDisk))?;
    if loaded.trust.floor.is_none() && !super::has_list(dir) {
        let first = Trust {
            cluster: Some(cluster),
            ..Trust::default()
        };
        store.switch_trust(None, &first)?;
    }
    Ok(())
}

pub(super) fn trust_on(
    dir: &Path,
    disk: Arc<dyn Disk>,
    cluster: ClusterId,
    floors: FloorPolicy,
) -> Result<TrustChange, TrustError> {
    let (store, loaded) = ListStore::open(dir, disk)?;
    let before = loaded.trust.cluster;
    let is_same_cluster = before == Some(cluster);
    if is_same_cluster && floors == FloorPolicy::Kept {
        return Err(TrustError::AlreadyTrusted { cluster });
    }
    if is_same_cluster {
        // The lists are about to be set aside, so save their controllers in the reserve. Surplus entries are harmless.
        store.save_reserve(&all_held(&loaded))?;
    }
    let next = Trust {
        cluster: Some(cluster),
        ..Trust::default()
    };
    let mut kept: Vec<_> = store
        .switch_trust(before.map(|_| &loaded.trust), &next)?
        .into_iter()
        .collect();
    // A list of the same cluster acts as a floor, so the floor is reset only once the lists are gone. Lists of another
    // cluster are rejected from now on, even if they cannot be renamed here.
    let files: &[_] = if is_same_cluster {
        &[PREVIOUS, CURRENT]
    } else {
        &[CURRENT, PREVIOUS, RESERVE, super::primaries::FILE]
    };
    for file in files.iter().filter(|file| dir.join(file).exists()) {
        match store.quarantine(file, Quarantine::Replaced) {
            Ok(path) => kept.push(path),
            Err(source) if is_same_cluster => {
                return Err(SaveError {
                    step: "rename",
                    path: dir.join(file),
                    source,
                }
                .into());
            }
            Err(error) => {
                tracing::warn!(%error, file, "could not rename a file of the former cluster; the next start does it")
            }
        }
    }
    Ok(TrustChange {
        before,
        floor_before: loaded.trust.floor.map(|floor| floor.version),
        cluster,
        kept,
    })
}

/// Every controller that the router knows from its lists and the reserve, the newest last.
fn all_held(loaded: &SavedState) -> Vec<ReserveController> {
    let mut held = loaded.reserve.clone();
    for generation in loaded.previous.iter().chain(&loaded.current) {
        for controller in generation.held.list.controllers() {
            held.retain(|reserved| reserved.id != controller.id || reserved.endpoints != controller.endpoints);
            held.push(ReserveController {
                id: controller.id,
                endpoints: controller.endpoints.clone(),
            });
        }
    }
    let excess = held.len().saturating_sub(RESERVE_MAX);
    held.drain(..excess);
    held
}
