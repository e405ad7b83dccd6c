//! Describes snapshots and saved states, for `snapshot …` and for the commands that recover or restore a cluster.

use std::path::Path;

use serde_json::{Value, json};

use crate::output::console::{Style, Tone};
use crate::output::failure::Failure;
use crate::output::table::{Table, facts};
use crate::output::text::listed;
use pilothouse_domain::ids::{ClusterId, ControllerId};
use pilothouse_domain::recovery::NotRecoverable;
use pilothouse_domain::state::ClusterState;
use pilothouse_domain::text::counted;
use pilothouse_storage::SnapshotFile;

/// The file from which a snapshot is read: `-` is the standard input.
pub fn source(path: &Path) -> &Path {
    if path.as_os_str() == "-" {
        Path::new("/dev/stdin")
    } else {
        path
    }
}

pub fn cluster_of(state: &ClusterState) -> Result<ClusterId, Failure> {
    let identity = state.identity.ok_or_else(|| Failure::of(NotRecoverable::NotFounded))?;
    Ok(identity.cluster)
}

fn members(state: &ClusterState) -> Vec<&pilothouse_domain::membership::Member> {
    state
        .membership
        .iter()
        .flat_map(|applied| applied.membership.members())
        .collect()
}

/// The names of the services that the cluster stores. A service that is defined in the controllers' configuration files
/// is not among them, and does not return with a restore.
fn services(state: &ClusterState) -> Vec<&str> {
    state.definitions.services.keys().map(|name| name.as_str()).collect()
}

/// The last entry of the Raft log that the state includes.
fn position(state: &ClusterState) -> String {
    state.applied.map_or_else(
        || "none".to_owned(),
        |at| format!("term {}, index {}", at.term, at.index),
    )
}

/// The id of the cluster as text, and its epoch, which changes with each recovery. The epoch is 0 if there is no id
/// yet.
fn identity(state: &ClusterState) -> (String, u32) {
    state.identity.map_or_else(
        || ("none yet".to_owned(), 0),
        |identity| (identity.cluster.to_string(), identity.epoch.get()),
    )
}

/// How long ago the last entry of a state was written. A running cluster writes one every five minutes.
pub fn age(state: &ClusterState) -> String {
    let now_ms = pilothouse_domain::timing::millis(pilothouse_ops::events::since_1970());
    crate::output::text::ago(Some(now_ms.saturating_sub(state.time_ms)))
}

/// What a restore needs besides the snapshot.
pub const KEPT_BESIDE: &str = "also keep what a snapshot does not contain: the directory of the CA (from `cluster init` or `pki init`), the \
     controllers' router-issuer.pem and router-issuer-key.pem, and the configurations";

/// Summarizes a snapshot in one line.
pub fn summary(file: &SnapshotFile, state: &ClusterState) -> String {
    let (cluster, epoch) = identity(state);
    let members = counted(members(state).len(), "member");
    let routers = counted(state.routers.len(), "router");
    format!(
        "complete; cluster {cluster}, epoch {epoch}, {}, {members}, {routers}, {}, {} bytes",
        position(state),
        counted(services(state).len(), "stored service"),
        file.length_bytes()
    )
}

pub fn table(file: &SnapshotFile, state: &ClusterState, style: Style) -> String {
    let (cluster, epoch) = identity(state);
    let names: Vec<_> = members(state)
        .iter()
        .map(|member| format!("{} {}", member.id, member.name))
        .collect();
    facts(
        style,
        &[
            ("cluster", cluster),
            ("epoch", epoch.to_string()),
            ("up to", position(state)),
            ("last change", age(state)),
            (
                "feature level",
                state.level.map_or_else(|| "none".to_owned(), |level| level.to_string()),
            ),
            ("members", names.join(", ")),
            ("services", listed(&services(state))),
            ("routers", state.routers.len().to_string()),
            ("banned", state.banned.len().to_string()),
            ("tokens", state.unrevoked_token_count().to_string()),
            ("size", format!("{} bytes", file.length_bytes())),
            ("sha256", hex(&file.sha256())),
        ],
    )
}

pub fn as_json(file: &SnapshotFile, state: &ClusterState) -> Value {
    let (cluster, epoch) = identity(state);
    json!({
        "cluster": cluster,
        "epoch": epoch,
        "term": state.applied.map_or(0, |at| at.term),
        "index": state.applied.map_or(0, |at| at.index),
        "feature_level": state.level.map_or(0, |level| level.get()),
        "time_ms": state.time_ms,
        "members": members(state).iter().map(|member| json!({
            "id": member.id, "name": member.name, "peer": member.peer,
        })).collect::<Vec<_>>(),
        "services": services(state),
        "routers": state.routers.len(),
        "banned": state.banned.len(),
        "tokens": state.unrevoked_token_count(),
        "bytes": file.length_bytes(),
        "sha256": hex(&file.sha256()),
        "not_included": ["authority", "router_issuer", "configurations"],
    })
}

/// Formats the states of several data directories, the most advanced first. Each comes with the id of its controller,
/// if the directory has one.
pub fn survey(mut found: Vec<(&Path, Option<ControllerId>, ClusterState)>, style: Style) -> String {
    found
        .sort_by_key(|(_, _, state)| std::cmp::Reverse((state.identity.map(|identity| identity.epoch), state.applied)));
    let mut rows = Table::new(&[
        "ID",
        "EPOCH",
        "LAST ENTRY",
        "MEMBERS",
        "ROUTERS",
        "CLUSTER",
        "DIRECTORY",
        "LAST CHANGE",
    ]);
    for (path, id, state) in &found {
        let (cluster, epoch) = identity(state);
        let ids: Vec<_> = members(state).iter().map(|member| member.id.to_string()).collect();
        let cells = vec![
            id.map_or_else(|| "-".to_owned(), |id| id.to_string()),
            epoch.to_string(),
            position(state),
            ids.join(","),
            state.routers.len().to_string(),
            cluster,
            path.display().to_string(),
            age(state),
        ];
        rows.row(Tone::Plain, cells);
    }
    rows.render(style)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
