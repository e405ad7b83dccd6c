//! `pilothouse demo`: runs a cluster with routers as child processes on this host. The tour demonstrates the main
//! features, and each scenario one incident or operation.
//!
//! Without `--tour` or `--scenario` the demo is *interactive*: it prints what happens until the user stops it. The demo
//! handles the daemons from outside, through their commands, signals, ports and files.
//!
//! ```text
//! home ── folder, lock, ports     layout ── names, ports, folders, configurations (pure)
//! credentials ── certificates     children, log ── processes and their size-limited logs
//! observe ─ requests              view ──── their responses (plain values)
//! narrate ── describes the differences of two views (pure)      tour, scenario ── steps and checks
//! imposter ─ a malicious controller                             prober ── measures gaps between writes
//! summary ── what the user reads (pure)                         scripts ── scripts for the user to try
//! ```

mod change;
mod children;
mod credentials;
mod home;
mod imposter;
mod layout;
mod log;
mod narrate;
mod negotiation;
mod observe;
pub(crate) mod prober;
mod running;
mod scenario;
pub mod scripts;
pub(crate) mod stop;
mod summary;
mod tour;
mod view;
mod wait;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use clap::Args;
use tokio::time::timeout;

use children::Children;
use home::{DemoFolder, HomeRequest};
use layout::{BASE_PORT_END, BASE_PORT_MIN, CONTROLLERS_MAX, Layout, ROUTERS_MAX, Unit};
use pilothouse_console::dashboard;
use pilothouse_console::dashboard::Dashboard;
use pilothouse_console::flags::Reach;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::process::runtime::wait_for;
use running::RunningDemo;
use scenario::PreparedScenario;
pub(crate) use scenario::Scenario;
use stop::StopSignals;
use view::ClusterView;

/// Delay before the demo restarts a process that ended or that the user killed. Several elections fit into it.
const RESTART_DELAY: Duration = Duration::from_secs(10);
/// Time limit of the tour, and of a scenario. Each takes at most a fifth of this on two cores.
const PLAY_DEADLINE: Duration = Duration::from_secs(120);
/// Interval for polling the cluster.
const LOOK_EVERY: Duration = Duration::from_millis(300);

/// Arguments of `demo`.
#[derive(Debug, Clone, Args)]
pub struct DemoArguments {
    /// Number of controllers
    #[arg(long, value_name = "COUNT", default_value_t = 3,
          value_parser = clap::value_parser!(u16).range(1..=i64::from(CONTROLLERS_MAX)))]
    pub controllers: u16,
    /// Number of routers
    #[arg(long, value_name = "COUNT", default_value_t = 2,
          value_parser = clap::value_parser!(u16).range(0..=i64::from(ROUTERS_MAX)))]
    pub routers: u16,
    /// Folder for all files [default: a temporary folder that is deleted at the end]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Base port: controller i uses the ports P+10i to P+10i+3, router j uses P+500+j [default: free ports]
    #[arg(long, value_name = "P",
          value_parser = clap::value_parser!(u16).range(i64::from(BASE_PORT_MIN)..i64::from(BASE_PORT_END)))]
    pub base_port: Option<u16>,
    /// Turn TLS off; by default, a CA in the data directory issues certificates
    #[arg(long)]
    pub insecure: bool,
    /// Demonstrate the main features step by step, and exit with 0 if all checks passed
    #[arg(long)]
    pub tour: bool,
    /// Play one scenario, and exit with 0 if it ended as expected
    #[arg(long, value_enum, value_name = "NAME", conflicts_with = "tour")]
    pub scenario: Option<Scenario>,
    /// Older binary to start `--scenario rolling-upgrade` with [default: the one that `.ci/compat.sh` built]
    #[arg(long, value_name = "BINARY", requires = "scenario")]
    pub older: Option<PathBuf>,
}

/// What a demo does after the start.
#[derive(Debug, Clone)]
enum Mode {
    /// Prints the events of the cluster until the user stops it.
    Interactive,
    Tour,
    Scenario(PreparedScenario),
}

/// Runs a demo until a signal arrives, or until the tour or scenario is complete. It then stops all processes and
/// deletes temporary files.
///
/// # Errors
/// [`Failure`] if the demo cannot start, or if a check failed.
pub fn run(arguments: &DemoArguments) -> Result<ExitStatus, Failure> {
    wait_for(run_demo(arguments))
}

