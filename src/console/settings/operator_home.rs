//! Writes an operator's settings (`client.toml`), and binds them to the id of the cluster that they lead to.
//!
//! The settings hold the controllers' admin endpoints and the path of the operator's certificate. They are *bound* once
//! the file `cluster-id` beside them holds an id. Commands that use their endpoints then skip the controllers of other
//! clusters.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use toml_edit::{Array, DocumentMut, Value, value};

use crate::config_layers::quoted;
use crate::files::new_config::write_new;
use crate::host::homes;
use crate::output::failure::Failure;
use crate::output::view::View;
use pilothouse_domain::ids::ClusterId;
use pilothouse_ops::host::files::{NewFile, open_regular, text};
use pilothouse_rpc::client::AdminClient;

/// The file beside the settings that holds the id of their cluster. It is empty until a leader has responded.
const CLUSTER_ID: &str = "cluster-id";
/// The folder beside the settings that holds the operator's certificate.
const TLS: &str = "tls";
const CLUSTER_ID_BYTES_MAX: u64 = 100;
/// How long a command waits for the id of the cluster, while the settings are not bound yet.
const LEARNED_WITHIN: Duration = Duration::from_secs(1);

/// Writes new settings, which belong to no cluster yet.
pub fn write_settings(path: &Path, endpoints: impl Iterator<Item = String>, tls: &Path) -> Result<(), Failure> {
    let endpoints: String = endpoints.map(|at| format!("    {},\n", quoted(at))).collect();
    replace(&cluster_file(path), "")?;
    let tls = quoted(tls.to_string_lossy());
    write_new(path, &format!("endpoints = [\n{endpoints}]\n\ntls.dir = {tls}\n"))
}

/// Generated settings name their `tls` by an absolute path, so that programs can use it from anywhere. After their folder
/// has moved, that path is missing, or leads to the next cluster in the default folder. This then returns the `tls`
/// beside them.
pub(crate) fn tls_after_a_move(settings: &Path, named: PathBuf) -> PathBuf {
    let beside = settings.with_file_name(TLS);
    let is_generated = settings.ends_with(homes::CLIENT) && cluster_file(settings).exists() && named.ends_with(TLS);
    let is_left_behind = !named.exists() || named == homes::operator().join(TLS);
    if is_generated && is_left_behind && beside.is_dir() {
        beside
    } else {
        named
    }
}

/// Adds an endpoint to the settings, so that they still work when all founding controllers have been replaced.
pub fn add_endpoint(path: &Path, endpoint: &str) -> io::Result<()> {
    let document = read_document(path)?;
    // A list here would replace the included one.
    if document.contains_key("include") && !document.contains_key("endpoints") {
        return Err(io::Error::other("they come from the file that it includes"));
    }
    edit_endpoints(path, |endpoints| put_first(endpoints, endpoint))
}

/// Makes an endpoint the only one in the settings.
pub fn set_endpoint(path: &Path, endpoint: &str) -> io::Result<()> {
    edit_endpoints(path, |endpoints| {
        // The comments between the entries describe the lost controllers, and go with them.
        endpoints.clear();
        endpoints.set_trailing("\n");
        put_first(endpoints, endpoint);
    })
}

/// Rewrites the file as UTF-8, with its comments, unless the edit changes nothing.
fn edit_endpoints(path: &Path, edit: impl FnOnce(&mut Array)) -> io::Result<()> {
    let mut document = read_document(path)?;
    let before = document.to_string();
    let endpoints = document.entry("endpoints").or_insert(value(Array::new()));
    let endpoints = endpoints.as_array_mut();
    edit(endpoints.ok_or_else(|| io::Error::other("`endpoints` is not a list"))?);
    let after = document.to_string();
    if after == before { Ok(()) } else { replace(path, &after) }
}

fn read_document(path: &Path) -> io::Result<DocumentMut> {
    text::read(open_regular(path)?)?.parse().map_err(io::Error::other)
}

fn put_first(endpoints: &mut Array, endpoint: &str) {
    if endpoints.iter().all(|known| known.as_str() != Some(endpoint)) {
        endpoints.insert_formatted(0, Value::from(endpoint).decorated("\n    ", ""));
        endpoints.set_trailing_comma(true);
    }
}

/// The file that binds the settings to a cluster.
pub fn cluster_file(settings: &Path) -> PathBuf {
    settings.with_file_name(CLUSTER_ID)
}

/// The cluster to which the settings are bound, if any.
pub fn saved_cluster(settings: &Path) -> Option<ClusterId> {
    if !settings.ends_with(homes::CLIENT) {
        return None;
    }
    read_cluster_id(settings).ok()?.trim().parse().ok()
}

/// Binds the settings to a cluster. Only `client.toml` is bound, so that other settings in the same directory do not
/// overwrite its binding.
pub fn save_cluster(settings: &Path, cluster: ClusterId) -> io::Result<()> {
    if !settings.ends_with(homes::CLIENT) {
        return Ok(());
    }
    replace(&cluster_file(settings), &format!("{cluster}\n"))
}

fn read_cluster_id(settings: &Path) -> io::Result<String> {
    let file = open_regular(&cluster_file(settings))?;
    text::read(io::Read::take(file, CLUSTER_ID_BYTES_MAX))
}

fn replace(path: &Path, text: &str) -> io::Result<()> {
    let new = NewFile::begin(path, 0o600)?;
    // Root may run a command with the settings of another user.
    _ = new.keep_owner();
    new.replace_with(text.as_bytes())
}

/// Restricts a client to the cluster that these settings have first led to, because founders whose disks were wiped can
/// form a second cluster with the same certificates. If that cluster is not known yet, this tries to learn and save its
/// id. Settings that were written by hand may lead to any cluster.
pub(crate) async fn bind(mut client: AdminClient, settings: &Path) -> AdminClient {
    let saved = read_cluster_id(settings);
    let is_written_by_init = ["ca", TLS].iter().all(|name| settings.with_file_name(name).is_dir());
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

    const NEW: &str = "\n    \"https://n:3\",";

    fn edited(before: &[u8], edit: fn(&Path, &str) -> io::Result<()>) -> String {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), before).unwrap();
        edit(file.path(), "https://n:3").unwrap();
        std::fs::read_to_string(file.path()).unwrap()
    }

    #[test]
    fn new_endpoint_replaces_only_the_list_of_endpoints() {
        for (before, after) in [
            (
                "# mine\nendpoints=['https://a:3', # ]\n 'https://b:3']\r\n[tls]\ndir = 't'\n",
                format!("# mine\nendpoints=[{NEW}\n]\n[tls]\ndir = 't'\n"),
            ),
            ("\u{feff}endpoints = []", format!("endpoints = [{NEW}\n]\n")),
            (
                "[tls]\ndir = 't'\n",
                format!("endpoints = [{NEW}\n]\n[tls]\ndir = 't'\n"),
            ),
        ] {
            assert_eq!(edited(before.as_bytes(), set_endpoint), after);
        }
    }

    #[test]
    fn added_endpoint_keeps_comments_and_is_not_misled_by_them() {
        let comment = "# endpoints = [\"https://n:3\"]\n";
        let rest = "\n    'https://a:3', # rack 1\n]\n";
        let before = format!("\u{feff}{comment}endpoints = [{rest}");
        let wide = Vec::from_iter(before.encode_utf16().flat_map(u16::to_le_bytes));
        let after = format!("{comment}endpoints = [{NEW}{rest}");
        for saved in [before.as_bytes(), &wide, after.as_bytes()] {
            assert_eq!(edited(saved, add_endpoint), after);
        }
    }
}
