//! A running demo: its processes, a client of its controllers, and its output.
//!
//! Controllers and routers are given by their numbers in the demo, as in `controller-2`. `until` repeats a check until
//! it succeeds or a deadline passes.
//!
//! Terms: founder in `guide/concepts.md`.

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use anyhow::Context as _;

use super::children::Children;
use super::credentials;
use super::layout::names;
use super::layout::{Entry, Layout, RouterChoice, Unit};
use super::observe;
use super::summary::wrap;
use super::view::{ClusterView, Routers};
use super::wait::until;
use pilothouse_console::output::console::Console;
use pilothouse_proto::admin::{InspectRequest, MemberStatus};
use pilothouse_rpc::client::AdminClient;
use pilothouse_tls::Security;

/// Longest wait for the controllers, and then for the routers, before the demo goes on without them.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(10);

/// Number of log lines to print of a child that ended unexpectedly.
const LAST_LINES: usize = 5;

#[derive(Debug)]
pub(crate) struct RunningDemo {
    pub(crate) layout: Layout,
    pub(crate) children: Children,
    /// Numbers of the controllers to which the demo may send its admin requests.
    pub(crate) asked: BTreeSet<u16>,
    /// Credentials for requests to controllers.
    pub(crate) security: Security,
    /// Whether the children are configured with the demo's service `web`. Scenarios go without it, because they may run
    /// older builds that know no services.
    pub(crate) has_service: bool,
    /// The connection to one of the `asked` controllers. With `None`, the next request connects anew.
    client: Option<AdminClient>,
    began: Instant,
}

impl RunningDemo {
    /// Creates a demo without processes.
    pub(crate) fn new(layout: Layout, children: Children) -> Self {
        Self {
            layout,
            children,
            asked: BTreeSet::new(),
            security: Security::default(),
            has_service: false,
            client: None,
            began: Instant::now(),
        }
    }

    /// Issues all certificates, then starts the first controllers and the routers.
    pub(crate) async fn open(&mut self, choice: &RouterChoice) -> anyhow::Result<()> {
        self.security = credentials::prepare(&self.layout)?;
        // Issue all certificates before the first start, because the controllers wait for each other.
        for unit in self.layout.units() {
            credentials::of_unit(&self.layout, unit)?;
        }
        self.write_client_config(self.layout.founders())?;
        for number in self.layout.founders() {
            self.start_controller(number, Entry::Founds)?;
        }
        if self.has_service {
            // Wait for the service, because routers that start before it is listed log errors. They still work, so a
            // timeout is ignored.
            _ = tokio::time::timeout(START_TIMEOUT, until(async || self.lists_service().await)).await;
        }
        for number in 1..=self.layout.routers {
            self.start_router(number, choice)?;
        }
        Ok(())
    }

    /// Fails unless there is a leader, and all controllers are ready and have their address in the service.
    async fn lists_service(&self) -> anyhow::Result<()> {
        let status = observe::admin(&self.layout, &self.asked, &self.security)
            .await?
            .status()
            .await?;
        let is_ready = |member: &MemberStatus| member.state == "up" && !member.services.is_empty();
        anyhow::ensure!(
            status.leader != 0 && status.members.iter().all(is_ready),
            "the service is not listed"
        );
        for number in self.layout.founders() {
            let mut client = observe::admin(&self.layout, &[number].into(), &self.security).await?;
            let readiness = client.inspect(InspectRequest::default()).await?.readiness;
            anyhow::ensure!(
                readiness.iter().all(|check| check.failure.is_empty()),
                "controller-{number} is not ready"
            );
        }
        Ok(())
    }

    /// Writes the client configuration for `pilothouse --config`.
    pub(crate) fn write_client_config(&self, controllers: impl IntoIterator<Item = u16>) -> anyhow::Result<()> {
        let path = self.layout.client_config_path();
        let written = std::fs::create_dir_all(self.layout.folder.join(names::ADMIN))
            .and_then(|()| std::fs::write(&path, self.layout.client_config(controllers)));
        written.with_context(|| format!("write {}", path.display()))
    }

    /// Issues a missing certificate, writes the configuration, and starts the process. A founder is added to `asked`
    /// here, and a controller that joins is added by `admit`.
    pub(crate) fn start_controller(&mut self, number: u16, entry: Entry) -> anyhow::Result<()> {
        let unit = Unit::Controller(number);
        credentials::of_unit(&self.layout, unit)?;
        self.configure(unit, self.layout.controller_config(number, entry))?;
        self.children.start(&self.layout, unit)?;
        if entry == Entry::Founds {
            self.asked.insert(number);
        }
        Ok(())
    }

