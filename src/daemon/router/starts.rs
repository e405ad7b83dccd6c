//! Counts a router's starts in its home, so that it trusts no primary from an older data directory.

use std::io;
use std::path::{Path, PathBuf};

use super::enroll::FROM_AN_ENROLLMENT;
use crate::arguments::RouterFlags;
use pilothouse_console::host::homes::{self, ROUTER};
use pilothouse_console::settings::configured::moved_home;
use pilothouse_ops::files::{open_regular, text};
use pilothouse_router::config::{RouterConfig, RouterFile};
use pilothouse_router::list_store::{DataAge, count_start, has_list};

/// A configuration that was written by hand may lie anywhere, so that router has no home.
pub(super) fn home(flags: &RouterFlags) -> Option<PathBuf> {
    let file = std::path::absolute(flags.file()?).ok()?;
    let text = open_regular(&file).and_then(text::read).unwrap_or_default();
    let is_enrolled = text.contains(FROM_AN_ENROLLMENT);
    let home = file.parent().filter(|home| file == homes::config_in(home, ROUTER))?;
    (is_enrolled || has_list(&home.join("data"))).then(|| home.to_owned())
}

pub(super) fn count(home: &Path, flags: &RouterFlags, config: &RouterConfig) -> io::Result<DataAge> {
    let moved = moved_home::<RouterFile>(flags.file(), flags.values());
    let was_left = moved.is_some_and(|moved| moved.has_lost_data_dir());
    count_start(home, &config.data_dir, was_left)
}

/// Nothing here keeps a router from starting.
pub(super) fn log(counted: io::Result<DataAge>) {
    match counted {
        Ok(DataAge::Current) => {}
        Ok(DataAge::Outdated) => tracing::warn!(
            hint = "a controller names the primaries again; if the disk of data_dir is not mounted, also mount it and restart \
                    the router",
            "data_dir has missed the router's last start; its list is used, but not its primaries"
        ),
        Err(error) => tracing::warn!(%error, "cannot count this start, so an outdated data_dir may go unnoticed"),
    }
}
