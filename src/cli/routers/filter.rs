//! The flags that select routers.

use std::time::Duration;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;

use pilothouse_console::flags::duration;
use pilothouse_console::input::selector::Selector;
use pilothouse_domain::ids::{ControllerId, RouterId};
use pilothouse_rpc::fleet::RouterState;

// Conditions that a router must all meet. A doc comment would replace the description of the commands.
#[derive(Debug, Args)]
#[group(id = "filter")]
pub struct Filter {
    /// Only routers whose labels match, as in site=north,rack!=a7 (repeatable)
    #[arg(long, short = 'l', value_name = "LABEL=VALUE")]
    pub(super) selector: Vec<Selector>,
    /// Only routers whose ids begin with this
    #[arg(long, value_name = "TEXT")]
    pub(super) prefix: Option<RouterId>,
    /// Only routers in this state
    #[arg(long, value_parser = RouterState::NAMES.to_vec())]
    pub(super) state: Option<String>,
    /// Only routers that hold the list of this version
    #[arg(long, value_name = "EPOCH.INDEX", value_parser = NonEmptyStringValueParser::new())]
    pub(super) held: Option<String>,
    /// Only routers whose list has this origin
    #[arg(long, value_parser = ["newest", "previous", "reserve", "seeds"])]
    pub(super) source: Option<String>,
    /// Only routers that run this version
    #[arg(long, value_name = "VERSION", value_parser = NonEmptyStringValueParser::new())]
    pub(super) software: Option<String>,
    /// Only routers with a session on this controller
    #[arg(long, value_name = "ID")]
    pub(super) controller: Option<ControllerId>,
    /// Only routers that are known to have been disconnected for this long, as in 12h
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(super) silent_for: Option<Duration>,
}
