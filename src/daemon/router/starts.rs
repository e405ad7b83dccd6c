//! Counts a router's starts in its home, so that it trusts no primary from an older data directory.

use std::path::{Path, PathBuf};

use super::enroll::FROM_AN_ENROLLMENT;
use crate::arguments::RouterFlags;
use pilothouse_console::host::homes::{self, ROUTER};
use pilothouse_ops::host::files::{open_regular, text};
use pilothouse_router::list_store::{DataAge, DataOrigin, Home, count_start, count_takeover, data_age, has_list};

/// A configuration that was written by hand may lie anywhere, so that router has no home.
pub(super) fn home(flags: &RouterFlags) -> Option<PathBuf> {
    let file = std::path::absolute(flags.file()?).ok()?;
    let text = open_regular(&file).and_then(text::read).unwrap_or_default();
    let is_enrolled = text.contains(FROM_AN_ENROLLMENT);
    let home = file.parent().filter(|home| file == homes::config_in(home, ROUTER))?;
    (is_enrolled || has_list(&home.join("data"))).then(|| home.to_owned())
}

/// Finds out whether the data directory is outdated, and counts this start. Nothing here keeps a router from starting.
pub(super) fn count(dir: PathBuf, data_dir: &Path, origin: DataOrigin, is_successor: bool) -> Home {
    let age = data_age(&dir, data_dir, origin);
    let is_outdated = age == DataAge::Outdated;
    if is_outdated {
        tracing::warn!(
            hint = "a controller names the primaries again; if the disk of data_dir is not mounted, also mount it and restart \
                    the router",
            "data_dir may have missed the router's last start; its list is used, but not its primaries"
        );
    }
    let counted = match (is_successor, age) {
        (false, _) => count_start(&dir, data_dir, age),
        (true, DataAge::Current) => count_takeover(&dir, data_dir),
        // The running router still writes its primaries.
        (true, DataAge::Outdated) => Ok(()),
    };
    if let Err(error) = &counted {
        tracing::warn!(%error, "cannot count this start, so an outdated data_dir may go unnoticed");
    }
    Home {
        dir,
        has_outdated_data: is_outdated && (is_successor || counted.is_err()),
    }
}
