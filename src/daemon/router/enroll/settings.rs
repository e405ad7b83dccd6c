//! What the flags of an enrollment add to the configuration, and the enrollment within `router run`.

use std::path::Path;

use serde_json::Value;

use super::{Start, keep_or_replace_certificate, token, write_files};
use crate::arguments::RouterFlags;
use crate::arguments::enrolment::{RouterEnroll, STEP_SECONDS};
use crate::arguments::settings::RouterPurpose;
use pilothouse_console::config_layers::{FlagValue, Layers, load};
use pilothouse_console::flags::{Output, OutputFlag};
use pilothouse_console::host::homes;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::settings::configured::{layered, validated};
use pilothouse_domain::endpoint::{Endpoint, Scheme};
use pilothouse_domain::ids::RouterId;
use pilothouse_ops::config::SOCKET_PATH_BYTES_MAX;
use pilothouse_ops::events::Event;
use pilothouse_router::config::RouterFile;
use pilothouse_rpc::join_token::JoinToken;
use pilothouse_tls::enrolment::identity::certificate_owner;

/// The keys that the enrollment writes itself, or that have a flag for their whole table.
const OWN_KEYS: [&str; 6] = ["id", "data_dir", "seeds", "renew_certificate", "tls", "labels"];

/// Enrolls the router of `router run --token-file`, unless it has its configuration and a certificate. If that
/// certificate has expired, this briefly tries to replace it. It fetches no list, because the router does that.
pub(crate) async fn before_run(flags: &RouterFlags, console: Console) -> Result<ExitStatus, Failure> {
    let home = flags.home();
    let id = flags.id.as_deref().map(RouterId::new).transpose();
    let config = homes::config_in(&home, homes::ROUTER);
    let asked = RouterEnroll {
        token: None,
        token_file: flags.token_file.clone(),
        id: id.map_err(Failure::usage)?,
        home: None,
        config: None,
        data_dir: home.join("data"),
        tls_dir: Some(home.join("tls")),
        config_out: Some(config.clone()),
        again: false,
        if_needed: true,
        // These flags are not saved, so that the next start can leave one out.
        purpose: RouterPurpose::default(),
        http: flags.http.clone(),
        set: Vec::new(),
        seeds: configured_seeds(flags),
        timeout: STEP_SECONDS,
        output: OutputFlag {
            output: Output::Table,
            wide: false,
            junit: false,
        },
    };
    if !config.exists() || !keep_or_replace_certificate(&asked, console).await? {
        check(flags.values())?;
        write_files(&asked, Start::Daemon(flags), console).await?;
    }
    Ok(ExitStatus::Done)
}

/// The seeds from the flags or the environment. A mistake in them is reported where the configuration is validated.
fn configured_seeds(flags: &RouterFlags) -> Vec<Endpoint> {
    let settings = layered::<RouterFile>(None, flags.values());
    let seeds = settings.map(|loaded| loaded.written.seeds).unwrap_or_default();
    seeds.iter().filter_map(|seed| seed.parse().ok()).collect()
}

/// The token with the configured seeds before its addresses, which may be those of controllers that are long gone. The
/// token's pins still decide which server gets the secret.
pub(super) fn with_seeds(token: &JoinToken, seeds: &[Endpoint]) -> JoinToken {
    let is_new = |seed: &&Endpoint| seed.scheme() == Scheme::Tls && !token.controllers.contains(seed);
    let mut dialed = token.clone();
    dialed.controllers.splice(..0, seeds.iter().filter(is_new).cloned());
    dialed
}

/// The lasting warning for an enrolled router whose `--token-file` has another trust domain than its certificate.
pub(crate) fn foreign_token(flags: &RouterFlags) -> Option<Event> {
    // A pipe may never end.
    let file = flags.token_file.clone().filter(|file| file.is_file())?;
    let given = token(None, Some(file)).ok()?.trust_domain;
    let own = certificate_owner(&flags.home().join("tls")).ok()?.flatten()?.domain;
    (given != own).then(|| Event::TokenOfOtherCluster {
        token: given.to_string(),
        own: own.to_string(),
    })
}

/// The router's id for a token that several routers share: the token's prefix, followed by the host name. A host name
/// that begins with the prefix does not get it twice.
pub(super) fn id_of_host(prefix: &RouterId) -> Result<RouterId, Failure> {
    let host = nix::unistd::gethostname()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned();
    let id = format!("{prefix}{}", host.strip_prefix(prefix.as_str()).unwrap_or(&host));
    let id = RouterId::new(id)
        .ok()
        .filter(|_| !host.is_empty() && !host.starts_with("localhost"));
    id.ok_or_else(|| {
        Failure::usage(format!(
            "this token is for several routers, and the host name {host:?} makes no id"
        ))
        .hint(format!("name this one with --id; its id must begin with {prefix}"))
    })
}

/// The settings that the flags add to the configuration.
pub(super) fn values(asked: &RouterEnroll, data_dir: &Path) -> Result<Vec<FlagValue>, Failure> {
    // The API listens on a socket by default, because a port would be taken if a host has several routers.
    let socket = data_dir.join("http.sock").display().to_string();
    let socket = (socket.len() <= SOCKET_PATH_BYTES_MAX).then(|| format!("unix:{socket}"));
    let http = asked
        .http
        .clone()
        .or(socket)
        .map(|at| FlagValue::new("http", "--http", at));
    let mut settings = Vec::from_iter(http.into_iter().chain(asked.purpose.values()));
    for (key, value) in &asked.set {
        if OWN_KEYS.iter().any(|own| key.split('.').next() == Some(own)) {
            return Err(Failure::usage(format!("--set cannot change {key}")).hint("use its flag, or edit the file"));
        }
        settings.retain(|other| other.key != *key);
        settings.push(FlagValue::new(key, "--set", value.clone()));
    }
    // The values are taken from the parsed configuration, so that text which stands for another type, such as a number,
    // is written as that type.
    let merged = check(settings.clone())?;
    for setting in &mut settings {
        setting.value = setting.key.split('.').fold(&merged, |table, key| &table[key]).clone();
    }
    Ok(settings)
}

/// Validates `values` as a router's configuration, to find mistakes before the token is used up. Returns the parsed
/// configuration, in which the keys that the enrollment supplies may have placeholders.
fn check(values: Vec<FlagValue>) -> Result<Value, Failure> {
    let required = [
        ("id", "any"),
        ("data_dir", "/any"),
        ("tls.dir", "/any"),
        ("seeds", r#"["https://any:1"]"#),
    ];
    let required = required.map(|(key, value)| FlagValue::new(key, "--token-file", value));
    let layers = Layers {
        flags: [required.to_vec(), values].concat(),
        ..Layers::default()
    };
    let loaded = load::<RouterFile>(&layers)?;
    let merged = serde_json::json!(loaded.written);
    validated(loaded).map(|_| merged)
}
