//! The flags that select routers.

use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use clap::{ArgMatches, Args, Command, FromArgMatches};

use super::arguments::label;
use crate::shell::flags::duration;
use pilothouse_domain::ids::{ControllerId, RouterId};
use pilothouse_rpc::fleet::RouterState;

/// The key under which [`Filter::selector`] holds the value of `--prefix`. `Filter` cannot gain a field, because
/// programs build it from its fields. No real selector has `=` in its key.
pub(super) const ID_PREFIX: &str = "id=";

/// Conditions that a router must all meet. A field that is `None` or empty sets no condition.
#[derive(Debug)]
pub struct Filter {
    /// Each pair is a label's key and value, or an empty key and the text of a longer selector, or the key `id=` and a
    /// prefix of the routers' ids.
    pub selector: Vec<(String, String)>,
    /// The state of the router: `current`, `behind`, `refusing`, `disconnected` or `banned`.
    pub state: Option<String>,
    /// The version of the list that it holds, as `EPOCH.INDEX`.
    pub held: Option<String>,
    /// The origin of its list: `newest`, `previous` if the newest saved list was unusable, or `seeds` if it holds no
    /// list and knows only the addresses in its configuration.
    pub source: Option<String>,
    /// The version of the software that it runs.
    pub software: Option<String>,
    /// A controller with which it has a session.
    pub controller: Option<ControllerId>,
    /// The least time for which it is known to have been disconnected.
    pub silent_for: Option<Duration>,
}

// The flags of a `Filter`. A doc comment would replace the description of the commands.
#[derive(Debug, Args)]
#[group(id = "filter")]
struct Flags {
    /// Only routers whose labels match, as in site=north,rack!=a7 (repeatable)
    #[arg(long, short = 'l', alias = "label", value_name = "LABEL=VALUE", value_parser = label)]
    selector: Vec<(String, String)>,
    /// Only routers whose ids begin with this
    #[arg(long, value_name = "TEXT")]
    prefix: Option<RouterId>,
    /// Only routers in this state
    #[arg(long, value_parser = RouterState::NAMES.to_vec())]
    state: Option<String>,
    /// Only routers that hold the list of this version
    #[arg(long, value_name = "EPOCH.INDEX", value_parser = NonEmptyStringValueParser::new())]
    held: Option<String>,
    /// Only routers whose list has this origin
    #[arg(long, value_parser = ["newest", "previous", "reserve", "seeds"])]
    source: Option<String>,
    /// Only routers that run this version
    #[arg(long, value_name = "VERSION", value_parser = NonEmptyStringValueParser::new())]
    software: Option<String>,
    /// Only routers with a session on this controller
    #[arg(long, value_name = "ID")]
    controller: Option<ControllerId>,
    /// Only routers that are known to have been disconnected for this long, as in 12h
    #[arg(long, value_name = "TIME", value_parser = duration)]
    silent_for: Option<Duration>,
}

impl FromArgMatches for Filter {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut flags = Flags::from_arg_matches(matches)?;
        let prefix = flags.prefix.map(|prefix| (ID_PREFIX.to_owned(), prefix.into()));
        flags.selector.extend(prefix);
        Ok(Self {
            selector: flags.selector,
            state: flags.state,
            held: flags.held,
            source: flags.source,
            software: flags.software,
            controller: flags.controller,
            silent_for: flags.silent_for,
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        let given = Self::from_arg_matches(matches)?;
        if !given.selector.is_empty() {
            self.selector = given.selector;
        }
        self.state = given.state.or(self.state.take());
        self.held = given.held.or(self.held.take());
        self.source = given.source.or(self.source.take());
        self.software = given.software.or(self.software.take());
        self.controller = given.controller.or(self.controller);
        self.silent_for = given.silent_for.or(self.silent_for);
        Ok(())
    }
}

impl Args for Filter {
    fn group_id() -> Option<clap::Id> {
        Flags::group_id()
    }

    fn augment_args(command: Command) -> Command {
        Flags::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Flags::augment_args_for_update(command)
    }
}
