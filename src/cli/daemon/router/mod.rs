//! `router …`: runs and checks the router agent, and shows its saved lists.

pub(crate) mod enroll;
pub(crate) mod prepare;
pub mod render;
mod templates;

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use serde_json::Value;

use self::enroll::locations::last_lock_holder;
use self::enroll::second::Attempt;
use self::enroll::{before_run, enroll, foreign_token};
use self::prepare::prepare;
use super::arguments::{RouterCommand, RouterFlags};
use super::change::listening::{Reloadable, Sources};
use super::health::router_failures;
use super::{change, process, reset};
use crate::daemon::defaults;
use crate::routers::render::endorsement;
use crate::shell::config_layers::{FlagValue, RawConfig};
use crate::shell::configured::{Daemon, configured, moved_home};
use crate::shell::flags::Output;
use crate::shell::homes;
use crate::shell::moved_home::StateCopy;
use crate::shell::output::checks::{Findings, Grade, Line};
use crate::shell::output::console::Console;
use crate::shell::output::exit::ExitStatus;
use crate::shell::output::failure::Failure;
use crate::shell::output::report::report;
use crate::shell::output::text::json;
use crate::shell::process::logging;
use crate::shell::process::runtime::wait_for;
use pilothouse_domain::ids::{ClusterId, RouterId};
use pilothouse_domain::text::counted;
use pilothouse_domain::timing::millis;
use pilothouse_ops::config::InvalidConfig;
use pilothouse_router::NO_CONTROLLER_AFTER;
use pilothouse_router::agent::AgentError;
use pilothouse_router::config::{ForwardFile, HttpListen, RouterConfig, RouterFile, SESSIONS_DEFAULT};
use pilothouse_router::handover::{Predecessor, RunError, run_with_changes};
use pilothouse_router::list_store::{FileState, FloorPolicy, Inspection, OpenError, inspect, trust};
use pilothouse_router::outputs::{check_destination, render};
use pilothouse_tls::TlsFile;

/// Variables with which other programs find a proxy. The router connects directly.
const PROXIES: [&str; 4] = ["ALL_PROXY", "all_proxy", "HTTPS_PROXY", "https_proxy"];

/// systemd creates these at the first start.
const UNIT_DIRECTORIES: [&str; 2] = ["/run/pilothouse-router", "/var/lib/pilothouse/outputs"];

/// Free space that a router should have: many times its largest lists.
const SPACE_WANTED_BYTES: u64 = 16 * 1024 * 1024;

/// Output of `router example-config`.
pub(crate) const EXAMPLE: &str = include_str!("example-router.toml");

pub(crate) fn dispatch(command: RouterCommand, console: Console) -> Result<ExitStatus, Failure> {
    match command {
        RouterCommand::Run(flags) if flags.take_over => return take_over(&flags, console),
        RouterCommand::Run(flags) => return run(&flags, None, console),
        RouterCommand::Reload(asked) => return change::ask(homes::ROUTER, change::RELOAD, asked, console),
        RouterCommand::Upgrade(asked) => return change::ask(homes::ROUTER, change::UPGRADE, asked, console),
        RouterCommand::Reset(asked) => return reset::router(&asked, console),
        RouterCommand::Check(flags) => {
            return wait_for(async { report(&check(flags.file(), flags.values()).await?, None, console) });
        }
        RouterCommand::Enroll(asked) => return wait_for(enroll(*asked, console)),
        RouterCommand::Prepare(asked) => return prepare(&asked, console),
        RouterCommand::List { flags, output } => {
            let config = configured_router(&flags)?;
            if !config.data_dir.exists() {
                return Err(Failure::new(format!(
                    "{} does not exist: router {} has not run yet",
                    config.data_dir.display(),
                    config.id
                ))
                .hint("start it with `pilothouse router run`, or name its data directory with --data-dir"));
            }
            let inspection = inspect(&config.data_dir).map_err(anyhow::Error::from)?;
            console.data(&match output.output {
                Output::Json => json(&inspection),
                Output::Table => render::list(&inspection, console.style()),
            })?;
        }
        RouterCommand::Trust {
            cluster,
            reset_floor,
            flags,
        } => {
            trust_cluster(
                &flags,
                cluster,
                if reset_floor {
                    FloorPolicy::Reset
                } else {
                    FloorPolicy::Kept
                },
                console,
            )?;
        }
        RouterCommand::ExampleConfig => console.data(EXAMPLE)?,
        RouterCommand::Render { source, flags } => {
            let config = configured_router(&flags)?;
            return wait_for(async {
                templates::render(source, &config, console)
                    .await
                    .map(|()| ExitStatus::Done)
            });
        }
    }
    Ok(ExitStatus::Done)
}

