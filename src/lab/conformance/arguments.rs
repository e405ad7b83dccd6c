//! Arguments of `conformance …`.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

use pilothouse_conformance::Case;
use pilothouse_console::flags::endpoint;
use pilothouse_domain::endpoint::Endpoint;

/// `conformance …`
#[derive(Debug, Subcommand)]
pub enum ConformanceCommand {
    /// Simulate a hostile controller, and report how a router of any implementation reacts
    ///
    /// Start this first, then the router, with this address as its only seed and an empty data directory. Never use a
    /// router that serves traffic, because it will hold lists of a cluster that does not exist. A router with at least
    /// two sessions can be tested in every case. Exit code 0 if no case failed, and with --strict if none was skipped.
    Router(Box<RouterConformance>),
    /// Replace one controller of a cluster, and offer forged lists to its routers
    ///
    /// Stop a controller, and start this at its router address with its certificate. It offers every kind of list that
    /// a single controller can forge to routers that hold a signed list, and sends other routers away. The other
    /// controllers must still have a majority. Exit code 0 if --routers routers refused every forged list.
    Liar(LiarConformance),
}

/// Flags of `conformance liar`.
#[derive(Debug, Clone, Args)]
pub struct LiarConformance {
    /// Router address of the controller that it replaces
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:7002")]
    pub listen: SocketAddr,
    /// Address that routers connect to, if it differs from --listen
    #[arg(long, value_name = "https://HOST:PORT", value_parser = endpoint)]
    pub advertise: Option<Endpoint>,
    /// Directory with the certificate of that controller
    #[arg(long, value_name = "DIR")]
    pub tls_dir: PathBuf,
    /// Number of routers that must refuse every forged list
    #[arg(long, value_name = "COUNT", default_value = "1")]
    pub routers: NonZeroU32,
    /// Fail after this many seconds
    #[arg(long, value_name = "SECONDS", default_value = "120")]
    pub within: NonZeroU32,
}

/// Flags of `conformance router`.
#[derive(Debug, Clone, Args)]
pub struct RouterConformance {
    /// Listen address for the router
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:7002")]
    pub listen: SocketAddr,
    /// Address that the router connects to, if it differs from --listen
    #[arg(long, value_name = "https://HOST:PORT", value_parser = endpoint)]
    pub advertise: Option<Endpoint>,
    /// Run only this case (repeatable): empty-list, silence, …; an unknown name lists all cases
    #[arg(long = "case", value_name = "NAME|all", default_value = "all", value_parser = chosen)]
    pub cases: Vec<CaseSelection>,
    /// Time limit of each step of a case
    #[arg(long, value_name = "SECONDS", default_value = "20")]
    pub timeout: NonZeroU32,
    /// Time limit for the router to connect
    #[arg(long, value_name = "SECONDS", default_value = "120")]
    pub appear: NonZeroU32,
    /// Shell command that restarts the router; the case older-after-restart needs it
    #[arg(long, value_name = "CMD")]
    pub restart_command: Option<String>,
    /// Report format
    #[arg(long, value_enum, default_value_t = ReportForm::Text, value_name = "FORM")]
    pub report: ReportForm,
    /// Write the report to this file, and a table to stdout
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
    /// Accept a router on this host without TLS (http://)
    #[arg(long, conflicts_with = "tls_dir")]
    pub insecure: bool,
    /// Directory of a controller certificate, as written by `pilothouse pki issue`
    #[arg(long, value_name = "DIR", required_unless_present = "insecure")]
    pub tls_dir: Option<PathBuf>,
    /// Directory of the CA that issued --tls-dir; it signs in-memory certificates of further simulated
    /// controllers
    #[arg(long, value_name = "DIR", conflicts_with = "insecure")]
    pub authority: Option<PathBuf>,
    /// Fail if a case is skipped
    #[arg(long)]
    pub strict: bool,
}

/// A value of `--case`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CaseSelection {
    All,
    One(Case),
}

/// Formats of the report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ReportForm {
    /// A table for people
    Text,
    /// JUnit XML for CI
    Junit,
}

impl RouterConformance {
    /// The selected cases, in the order in which they run.
    pub fn chosen(&self) -> Vec<Case> {
        let all = self.cases.contains(&CaseSelection::All);
        Case::ALL
            .iter()
            .copied()
            .filter(|case| all || self.cases.contains(&CaseSelection::One(*case)))
            .collect()
    }
}

fn chosen(name: &str) -> Result<CaseSelection, String> {
    if name == "all" {
        Ok(CaseSelection::All)
    } else {
        name.parse().map(CaseSelection::One)
    }
}
