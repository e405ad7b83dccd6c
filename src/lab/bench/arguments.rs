//! Arguments of `bench …`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use pilothouse_console::flags::Reach;
use pilothouse_console::flags::duration;
use pilothouse_domain::endpoint::Endpoint;

/// Most simulated routers: more than half of the sessions that a controller accepts.
const CLIENTS_MAX: i64 = 10_000;
/// Longest measurement.
const LASTING_MAX: Duration = Duration::from_secs(60 * 60);

/// `bench …`
#[derive(Debug, Subcommand)]
pub enum BenchCommand {
    /// Register routers, each client as fast as its writes are acknowledged
    Register(BenchWrites),
    /// Fetch the controller list, each client up to 1,000 times a second
    Read(BenchLoad),
    /// Write every 10 ms, and report the longest time without a successful write
    ///
    /// Stop or kill the leader meanwhile, to see how long its cluster needs to replace it.
    Failover(BenchWrites),
    /// Open all sessions at once, drop them at once, and open them again
    ///
    /// The latency is the time until a router has its list.
    Storm(BenchLoad),
    /// Keep sessions open, count the lost ones, and measure how a changed list reaches the others
    ///
    /// Change the membership meanwhile, or give --learner. The latency is the time between the first router that gets
    /// a list and each other one.
    #[command(visible_alias = "idle")]
    Fanout(BenchFanout),
}

/// Flags of `bench fanout`.
#[derive(Debug, Args)]
pub struct BenchFanout {
    /// Peer address of a blank controller with `join = true`, which is added as a learner and removed again
    ///
    /// No other member is touched, and the learner never votes.
    #[arg(long, value_name = "https://HOST:PORT", requires = "allow_membership_changes")]
    pub learner: Option<Endpoint>,
    /// Confirm that real routers get the lists with and without the learner too
    #[arg(long, requires = "learner")]
    pub allow_membership_changes: bool,
    /// Size, duration and target.
    #[command(flatten)]
    pub load: BenchLoad,
}

/// Flags of measurements that register routers.
#[derive(Debug, Args)]
pub struct BenchWrites {
    /// Do not delete the registered routers afterwards
    ///
    /// Each deletion is recorded in the audit trail, where it may replace an older entry.
    #[arg(long)]
    pub keep: bool,
    /// Size, duration and target.
    #[command(flatten)]
    pub load: BenchLoad,
}

/// Flags of all measurements.
#[derive(Debug, Args)]
pub struct BenchLoad {
    /// Number of simulated routers, each with its own connection
    #[arg(
        long,
        value_name = "COUNT",
        default_value_t = 10,
        value_parser = clap::value_parser!(u32).range(1..=CLIENTS_MAX)
    )]
    pub clients: u32,
    /// Duration, from 1s to 1h, as in 30s or 5m
    #[arg(long = "for", value_name = "TIME", default_value = "10s", value_parser = lasting)]
    pub lasting: Duration,
    /// Directory of `pilothouse pki init`; with TLS, it issues the certificates of the simulated routers in memory
    #[arg(long, value_name = "DIR")]
    pub authority: Option<PathBuf>,
    /// How to reach the cluster.
    #[command(flatten)]
    pub reach: Reach,
}

/// Parses `--for`. It also accepts a fraction of a second, although the messages recommend at least one second.
fn lasting(text: &str) -> Result<Duration, String> {
    let lasting = duration(text)?;
    if lasting.is_zero() || lasting > LASTING_MAX {
        return Err("choose a duration from 1s to 1h".to_owned());
    }
    Ok(lasting)
}
