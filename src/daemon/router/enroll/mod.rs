//! `router enroll`: exchanges a join token for a certificate, writes a configuration and fetches the first list, using
//! `router::enrolling`.
//!
//! `router run --token-file` shares `write_files` and `keep_or_replace_certificate`, through `settings::before_run`. A
//! token is either for one router id, or for several routers: then `is_prefix` is set, and `token.router` is the prefix
//! of their ids until `token_for` replaces it with this router's id.

mod again;
mod first_cluster;
pub(super) mod locations;
mod report;
pub(super) mod second;
mod settings;

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use self::first_cluster::FirstCluster;
use self::locations::{RouterPaths, places};
use self::report::report;
use self::second::StartFlags;
use self::settings::with_seeds;
pub(crate) use self::settings::{before_run, foreign_token};
use crate::arguments::RouterFlags;
use crate::arguments::enrolment::{RouterEnroll, SecretText};
use crate::{first_start, fleet_file};
use pilothouse_console::config_layers::quoted;
use pilothouse_console::files::new_config::{refuse_existing, toml_lines, write_new};
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::text::instant;
use pilothouse_domain::endpoint::{Endpoint, Scheme};
use pilothouse_domain::ids::RouterId;
use pilothouse_domain::principal::{Principal, RoleKind};
use pilothouse_domain::text::shell_word;
use pilothouse_router::agent::AgentError;
use pilothouse_router::config::{RouterConfig, RouterFile, SEEDS_MAX};
use pilothouse_router::enrolling::first_list::{FirstListError, first_list, saved_list};
use pilothouse_router::enrolling::{EnrollError, enroll_in_cluster, principal};
use pilothouse_router::list_store::OpenError;
use pilothouse_router::status::HeldStatus;
use pilothouse_rpc::join_token::{JOIN_TOKEN_CHARS_MAX, JoinToken};
use pilothouse_tls::TlsFile;
use pilothouse_tls::authority::{PrivateKey, describe, make_request_with_key, read_certificates};
use pilothouse_tls::enrolment::identity::{self, Enrolment};

/// The configuration begins with these words, by which `router reset` tells it from one that was written by hand.
pub(crate) const FROM_AN_ENROLLMENT: &str = "# Written by `pilothouse router enroll`.";

pub(crate) async fn enroll(mut asked: RouterEnroll, console: Console) -> Result<ExitStatus, Failure> {
    locations::locate(&mut asked)?;
    let asked = &asked;
    if asked.if_needed && keep_or_replace_certificate(asked, console).await? {
        return Ok(ExitStatus::Done);
    }
    let (token, places, config) = write_files(asked, Start::Command, console).await?;
    let within = Duration::from_secs(asked.timeout.get().into());
    let held = fetch_first_list(config, &places, within, console).await?;
    let next_step = format!(
        "next: pilothouse router run --config {}",
        shell_word(places.config.display())
    );
    report(
        &token,
        &principal(&token).map_err(Failure::of)?,
        places,
        held,
        asked.output.output,
        console,
    )?;
    if !asked.again {
        console.note(&next_step);
    }
    Ok(ExitStatus::Done)
}

/// What asks for the enrollment: a command fails at once, and a daemon waits for its cluster.
#[derive(Clone, Copy)]
enum Start<'a> {
    Command,
    Daemon(&'a RouterFlags),
}