async fn run_demo(arguments: &DemoArguments) -> Result<ExitStatus, Failure> {
    let own = std::env::current_exe().context("find the path of this program")?;
    let mode = arguments.mode(&own)?;
    mode.check_arguments(arguments)?;
    let mut signals = StopSignals::catch()?;
    let home = DemoFolder::settle(&request(arguments, &mode))?;
    let children = Children::new(own.clone());
    let mut demo = RunningDemo::new(home.layout.clone(), children);
    // Neither a failure nor a signal returns early, because the children must be stopped and the folder cleaned up.
    let shown = tokio::select! {
        shown = run_mode(&mut demo, &mode, &own) => shown,
        () = signals.next() => mode.interrupted(),
    };
    end(&mut demo, &home, &mut signals).await;
    home.leave()?;
    shown.map(|()| ExitStatus::Done).map_err(Failure::from)
}

impl DemoArguments {
    /// `own` is the path of this program.
    fn mode(&self, own: &Path) -> Result<Mode, Failure> {
        Ok(match (self.tour, self.scenario) {
            (true, _) => Mode::Tour,
            (false, Some(scenario)) => Mode::Scenario(scenario.prepare(self.older.as_deref(), own)?),
            (false, None) => Mode::Interactive,
        })
    }
}

impl Mode {
    /// Checks that the arguments provide the controllers, routers and certificates that it needs.
    fn check_arguments(&self, arguments: &DemoArguments) -> Result<(), Failure> {
        let DemoArguments {
            controllers,
            routers,
            insecure,
            ..
        } = *arguments;
        let wrong = match self {
            Self::Scenario(scenario) if insecure && scenario.needs_certificates() => {
                return Err(Failure::usage(
                    "this scenario needs certificates, because routers check the signatures of two controllers",
                )
                .hint("leave out --insecure"));
            }
            Self::Tour if controllers < tour::CONTROLLERS_MIN || routers < 1 => {
                let least = tour::CONTROLLERS_MIN;
                format!("the tour kills a controller, so it needs at least {least} controllers and a router")
            }
            Self::Scenario(_) if controllers != scenario::CONTROLLERS || routers < 1 => {
                format!(
                    "a scenario needs {} controllers and at least one router",
                    scenario::CONTROLLERS
                )
            }
            Self::Interactive | Self::Tour | Self::Scenario(_) => return Ok(()),
        };
        Err(Failure::usage(wrong).hint("leave out --controllers and --routers"))
    }

    /// Number of further controllers that join later and need ports.
    const fn extra(&self) -> u16 {
        match self {
            Self::Interactive => 0,
            Self::Tour => tour::EXTRA_CONTROLLERS,
            Self::Scenario(scenario) => scenario.extra_controllers(),
        }
    }

    /// Result after a signal: a tour or scenario has failed if it was interrupted.
    fn interrupted(&self) -> anyhow::Result<()> {
        anyhow::ensure!(
            matches!(self, Self::Interactive),
            "it was interrupted before its last step"
        );
        Ok(())
    }
}

fn request(arguments: &DemoArguments, mode: &Mode) -> HomeRequest {
    HomeRequest {
        folder: arguments.data_dir.clone(),
        base_port: arguments.base_port,
        controllers: arguments.controllers,
        places: arguments.controllers + mode.extra(),
        routers: arguments.routers,
        secure: !arguments.insecure,
        fresh: !matches!(mode, Mode::Interactive),
    }
}

/// Starts the cluster and its routers, and then runs the mode. `binary` is the path of this program.
async fn run_mode(demo: &mut RunningDemo, mode: &Mode, binary: &Path) -> anyhow::Result<()> {
    let choice = match mode {
        Mode::Scenario(scenario) => scenario.begin(demo),
        Mode::Interactive | Mode::Tour => demo.layout.usual_choice(),
    };
    demo.has_service = !matches!(mode, Mode::Scenario(_));
    let ports = demo.layout.folder.join(layout::names::PORTS);
    std::fs::write(&ports, summary::listeners(&demo.layout)).with_context(|| format!("write {}", ports.display()))?;
    demo.print(&summary::opening(&demo.layout))?;
    demo.open(&choice).await?;
    let played = match mode {
        Mode::Tour => timeout(PLAY_DEADLINE, tour::play(demo)).await,
        Mode::Scenario(scenario) => timeout(PLAY_DEADLINE, scenario.play(demo)).await,
        Mode::Interactive => {
            scripts::write_scripts(&demo.layout, binary)?;
            return narrate_events(demo).await;
        }
    };
    // A process that ended unexpectedly is often the reason of a failure.
    for (_, sentence) in demo.exit_reports().await {
        demo.println(&sentence)?;
    }
    let result = played.with_context(|| format!("the demo did not finish within {PLAY_DEADLINE:?}"))??;
    demo.print("\n")?;
    Ok(demo.print(&summary::wrap(Console::detect().style(), "", &result))?)
}

