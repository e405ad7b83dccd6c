//! Arguments of `health`.

use std::num::NonZeroU32;
use std::path::PathBuf;

use clap::Args;

use pilothouse_console::flags::endpoint;
use pilothouse_domain::endpoint::Endpoint;

/// Default timeout in seconds. A healthy process on the same host responds at once.
const ANSWER_SECONDS: NonZeroU32 = NonZeroU32::new(5).expect("it is not 0");

/// `health`
#[derive(Debug, Args)]
#[command(mut_arg("config", pilothouse_console::host::homes::or_home))]
pub struct HealthArguments {
    /// Configuration of the controller or router; PILOTHOUSE_… variables override it, as they do for the daemon
    #[arg(long, value_name = "FILE", env = "PILOTHOUSE_CONFIG", conflicts_with = "url")]
    pub config: Option<PathBuf>,
    /// HTTP address of the daemon, instead of a configuration: https:// for a controller, http:// for a router
    #[arg(long, value_name = "https://HOST:PORT", value_parser = endpoint)]
    pub url: Option<Endpoint>,
    /// CA certificates (PEM) that verify an https:// URL; the server's certificate must name HOST
    #[arg(long, value_name = "FILE", requires = "url")]
    pub ca: Option<PathBuf>,
    /// Check whether the daemon is alive (/livez) instead of ready; restart a daemon that fails this
    #[arg(long)]
    pub alive: bool,
    /// Give up after this many seconds
    #[arg(long, value_name = "SECONDS", default_value_t = ANSWER_SECONDS)]
    pub timeout: NonZeroU32,
}