/// Gets the certificate and writes the configuration. Returns the token that was used, the paths, and a minimal
/// configuration with which the first list can be fetched.
async fn write_files(
    asked: &RouterEnroll,
    start: Start<'_>,
    console: Console,
) -> Result<(JoinToken, RouterPaths, RouterConfig), Failure> {
    let places = places(asked)?;
    // `owner` is `None` without a certificate, and `Some(None)` for a certificate that names no identity of Pilothouse.
    let owner = identity::certificate_owner(&places.tls_dir).map_err(Failure::of)?;
    let mut token = token_for(asked, owner.clone().flatten())?;
    let principal = principal(&token).map_err(Failure::of)?;
    if owner.is_none() {
        locations::refuse_wrong_directory(asked, &places, &principal)?;
    }
    check_not_taken(
        asked,
        &places,
        owner.iter().flatten().find_map(again::router_of),
        &token,
    )?;
    // Find configuration errors before the token is used up.
    router_file(&token, &places, &[]).validate().map_err(Failure::of)?;
    let values = settings::values(asked, &places.data_dir)?;
    let more = toml_lines(&values) + &fleet_file::include_lines();
    let first_cluster = match start {
        Start::Command => FirstCluster::of_command(&places.data_dir, asked.config.clone(), values),
        Start::Daemon(flags) => FirstCluster::of_daemon(&places.data_dir, flags.values())?,
    };
    let within = Duration::from_secs(asked.timeout.get().into());
    let _alone = first_start::lock(&places.tls_dir)?;
    // Without a certificate, this creates the key or reuses that of an earlier attempt, and returns `Requested`. With
    // this router's certificate it returns `Complete`, and with another certificate it fails.
    let enrolment = identity::prepare(&places.tls_dir, &principal).map_err(Failure::of)?;
    let is_first = owner.is_none() && asked.config.is_none();
    // The seeds are the controllers' addresses for the configuration, in addition to those in the token.
    let seeds = match enrolment {
        Enrolment::Requested(made) => {
            if asked.config.is_none() {
                refuse_existing(&places.config)?;
            }
            let attempt = async || {
                // The operator may replace a token that does not work. A pipe can be read only once.
                let is_file = asked.token_file.as_deref().is_some_and(Path::is_file);
                let reread = if is_file { token_for(asked, None).ok() } else { None };
                let latest = reread.unwrap_or_else(|| token.clone());
                let seeds = get_certificate(asked, &latest, &places, &made.key, &first_cluster, console).await?;
                Ok((latest, seeds))
            };
            let (used, seeds) = match start {
                Start::Command => attempt().await?,
                Start::Daemon(_) => first_start::patiently(console, attempt).await?,
            };
            token = used;
            seeds
        }
        Enrolment::Complete if asked.again || !validity(&identity::certificate(&places.tls_dir))?.contains(&now()) => {
            let seeded = with_seeds(&token, &asked.seeds);
            let enrolled = again::replace(&seeded, &places.tls_dir, asked.again, within, console).await?;
            first_cluster.save(enrolled.cluster, console);
            enrolled.credentials.controllers
        }
        Enrolment::Complete => {
            console.note(&format!(
                "{} already exists: only the list is fetched, and the token is not used",
                identity::certificate(&places.tls_dir).display()
            ));
            Vec::new()
        }
    };
    let file = router_file(&token, &places, &seeds);
    if !is_first && places.config.exists() {
        console.note(&format!(
            "{} already exists and stays unchanged, whatever settings the flags give",
            places.config.display()
        ));
    } else {
        write_new(&places.config, &text(&file, &more))?;
    }
    Ok((token, places, file.validate().map_err(Failure::of)?))
}

fn attempt_of(asked: &RouterEnroll) -> StartFlags<'_> {
    StartFlags {
        data_dir: &asked.data_dir,
        token_file: asked.token_file.as_deref(),
        id: asked.id.as_ref(),
    }
}

/// Fails with a hint for a second router if the directory has the certificate of `owner`, but the token is used for
/// another id. This check is skipped with `--again`, and if `tls_dir` is set without `home`. `identity::prepare` then
/// refuses that certificate.
fn check_not_taken(
    asked: &RouterEnroll,
    places: &RouterPaths,
    owner: Option<&RouterId>,
    token: &JoinToken,
) -> Result<(), Failure> {
    // An operator who names the directory of the certificate has chosen the other paths too.
    let uses_a_home = asked.tls_dir.is_none() || asked.home.is_some();
    if let Some(taken) = owner
        && *taken != token.router
        && uses_a_home
        && !asked.again
    {
        return Err(taken_directory(asked, &places.tls_dir, taken, &token.router));
    }
    Ok(())
}

