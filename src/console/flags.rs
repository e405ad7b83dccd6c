//! Flags that many commands share, and the parsers of their values.

use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches, Args, FromArgMatches, ValueEnum};

use pilothouse_domain::endpoint::Endpoint;

/// Admin socket of a packaged controller. Commands use it unless `--endpoint` or a configuration names another address.
pub const ADMIN_SOCKET: &str = "/run/pilothouse/admin.sock";

/// Output formats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// A table for people
    Table,
    /// One JSON value on stdout, for programs
    Json,
}

/// `-o` and `--json`.
#[derive(Debug, Clone, Copy)]
pub struct OutputFlag {
    pub output: Output,
    /// Whether a table has all its columns.
    pub wide: bool,
    /// Whether `-o junit` was given, which only `check` offers. `output` is then `Table`.
    pub junit: bool,
}

impl Args for OutputFlag {
    fn augment_args(command: clap::Command) -> clap::Command {
        let output = Arg::new("output")
            .short('o')
            .long("output")
            .value_name("FORMAT")
            .default_value("table")
            .value_parser(["table", "wide", "json"])
            .help("Output format; wide adds columns to the tables of routers and members");
        let json = Arg::new("json")
            .long("json")
            .action(ArgAction::SetTrue)
            .conflicts_with("output");
        command.arg(output).arg(json.help("The same as -o json"))
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for OutputFlag {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let format = matches.get_one::<String>("output").map(String::as_str);
        let output = if format == Some("json") || matches.get_flag("json") {
            Output::Json
        } else {
            Output::Table
        };
        Ok(Self {
            output,
            wide: format == Some("wide"),
            junit: format == Some("junit"),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// How to reach the cluster: addresses, credentials and timeout.
#[derive(Debug, Clone, Args)]
pub struct Reach {
    /// Admin port of a controller (repeatable) [default: from --config, from `cluster init`, or the controller on this host]
    #[arg(
        long = "endpoint",
        value_name = "https://HOST:PORT",
        env = "PILOTHOUSE_ENDPOINT",
        value_delimiter = ',',
        value_parser = endpoint
    )]
    pub endpoints: Vec<Endpoint>,
    /// A file with `endpoints = ["https://HOST:PORT"]` and a table `[tls]`, or the configuration of a controller
    #[arg(long, value_name = "FILE", env = "PILOTHOUSE_CONFIG")]
    pub config: Option<PathBuf>,
    /// Directory of an admin or viewer certificate, as written by `pilothouse pki issue`
    #[arg(long, value_name = "DIR", conflicts_with = "insecure")]
    pub tls_dir: Option<PathBuf>,
    /// Connect without TLS (http://) to a controller on this host
    #[arg(long, env = "PILOTHOUSE_INSECURE", value_parser = clap::builder::FalseyValueParser::new())]
    pub insecure: bool,
    /// Give up after this many seconds, or a time such as 5m [default: 15; 60 for a change, longer with --wait]
    #[arg(long, value_name = "SECONDS", env = "PILOTHOUSE_TIMEOUT", value_parser = seconds)]
    pub timeout: Option<NonZeroU32>,
    /// Output format.
    #[command(flatten)]
    pub output: OutputFlag,
}

impl Reach {
    /// The flags of a command that was given only `--config`.
    pub fn with_config(config: PathBuf) -> Self {
        Self {
            endpoints: Vec::new(),
            config: Some(config),
            tls_dir: None,
            insecure: false,
            timeout: None,
            output: OutputFlag {
                output: Output::Table,
                wide: false,
                junit: false,
            },
        }
    }

    /// The `--timeout`, or `default` if it was not given.
    pub fn deadline_or(&self, default: Duration) -> Duration {
        self.time_limit().unwrap_or(default)
    }

    pub fn time_limit(&self) -> Option<Duration> {
        self.timeout
            .map(|seconds| Duration::from_secs(u64::from(seconds.get())))
    }
}

pub fn endpoint(text: &str) -> Result<Endpoint, String> {
    let clean = super::input::url(text).unwrap_or_else(|| text.trim().to_owned());
    clean.parse().map_err(|why| format!("it {why}"))
}

pub fn percent(text: &str) -> Result<f64, &'static str> {
    let share = text.strip_suffix('%').and_then(|number| number.parse().ok());
    share
        .filter(|share| (0.0..=100.0).contains(share))
        .ok_or("write a share from 0% to 100%, as in 95%")
}

fn seconds(text: &str) -> Result<NonZeroU32, String> {
    let seconds = text.parse().or_else(|_| duration(text).map(|time| time.as_secs()))?;
    u32::try_from(seconds)
        .ok()
        .and_then(NonZeroU32::new)
        .ok_or_else(|| "it is 0, or too long".to_owned())
}

/// Parses a number with a unit, as in `15m`.
pub fn duration(text: &str) -> Result<Duration, String> {
    super::input::duration(text)
        .ok_or_else(|| "write each number with its unit, as in 90s, 15m, 1h30m or 7d".to_owned())
}