    pub(crate) fn start_router(&mut self, number: u16, choice: &RouterChoice) -> anyhow::Result<()> {
        let unit = Unit::Router(number);
        self.configure(unit, self.layout.router_config(number, choice))?;
        self.children.start(&self.layout, unit)
    }

    fn configure(&self, unit: Unit, mut config: String) -> anyhow::Result<()> {
        if self.has_service {
            config += &self.layout.service_table(unit);
        }
        Children::configure(&self.layout, unit, &config)
    }

    /// A client that is connected to any controller that responds.
    pub(crate) async fn admin(&mut self) -> anyhow::Result<&mut AdminClient> {
        if self.client.is_none() {
            self.client = Some(observe::admin(&self.layout, &self.asked, &self.security).await?);
        }
        self.client.as_mut().context("the client was just created")
    }

    /// The cluster as any controller reports it. After an error, the next call connects to another controller.
    pub(crate) async fn cluster(&mut self) -> anyhow::Result<ClusterView> {
        let seen = observe::cluster(self.admin().await?).await;
        if seen.is_err() {
            self.client = None;
        }
        seen
    }

    /// Sends no further request to this controller.
    pub(crate) fn avoid(&mut self, number: u16) {
        self.asked.remove(&number);
        self.client = None;
    }

    /// Stops a child. Fails if it has to be killed.
    pub(crate) async fn stop(&mut self, unit: Unit) -> anyhow::Result<()> {
        anyhow::ensure!(self.children.stop(unit).await?, "{unit} had to be killed");
        Ok(())
    }

    /// Waits until a controller itself responds, because the reports of others may be older than its start.
    pub(crate) async fn answers(&self, number: u16) -> anyhow::Result<()> {
        let answers = async || {
            let mut client = observe::admin(&self.layout, &[number].into(), &self.security).await?;
            Ok(client.status().await.map(drop)?)
        };
        let answered = until(answers).await;
        answered.with_context(|| format!("after the start of controller-{number}"))
    }

    /// The status of all routers, by name.
    pub(crate) async fn routers(&self) -> anyhow::Result<Routers> {
        let mut routers = Routers::new();
        for number in 1..=self.layout.routers {
            routers.insert(
                Unit::Router(number).to_string(),
                observe::router(&self.layout, number).await?,
            );
        }
        Ok(routers)
    }

    /// Describes each child that ended unexpectedly, with its exit status and last log lines.
    pub(crate) async fn exit_reports(&mut self) -> Vec<(Unit, String)> {
        let ended = self.children.take_ended().await;
        ended
            .into_iter()
            .map(|(unit, status)| (unit, self.exit_report(unit, status)))
            .collect()
    }

    /// Starts a child that is not running, with its existing configuration.
    pub(crate) fn start_configured(&mut self, unit: Unit) -> anyhow::Result<()> {
        self.children.start(&self.layout, unit)
    }

    fn exit_report(&self, unit: Unit, status: ExitStatus) -> String {
        let log = std::fs::read_to_string(self.layout.log_of(unit)).unwrap_or_default();
        let lines: Vec<&str> = log.lines().filter(|line| !line.trim().is_empty()).collect();
        let mut report = format!("{unit} ended ({status})");
        // A killed process logs no reason.
        if status.code().is_some() {
            for line in &lines[lines.len().saturating_sub(LAST_LINES)..] {
                report += &format!("\n| {line}");
            }
        }
        report
    }

    pub(crate) fn since_start(&self, at: Instant) -> Duration {
        at.saturating_duration_since(self.began)
    }

    /// Prints a sentence with the time since the start.
    pub(crate) fn println(&self, sentence: &str) -> io::Result<()> {
        self.println_after("", sentence)
    }

    /// Prints the time, a label and a text. Further lines of the text begin below its first word.
    pub(crate) fn println_after(&self, label: &str, text: &str) -> io::Result<()> {
        let label = format!("{:>6.1} s  {label}", self.began.elapsed().as_secs_f64());
        self.print(&wrap(Console::detect().style(), &label, text))
    }

    /// Prints a text without changes.
    pub(crate) fn print(&self, text: &str) -> io::Result<()> {
        let mut out = io::stdout().lock();
        out.write_all(text.as_bytes())?;
        out.flush()
    }
}