fn taken_directory(asked: &RouterEnroll, tls_dir: &Path, taken: &RouterId, wanted: &RouterId) -> Failure {
    let certificate = identity::certificate(tls_dir);
    let hint = attempt_of(asked).hint_for_taken_home(taken.as_str());
    Failure::new(format!(
        "{} belongs to router {taken}, not to {wanted}",
        certificate.display()
    ))
    .hint(format!("{hint}; do the same if this disk is a clone"))
}

/// Reads the token, and sets `router` to the id that it is used for. `--id` decides if it is given. Otherwise a token
/// for several routers gets the id of `enrolled`, the owner of the existing certificate, or else an id from the host
/// name.
fn token_for(asked: &RouterEnroll, enrolled: Option<Principal>) -> Result<JoinToken, Failure> {
    let mut token = token(asked.token.clone(), asked.token_file.clone())?;
    let enrolled = enrolled.filter(|_| token.is_prefix);
    match asked.id.as_ref().or(enrolled.as_ref().and_then(again::router_of)) {
        Some(id) => token.router = id.clone(),
        None if token.is_prefix => token.router = settings::id_of_host(&token.router)?,
        None => {}
    }
    Ok(token)
}

/// Returns whether the router has a certificate, and tries for a few seconds to replace an expired one with the token.
/// An expired certificate counts even if that fails, because the router can still start from its saved list.
async fn keep_or_replace_certificate(asked: &RouterEnroll, console: Console) -> Result<bool, Failure> {
    let RouterPaths { tls_dir, config, .. } = places(asked)?;
    let path = identity::certificate(&tls_dir);
    let owner = match identity::certificate_owner(&tls_dir).map_err(Failure::of)? {
        None => return Ok(false),
        Some(Some(owner)) if owner.role.kind() == RoleKind::Router => owner,
        Some(_) => {
            return Err(Failure::new(format!(
                "{} already exists and does not belong to a router",
                path.display()
            ))
            .hint("choose another directory with --tls-dir"));
        }
    };
    if let Some(taken) = again::router_of(&owner)
        && let Some(id) = asked.id.as_ref().filter(|id| *id != taken)
    {
        return Err(taken_directory(asked, &tls_dir, taken, id));
    }
    let until = validity(&path)?.end;
    if until > now() {
        let until = instant(until);
        console.note(&format!(
            "{} already exists: {owner}, valid until {until}; skipping the enrollment\n\
             if that certificate is banned, give the new token to `pilothouse router enroll --again`",
            path.display()
        ));
    } else if let Err(failure) = again::try_briefly(asked, &owner, &tls_dir, console).await {
        console.note(&format!(
            "{} already exists: {owner}, expired at {}; the token did not replace it: {}\n\
             the router starts from its saved list, and renews it by itself within the grace; else give it a new token",
            path.display(),
            instant(until),
            failure.into_texts().0
        ));
    }
    if !config.exists() {
        console.note(&format!(
            "{} is missing: create it, unless variables configure the router",
            config.display()
        ));
    }
    Ok(true)
}

/// Gets a certificate and writes it next to its key. Returns the addresses at which the controllers serve routers.
async fn get_certificate(
    asked: &RouterEnroll,
    token: &JoinToken,
    places: &RouterPaths,
    key: &PrivateKey,
    first_cluster: &FirstCluster,
    console: Console,
) -> Result<Vec<Endpoint>, Failure> {
    let within = Duration::from_secs(asked.timeout.get().into());
    let made = make_request_with_key(&principal(token).map_err(Failure::of)?, key).map_err(Failure::of)?;
    let seeded = with_seeds(token, &asked.seeds);
    let enrolled = enroll_in_cluster(&seeded, &made.request_der, within, rand::random).await;
    let enrolled = enrolled.map_err(|error| attempt_of(asked).explain(error, token))?;
    // This comes first, because a router with a certificate does not enroll again.
    first_cluster.save(enrolled.cluster, console);
    let granted = enrolled.credentials;
    identity::complete(&places.tls_dir, &granted.certificate, &granted.ca_controllers).map_err(Failure::of)?;
    console.note(&format!(
        "{} issued a certificate to router {}",
        granted.from, token.router
    ));
    Ok(token.controllers.iter().cloned().chain(granted.controllers).collect())
}

