//! `controller …`: runs and checks a controller.
//!
//! A controller's first start fills its home from an invitation. The home keeps a history, so that a founder that has
//! lost its data does not form a second cluster.
//!
//! Terms: founder, home in `guide/concepts.md`.

pub(super) mod history;
mod invitation;
pub(crate) mod join;
mod loopback;
pub(crate) mod recovering;
pub(crate) mod restoring;
mod storage_place;
mod window;

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::OptionFuture;
use nix::sys::stat::{Mode, umask};
use tokio_util::sync::CancellationToken;

use self::history::Home;
use super::arguments::ControllerRun;
use super::change::listening::{Reloadable, Sources};
use super::process;
use crate::{external_files, host_checks};
use pilothouse_balancer_rules::checks::CheckOutcome;
use pilothouse_console::config_layers::FlagValue;
use pilothouse_console::host::homes;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::process::runtime::wait_for;
use pilothouse_console::process::{logging, panics};
use pilothouse_console::settings::configured::{configured, moved_home};
use pilothouse_console::settings::moved_home::MovedHome;
use pilothouse_controller::config::{Bootstrap, ControllerConfig, ControllerFile, Listen};
use pilothouse_controller::lifecycle::newer_backups;
use pilothouse_controller::transport::listeners::Listeners;
use pilothouse_controller::{Attempts, ControllerError, ControllerParts, RunningController};
use pilothouse_domain::disk_space::{ACCEPTED_FROM_BYTES, LOW_BELOW_BYTES};
use pilothouse_domain::release::TooOld;
use pilothouse_ops::Findings;
use pilothouse_ops::ReadySignal;
use pilothouse_ops::events::Severity;
use pilothouse_storage::OpenError;
use pilothouse_storage::recovery::Stopped;

/// After a panic, the controller has this long to report the failed task and to stop on its own.
const PANIC_NAMED_WITHIN: Duration = Duration::from_secs(1);
/// The hint for older data after a manual setup.
const OLDER_DATA: &str = "if the disk with its data is not mounted, mount it; otherwise replace this controller, or if no \
    controller has newer data, run `pilothouse controller recover`, as `pilothouse help recovery` describes";
/// Output of `controller example-config`.
pub(crate) const EXAMPLE: &str = include_str!("example-controller.toml");

/// Makes new files readable only by the user of the controller. This also covers files that the log engine creates.
/// Certificates, which others may read, get their mode explicitly.
fn restrict_file_modes() {
    umask(Mode::from_bits_truncate(0o077));
}