/// Tells the agent that has started this process why it has failed.
fn take_over(flags: &RouterFlags, console: Console) -> Result<ExitStatus, Failure> {
    run(flags, Some(Predecessor::at_standard_input()?), console).map_err(|failure| {
        let (reason, hint) = failure.into_texts();
        let _ = Predecessor::at_standard_input().map(|predecessor| predecessor.report(reason.clone()));
        Failure::new(reason).hint(hint)
    })
}

fn run(flags: &RouterFlags, predecessor: Option<Predecessor>, console: Console) -> Result<ExitStatus, Failure> {
    if flags.token_file.is_some() && predecessor.is_none() {
        wait_for(before_run(flags, console))?;
    }
    // A successor must use the directory of the running router.
    let copied = match moved_home::<RouterFile>(flags.file(), flags.values()) {
        Some(moved) if predecessor.is_none() => moved.fill_new_data_dir(),
        _ => StateCopy::NotNeeded,
    };
    let mut sources = Sources {
        file: flags.file(),
        flags: flags.values(),
        exits_with_parent: flags.common.exit_with_parent,
        identity: String::new(),
    };
    let read = sources.read::<RouterFile>();
    let (written, config) =
        read.map_err(|why| process::without_settings::<RouterFile>(why, &sources, "--token-file FILE"))?;
    sources.identity = enroll::locations::identity(&config).unwrap_or_default();
    let log = config.log.clone();
    let daemon = |ready, stop, changes| async move {
        if let Some(warning) = homes::misplacement(homes::ROUTER, flags.file()) {
            tracing::warn!("{warning}");
        }
        copied.log();
        match predecessor {
            Some(_) => RouterFile::try_out(&config).await?,
            None => log_checks(config.clone()),
        }
        let mut conditions = Vec::from_iter(foreign_token(flags));
        if let Some(moved) = moved_home::<RouterFile>(flags.file(), flags.values()) {
            conditions.push(moved.at_start()?);
        }
        let id = config.id.clone();
        run_with_changes(config, ready, stop, changes, predecessor, conditions)
            .await
            .map_err(|error| match error {
                RunError::Agent(AgentError::Open(OpenError::Locked { path, holder })) if flags.is_enrolled() => {
                    already_running(flags, &id, &path, holder)
                }
                RunError::Agent(error) => Failure::of(error),
                error => Failure::of(error),
            })
    };
    process::run::<RouterFile, _>(&log, (sources, written), flags.take_over, console, daemon)
}

/// The library's own message suggests another `data_dir`, which would start the same router twice.
fn already_running(flags: &RouterFlags, id: &RouterId, data_dir: &Path, holder: Option<String>) -> Failure {
    let attempt = Attempt {
        data_dir,
        token_file: flags.token_file.as_deref(),
        id: None,
    };
    let holder = holder.map(|process| format!(" ({process})")).unwrap_or_default();
    Failure::new(format!(
        "router {id} already runs: the data directory {} is in use by another process{holder}",
        data_dir.display()
    ))
    .hint(attempt.hint_for_taken_home(id.as_str()))
}

/// Checks the host beside the start. No result, and no disk or nameserver that hangs, may keep a router from starting.
fn log_checks(config: RouterConfig) {
    let runtime = tokio::runtime::Handle::current();
    let _ = std::thread::Builder::new().name("checks".into()).spawn(move || {
        for Line {
            check,
            result,
            finding,
            hint,
        } in runtime.block_on(check_host(&config)).checks
        {
            match result {
                Grade::Ok => tracing::info!("checked {check}: {finding}"),
                Grade::Warn | Grade::Fail => tracing::warn!(hint, "checked {check}: {finding}"),
            }
        }
    });
}

async fn check_host(config: &RouterConfig) -> Findings {
    let mut findings = Findings::default();
    findings.add(
        "configuration",
        Ok::<_, String>(format!("{} is configured consistently", config.id)),
    );
    findings
        .host(&config.tls, &config.data_dir, &config.seeds.iter().collect::<Vec<_>>())
        .await;
    findings.space(&config.data_dir, 0, SPACE_WANTED_BYTES);
    findings
}

fn configured_router(flags: &RouterFlags) -> Result<RouterConfig, Failure> {
    configured::<RouterFile>(flags.file(), flags.values())
}

