//! Makes a new router take its first list only from the cluster that has accepted its token.
//!
//! The cluster's id is saved in the data directory, where the first list would put it. In the configuration, it would
//! contradict a later `router trust`, which moves the router to another cluster.

use std::path::{Path, PathBuf};

use pilothouse_console::config_layers::FlagValue;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::settings::configured::layered;
use pilothouse_domain::ids::ClusterId;
use pilothouse_router::config::RouterFile;
use pilothouse_router::list_store::{OpenError, TrustError, trust_if_new};

/// Where an enrollment saves the cluster's id.
pub(super) struct FirstCluster {
    /// `None` if the operator has configured a `cluster`, so that nothing is saved.
    data_dir: Option<PathBuf>,
}

impl FirstCluster {
    /// For `router enroll`, whose first list always goes to `data_dir`.
    pub(super) fn of_command(data_dir: &Path, file: Option<PathBuf>, flags: Vec<FlagValue>) -> Self {
        let is_configured = layered::<RouterFile>(file, flags).is_ok_and(|settings| settings.written.cluster.is_some());
        Self {
            data_dir: (!is_configured).then(|| data_dir.to_owned()),
        }
    }

    /// For `router run`, whose flags and variables may name another directory than the `usual` one.
    pub(super) fn of_daemon(usual: &Path, flags: Vec<FlagValue>) -> Result<Self, Failure> {
        let settings = layered::<RouterFile>(None, flags)?.written;
        let data_dir = settings.data_dir.unwrap_or_else(|| usual.to_owned());
        Ok(Self {
            data_dir: settings.cluster.is_none().then_some(data_dir),
        })
    }

    /// Saves the cluster that has accepted the token, unless the router has already adopted a list. `cluster` is `None`
    /// if the controller is too old to name it. A failure only warns, because a router must also start without a
    /// writable data directory.
    pub(super) fn save(&self, cluster: Option<ClusterId>, console: Console) {
        let Some(data_dir) = &self.data_dir else { return };
        let Some(cluster) = cluster else { return };
        match trust_if_new(data_dir, cluster) {
            // A running router only gets a new certificate.
            Ok(()) | Err(TrustError::Open(OpenError::Locked { .. })) => {}
            Err(error) => console.note(&format!(
                "warning: cannot save that this router belongs to cluster {cluster}: {error}"
            )),
        }
    }
}
