//! The operator's settings during a restore: where they have led so far, and how they are pointed to the restoring host.
//!
//! The settings are the operator's `client.toml`, with the controllers' admin addresses and the operator's certificate.
//! They are bound to a cluster by a file beside them, which holds the id of that cluster.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use super::super::arguments::ClusterRestore;
use pilothouse_console::authority_dir::AuthorityDir;
use pilothouse_console::authority_dir::in_use::share_an_issuer;
use pilothouse_console::files::new_config::{absolute, beside};
use pilothouse_console::files::set_aside;
use pilothouse_console::host::homes;
use pilothouse_console::output::confirm::confirm;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::reach;
use pilothouse_console::settings::operator_home;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::ClusterId;
use pilothouse_domain::principal::RoleKind;
use pilothouse_tls::authority::read_certificates;
use pilothouse_tls::{Security, TlsConfig};

/// A file that a restore has replaced gets this ending, followed by the time.
pub(super) const FORMER: &str = "before-restore";
/// The endpoints in this many former files are asked too.
const FORMER_FILES_MAX: usize = 8;

pub(super) struct Settings {
    pub(super) path: PathBuf,
    /// The operator's certificate, with which the controllers are asked.
    pub(super) security: Security,
    /// The admin ports in the file, and in the files that earlier restores have replaced.
    pub(super) endpoints: BTreeSet<Endpoint>,
    /// The directory of a certificate that this command has issued. It is removed unless the settings are written.
    new_tls: Option<PathBuf>,
}

impl Settings {
    /// Reads the settings. An operator who has only a backup of the CA gets a new certificate beside it.
    pub(super) fn open(asked: &ClusterRestore) -> Result<Self, Failure> {
        let authority = AuthorityDir(&asked.dir);
        let path = match &asked.config {
            Some(path) => absolute(path)?,
            None => beside(&absolute(&asked.dir)?, homes::CLIENT)?,
        };
        let mut settings = Self {
            path,
            security: Security::default(),
            endpoints: BTreeSet::new(),
            new_tls: None,
        };
        let tls = if asked.config.is_some() || settings.path.exists() {
            settings.read_endpoints()?
        } else {
            let directory = settings.path.with_file_name("tls");
            if directory.symlink_metadata().is_err() {
                settings.new_tls = Some(directory.clone());
                // A backup of the CA misses the operators that were added later, so its record of them is marked as
                // incomplete.
                authority.mark_operators_unknown();
                authority.add_operator(&asked.admin, &directory, None)?;
            }
            reach::tls_in(&directory)?
        };
        let issuers = authority.anchors(RoleKind::Controller)?;
        let Some(tls) = tls.filter(|tls| trusts(tls, &issuers)) else {
            let message = format!(
                "{} does not trust the CA in {}",
                settings.path.display(),
                asked.dir.display()
            );
            return Err(
                Failure::new(message).hint("name the lost cluster's CA with --dir, and its client.toml with --config")
            );
        };
        settings.security = tls.open().map_err(Failure::of)?;
        Ok(settings)
    }

    /// Adds the endpoints of the file and of its former versions to `self.endpoints`. Returns the TLS settings of the
    /// file.
    fn read_endpoints(&mut self) -> Result<Option<TlsConfig>, Failure> {
        let (endpoints, tls) = reach::operator_settings(&self.path)?;
        self.endpoints.extend(endpoints);
        for former in set_aside::earlier(&self.path, FORMER)
            .iter()
            .rev()
            .take(FORMER_FILES_MAX)
        {
            let (endpoints, _) = reach::operator_settings(former).unwrap_or_default();
            self.endpoints.extend(endpoints);
        }
        Ok(tls)
    }

    /// The cluster to which the settings are bound, unless that is `cluster`.
    fn other_cluster(&self, cluster: ClusterId) -> Option<ClusterId> {
        operator_home::saved_cluster(&self.path).filter(|other| *other != cluster)
    }

    /// Warns and asks if the settings belong to another cluster than the snapshot, which may be the wrong one. The
    /// settings may also lead to a cluster that was founded by mistake, so this is no refusal.
    pub(super) fn confirm_another_cluster(
        &self,
        cluster: ClusterId,
        yes: bool,
        console: Console,
    ) -> Result<(), Failure> {
        let Some(other) = self.other_cluster(cluster) else {
            return Ok(());
        };
        console.note(&format!(
            "warning: {} belongs to cluster {other}, but the snapshot is of cluster {cluster}; after this command, your \
             commands reach only the snapshot's cluster",
            self.path.display()
        ));
        if yes { Ok(()) } else { confirm(console) }
    }

    /// Makes `endpoint` the only one, and binds the settings to `cluster`.
    pub(super) fn point_to(&mut self, endpoint: &str, cluster: ClusterId, console: Console) -> Result<(), Failure> {
        let shown = self.path.display();
        if self.path.exists() {
            let former = set_aside::unused_name(&self.path, FORMER);
            fs::copy(&self.path, &former)?;
            operator_home::set_endpoint(&self.path, endpoint)?;
            console.note(&format!(
                "{shown} now leads to {endpoint}; the former file is {}",
                former.display()
            ));
        } else {
            let tls = self.path.with_file_name("tls");
            operator_home::write_settings(&self.path, [endpoint.to_owned()].into_iter(), &tls)?;
            console.note(&format!("wrote {shown}, which leads to {endpoint}"));
        }
        // The settings now use the new certificate, so `drop` must keep it.
        self.new_tls = None;
        if self.other_cluster(cluster).is_some() {
            let file = operator_home::cluster_file(&self.path);
            let former = set_aside::unused_name(&file, FORMER);
            fs::copy(&file, &former)?;
            console.note(&format!(
                "to return to the other cluster, delete the invitation, move that file back, and move {} to {}",
                former.display(),
                file.display()
            ));
        }
        Ok(operator_home::save_cluster(&self.path, cluster)?)
    }
}

impl Drop for Settings {
    fn drop(&mut self) {
        if let Some(directory) = &self.new_tls {
            _ = fs::remove_dir_all(directory);
        }
    }
}

fn trusts(tls: &TlsConfig, issuers: &str) -> bool {
    let TlsConfig::Files(files) = tls else { return false };
    let trusted = read_certificates(&files.ca_controllers).unwrap_or_default();
    share_an_issuer(&trusted, issuers)
}
