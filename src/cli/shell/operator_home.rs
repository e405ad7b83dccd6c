//! An operator's settings, and the id of the cluster that they lead to.

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use super::config_layers::quoted;
use super::new_config::write_new;
use super::output::failure::Failure;
use super::output::view::View;
use pilothouse_domain::ids::ClusterId;
use pilothouse_ops::files::{NewFile, open_regular};
use pilothouse_rpc::client::AdminClient;

/// The file beside the settings. It is empty until a leader has responded.
const CLUSTER_ID: &str = "cluster-id";
const CLUSTER_ID_BYTES_MAX: u64 = 100;
const LEARNED_WITHIN: Duration = Duration::from_secs(1);
const ENDPOINTS: &str = "endpoints = [";

/// Writes new settings, which belong to no cluster yet.
pub(crate) fn write_settings(path: &Path, endpoints: impl Iterator<Item = String>, tls: &Path) -> Result<(), Failure> {
    let endpoints: String = endpoints.map(|at| format!("    {},\n", quoted(at))).collect();
    replace(&path.with_file_name(CLUSTER_ID), "")?;
    let tls = quoted(tls.to_string_lossy());
    write_new(path, &format!("{ENDPOINTS}\n{endpoints}]\n\ntls.dir = {tls}\n"))
}

/// Adds an endpoint to the settings, which must outlive the founders.
pub(crate) fn add_endpoint(path: &Path, endpoint: &str) -> io::Result<()> {
    let (text, endpoint) = (fs::read_to_string(path)?, quoted(endpoint));
    if text.contains(&endpoint) {
        return Ok(());
    }
    let at = text.find(ENDPOINTS).ok_or_else(|| io::Error::other("it was edited"))? + ENDPOINTS.len();
    replace(path, &format!("{}\n    {endpoint},{}", &text[..at], &text[at..]))
}

fn replace(path: &Path, text: &str) -> io::Result<()> {
    let new = NewFile::begin(path, 0o600)?;
    // Root may run a command with the settings of another user.
    _ = new.keep_owner();
    new.file().write_all(text.as_bytes())?;
    new.file().sync_all()?;
    new.commit().map_err(|error| error.why)
}

/// Binds a client to the cluster that these settings have first led to. Founders whose disks were wiped can form a second
/// one with the same certificates. Settings that were written by hand may lead to any.
pub(crate) async fn bind(mut client: AdminClient, settings: &Path) -> AdminClient {
    let path = settings.with_file_name(CLUSTER_ID);
    let saved = open_regular(&path).and_then(|file| io::read_to_string(io::Read::take(file, CLUSTER_ID_BYTES_MAX)));
    let is_of_init = ["ca", "tls"].iter().all(|name| settings.with_file_name(name).is_dir());
    match saved.as_deref().map(|text| text.trim().parse()) {
        Ok(Ok(id)) => return client.in_cluster(id),
        Err(_) if !is_of_init => return client,
        _ => {}
    }
    if let Ok(Ok(status)) = tokio::time::timeout(LEARNED_WITHIN, client.status()).await
        && let Some(id) = ClusterId::from_slice(&status.cluster_id).filter(|_| View::of(&status).current)
    {
        // Commands also work in a directory that is read-only.
        _ = replace(&path, &format!("{id}\n"));
    }
    client
}
