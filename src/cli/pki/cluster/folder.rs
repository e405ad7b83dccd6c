//! Migrates the keys of a Compose cluster of 0.12 or older, which kept all of them in one volume.

use std::fs;
use std::path::Path;

use super::is_filled;
use crate::shell::authority_dir::make_private;
use crate::shell::output::failure::Failure;
use pilothouse_tls::authority::{read_certificates, read_key, write_certificates, write_key};
use pilothouse_tls::config::file_names::{CERTIFICATE, KEY, ROUTER_ISSUER_KEY};

/// Copies an identity into its own folder, unless that has one already. The original stays, because during a rolling
/// upgrade the older containers still read it.
pub(super) fn take_over(shared: &Path, own: &Path) -> Result<(), Failure> {
    if is_filled(own) || !is_filled(shared) {
        return Ok(());
    }
    make_private(own)?;
    let unreadable = |why| Failure::from(why).doing(format!("cannot read {}", shared.display()));
    for entry in fs::read_dir(shared).map_err(unreadable)? {
        let name = entry.map_err(unreadable)?.file_name();
        let name = name.to_string_lossy();
        if name.ends_with(".pem") && name != CERTIFICATE {
            copy(&name, shared, own)?;
        }
    }
    copy(CERTIFICATE, shared, own)
}

fn copy(name: &str, shared: &Path, own: &Path) -> Result<(), Failure> {
    let from = shared.join(name);
    let to = own.join(name);
    let copied = match name {
        KEY | ROUTER_ISSUER_KEY => read_key(&from).and_then(|key| write_key(&to, &key)),
        _ => read_certificates(&from).and_then(|text| write_certificates(&to, &text)),
    };
    copied.map_err(Failure::of)
}
