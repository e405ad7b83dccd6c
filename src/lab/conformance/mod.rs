//! `conformance …`: tests routers against simulated controllers.
//!
//! `conformance router` plays a hostile controller to one router. A *finding* is the result of a case. `conformance
//! liar` takes the place of a stopped controller in a real cluster, and offers forged lists to that cluster's routers.
//! The tests themselves are in `pilothouse_conformance`.
//!
//! Terms: case in `conformance/case.rs`.

pub mod arguments;
pub(crate) mod render;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use self::arguments::{ConformanceCommand, LiarConformance, ReportForm, RouterConformance};
use self::render::table;
use pilothouse_conformance::{Identities, Outcome, Progress, RunSettings};
use pilothouse_console::authority_dir::AuthorityDir;
use pilothouse_console::output::console::{Console, Style, Tone};
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::process::runtime::wait_for;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::principal::{Role, RoleKind};
use pilothouse_ops::config::Problems;
use pilothouse_tls::{ControllerTlsFile, CredentialStore, Security};

/// Id of the simulated controller without TLS.
const PLAIN_CONTROLLER: u64 = 1;

pub fn dispatch(command: ConformanceCommand, console: Console) -> Result<ExitStatus, Failure> {
    wait_for(run_command(command, console))
}

async fn run_command(command: ConformanceCommand, console: Console) -> Result<ExitStatus, Failure> {
    match command {
        ConformanceCommand::Router(asked) => router(&asked, console).await,
        ConformanceCommand::Liar(asked) => liar(&asked, console).await,
    }
}

/// Prints a finding, or the text that `where_to_wait` makes of the address at which routers are expected.
fn print_progress(console: &Console, progress: &Progress<'_>, where_to_wait: impl Fn(&Endpoint) -> String) {
    match progress {
        Progress::Waiting(endpoint) => console.note(&where_to_wait(endpoint)),
        Progress::Finished(finding) => {
            let tone = if finding.outcome == Outcome::Fail {
                Tone::Bad
            } else {
                Tone::Plain
            };
            let words = console.err_paint(tone, finding.outcome.as_str());
            console.note(&format!("{:26}  {words}", finding.case));
            if finding.outcome == Outcome::Fail {
                console.note(&format!("  expected: {}\n  seen: {}", finding.expected, finding.seen));
            }
        }
    }
}

async fn liar(asked: &LiarConformance, console: Console) -> Result<ExitStatus, Failure> {
    check_address(asked.listen, asked.advertise.as_ref())?;
    let (security, controller_id) = controller(asked.tls_dir.clone())?;
    let within = Duration::from_secs(u64::from(asked.within.get()));
    // `lie` ignores `cases`, and takes `appear` as the time limit of its whole run.
    let settings = RunSettings {
        listen: asked.listen,
        advertise: asked.advertise.clone(),
        security,
        identities: None,
        controller_id,
        cases: Vec::new(),
        timeout: within,
        appear: within,
        restart: None,
    };
    let routers = asked.routers.get().try_into().unwrap_or(usize::MAX);
    let waiting = |endpoint: &Endpoint| format!("waiting at {endpoint} for {routers} routers that hold a signed list");
    let report = pilothouse_conformance::lie(&settings, routers, |progress| {
        print_progress(&console, &progress, waiting)
    })
    .await;
    let report = report.map_err(|why| {
        Failure::new(&why).hint("this must be the router address of one of the cluster's controllers")
    })?;
    console.data(&table(&report, console.style()))?;
    let has_passed = report.conforms() && report.count(Outcome::Skipped) == 0;
    Ok(if has_passed {
        ExitStatus::Done
    } else {
        ExitStatus::Failed
    })
}