/// Prints the events of the cluster and restarts processes that end. It returns only with an error, so `run` cancels it
/// when a signal arrives.
async fn narrate_events(demo: &mut RunningDemo) -> anyhow::Result<()> {
    let mut seen = ClusterView::default();
    // False while no controller responds, so that an outage is reported once.
    let mut answered = true;
    // The latest time for printing the screen with the things to try; `None` once that screen is printed.
    let mut suggest_by = Some(Instant::now() + running::START_TIMEOUT);
    // The children that wait for their restart, with the time at which each was found to have ended.
    let mut gone: BTreeMap<Unit, Instant> = BTreeMap::new();
    loop {
        for (unit, sentence) in demo.exit_reports().await {
            demo.println(&sentence)?;
            gone.insert(unit, Instant::now());
        }
        while let Some((unit, _)) = gone.iter().find(|(_, since)| since.elapsed() >= RESTART_DELAY) {
            let unit = *unit;
            gone.remove(&unit);
            demo.println(&format!("restarting {unit}"))?;
            demo.start_configured(unit)?;
        }
        match demo.cluster().await {
            Ok(now) => {
                // A follower may not know the state of other members. Those members keep their last known state.
                let now = now.completed_by(&seen);
                for sentence in narrate::sentences(&seen, &now) {
                    demo.println(&sentence)?;
                }
                seen = now;
                answered = true;
            }
            // Before the first response, the cluster is still starting.
            Err(error) if answered && seen != ClusterView::default() => {
                demo.println(&format!("no controller responds, routers keep their lists: {error}"))?;
                answered = false;
            }
            Err(_) => {}
        }
        let has_started = seen.has_started(demo.layout.controllers, demo.layout.routers);
        if suggest_by
            .take_if(|deadline| has_started || Instant::now() >= *deadline)
            .is_some()
        {
            scripts::write_negotiation(&demo.layout).await?;
            let dashboard = serve_dashboard(&demo.layout).await;
            demo.print(&format!("\n{}\n", summary::screen(&demo.layout, &seen, &dashboard)))?;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Serves the dashboard until the demo ends. Returns its address, or why there is none.
async fn serve_dashboard(layout: &Layout) -> String {
    let asked = Dashboard {
        port: 0,
        listen: Ipv4Addr::LOCALHOST.into(),
        greeting: None,
        no_open: true,
        reach: Reach::with_config(layout.client_config_path()),
    };
    match dashboard::listen(&asked).await {
        Ok(listening) => {
            let url = listening.url.clone();
            tokio::spawn(listening.serve());
            url
        }
        Err(_) => "not started; try `./pilothouse dashboard`".to_owned(),
    }
}

/// Stops all processes; a second signal kills them.
async fn end(demo: &mut RunningDemo, home: &DemoFolder, signals: &mut StopSignals) {
    let count = demo.children.units().len();
    // Ignore errors, because stdout may be closed.
    let _ = demo.println(&format!("stopping {count} processes"));
    let killed = tokio::select! {
        killed = demo.children.stop_all() => killed,
        () = signals.next() => {
            let left = demo.children.units();
            demo.children.kill_all().await;
            left
        }
    };
    let names: Vec<String> = killed.iter().map(Unit::to_string).collect();
    let how = if names.is_empty() {
        "all have stopped".to_owned()
    } else {
        format!("killed: {}", names.join(", "))
    };
    // The caller deletes a temporary folder right after this function.
    let rest = if home.is_temporary() {
        "their folder was deleted".to_owned()
    } else {
        format!("their folder is kept: {}", demo.layout.folder.display())
    };
    let _ = demo.println(&format!("{how}; {rest}"));
}
