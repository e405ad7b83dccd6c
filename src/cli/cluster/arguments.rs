//! Arguments of `cluster …` and `admins …`.

use std::time::Duration;

use clap::{Args, Subcommand};

use super::naming::IdOrName;
use super::setup::arguments::{ClusterInit, ClusterInvite, ClusterRestore};
use super::status::Status;
use super::upgrade::arguments::UpgradeCommand;
use pilothouse_console::flags::Reach;
use pilothouse_console::if_needed::IfNeeded;
use pilothouse_console::input::addresses::AddressList;
use pilothouse_console::reach::WAIT_MAX;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::AdminId;
use pilothouse_domain::services::{Address, ServiceName};

const STRAND_ROUTERS: &str = "strand-routers";

/// `cluster …`
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Show the cluster, its leader and each member; exit code 1 if there is no leader
    ///
    /// With `-o json`: `leader` (a number, or null), `cluster_id`, `epoch`, `list_version` (EPOCH.INDEX), `voters`,
    /// `voter_sets`, `failure_tolerance`, `term`, `committed_index`, `feature_level`, `routers`,
    /// `routers_ahead` (connected routers that hold newer lists than the cluster's), `answered_by`, `view` (how current
    /// this controller's data is: `controller`, `respondent`, `leader_heard_ms`, and `current`, whether a majority
    /// confirmed it), `next_id` (for a new controller; null if unknown), and `members` with `id`, `name`, `role`,
    /// `leader`, `state`, `version`, `applied_index`, `lag_entries`, `last_contact_ms`, `sessions`, `transfer` (the
    /// snapshot that it is receiving, or null), `peer`, `router`, `admin`, and if they are set `zone`, `drained` and
    /// `services`.
    Status(Status),
    /// Show the addresses of all members, and the next free id
    Members(Reach),
    /// Add a waiting controller (one with join = true) as a learner
    Add {
        /// Peer address of the controller
        #[arg(long, value_name = "https://HOST:PORT", value_parser = pilothouse_console::flags::endpoint)]
        peer: Endpoint,
        /// How to carry out the change.
        #[command(flatten)]
        change: ChangeFlags,
        #[command(flatten)]
        if_needed: IfNeeded,
    },
    /// Make learners voters, all in one change
    Promote {
        /// Ids, names or hosts of the controllers
        #[arg(value_name = "ID", required = true)]
        ids: Vec<IdOrName>,
        /// How to carry out the change.
        #[command(flatten)]
        change: ChangeFlags,
        #[command(flatten)]
        if_needed: IfNeeded,
    },
    /// Make a voter a learner
    Demote {
        /// Id, name or host of the controller
        id: IdOrName,
        /// How to carry out the change.
        #[command(flatten)]
        change: ChangeFlags,
        #[command(flatten)]
        if_needed: IfNeeded,
    },
    /// Remove a controller; its id is never used again
    Remove {
        /// Id, name or host of the controller
        id: IdOrName,
        /// What routers need.
        #[command(flatten)]
        leaving: RemovalFlags,
        /// How to carry out the change.
        #[command(flatten)]
        change: ChangeFlags,
        #[command(flatten)]
        if_needed: IfNeeded,
    },
    /// Prepare a controller's host for maintenance: move the leadership, routers and new connections to other hosts
    Drain {
        /// Id, name or host of the controller
        id: IdOrName,
        /// Continue although routers, their outputs or a service would have no other controller
        #[arg(long, value_name = "RISK", value_parser = [STRAND_ROUTERS])]
        accept_risk: Option<String>,
        /// How to carry out the change.
        #[command(flatten)]
        change: ChangeFlags,
    },
    /// Let a drained controller lead and serve routers again
    Undrain {
        /// Id, name or host of the controller
        id: IdOrName,
        /// How to carry out the change.
        #[command(flatten)]
        change: ChangeFlags,
    },
    /// Spread the sessions of routers evenly over the controllers of each zone, as after a rolling restart
    Rebalance(Reach),
    /// Change the addresses of a controller; kinds that are not given stay unchanged
    SetAddress(ClusterSetAddress),
    /// Show, plan and finalize an upgrade of the whole cluster
    #[command(subcommand)]
    Upgrade(UpgradeCommand),
    /// Correct the replicated time of the cluster
    #[command(subcommand)]
    Time(TimeCommand),
    /// Hand leadership to another voter
    Transfer {
        /// Id, name or host of the voter [default: the one with the most complete log]
        #[arg(long, value_name = "ID")]
        to: Option<IdOrName>,
        /// How to reach the cluster.
        #[command(flatten)]
        reach: Reach,
    },
    /// Define a service with `set`, drain its servers, or show which work
    ///
    /// With `-o json`: `services`, which maps each name to its `address`, `controller`, `name`, `zone`, `drained`,
    /// `state` (working, failing, unreachable, mute, standby, unknown), `verdict`, `verdict_age_ms`, `reason`,
    /// `routers`, `routers_down` and `connections`; `service_states`; `retired`; and `view`.
    Services(ClusterServices),
    /// Prepare a new cluster: a CA, your certificate and settings, and a file for each host
    ///
    /// It uses no network. Each host then starts with `pilothouse controller run --invitation FILE`, in any order.
    #[command(display_order = 0)]
    Init(ClusterInit),
    /// Create the file with which one more controller starts and joins
    ///
    /// It becomes a voter when it has caught up: alone if the number of voters is even, else together with a second
    /// one. `token list` and `token revoke` apply to invitations. With `-o json`: `controller`, `token_id`, `expires_ms`,
    /// and without --out also `invitation`.
    #[command(display_order = 0)]
    Invite(ClusterInvite),
    /// Replace a controller: give its role to a new one whose applications work, drain it, and remove it
    ///
    /// It waits for an invited controller to join, and for up to five minutes, or --timeout, until its servers work and a
    /// primary has left the old host. Repeat the command to continue an interrupted replacement.
    #[command(display_order = 6)]
    Replace(ClusterReplace),
    /// Prepare the restore of a lost cluster from a snapshot: write an invitation, and point your settings to its host
    ///
    /// That host then runs `pilothouse controller run --invitation FILE --snapshot SNAPSHOT` within a day. The command
    /// needs the CA. It is refused while a controller of the snapshot's cluster answers. The bans that this machine has
    /// made since the snapshot stay in force.
    #[command(display_order = 30)]
    Restore(ClusterRestore),
}