/// Runs the router without its outputs until it has a session and a saved list. If the router already runs, this
/// returns the list that it has saved.
async fn fetch_first_list(
    config: RouterConfig,
    places: &RouterPaths,
    within: Duration,
    console: Console,
) -> Result<HeldStatus, Failure> {
    let router = config.id.clone();
    let seeds = pilothouse_console::output::text::listed(&config.seeds);
    let fetched = first_list(config, within).await;
    if let Err(FirstListError::Start(AgentError::Open(OpenError::Locked { .. }))) = &fetched
        && let Some(held) = saved_list(&places.data_dir)
    {
        console.note(&format!(
            "the router runs, and loads the certificate by itself; if it finds no controller, add to its seeds: {seeds}"
        ));
        return Ok(held);
    }
    fetched.map_err(|why| {
        Failure::of(why)
            .doing(format!("router {router} has its certificate, but no list yet"))
            .hint(format!(
                "repeat this command, which then only fetches the list; or start the router, which keeps trying: \
             pilothouse router run --config {}",
                shell_word(places.config.display())
            ))
    })
}

/// Reads the token from the flag, from a file, or from standard input.
fn token(text: Option<SecretText>, file: Option<PathBuf>) -> Result<JoinToken, Failure> {
    let text = match (&text, &file) {
        (Some(token), _) if token.0 != "-" => pilothouse_console::input::word(&token.0),
        (_, Some(path)) => {
            let file = File::open(path).and_then(read);
            file.map_err(|why| {
                pilothouse_console::files::secret_files::unreadable(why)
                    .doing(format!("cannot read the token in {}", path.display()))
            })?
        }
        _ => read(std::io::stdin()).map_err(|why| Failure::from(why).doing("cannot read the token from stdin"))?,
    };
    // The error never contains the token.
    text.parse().map_err(|why| Failure::usage(format!("the token {why}")))
}

/// Reads enough to show that a token is too long, also in UTF-16 and with line breaks.
fn read(from: impl Read) -> std::io::Result<String> {
    let text = pilothouse_ops::host::files::text::read(from.take(4 * JOIN_TOKEN_CHARS_MAX as u64))?;
    Ok(pilothouse_console::input::word(&text))
}

fn router_file(token: &JoinToken, places: &RouterPaths, seeds: &[Endpoint]) -> RouterFile {
    let mut named: Vec<String> = Vec::new();
    for seed in token
        .controllers
        .iter()
        .chain(seeds)
        .filter(|seed| seed.scheme() == Scheme::Tls)
    {
        let seed = seed.to_string();
        if named.len() < SEEDS_MAX && !named.contains(&seed) {
            named.push(seed);
        }
    }
    RouterFile {
        id: Some(token.router.to_string()),
        data_dir: Some(places.data_dir.clone()),
        seeds: named,
        renew_certificate: Some(true),
        tls: TlsFile {
            dir: Some(places.tls_dir.clone()),
            ..TlsFile::default()
        },
        ..RouterFile::default()
    }
}

