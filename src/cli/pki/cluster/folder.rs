//! Writes into the folder of an identity, and never follows a symbolic link there.
//!
//! In Compose, a router can write to its folder. With a link, it could make this command overwrite the CA, or copy one
//! of its keys.

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use tempfile::NamedTempFile;

use pilothouse_console::authority_dir::make_private;
use pilothouse_console::output::failure::Failure;
use pilothouse_tls::connections::config::file_names::CERTIFICATE;

const CERTIFICATE_MODE: u32 = 0o644;

/// The certificate is written last, so a folder that has one is complete.
pub(super) fn is_filled(folder: &Path) -> bool {
    folder.join(CERTIFICATE).exists()
}

/// Copies the keys and certificates of an identity from a folder that no daemon can write to.
pub(super) fn fill_from(source: &Path, folder: &Path) -> Result<(), Failure> {
    make_private(folder)?;
    let doing = format!("cannot copy {} to {}", source.display(), folder.display());
    copy_all(source, folder).map_err(|why| Failure::from(why).doing(doing))
}

pub(super) fn replace_certificate(folder: &Path, chain: &str) -> Result<(), Failure> {
    let path = folder.join(CERTIFICATE);
    let written = replace(&path, chain.as_bytes(), Permissions::from_mode(CERTIFICATE_MODE));
    written.map_err(|why| Failure::from(why).doing(format!("cannot write {}", path.display())))
}

fn copy_all(source: &Path, folder: &Path) -> io::Result<()> {
    for entry in fs::read_dir(source)? {
        let name = entry?.file_name();
        if name.to_string_lossy().ends_with(".pem") && name != CERTIFICATE {
            copy(&source.join(&name), &folder.join(&name))?;
        }
    }
    copy(&source.join(CERTIFICATE), &folder.join(CERTIFICATE))
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    replace(to, &fs::read(from)?, from.metadata()?.permissions())
}

fn replace(path: &Path, content: &[u8], permissions: Permissions) -> io::Result<()> {
    let folder = path.parent().unwrap_or(path);
    let mut new = NamedTempFile::new_in(folder)?;
    new.write_all(content)?;
    new.as_file().set_permissions(permissions)?;
    new.as_file().sync_all()?;
    new.persist(path)?;
    File::open(folder)?.sync_all()
}
