//! Arguments of `routers …`.

use std::num::NonZeroU32;

use clap::{Args, Subcommand};

use super::filter::Filter;
use pilothouse_console::flags::Reach;
use pilothouse_console::if_needed::IfNeeded;
use pilothouse_console::input::selector::Selector;
use pilothouse_domain::ids::RouterId;

/// `routers …`
#[derive(Debug, Subcommand)]
pub enum RoutersCommand {
    /// List all routers with their protocol, held list, sessions and last contact
    List {
        #[command(flatten)]
        filter: Filter,
        /// Count the routers by state, list, controller and version instead
        #[arg(long, conflicts_with_all = ["limit", "after"])]
        summary: bool,
        /// Show at most this many
        #[arg(long, value_name = "NUMBER")]
        limit: Option<NonZeroU32>,
        /// Begin after this id
        #[arg(long, value_name = "ID")]
        after: Option<RouterId>,
        /// Show it again every second
        #[arg(long, short = 'w')]
        watch: bool,
        /// How to reach the cluster.
        #[command(flatten)]
        reach: Reach,
    },
    /// Print all routers, and then each registration, connection, ban and removal
    ///
    /// It reconnects by itself. With `-o json`, each line is one event. `pilothouse help registry` explains them.
    Watch {
        #[command(flatten)]
        filter: Filter,
        /// How to reach the cluster.
        #[command(flatten)]
        reach: Reach,
    },
    /// Show how many routers hold which list, and which refuse it and why
    Convergence {
        /// Wait until this share of the connected routers holds the committed list, as in 100%
        #[arg(long, value_name = "SHARE", value_parser = pilothouse_console::flags::percent, conflicts_with = "watch")]
        wait: Option<f64>,
        /// Show it again every second
        #[arg(long, short = 'w')]
        watch: bool,
        /// How to reach the cluster.
        #[command(flatten)]
        reach: Reach,
    },
    /// Show one router
    Show {
        /// Id of the router
        id: RouterId,
        /// Also ask the router which controllers it knows, and why it does not reach some
        #[arg(long)]
        live: bool,
        /// How to reach the cluster.
        #[command(flatten)]
        reach: Reach,
    },
    /// Delete decommissioned routers from the registry
    Forget {
        #[command(flatten)]
        targets: Targets,
        /// How to reach the cluster.
        #[command(flatten)]
        reach: Reach,
        #[command(flatten)]
        if_needed: IfNeeded,
    },
    /// After a recovery, make routers accept the cluster's list although they hold a newer one
    ///
    /// It affects only routers with `allow_trust_reset = true` in their configuration. On others, run `pilothouse
    /// router trust`.
    TrustReset {
        /// Ids of the routers
        #[arg(required_unless_present = "selector")]
        ids: Vec<RouterId>,
        /// All routers whose labels match, as in site=north,rack!=a7 (repeatable)
        #[arg(short = 'l', long, value_name = "LABEL=VALUE", conflicts_with = "ids")]
        selector: Vec<Selector>,
        /// How to reach the cluster.
        #[command(flatten)]
        reach: Reach,
    },
    /// Refuse a router on all controllers, until its ban is lifted or it enrolls again, and delete it from the registry
    Ban {
        #[command(flatten)]
        targets: Targets,
        /// How to reach the cluster.
        #[command(flatten)]
        reach: Reach,
    },
    /// Lift the ban of a router
    Unban {
        /// Id of the router
        id: RouterId,
        /// How to reach the cluster.
        #[command(flatten)]
        reach: Reach,
        #[command(flatten)]
        if_needed: IfNeeded,
    },
}

/// One router, or all that match a filter.
#[derive(Debug, Args)]
pub struct Targets {
    /// Id of the router
    #[arg(required_unless_present = "filter", conflicts_with_all = ["filter", "dry_run"])]
    pub id: Option<RouterId>,
    #[command(flatten)]
    pub filter: Filter,
    /// Only show the routers that match
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask before the change of all routers that match
    #[arg(long, short = 'y')]
    pub yes: bool,
}