pub(crate) fn run(asked: &ControllerRun, console: Console) -> Result<ExitStatus, Failure> {
    let flags = &asked.flags;
    restrict_file_modes();
    // This must be decided before `unpack`, which writes the configuration file.
    let is_first_start = !flags.file().is_some_and(|file| file.exists());
    if let Some(path) = &flags.invitation {
        wait_for(async {
            invitation::unpack(path, asked, console)
                .await
                .map(|()| ExitStatus::Done)
        })?;
    }
    let sources = Sources {
        file: flags.file(),
        flags: flags.values(),
        exits_with_parent: flags.common.exit_with_parent,
        identity: String::new(),
    };
    let read = sources.read::<ControllerFile>();
    let (written, config) =
        read.map_err(|why| process::without_settings::<ControllerFile>(why, &sources, "--invitation FILE"))?;
    // The configuration of a copied or moved home still has the old paths. The start fails if those lack the
    // controller's files. Otherwise the controller reports a condition, which is a lasting warning.
    let moved = moved_home::<ControllerFile>(flags.file(), flags.values());
    let condition = moved.map(MovedHome::at_start).transpose()?;
    let log = config.log.clone();
    let daemon = |ready: ReadySignal, stop: CancellationToken, changes| async move {
        window::refuse_old_members(&config).await?;
        if let Some(dir) = storage_place::own_backups(flags.file().as_deref(), &config) {
            // A failure shows as the condition `backup_failed`.
            _ = pilothouse_ops::host::files::create_durably(&dir);
        }
        if let Some(warning) = homes::misplacement(homes::CONTROLLER, flags.file()) {
            tracing::warn!("{warning}");
        }
        loopback::log(&config);
        let run = async {
            let home = Home::around(flags.file().as_deref(), flags.invitation.is_some(), &config).await?;
            // At a first start, `unpack` has made the checks for that kind of invitation.
            if let Some(home) = home.as_ref().filter(|_| !is_first_start) {
                home.check_and_record_later_start().await?;
            }
            // The operator may have noticed a mistake during that check.
            if stop.is_cancelled() {
                return Ok(());
            }
            let running = start(&config).await.map_err(|why| not_started(why, home.as_ref()))?;
            if let Some(condition) = condition {
                running.events().raise(condition);
            }
            // This starts the task that applies reloaded configurations.
            running.follow(changes);
            window::record_start(config.data_dir.clone()).await;
            ready.notify(running.service_status());
            // The history is kept up to date beside the controller. That future ends only if this controller must stop,
            // because its cluster already runs without it.
            let recording = home
                .as_ref()
                .map(|home| home.keep_record(running.node().clone(), running.removal_probe()));
            tokio::select! {
                outcome = running.until(stop) => outcome.map_err(Failure::of),
                Some(refusal) = OptionFuture::from(recording) => Err(refusal),
            }
        };
        tokio::select! {
            outcome = run => outcome,
            // Stop also after panics that the controller does not detect, such as one in a request handler.
            () = still_running_after_panic(panics::watch()) => {
                Err(Failure::new("a task of this controller panicked: check the log, and restart it"))
            }
        }
    };
    // `false` means that this process does not take over from a running one, as a router can in an upgrade.
    process::run::<ControllerFile, _>(&log, (sources, written), false, console, daemon)
}

async fn start(config: &ControllerConfig) -> Result<RunningController, ControllerError> {
    let listeners = Listeners::bind(config).await?;
    RunningController::start(config, listeners, ControllerParts::default()).await
}

fn not_started(why: ControllerError, home: Option<&Home>) -> Failure {
    match why {
        ControllerError::OlderData(_) => {
            Failure::of(why).hint(home.map_or_else(|| OLDER_DATA.to_owned(), Home::remedies_for_older_data))
        }
        why => Failure::of(why),
    }
}

async fn still_running_after_panic(panicked: CancellationToken) {
    panicked.cancelled().await;
    tokio::time::sleep(PANIC_NAMED_WITHIN).await;
}

/// Checks what a start needs, for `controller check` and `check --pre`. It leaves the controller's data as it is, but
/// it writes temporary files, and runs the configured health checks.
pub async fn check(file: Option<PathBuf>, flags: Vec<FlagValue>) -> Result<Findings, Failure> {
    let config = configured::<ControllerFile>(file.clone(), flags.clone())?;
    restrict_file_modes();
    logging::parse(&config.log.level)?;
    let mut findings = Findings::default();
    findings.add(
        "configuration",
        Ok::<_, String>(format!("{} is configured consistently", config.name)),
    );
    check_history(file.as_deref(), &config, &mut findings).await;
    let is_created_at_start = storage_place::own_backups(file.as_deref(), &config).is_some_and(|dir| !dir.exists());
    if let Some(moved) = moved_home::<ControllerFile>(file, flags) {
        moved.add_to(&mut findings);
    }
    loopback::check(&config, &mut findings);
    let founders = match &config.bootstrap {
        Bootstrap::Found { members, .. } => members.as_slice(),
        Bootstrap::Join => &[],
    };
    let advertised = [
        &config.advertise.peer,
        &config.advertise.router,
        &config.advertise.admin,
    ]
    .into_iter()
    .flatten();
    let named: Vec<_> = advertised.chain(founders.iter().map(|member| &member.peer)).collect();
    host_checks::host(&mut findings, &config.tls, &config.data_dir, &named).await;
    external_files::of_alerts(&mut findings, &config.alerts).await;
    if let Some(ca) = config.traces.as_ref().and_then(|traces| traces.ca.as_deref()) {
        external_files::ca(&mut findings, "traces.ca", ca);
    }
    let mut running_pid = None;
    if config.data_dir.exists() {
        let (finding, holder) = describe_directory(&config);
        running_pid = holder;
        findings.add(
            "data directory",
            finding.map(|text| text + confinement(&config.data_dir)),
        );
    } else {
        host_checks::creatable(&mut findings, "data directory", &config.data_dir);
    }
    if let Ok(Some(old)) = window::old_member(&config).await {
        findings.push(Severity::Error, "versions", &old.to_string(), &TooOld::hint());
    }
    if let Some(backup) = config.backup.as_ref().filter(|_| !is_created_at_start) {
        findings.add("backup directory", backup_directory(&backup.dir, &config.data_dir));
    }
    host_checks::space(&mut findings, &config.data_dir, ACCEPTED_FROM_BYTES, LOW_BELOW_BYTES);
    host_checks::syncs(&mut findings, &config.data_dir, config.raft.timing());
    host_checks::limits(&mut findings);
    check_ports(&config.listen, running_pid, &mut findings);
    try_checks(&config, &mut findings).await;
    if let Bootstrap::Found { id, members } = &config.bootstrap {
        host_checks::links(
            &mut findings,
            config.raft.timing(),
            members.iter().filter(|member| member.id != *id),
        )
        .await;
    }
    Ok(findings)
}

