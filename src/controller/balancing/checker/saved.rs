//! The file in which a controller keeps the kind and the primary of each service across restarts.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use prost::Message as _;

use pilothouse_domain::services::ServiceName;
use pilothouse_proto::store::Primaries;
use pilothouse_storage::SideFile;

pub(super) fn load(file: &SideFile) -> Primaries {
    let saved = file
        .load()
        .and_then(|bytes| Ok(Primaries::decode(&*bytes.unwrap_or_default())?));
    let saved = saved.inspect_err(|error| {
        tracing::warn!(%error, file = %file.path().display(), "cannot read the saved primaries; learning them again");
    });
    saved.unwrap_or_default()
}

/// Prepares the file of a stopped controller for a recovery or a restore. Its primaries may be older than those of the
/// routers, so they become provisional. `with_primary` are the services to which the snapshot gives a primary.
pub(crate) fn prepare_for_new_epoch(data_dir: &Path, with_primary: &BTreeSet<ServiceName>) -> io::Result<()> {
    let file = SideFile::primaries(data_dir);
    let mut saved = load(&file);
    for primary in &mut saved.primaries {
        primary.term = 0;
    }
    saved.with_primary.extend(with_primary.iter().map(ToString::to_string));
    if saved == Primaries::default() {
        return Ok(());
    }
    file.save(&saved.encode_to_vec())
}