/// `cluster replace`
#[derive(Debug, Args)]
pub struct ClusterReplace {
    /// Id, name or host of the old controller
    pub id: IdOrName,
    /// Peer address of the new controller
    #[arg(long, value_name = "https://HOST:PORT", value_parser = pilothouse_console::flags::endpoint)]
    pub peer: Endpoint,
    /// Cut the connections to the old host after this time, as in 30s [default: wait until the routers' grace_s ends them]
    #[arg(long, value_name = "TIME", value_parser = grace)]
    pub grace: Option<Duration>,
    /// Continue although the new controller votes already, as one does that joins two voters
    #[arg(long)]
    pub peer_is_voter: bool,
    /// What routers need.
    #[command(flatten)]
    pub leaving: RemovalFlags,
    /// How to carry out the change.
    #[command(flatten)]
    pub change: ChangeFlags,
}

fn grace(text: &str) -> Result<Duration, &'static str> {
    let seconds = text.parse().ok().map(Duration::from_secs);
    let grace = seconds.or_else(|| pilothouse_console::input::duration(text));
    grace
        .filter(|grace| *grace <= WAIT_MAX)
        .ok_or("write it as in 30s or 10m, up to 24h")
}

/// `cluster services`
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct ClusterServices {
    /// What to change.
    #[command(subcommand)]
    pub command: Option<ServicesCommand>,
    /// How to reach the cluster.
    #[command(flatten)]
    pub reach: Reach,
}

