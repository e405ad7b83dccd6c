//! The file in which a controller keeps the kind and the primary of each service across restarts.

use std::io;
use std::path::Path;

use prost::Message as _;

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
/// routers, so they become provisional. `of_snapshot` is what the snapshot says about the kinds.
pub(crate) fn prepare_for_new_epoch(data_dir: &Path, of_snapshot: &Primaries) -> io::Result<()> {
    let file = SideFile::primaries(data_dir);
    let mut saved = load(&file);
    for primary in &mut saved.primaries {
        primary.term = 0;
    }
    saved.with_primary.extend_from_slice(&of_snapshot.with_primary);
    saved.first_terms = of_snapshot.first_terms.clone().or(saved.first_terms);
    if saved == Primaries::default() {
        return Ok(());
    }
    file.save(&saved.encode_to_vec())
}