fn check_ports(listen: &Listen, running_pid: Option<u32>, findings: &mut Findings) {
    for (what, address) in [
        ("peer port", listen.peer),
        ("router port", listen.router),
        ("admin port", listen.admin),
        ("http port", listen.http),
    ] {
        host_checks::port(findings, what, address, running_pid);
    }
}

/// Checks the history of the home. An unusable certificate is ignored here, because it has a finding of its own.
async fn check_history(file: Option<&Path>, config: &ControllerConfig, findings: &mut Findings) {
    if let Ok(Some(home)) = Home::around(file, false, config).await
        && let Err(refusal) = home.check_record()
    {
        let (finding, _) = refusal.into_texts();
        findings.push(
            Severity::Error,
            "history",
            &finding,
            "`pilothouse controller run` refuses to start too, and prints what you can do",
        );
    }
}

/// Runs each configured health check against the first server of its service in this configuration. The server may
/// start later, so a failed run is only a warning. A check that cannot be prepared is a failure.
async fn try_checks(config: &ControllerConfig, findings: &mut Findings) {
    for (name, check) in &config.checks {
        let what = format!("checks.{name}");
        let attempts = Attempts::new(name.clone(), check.clone());
        if let Some(flaw) = check.flaw() {
            findings.push(Severity::Warning, &what, flaw, "");
        }
        let own = config.services.iter().find(|(service, _)| *service == name);
        let (grade, finding) = match (attempts.prepare().await, own) {
            (Err(why), _) => (Severity::Error, why),
            (_, None) => (
                Severity::Warning,
                "was not run, because this configuration lists no servers for it; the name is right if \
                 `pilothouse cluster services` shows it"
                    .to_owned(),
            ),
            (_, Some((_, addresses))) => match attempts.run(&addresses[0]).await {
                result if result.outcome == CheckOutcome::Passed => {
                    (Severity::Info, format!("{} passes", addresses[0]))
                }
                result => (Severity::Warning, format!("{} fails: {}", addresses[0], result.reason)),
            },
        };
        findings.push(grade, &what, &finding, "");
    }
}

/// Tries to write a file where backups go.
fn backup_directory(dir: &Path, data_dir: &Path) -> Result<String, String> {
    let tried = pilothouse_ops::host::files::NewFile::begin(&dir.join("pilothouse-check"), 0o600);
    let inside = dir.starts_with(data_dir);
    let path = dir.display();
    match tried.and_then(|new| new.file().sync_all()) {
        Ok(()) if inside => Ok(format!("{path} can be written to, but is lost together with data_dir")),
        Ok(()) => Ok(format!("{path} can be written to{}", confinement(dir))),
        Err(why) => Err(format!(
            "cannot write to backup.dir {path} ({why}): create it, and let this user write to it"
        )),
    }
}