/// `cluster services …`
#[derive(Debug, Subcommand)]
pub enum ServicesCommand {
    /// End a service: routers give up its addresses, whatever the controllers' configurations say
    #[command(display_order = 10)]
    Retire {
        /// Name of the service
        name: ServiceName,
        /// Do not ask, although the service has addresses
        #[arg(long, short = 'y')]
        yes: bool,
        /// How to reach the cluster.
        #[command(flatten)]
        reach: Reach,
    },
    /// Publish a retired service again, with the addresses of its definition or the controllers' files
    #[command(display_order = 11)]
    Unretire {
        /// Name of the service
        name: ServiceName,
        /// How to reach the cluster.
        #[command(flatten)]
        reach: Reach,
    },
    /// Define a service in the cluster, or change its addresses or its health check
    ///
    /// A list of servers or a check replaces the stored one as a whole; the rest stays. The controllers try the result
    /// first. With `-o json`: `changed`, `differences`, `definition`, `trials`, `warnings`.
    #[command(display_order = 0)]
    Set(Box<SetService>),
    /// Delete the definition of a service, so that the controllers' files apply again
    Unset {
        /// Name of the service
        name: ServiceName,
        /// How to make the change.
        #[command(flatten)]
        flags: DefinitionFlags,
    },
    /// Print the definitions, as the commands that make them
    Show(Reach),
    /// Take one server out of all its services, and wait until no router sends it new connections
    ///
    /// Open connections get the routers' `grace_s`. With `-o json`: `changed`, `connections`, `unreporting`, `away`,
    /// `warnings`.
    Drain {
        /// HOST:PORT
        address: Address,
        /// How to make the change.
        #[command(flatten)]
        flags: DrainFlags,
    },
    /// Put a drained server back into service
    Undrain {
        /// HOST:PORT
        address: Address,
        /// How to make the change.
        #[command(flatten)]
        flags: DrainFlags,
    },
    /// Show the health of each server, as `cluster services` alone does
    List(Reach),
    /// Remove a service: routers stop forwarding to it, and its definition is deleted
    ///
    /// This is `retire` followed by `unset`. A later `set` creates the service again. With `-o json`: `service`, `changed`.
    #[command(display_order = 1)]
    Remove {
        /// Name of the service
        name: ServiceName,
        /// Do not ask
        #[arg(long, short = 'y')]
        yes: bool,
        /// How to reach the cluster.
        #[command(flatten)]
        reach: Reach,
    },
}

/// Arguments of `cluster services set`.
#[derive(Debug, Args)]
pub struct SetService {
    /// Name of the service
    pub(crate) name: ServiceName,
    /// All of its servers
    #[arg(value_name = "HOST:PORT")]
    pub(crate) addresses: Vec<AddressList>,
    /// Its health check: `tcp`, a URL as in `http://{address}/readyz`, or a table as in `{url="https://{address}", ca="ca.crt"}`
    #[arg(long, value_name = "URL", conflicts_with = "no_check")]
    pub(crate) check: Option<String>,
    /// Delete the stored health check; one in the controllers' files then applies
    #[arg(long)]
    pub(crate) no_check: bool,
    /// Send all connections to one address, which passes the check
    #[arg(long, conflicts_with = "no_primary")]
    pub(crate) primary: bool,
    /// Balance the connections over all addresses again
    #[arg(long)]
    pub(crate) no_primary: bool,
    /// A server that is the primary only while no other passes the check; repeat the flag for several
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["no_backup", "no_primary"])]
    pub(crate) backup: Vec<AddressList>,
    /// Make the backups regular servers
    #[arg(long)]
    pub(crate) no_backup: bool,
    /// Let clients return from a backup once a regular server has passed for 30 s, even if it has missed writes
    #[arg(long, conflicts_with_all = ["no_failback", "no_backup", "no_primary"])]
    pub(crate) failback: bool,
    /// Keep clients with a backup until it fails or you move them; a new service starts that way
    #[arg(long)]
    pub(crate) no_failback: bool,
    #[command(flatten)]
    pub(crate) flags: DefinitionFlags,
}

