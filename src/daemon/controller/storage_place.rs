//! Where a controller's files outlast a mistake: its backups beside its data, and its home on a container's volume.

use std::path::{Path, PathBuf};

use pilothouse_console::host::homes;
use pilothouse_console::output::failure::Failure;
use pilothouse_controller::config::ControllerConfig;

/// The directory of the backups, if it is the default one. Only that one is created, because any other may be on a disk
/// that is not mounted.
pub(super) fn own_backups(file: Option<&Path>, config: &ControllerConfig) -> Option<PathBuf> {
    homes::default_backups(file?).filter(|dir| config.backup.as_ref().is_some_and(|backup| backup.dir == *dir))
}

/// Fails in our container image if no volume holds the home. The image is known by its variable.
pub(super) fn require_volume(home: &Path) -> Result<(), Failure> {
    let Some(volume) = homes::absolute_path_in("FALLBACK_STATE_HOME") else {
        return Ok(());
    };
    let Ok(mounts) = std::fs::read("/proc/self/mountinfo") else {
        return Ok(());
    };
    let data = home.join("data");
    let existing = data.ancestors().find_map(|ancestor| ancestor.canonicalize().ok());
    if existing.is_none_or(|existing| is_on_a_volume(&existing, &String::from_utf8_lossy(&mounts))) {
        return Ok(());
    }
    let target = if home.starts_with(&volume) { &volume } else { home };
    let home = home.display();
    Err(Failure::new(format!(
        "no volume holds {home}, so the controller would lose its cluster together with this container"
    ))
    .hint(format!(
        "add `--volume pilothouse-controller:{}` to `docker run`; for a container to throw away, add `--home {home}` to \
         this command",
        target.display()
    )))
}

/// Whether the innermost mount that holds `path` outlasts the container.
fn is_on_a_volume(path: &Path, mountinfo: &str) -> bool {
    let holders = mountinfo
        .lines()
        .filter_map(mount)
        .filter(|(point, _)| path.starts_with(point));
    // Among equal mount points this takes the last, which hides the others.
    let innermost = holders.max_by_key(|(point, _)| point.len());
    innermost.is_some_and(|(point, kind)| point != "/" && !["tmpfs", "ramfs"].contains(&kind))
}

/// The mount point in a line of `mountinfo`, and the type of its file system.
fn mount(line: &str) -> Option<(String, &str)> {
    let (place, source) = line.split_once(" - ")?;
    let point = place.split(' ').nth(4)?.replace("\\040", " ");
    Some((point, source.split(' ').next()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_the_root_nor_a_mount_in_memory_is_a_volume() {
        let mounts = "1 0 0:1 / / rw - overlay o rw\n2 1 8:1 /v /data rw - ext4 d rw\n3 1 8:1 /w /my\\040disk rw - ext4 d rw\n\
             4 1 0:2 / /tmp rw - tmpfs t rw\n5 2 0:3 / /data/cache rw - tmpfs t rw\n6 4 8:1 /x /tmp/disk rw - ext4 d rw";
        for (path, expected) in [
            ("/data", true),
            ("/data/pilothouse", true),
            ("/my disk/a", true),
            ("/tmp/disk/a", true),
            ("/tmp/a", false),
            ("/data/cache/a", false),
            ("/database", false),
            ("/var/lib", false),
        ] {
            assert_eq!(is_on_a_volume(Path::new(path), mounts), expected, "{path}");
        }
    }
}