/// A reminder that systemd may restrict the service more than the user who runs the check: the packaged unit may write
/// only to its own directory.
fn confinement(data_dir: &Path) -> &'static str {
    let confined = Path::new("/run/systemd/system").exists() && !data_dir.starts_with("/var/lib/pilothouse");
    if confined {
        "; a systemd unit must allow it in ReadWritePaths=, which is not checked here"
    } else {
        ""
    }
}

/// Describes the data directory, or says why it is unusable. Also returns the process id of the controller that uses
/// it, if one does.
fn describe_directory(config: &ControllerConfig) -> (Result<String, String>, Option<u32>) {
    match inspect_directory(config) {
        Err(ControllerError::Directory(OpenError::Locked {
            holder: Some(holder), ..
        })) => {
            let process = holder.strip_prefix("process ").and_then(|id| id.parse().ok());
            (
                Ok(format!(
                    "{} is in use by the running controller ({holder})",
                    config.data_dir.display()
                )),
                process,
            )
        }
        finding => (finding.map_err(|why| why.to_string()), None),
    }
}

fn inspect_directory(config: &ControllerConfig) -> Result<String, ControllerError> {
    let path = config.data_dir.display();
    let directory = Stopped::at(&config.data_dir)?;
    directory.check_writable()?;
    if directory.is_blank() {
        return Ok(format!("{path} is empty and will be formatted at the first start"));
    }
    let id = match &config.bootstrap {
        Bootstrap::Found { id, .. } => Some(*id),
        Bootstrap::Join => None,
    };
    let assignment =
        directory.read(|copy| newer_backups::compare(config, copy).map(|()| copy.marker().assignment))??;
    let Some(assignment) = assignment else {
        return Ok(format!("{path} belongs to no cluster yet"));
    };
    if let Some(expected) = id
        && expected != assignment.id
    {
        return Err(OpenError::OtherController {
            path: config.data_dir.clone(),
            held: assignment.id,
            expected,
        }
        .into());
    }
    Ok(format!(
        "{path} belongs to controller {} of cluster {}",
        assignment.id, assignment.cluster
    ))
}

impl Reloadable for ControllerFile {
    fn log_level(config: &ControllerConfig) -> &str {
        &config.log.level
    }

    async fn try_out(config: &ControllerConfig) -> Result<(), Failure> {
        for (name, check) in &config.checks {
            let prepared = Attempts::new(name.clone(), check.clone()).prepare().await;
            prepared.map_err(|why| Failure::new(format!("checks.{name}: {why}")))?;
        }
        Ok(())
    }

    fn needs_restart(key: &str) -> bool {
        !["services.", "checks.", "log.level"]
            .iter()
            .any(|start| key.starts_with(start))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::example_tests::assert_example_is_complete;
    use pilothouse_console::config_layers::RawConfig as _;
    use pilothouse_tls::ControllerTlsFile;

    #[test]
    fn example_configuration_has_every_key() {
        assert_example_is_complete::<ControllerFile>(EXAMPLE);
    }

    #[test]
    fn shown_defaults_match_the_effective_ones() {
        let minimal = ControllerFile {
            name: Some("c".into()),
            data_dir: Some("/d".into()),
            join: Some(true),
            tls: ControllerTlsFile {
                dir: Some("/t".into()),
                ..ControllerTlsFile::default()
            },
            ..ControllerFile::default()
        };
        let shown = ControllerFile {
            name: minimal.name.clone(),
            data_dir: minimal.data_dir.clone(),
            join: Some(true),
            tls: ControllerTlsFile {
                dir: Some("/t".into()),
                ..ControllerFile::defaults().tls
            },
            ..ControllerFile::defaults()
        };
        assert_eq!(minimal.validate().unwrap(), shown.validate().unwrap());
    }
}
