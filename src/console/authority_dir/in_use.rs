//! Finds the CA of the cluster that a command is meant for. An operator may have the CAs of several clusters.

use std::path::{Path, PathBuf};

use super::AuthorityDir;
use crate::host::homes;
use crate::output::failure::Failure;
use crate::reach;
use crate::settings::configured::configured;
use pilothouse_domain::principal::RoleKind;
use pilothouse_router::config::RouterFile;
use pilothouse_tls::TlsConfig;
use pilothouse_tls::authority::{describe, read_certificates};

const NAME_THE_CA: &str = "name the CA directory of the cluster that you mean with --dir";

/// The CA for a command without `--dir`: the directory `ca` beside `config`, or else the operator's default CA.
/// `config` is the file of `--config` or `PILOTHOUSE_CONFIG`. It is an error if that file has no `ca` beside it, and
/// trusts none of the default CA's issuers of controllers.
pub fn authority_for(config: Option<&Path>) -> Result<PathBuf, Failure> {
    let default = homes::authority();
    let Some(config) = config else {
        return Ok(default);
    };
    let beside = config.with_file_name("ca");
    if beside.is_dir() {
        return Ok(beside);
    }
    let Ok(issuers) = read_certificates(&AuthorityDir(&default).bundle(RoleKind::Controller)) else {
        // The command itself reports that there is no CA, and where it looked.
        return Ok(default);
    };
    match trusted_by(config)? {
        Some(trusted) if !share_an_issuer(&trusted, &issuers) => Err(Failure::new(format!(
            "{} does not trust the CA in {}, and has no directory `ca` beside it",
            config.display(),
            default.display()
        ))
        .hint(NAME_THE_CA)),
        _ => Ok(default),
    }
}

/// The issuers of controllers that a configuration trusts, as PEM. It is `None` if the file has no certificates yet.
fn trusted_by(config: &Path) -> Result<Option<String>, Failure> {
    let tls = match reach::tls_of(config) {
        Ok(tls) => tls,
        // The file is neither an operator's nor a controller's, so it may be a router's.
        Err(failure) => match configured::<RouterFile>(Some(config.to_owned()), Vec::new()) {
            Ok(router) => Some(router.tls),
            // A mistyped name must not lead to the CA of another cluster.
            Err(_) => return Err(failure.doing("cannot tell which CA to use").hint(NAME_THE_CA)),
        },
    };
    let Some(TlsConfig::Files(files)) = tls else {
        return Ok(None);
    };
    Ok(read_certificates(&files.ca_controllers).ok())
}

/// Whether two PEM bundles have a certificate in common. Two clusters with the same trust domain differ only in that.
pub fn share_an_issuer(one_pem: &str, other_pem: &str) -> bool {
    let ones = describe(one_pem).unwrap_or_default();
    let others = describe(other_pem).unwrap_or_default();
    ones.iter()
        .any(|one| others.iter().any(|other| other.sha256 == one.sha256))
}