/// Flags of the commands that change the definitions of services.
#[derive(Debug, Args)]
pub struct DefinitionFlags {
    /// Try the change, and store nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Continue although a working service may go down, or routers may lose a newer list
    #[arg(long, value_name = "RISK", value_parser = [STRAND_ROUTERS])]
    pub(crate) accept_risk: Option<String>,
    #[command(flatten)]
    pub(crate) reach: Reach,
}

/// Flags of `cluster services drain` and `undrain`.
#[derive(Debug, Args)]
pub struct DrainFlags {
    /// For up to five minutes, or --timeout: after a drain, until its connections have ended; before an undrain, until it
    /// works or is a standby
    #[arg(long)]
    pub(crate) wait: bool,
    #[command(flatten)]
    pub(crate) change: DefinitionFlags,
}

/// `cluster time …`
#[derive(Debug, Subcommand)]
pub enum TimeCommand {
    /// Set the replicated time back to the controllers' clocks, after a wrong clock moved it into the future
    ///
    /// Join tokens keep their remaining lifetime; tokens that already expired stay expired. With `-o json`: `reset`
    /// (whether the time was ahead), `before_ms` and `time_ms` (milliseconds since 1970).
    Reset(Reach),
}

/// Flags of commands that remove a controller.
#[derive(Debug, Args)]
pub struct RemovalFlags {
    /// Afterwards, wait until this share of the connected routers has applied the new list, as in 95%
    #[arg(long, value_name = "SHARE", value_parser = pilothouse_console::flags::percent)]
    pub wait_routers: Option<f64>,
    /// Continue although routers, their outputs or a service would have no other controller
    #[arg(long, value_name = "RISK", value_parser = [STRAND_ROUTERS])]
    pub accept_risk: Option<String>,
}

/// Flags of commands that change the membership.
#[derive(Debug, Clone, Args)]
pub struct ChangeFlags {
    /// Wait until the change is possible (for example until a learner has caught up), and show the progress
    #[arg(long)]
    pub wait: bool,
    /// Do not ask before a change that lowers the failure tolerance, or has a warning; a script needs this for one
    #[arg(long, short = 'y')]
    pub yes: bool,
    /// Only check the change, and show its steps and the failure tolerance before and after
    #[arg(long)]
    pub dry_run: bool,
    /// How to reach the cluster.
    #[command(flatten)]
    pub reach: Reach,
}

/// `cluster set-address`
#[derive(Debug, Args)]
#[group(id = "addresses", required = true, multiple = true, args = ["peer", "router", "admin"])]
pub struct ClusterSetAddress {
    /// Id, name or host of the controller
    pub id: IdOrName,
    /// Address for other controllers (repeatable)
    #[arg(long, value_name = "https://HOST:PORT", value_parser = pilothouse_console::flags::endpoint)]
    pub peer: Vec<Endpoint>,
    /// Address for routers (repeatable)
    #[arg(long, value_name = "https://HOST:PORT", value_parser = pilothouse_console::flags::endpoint)]
    pub router: Vec<Endpoint>,
    /// Address for operators (repeatable)
    #[arg(long, value_name = "https://HOST:PORT", value_parser = pilothouse_console::flags::endpoint)]
    pub admin: Vec<Endpoint>,
    /// How to carry out the change.
    #[command(flatten)]
    pub change: ChangeFlags,
    #[command(flatten)]
    pub if_needed: IfNeeded,
}

/// `admins …`
#[derive(Debug, Subcommand)]
pub enum AdminsCommand {
    /// Refuse all certificates of an operator, on all controllers
    Ban {
        /// Name in the operator's certificate
        id: AdminId,
        /// Do not ask before you ban your own name
        #[arg(long, short = 'y')]
        yes: bool,
        /// How to reach the cluster.
        #[command(flatten)]
        reach: Reach,
    },
    /// Lift the ban of an operator
    Unban {
        /// Name in the operator's certificate
        id: AdminId,
        /// How to reach the cluster.
        #[command(flatten)]
        reach: Reach,
        #[command(flatten)]
        if_needed: IfNeeded,
    },
}
