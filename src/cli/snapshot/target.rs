//! Protects what `snapshot save` finds where it is to write: an only backup, another file, or a terminal.

use std::fs::{self, File};
use std::io::{ErrorKind, IsTerminal as _};
use std::path::Path;

use pilothouse_console::files::set_aside;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::failure::Failure;
use pilothouse_domain::state::ClusterState;
use pilothouse_raft::recovery::state_in;
use pilothouse_storage::SnapshotFile;

/// A snapshot that is moved aside gets this ending, followed by the time.
const KEPT: &str = "before-save";

/// Stdout, or the pipe or device that `path` names; `None` for a regular file, which may not exist yet.
pub(super) async fn open_stream(path: &Path, console: Console) -> Result<Option<File>, Failure> {
    let stream = if path.as_os_str() == "-" {
        console.private_stdout()?
    } else if path.metadata().is_ok_and(|found| !found.is_file()) {
        // Opening a pipe blocks until it has a reader.
        let opened = tokio::fs::File::options().write(true).open(path).await;
        let opened = opened.map_err(|why| Failure::new(format!("cannot write {}: {why}", path.display())))?;
        opened.into_std().await
    } else {
        return Ok(None);
    };
    if stream.is_terminal() {
        return Err(
            Failure::usage("the output is a terminal, which would damage the snapshot")
                .hint("name a file, or redirect the output; with `docker`, `kubectl` or `ssh`, leave out -t"),
        );
    }
    Ok(Some(stream))
}

/// Whether a snapshot is at `path`. Fails if another file with any content is there.
pub(super) fn has_snapshot(path: &Path) -> Result<bool, Failure> {
    let unreadable = |why| Failure::from(why).doing(format!("cannot read {}", path.display()));
    let length = match path.metadata() {
        Err(why) if why.kind() == ErrorKind::NotFound => 0,
        found => found.map_err(unreadable)?.len(),
    };
    if length == 0 {
        return Ok(false);
    }
    if SnapshotFile::is_meant_as_one(path).map_err(unreadable)? {
        return Ok(true);
    }
    Err(
        Failure::new(format!("{} already exists, and is no snapshot", path.display()))
            .hint("nothing was changed; choose another file, or delete that one first"),
    )
}

/// Moves the snapshot at `path` aside, unless `new` continues it. `new` is `None` if this build cannot read it.
pub(super) fn make_room(path: &Path, new: Option<&ClusterState>, console: Console) -> Result<(), Failure> {
    if !has_snapshot(path)? {
        return Ok(());
    }
    let old = state_in(path).ok();
    let Some(reason) = reason_to_keep(old.as_ref().map(|(_, state)| state), new) else {
        return Ok(());
    };
    let kept = set_aside::unused_name(path, KEPT);
    fs::rename(path, &kept).map_err(|why| Failure::from(why).doing(format!("cannot move {}", path.display())))?;
    console.note(&format!(
        "warning: the previous file {reason}, so it is kept as {}",
        kept.display()
    ));
    Ok(())
}

/// `None` if the new snapshot can take the place of the old one in every restore.
fn reason_to_keep(old: Option<&ClusterState>, new: Option<&ClusterState>) -> Option<&'static str> {
    let Some(new) = new else {
        return Some("cannot be compared with the new snapshot");
    };
    let Some(old) = old else {
        return Some("is damaged, or from a newer version");
    };
    let cluster = |state: &ClusterState| state.identity.map(|identity| identity.cluster);
    let index = |state: &ClusterState| state.applied.map(|applied| applied.index);
    if cluster(old) != cluster(new) {
        Some("is a snapshot of another cluster")
    } else if old.identity != new.identity {
        Some("is from the other side of a recovery or restore")
    } else if index(old) > index(new) {
        Some("has later changes than the new snapshot")
    } else if old.level < new.level {
        // An older release can restore only this one.
        Some("is from before an upgrade was finalized")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_domain::controller_list::{ClusterIdentity, Epoch};
    use pilothouse_domain::feature::FeatureLevel;
    use pilothouse_domain::ids::{ClusterId, RecoveryId};
    use pilothouse_domain::state::LogPosition;

    fn state([cluster, epoch, recovery, index]: [u32; 4]) -> ClusterState {
        ClusterState {
            identity: Some(ClusterIdentity {
                cluster: ClusterId::from_u128(cluster.into()),
                epoch: Epoch::new(epoch).unwrap(),
                recovery: Some(RecoveryId::from_u128(recovery.into())),
            }),
            applied: Some(LogPosition {
                term: 1,
                index: index.into(),
            }),
            ..ClusterState::default()
        }
    }

    #[test]
    fn replaces_only_an_earlier_snapshot_of_the_same_history() {
        let old = state([1, 5, 1, 10]);
        for (new, is_replaced) in [
            ([1, 5, 1, 10], true),
            ([1, 5, 1, 11], true),
            ([1, 5, 1, 9], false),
            ([1, 5, 2, 11], false),
            ([1, 6, 1, 11], false),
            ([1, 4, 1, 11], false),
            ([2, 5, 1, 11], false),
        ] {
            assert_eq!(
                reason_to_keep(Some(&old), Some(&state(new))).is_none(),
                is_replaced,
                "{new:?}"
            );
        }
        assert!(reason_to_keep(None, Some(&old)).is_some());
        assert!(reason_to_keep(Some(&old), None).is_some());
    }

    #[test]
    fn keeps_the_snapshot_that_an_older_release_can_restore() {
        let at = |level, index| ClusterState {
            level: Some(level),
            ..state([1, 5, 1, index])
        };
        let before = at(FeatureLevel::NINE, 10);
        let not_finalized = at(FeatureLevel::NINE, 11);
        let finalized = at(FeatureLevel::TEN, 11);
        assert_eq!(reason_to_keep(Some(&before), Some(&not_finalized)), None);
        assert_eq!(
            reason_to_keep(Some(&before), Some(&finalized)),
            Some("is from before an upgrade was finalized")
        );
    }
}