/// Checks everything that a start needs. It locks and changes nothing.
pub(crate) async fn check(file: Option<PathBuf>, flags: Vec<FlagValue>) -> Result<Findings, Failure> {
    let config = configured::<RouterFile>(file.clone(), flags.clone())?;
    logging::parse(&config.log.level)?;
    let mut findings = check_host(&config).await;
    if let Some(moved) = moved_home::<RouterFile>(file, flags) {
        moved.add_to(&mut findings);
    }
    if config.data_dir.exists() {
        match inspect(&config.data_dir) {
            Ok(inspection) => saved(&inspection, &config, &mut findings),
            Err(why) => findings.add(
                "data directory",
                Err::<String, _>(format!("{:#}", anyhow::Error::from(why))),
            ),
        }
    } else {
        findings.creatable("data directory", &config.data_dir);
    }
    let process = last_lock_holder(&config.data_dir);
    if let Some(HttpListen::Tcp(address)) = config.http {
        findings.port("http port", address, process);
    }
    for forward in &config.output.forward {
        findings.port("forwarder", forward.listen(), process);
    }
    destinations(&config, &UNIT_DIRECTORIES, &mut findings);
    if let Some(http) = config.http.as_ref().filter(|_| process.is_some()) {
        for (at, why) in router_failures(http).await.unwrap_or_default() {
            findings.push(Grade::Warn, "sessions", &format!("{at}, last attempt: {why}"), "");
        }
    }
    let is_set = |name: &&str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    if let Some(variable) = PROXIES.into_iter().find(is_set) {
        let text = format!("{variable} is ignored: this host must reach the controllers directly");
        findings.add("proxy", Ok::<_, String>(text));
    }
    Ok(findings)
}

/// The directories in `created_at_start` may still be missing.
fn destinations(config: &RouterConfig, created_at_start: &[&str], findings: &mut Findings) {
    let destinations = config.output.template.iter().map(|template| &template.destination);
    let mut files = BTreeSet::new();
    for path in destinations.chain(&config.output.json_file) {
        if path.canonicalize().is_ok_and(|file| !files.insert(file)) {
            findings.add(
                "destination",
                Err::<String, _>(format!("{} is the file of another output too", path.display())),
            );
        }
        destination(path, created_at_start, findings);
    }
}

fn destination(path: &Path, created_at_start: &[&str], findings: &mut Findings) {
    let is_of_unit = created_at_start.iter().any(|one| path.parent() == Some(Path::new(one)));
    let (grade, finding) = match check_destination(path) {
        Ok(()) => (Grade::Ok, "can be replaced".to_owned()),
        Err(why) if why.kind() == ErrorKind::NotFound && is_of_unit => (
            Grade::Warn,
            "needs a directory that only the packaged unit creates".to_owned(),
        ),
        Err(why) => (Grade::Fail, format!("cannot be replaced: {why}")),
    };
    findings.push(grade, "destination", &format!("{} {finding}", path.display()), "");
}

/// Reports which saved files are usable, and which list the next start uses.
fn saved(inspection: &Inspection, config: &RouterConfig, findings: &mut Findings) {
    let mut file = |name: &str, unusable: Option<&String>| {
        findings.add(
            name,
            match unusable {
                None => Ok("absent or valid"),
                Some(why) => Err(format!(
                    "{why}; the next start sets it aside and uses the next best source"
                )),
            },
        );
    };
    for list in &inspection.lists {
        file(list.name, unusable(&list.state));
    }
    file(inspection.floor_file.name, unusable(&inspection.floor_file.state));
    file(inspection.reserve.name, unusable(&inspection.reserve.state));
    let start = match inspection.in_use() {
        Some(held) => {
            let (list, endorsed) = (&held.list, endorsement(held.rank.as_str(), &held.signers));
            let controllers = counted(list.controllers().len(), "controller");
            format!(
                "the next start uses list {} with {controllers} ({endorsed})",
                list.version()
            )
        }
        None => format!(
            "no list is saved: the next start uses {}",
            counted(config.seeds.len(), "configured seed")
        ),
    };
    findings.add("list", Ok::<_, String>(start));
    // A router must start even so: its next list may have what a template lacks.
    try_templates(inspection, config, Grade::Warn, findings);
    if let (Some(cluster), Some(configured)) = (inspection.cluster, config.cluster)
        && cluster != configured
    {
        let why = format!(
            "the router belongs to cluster {cluster}, not to the configured one: to move it, stop it and run \
             `pilothouse router trust --cluster {configured}`"
        );
        findings.add("cluster", Err::<String, _>(why));
    }
}

