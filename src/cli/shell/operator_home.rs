//! Writes an operator's settings (`client.toml`), and binds them to the id of the cluster that they lead to.
//!
//! The settings hold the controllers' admin endpoints and the path of the operator's certificate. They are *bound* once
//! the file `cluster-id` beside them holds an id. Commands that use their endpoints then skip the controllers of other
//! clusters.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::config_layers::quoted;
use super::homes;
use super::new_config::write_new;
use super::output::failure::Failure;
use super::output::view::View;
use pilothouse_domain::ids::ClusterId;
use pilothouse_ops::files::{NewFile, open_regular};
use pilothouse_rpc::client::AdminClient;

/// The file beside the settings that holds the id of their cluster. It is empty until a leader has responded.
const CLUSTER_ID: &str = "cluster-id";
const CLUSTER_ID_BYTES_MAX: u64 = 100;
/// How long a command waits for the id of the cluster, while the settings are not bound yet.
const LEARNED_WITHIN: Duration = Duration::from_secs(1);
const ENDPOINTS: &str = "endpoints = [";

/// Writes new settings, which belong to no cluster yet.
pub(crate) fn write_settings(path: &Path, endpoints: impl Iterator<Item = String>, tls: &Path) -> Result<(), Failure> {
    let endpoints: String = endpoints.map(|at| format!("    {},\n", quoted(at))).collect();
    replace(&cluster_file(path), "")?;
    let tls = quoted(tls.to_string_lossy());
    write_new(path, &format!("{ENDPOINTS}\n{endpoints}]\n\ntls.dir = {tls}\n"))
}

/// Adds an endpoint to the settings, so that they still work when all founding controllers have been replaced.
pub(crate) fn add_endpoint(path: &Path, endpoint: &str) -> io::Result<()> {
    let text = fs::read_to_string(path)?;
    let endpoint = quoted(endpoint);
    if text.contains(&endpoint) {
        return Ok(());
    }
    let key_start = text.find(ENDPOINTS).ok_or_else(|| io::Error::other("it was edited"))?;
    let (before, list) = text.split_at(key_start + ENDPOINTS.len());
    replace(path, &format!("{before}\n    {endpoint},{list}"))
}

/// Makes an endpoint the only one in the settings. All other lines stay as they are.
pub(crate) fn set_endpoint(path: &Path, endpoint: &str) -> io::Result<()> {
    let text = fs::read_to_string(path)?;
    replace(path, &with_endpoint(&text, endpoint)?)
}

fn with_endpoint(text: &str, endpoint: &str) -> io::Result<String> {
    let text = text.trim_start_matches('\u{feff}');
    let document = toml_edit::Document::parse(text).map_err(io::Error::other)?;
    let list = format!("[\n    {},\n]", quoted(endpoint));
    Ok(match document.get("endpoints").and_then(toml_edit::Item::span) {
        Some(span) => format!("{}{list}{}", &text[..span.start], &text[span.end..]),
        None => format!("endpoints = {list}\n{text}"),
    })
}

/// The file that binds the settings to a cluster.
pub(crate) fn cluster_file(settings: &Path) -> PathBuf {
    settings.with_file_name(CLUSTER_ID)
}

/// The cluster to which the settings are bound, if any.
pub(crate) fn saved_cluster(settings: &Path) -> Option<ClusterId> {
    if !settings.ends_with(homes::CLIENT) {
        return None;
    }
    read_cluster_id(settings).ok()?.trim().parse().ok()
}

/// Binds the settings to a cluster. Only `client.toml` is bound, so that other settings in the same directory do not
/// overwrite its binding.
pub(crate) fn save_cluster(settings: &Path, cluster: ClusterId) -> io::Result<()> {
    if !settings.ends_with(homes::CLIENT) {
        return Ok(());
    }
    replace(&cluster_file(settings), &format!("{cluster}\n"))
}

fn read_cluster_id(settings: &Path) -> io::Result<String> {
    let file = open_regular(&cluster_file(settings))?;
    io::read_to_string(io::Read::take(file, CLUSTER_ID_BYTES_MAX))
}

fn replace(path: &Path, text: &str) -> io::Result<()> {
    let new = NewFile::begin(path, 0o600)?;
    // Root may run a command with the settings of another user.
    _ = new.keep_owner();
    new.file().write_all(text.as_bytes())?;
    new.file().sync_all()?;
    new.commit().map_err(|error| error.why)
}

/// Restricts a client to the cluster that these settings have first led to, because founders whose disks were wiped can
/// form a second cluster with the same certificates. If that cluster is not known yet, this tries to learn and save its
/// id. Settings that were written by hand may lead to any cluster.
pub(crate) async fn bind(mut client: AdminClient, settings: &Path) -> AdminClient {
    let saved = read_cluster_id(settings);
    let is_written_by_init = ["ca", "tls"].iter().all(|name| settings.with_file_name(name).is_dir());
    match saved.as_deref().map(|text| text.trim().parse()) {
        Ok(Ok(id)) => return client.in_cluster(id),
        // Without a readable `cluster-id`, the settings count as written by hand, unless they have the directories of
        // `cluster init` beside them.
        Err(_) if !is_written_by_init => return client,
        _ => {}
    }
    // The id is saved for later commands, and only if it comes from a leader that a majority has confirmed.
    if let Ok(Ok(status)) = tokio::time::timeout(LEARNED_WITHIN, client.status()).await
        && let Some(id) = ClusterId::from_slice(&status.cluster_id).filter(|_| View::of(&status).current)
    {
        // A failure is ignored, so that commands also work in a directory that is read-only.
        _ = save_cluster(settings, id);
    }
    client
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_endpoint_replaces_only_the_list_of_endpoints() {
        let list = "[\n    \"https://n:3\",\n]";
        for (before, after) in [
            (
                "# mine\nendpoints=['https://a:3', # ]\n 'https://b:3']\r\n[tls]\ndir = 't'\n",
                format!("# mine\nendpoints={list}\r\n[tls]\ndir = 't'\n"),
            ),
            ("\u{feff}endpoints = []", format!("endpoints = {list}")),
            ("[tls]\ndir = 't'\n", format!("endpoints = {list}\n[tls]\ndir = 't'\n")),
        ] {
            assert_eq!(with_endpoint(before, "https://n:3").unwrap(), after);
        }
    }
}