async fn router(asked: &RouterConformance, console: Console) -> Result<ExitStatus, Failure> {
    let settings = settings(asked)?;
    let waiting = |endpoint: &Endpoint| {
        format!("waiting for a router: start one with {endpoint} as its only seed and an empty data directory")
    };
    let report = pilothouse_conformance::run(&settings, |progress| print_progress(&console, &progress, waiting))
        .await
        .map_err(|why| Failure::new(&why).hint(why.hint()))?;
    let shown = table(&report, console.style());
    let written = match asked.report {
        ReportForm::Text => table(&report, Style::PLAIN),
        ReportForm::Junit => report.junit(),
    };
    match &asked.out {
        Some(path) => {
            std::fs::write(path, written)
                .map_err(|why| Failure::from(why).doing(format!("cannot write {}", path.display())))?;
            console.data(&shown)?;
        }
        None if asked.report == ReportForm::Junit => console.data(&written)?,
        None => console.data(&shown)?,
    }
    let skipped = report.count(Outcome::Skipped);
    if asked.strict && skipped > 0 {
        console.note(&format!(
            "{skipped} cases were skipped, which --strict forbids; the report lists what they need"
        ));
        return Ok(ExitStatus::Failed);
    }
    Ok(if report.conforms() {
        ExitStatus::Done
    } else {
        ExitStatus::Failed
    })
}

/// Fails if routers would get a wildcard address, such as 0.0.0.0, as the controller's address.
fn check_address(listen: SocketAddr, advertise: Option<&Endpoint>) -> Result<(), Failure> {
    if listen.ip().is_unspecified() && advertise.is_none() {
        return Err(Failure::usage(format!("routers cannot connect to {listen}"))
            .hint("give the address of this host with --advertise https://HOST:PORT"));
    }
    Ok(())
}

fn settings(asked: &RouterConformance) -> Result<RunSettings, Failure> {
    check_address(asked.listen, asked.advertise.as_ref())?;
    let (security, controller_id) = security(asked)?;
    if let Some(endpoint) = asked
        .advertise
        .as_ref()
        .filter(|endpoint| endpoint.scheme() != security.scheme())
    {
        return Err(Failure::usage(format!(
            "{endpoint} does not start with {}://",
            security.scheme().as_str()
        ))
        .hint("use https:// with --tls-dir, and http:// with --insecure"));
    }
    let identities = asked.authority.as_deref().zip(security.store());
    let identities = identities
        .map(|(authority, own)| identities_of(authority, own))
        .transpose()?;
    let seconds = |seconds: std::num::NonZeroU32| Duration::from_secs(u64::from(seconds.get()));
    Ok(RunSettings {
        listen: asked.listen,
        advertise: asked.advertise.clone(),
        security,
        identities: identities.map(Arc::new),
        controller_id,
        cases: asked.chosen(),
        timeout: seconds(asked.timeout),
        appear: seconds(asked.appear),
        restart: asked.restart_command.clone(),
    })
}

/// The connection security and the controller's id. With TLS, the certificate determines the id.
fn security(asked: &RouterConformance) -> Result<(Security, u64), Failure> {
    match asked.tls_dir.clone().filter(|_| !asked.insecure) {
        Some(dir) => controller(dir),
        None => Ok((Security::Plain { off_loopback: false }, PLAIN_CONTROLLER)),
    }
}

/// Reads the certificate of a controller from a directory, and the id in it.
fn controller(dir: PathBuf) -> Result<(Security, u64), Failure> {
    let mut problems = Problems::default();
    let tls = ControllerTlsFile {
        dir: Some(dir),
        ..ControllerTlsFile::default()
    }
    .resolve(&mut problems);
    let Some(tls) = tls else {
        return Err(Failure::usage(problems.into_invalid()));
    };
    let security = tls.open().map_err(Failure::of)?;
    let role = security
        .store()
        .map(|store| store.current().leaf().principal.role.clone());
    match role {
        Some(Role::Controller(id)) => Ok((security, id.get())),
        _ => Err(Failure::new("the certificate does not belong to a controller")
            .hint("create one with `pilothouse pki issue controller 1`")),
    }
}

/// Issues certificates for further simulated controllers with the CA in the directory `authority`. `own` holds the
/// certificate of the first simulated controller.
fn identities_of(authority: &Path, own: &CredentialStore) -> Result<Identities, Failure> {
    let issuer = AuthorityDir(authority).issuer(RoleKind::Controller)?;
    Identities::issue(own, &issuer, SystemTime::now()).map_err(|why| {
        Failure::new(why)
            .doing(format!("cannot issue certificates with {}", authority.display()))
            .hint("--authority must be the --dir with which `pilothouse pki issue` created --tls-dir")
    })
}
