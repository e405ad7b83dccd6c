//! `router check`: tests everything that a start of the router needs. A start and a reload use some of these checks
//! too.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::enroll::locations::last_lock_holder;
use crate::health::router_failures;
use crate::host_checks;
use pilothouse_console::config_layers::FlagValue;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::text::endorsement;
use pilothouse_console::process::logging;
use pilothouse_console::settings::configured::{configured, moved_home};
use pilothouse_domain::text::counted;
use pilothouse_ops::Findings;
use pilothouse_ops::events::Severity;
use pilothouse_router::config::{HttpListen, RouterConfig, RouterFile};
use pilothouse_router::list_store::{FileState, Inspection, inspect};
use pilothouse_router::outputs::{check_destination, render};

/// Variables with which other programs find a proxy. The router connects directly.
const PROXIES: [&str; 4] = ["ALL_PROXY", "all_proxy", "HTTPS_PROXY", "https_proxy"];

/// systemd creates these at the first start.
const UNIT_DIRECTORIES: [&str; 2] = ["/run/pilothouse-router", "/var/lib/pilothouse/outputs"];

/// Free space that a router should have: many times its largest lists.
const SPACE_WANTED_BYTES: u64 = 16 * 1024 * 1024;

/// The checks of the host, which a start of the router also runs and logs.
pub(super) async fn check_host(config: &RouterConfig) -> Findings {
    let mut findings = Findings::default();
    findings.add(
        "configuration",
        Ok::<_, String>(format!("{} is configured consistently", config.id)),
    );
    host_checks::host(
        &mut findings,
        &config.tls,
        &config.data_dir,
        &config.seeds.iter().collect::<Vec<_>>(),
    )
    .await;
    // No space is required, so a full disk is only a warning.
    host_checks::space(&mut findings, &config.data_dir, 0, SPACE_WANTED_BYTES);
    findings
}

/// Checks what a start needs, for `router check` and `check --pre`. It takes no lock and leaves the router's files as
/// they are, so the router may be running.
pub async fn check(file: Option<PathBuf>, flags: Vec<FlagValue>) -> Result<Findings, Failure> {
    let config = configured::<RouterFile>(file.clone(), flags.clone())?;
    logging::parse(&config.log.level)?;
    let mut findings = check_host(&config).await;
    crate::external_files::of_alerts(&mut findings, &config.alerts).await;
    if let Some(moved) = moved_home::<RouterFile>(file, flags) {
        moved.add_to(&mut findings);
    }
    if config.data_dir.exists() {
        match inspect(&config.data_dir) {
            Ok(inspection) => check_saved_files(&inspection, &config, &mut findings),
            Err(why) => findings.add(
                "data directory",
                Err::<String, _>(format!("{:#}", anyhow::Error::from(why))),
            ),
        }
    } else {
        host_checks::creatable(&mut findings, "data directory", &config.data_dir);
    }
    // This is the process that last ran the router. If it still runs, the ports that it holds are no problem.
    let process = last_lock_holder(&config.data_dir);
    if let Some(HttpListen::Tcp(address)) = config.http {
        host_checks::port(&mut findings, "http port", address, process);
    }
    for forward in &config.output.forward {
        host_checks::port(&mut findings, "forwarder", forward.listen(), process);
    }
    check_destinations(&config, &UNIT_DIRECTORIES, &mut findings);
    if let Some(http) = config.http.as_ref().filter(|_| process.is_some()) {
        for (at, why) in router_failures(http).await.unwrap_or_default() {
            findings.push(Severity::Warning, "sessions", &format!("{at}, last attempt: {why}"), "");
        }
    }
    let is_set = |name: &&str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    if let Some(variable) = PROXIES.into_iter().find(is_set) {
        let text = format!("{variable} is ignored: this host must reach the controllers directly");
        findings.add("proxy", Ok::<_, String>(text));
    }
    Ok(findings)
}

/// Checks that the file of each output can be replaced, and that no two outputs share an existing file. A missing
/// directory is only a warning if it is in `created_at_start`.
pub(super) fn check_destinations(config: &RouterConfig, created_at_start: &[&str], findings: &mut Findings) {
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
    let is_of_unit = created_at_start
        .iter()
        .any(|directory| path.parent() == Some(Path::new(directory)));
    let (grade, finding) = match check_destination(path) {
        Ok(()) => (Severity::Info, "can be replaced".to_owned()),
        Err(why) if why.kind() == ErrorKind::NotFound && is_of_unit => (
            Severity::Warning,
            "needs a directory that only the packaged unit creates".to_owned(),
        ),
        Err(why) => (Severity::Error, format!("cannot be replaced: {why}")),
    };
    findings.push(grade, "destination", &format!("{} {finding}", path.display()), "");
}

/// Reports which saved files are usable, and which list the next start uses. Besides its lists, a router saves its
/// floor, the record of the last list that it accepted, and its reserve, the former controllers that it falls back to.
fn check_saved_files(inspection: &Inspection, config: &RouterConfig, findings: &mut Findings) {
    for list in &inspection.lists {
        check_file(list.name, &list.state, findings);
    }
    check_file(inspection.floor_file.name, &inspection.floor_file.state, findings);
    check_file(inspection.reserve.name, &inspection.reserve.state, findings);
    let start = match inspection.in_use() {
        Some(held) => {
            let list = &held.list;
            let endorsed = endorsement(held.rank.as_str(), &held.signers);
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
    // A template that fails is only a warning, because the router's next list may have what it lacks.
    try_templates(inspection, config, Severity::Warning, findings);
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

/// Renders each template with the saved list, and discards the text. A template that fails gets the grade `on_error`.
/// Without a saved list, nothing is checked.
pub(super) fn try_templates(
    inspection: &Inspection,
    config: &RouterConfig,
    on_error: Severity,
    findings: &mut Findings,
) {
    let Some(held) = inspection.in_use() else { return };
    for template in &config.output.template {
        match render(&template.source, &held.for_data_plane(config.zone.as_ref())) {
            Ok(_) => findings.push(Severity::Info, "template", &format!("{} renders", template.source), ""),
            Err(why) => findings.push(
                on_error,
                "template",
                &why.to_string(),
                "try it with `pilothouse router render`",
            ),
        }
    }
}

fn check_file<T>(name: &str, state: &FileState<T>, findings: &mut Findings) {
    let finding = match state {
        FileState::Absent | FileState::Valid(_) => Ok("absent or valid"),
        FileState::Unusable(why) => Err(format!(
            "{why}; the next start sets it aside and uses the next best source"
        )),
    };
    findings.add(name, finding);
}
