//! Where an enrollment writes. A host that has a router must not get a second one by mistake.

use std::path::{Path, PathBuf};

use crate::arguments::enrolment::RouterEnroll;
use crate::change::socket;
use pilothouse_console::files::new_config::{absolute, beside};
use pilothouse_console::host::homes::{self, ROUTER};
use pilothouse_console::output::failure::Failure;
use pilothouse_console::settings::configured::configured;
use pilothouse_domain::principal::Principal;
use pilothouse_ops::host::files;
use pilothouse_router::config::{RouterConfig, RouterFile};
use pilothouse_router::list_store::LOCK;
use pilothouse_tls::TlsConfig;
use pilothouse_tls::connections::config::file_names::{CERTIFICATE, KEY};
use pilothouse_tls::enrolment::identity::certificate_owner;

const NAME_THE_ROUTER: &str =
    "name the router as it was started, with --home DIR or --config FILE; the token is not used";

/// Absolute paths of the router's directories and its configuration.
pub(super) struct RouterPaths {
    pub(super) data_dir: PathBuf,
    pub(super) tls_dir: PathBuf,
    pub(super) config: PathBuf,
}

pub(super) fn places(asked: &RouterEnroll) -> Result<RouterPaths, Failure> {
    let data_dir = absolute(&asked.data_dir)?;
    let tls_dir = match &asked.tls_dir {
        Some(dir) => absolute(dir)?,
        None => beside(&data_dir, "tls")?,
    };
    if tls_dir == data_dir {
        return Err(Failure::usage("--tls-dir and --data-dir are the same").hint("choose another --tls-dir"));
    }
    let config = match &asked.config_out {
        Some(file) => absolute(file)?,
        None => beside(&tls_dir, "router.toml")?,
    };
    Ok(RouterPaths {
        data_dir,
        tls_dir,
        config,
    })
}

/// If the flags name a router by its home directory or its configuration, sets the paths in `asked` to that router's.
/// An existing configuration also supplies the id, unless `--id` is given. `--again` without any path means this host's
/// router.
pub(super) fn locate(asked: &mut RouterEnroll) -> Result<(), Failure> {
    if let Some(home) = &asked.home {
        asked.data_dir = home.join("data");
        asked.config = Some(homes::config_in(home, ROUTER)).filter(|file| file.exists());
    } else if asked.again && asked.config.is_none() && asked.tls_dir.is_none() && is_default(&asked.data_dir) {
        asked.config = homes::config(ROUTER);
    }
    let Some(file) = &asked.config else { return Ok(()) };
    let config = configured::<RouterFile>(Some(file.clone()), Vec::new())?;
    let Some(tls_dir) = tls_dir(&config) else {
        return Err(Failure::new(format!("{} has no tls.dir", file.display()))
            .hint("set it, or name a directory with --tls-dir"));
    };
    asked.tls_dir = Some(tls_dir.to_owned());
    asked.config_out = Some(file.clone());
    asked.data_dir = config.data_dir;
    asked.id.get_or_insert(config.id);
    Ok(())
}

fn is_default(data_dir: &Path) -> bool {
    data_dir == homes::of(ROUTER).join("data")
}

/// The directory of a router's key and certificate, if they have the names that an enrollment gives them.
fn tls_dir(config: &RouterConfig) -> Option<&Path> {
    let TlsConfig::Files(files) = &config.tls else {
        return None;
    };
    files
        .key
        .parent()
        .filter(|dir| files.key == dir.join(KEY) && files.certificate == dir.join(CERTIFICATE))
}

/// The identity in the certificate of a router.
pub(crate) fn identity(config: &RouterConfig) -> Option<String> {
    let owner = certificate_owner(tls_dir(config)?).ok()?.flatten()?;
    Some(owner.to_string())
}

/// The id of the process that last locked a router's data directory. That process may have ended.
pub(crate) fn last_lock_holder(data_dir: &Path) -> Option<u32> {
    let holder = files::lock_holder(&data_dir.join(LOCK))?;
    holder.strip_prefix("process ")?.parse().ok()
}

/// Checks an enrollment into a directory without a certificate. Fails if the operator probably means another directory:
/// with `--again`, or if `--tls-dir` is not given and a router with the identity `router` already runs on this host.
/// With a data directory other than the default, only a router that runs in that directory counts.
pub(super) fn refuse_wrong_directory(
    asked: &RouterEnroll,
    paths: &RouterPaths,
    router: &Principal,
) -> Result<(), Failure> {
    let tls_dir = paths.tls_dir.display();
    if asked.again {
        return Err(Failure::new(format!("{tls_dir} has no certificate to replace")).hint(NAME_THE_ROUTER));
    }
    let mut running = socket::processes_of(ROUTER, &router.to_string());
    if !is_default(&asked.data_dir) {
        // A router of another cluster may have the same identity.
        let holder = last_lock_holder(&paths.data_dir);
        running.retain(|process| Some(*process) == holder);
    }
    if asked.tls_dir.is_none() && !running.is_empty() {
        return Err(Failure::new(format!(
            "{router} already runs on this host, and does not use {tls_dir}"
        ))
        .hint(format!(
            "{NAME_THE_ROUTER}; a router of another cluster needs its own --home"
        )));
    }
    Ok(())
}