fn try_templates(inspection: &Inspection, config: &RouterConfig, on_error: Grade, findings: &mut Findings) {
    let Some(held) = inspection.in_use() else { return };
    for template in &config.output.template {
        match render(&template.source, &held.for_data_plane(config.zone.as_ref())) {
            Ok(_) => findings.push(Grade::Ok, "template", &format!("{} renders", template.source), ""),
            Err(why) => findings.push(
                on_error,
                "template",
                &why.to_string(),
                "try it with `pilothouse router render`",
            ),
        }
    }
}

fn unusable<T>(state: &FileState<T>) -> Option<&String> {
    match state {
        FileState::Unusable(why) => Some(why),
        FileState::Absent | FileState::Valid(_) => None,
    }
}

fn trust_cluster(
    flags: &RouterFlags,
    cluster: ClusterId,
    floors: FloorPolicy,
    console: Console,
) -> Result<(), Failure> {
    let config = configured_router(flags)?;
    let trusted = trust(&config.data_dir, cluster, floors).map_err(anyhow::Error::from)?;
    let id = &config.id;
    if trusted.before == Some(cluster) {
        let floor = trusted
            .floor_before
            .map_or_else(|| "none".to_owned(), |floor| floor.to_string());
        console.data(&format!(
            "router {id} forgot its floor {floor}: it accepts the next list of cluster {cluster} in any version\n"
        ))?;
    } else {
        let before = trusted
            .before
            .map_or_else(|| "no cluster".to_owned(), |before| format!("cluster {before}"));
        console.data(&format!(
            "router {id} now belongs to cluster {cluster}; before, it belonged to {before}\n"
        ))?;
    }
    for path in &trusted.kept {
        console.note(&format!("kept: {}", path.display()));
    }
    Ok(())
}

impl RawConfig for RouterFile {
    fn defaults() -> Self {
        Self {
            sessions: Some(SESSIONS_DEFAULT),
            no_controller_after_ms: Some(millis(NO_CONTROLLER_AFTER)),
            renew_certificate: Some(false),
            allow_trust_reset: Some(false),
            tls: TlsFile {
                insecure: Some(false),
                insecure_off_loopback: Some(false),
                ..TlsFile::default()
            },
            alerts: defaults::alerts(),
            log: defaults::log(),
            ..Self::default()
        }
    }

    fn replaces(flag: &str) -> Option<fn(&Value, &Value) -> bool> {
        (flag == "--forward").then_some(|upper, lower| {
            let address = |table: &Value| serde_json::from_value::<ForwardFile>(table.clone()).ok()?.address();
            let both = address(upper).zip(address(lower));
            both.is_some_and(|(upper, lower)| upper.port() == lower.port())
        })
    }
}

impl Daemon for RouterFile {
    type Config = RouterConfig;
    const ROLE: &str = homes::ROUTER;

    fn resolve(self) -> Result<RouterConfig, InvalidConfig> {
        self.validate()
    }
}

impl Reloadable for RouterFile {
    fn log_level(config: &RouterConfig) -> &str {
        &config.log.level
    }

    async fn try_out(config: &RouterConfig) -> Result<(), Failure> {
        // The running agent tries the forwarders, because it holds their ports.
        let mut findings = Findings::default();
        findings.certificates(&config.tls);
        destinations(config, &[], &mut findings);
        // A start cannot refuse a template, but a change can.
        if let Ok(inspection) = inspect(&config.data_dir) {
            try_templates(&inspection, config, Grade::Fail, &mut findings);
        }
        match findings.failures().next() {
            Some(line) => Err(Failure::new(format!("{}: {}", line.check, line.finding))),
            None => Ok(()),
        }
    }

    fn needs_restart(key: &str) -> bool {
        ["id", "data_dir", "log.format"].contains(&key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::configured::tests::assert_example_is_complete;

    #[test]
    fn example_configuration_has_every_key() {
        assert_example_is_complete::<RouterFile>(EXAMPLE);
    }

    #[test]
    fn shown_defaults_match_the_effective_ones() {
        let minimal = || RouterFile {
            id: Some("edge-1".into()),
            data_dir: Some("/d".into()),
            seeds: vec!["https://127.0.0.1:7002".into()],
            tls: TlsFile {
                dir: Some("/t".into()),
                ..TlsFile::default()
            },
            ..RouterFile::default()
        };
        let defaults = RouterFile::defaults();
        let shown = RouterFile {
            sessions: defaults.sessions,
            log: defaults.log,
            tls: TlsFile {
                dir: Some("/t".into()),
                ..defaults.tls
            },
            ..minimal()
        };
        assert_eq!(minimal().validate().unwrap(), shown.validate().unwrap());
    }
}