/// Formats the configuration as TOML with comments, including the further lines in `more`. It has no table header,
/// which would capture an appended key.
fn text(file: &RouterFile, more: &str) -> String {
    let path = |path: &Option<PathBuf>| path.as_deref().and_then(Path::to_str).map(quoted).unwrap_or_default();
    let seeds: String = file
        .seeds
        .iter()
        .map(|seed| format!("    {},\n", quoted(seed)))
        .collect();
    let id = quoted(file.id.as_deref().unwrap_or_default());
    format!(
        "{FROM_AN_ENROLLMENT} `pilothouse router example-config` explains every key.\n\n\
         id = {id}\ndata_dir = {}\n# Used when no controller in the saved list responds.\nseeds = [\n{seeds}]\n\
         # Controllers renew the certificate, for the same key, before half of its lifetime is over.\n\
         renew_certificate = {}\n{more}\
         # Reloaded when the files change.\ntls.dir = {}\n",
        path(&file.data_dir),
        file.renew_certificate.unwrap_or_default(),
        path(&file.tls.dir)
    )
}

/// The period in which the certificate in this file is valid.
fn validity(certificate: &Path) -> Result<std::ops::Range<time::OffsetDateTime>, Failure> {
    let text = read_certificates(certificate).map_err(Failure::of)?;
    let leaf = describe(&text).map_err(Failure::of)?.into_iter().next();
    leaf.map(|leaf| leaf.not_before..leaf.not_after)
        .ok_or_else(|| Failure::new(format!("{} is empty", certificate.display())))
}

fn now() -> time::OffsetDateTime {
    SystemTime::now().into()
}

fn refused(error: EnrollError) -> Failure {
    match error {
        EnrollError::Refused {
            at,
            reason,
            message,
            hint,
        } => Failure::new(format!("{at} refused: {message} ({reason})")).hint(hint),
        EnrollError::NotIssued(attempts) => {
            let attempts: String = attempts.iter().map(|attempt| format!("\n  {attempt}")).collect();
            let failure = Failure::new(format!("no controller issued a certificate{attempts}"));
            // `passing` makes a daemon's first start try again. The hint mentions neither the clock nor the MTU,
            // because an attempt names them itself if its error points to them.
            failure.passing().hint(
                "unless the error names a remedy, check that a controller runs and is reachable, and that any proxy or \
                 load balancer passes TLS through unchanged; the key is kept, so the same token can be used again, unless \
                 all controllers or their issuer were replaced since: then create a new token",
            )
        }
        other => Failure::of(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_console::config_layers::{Layers, load};
    use pilothouse_domain::ids::TokenId;
    use pilothouse_rpc::join_token::Secret;

    #[test]
    fn written_configuration_loads_with_the_same_values() {
        let folder = tempfile::tempdir().unwrap();
        let odd = folder.path().join("a \"quoted\" \\ dir");
        let places = RouterPaths {
            data_dir: odd.join("d"),
            tls_dir: odd.join("t"),
            config: folder.path().join("r.toml"),
        };
        let token = JoinToken {
            role: RoleKind::Router,
            router: "edge-7".parse().unwrap(),
            trust_domain: "example.org".parse().unwrap(),
            ca_sha256: vec![[9; 32]],
            controllers: ["https://c1.example:7002", "http://c9:1"]
                .map(|text| text.parse().unwrap())
                .into(),
            id: TokenId::from_u128(1),
            secret: Secret::new([1; 32]),
            is_prefix: false,
            lasting: None,
        };
        let more: Vec<Endpoint> = (1..200)
            .map(|n| format!("https://c{n}.example:7002").parse().unwrap())
            .collect();
        let file = router_file(&token, &places, &more);
        assert_eq!(
            (file.seeds.len(), file.seeds[0].as_str()),
            (SEEDS_MAX, "https://c1.example:7002")
        );
        write_new(&places.config, &text(&file, "")).unwrap();
        let layers = Layers {
            file: Some(places.config.clone()),
            ..Layers::default()
        };
        let read = load::<RouterFile>(&layers).unwrap().written;
        assert_eq!(read.validate().unwrap(), file.validate().unwrap());
        assert!(
            write_new(&places.config, "").is_err(),
            "existing files are not overwritten"
        );
    }
}
