//! Pages for operators, one for each task. `pilothouse help TOPIC` prints them. Tests run their commands.

/// What `cluster init`, invitations and tokens create.
#[doc = include_str!("setup.md")]
pub mod setup {}

/// A cluster from certificates and files of your own.
#[doc = include_str!("by-hand.md")]
pub mod by_hand {}

/// Daily commands, snapshots and demos.
#[doc = include_str!("operations.md")]
pub mod operations {}

/// Services, the forwarder, templates and the JSON file.
#[doc = include_str!("agent.md")]
pub mod agent {}

/// Filters, maintenance, zones and tokens for many routers.
#[doc = include_str!("fleet.md")]
pub mod fleet {}

/// What a fleet needs, and a comparison with etcd.
#[doc = include_str!("capacity.md")]
pub mod capacity {}

/// Checks, dashboard, metrics, logs and traces.
#[doc = include_str!("monitoring.md")]
pub mod monitoring {}

/// Settings and health checks.
#[doc = include_str!("configuration.md")]
pub mod configuration {}

/// The meaning of events, and how to get alerts.
#[doc = include_str!("events.md")]
pub mod events {}

/// How to upgrade a cluster, or go back.
#[doc = include_str!("upgrades.md")]
pub mod upgrades {}

/// How to recover from lost controllers.
#[doc = include_str!("recovery.md")]
pub mod recovery {}

/// Renewal, new issuers, and your own CA.
#[doc = include_str!("certificates.md")]
pub mod certificates {}

/// Roles, bans, and stolen keys.
#[doc = include_str!("security.md")]
pub mod security {}

/// What is guaranteed, and tested.
#[doc = include_str!("promises.md")]
pub mod promises {}

/// Tests with real faults, and what they found.
#[doc = include_str!("robustness.md")]
pub mod robustness {}

/// All limits, with their constants.
#[doc = include_str!("limits.md")]
pub mod limits {}

/// A page of the guide.
#[derive(Debug, Clone, Copy)]
pub struct Page {
    /// Name of the page for `pilothouse help`. It differs from all commands, whose help would otherwise be hidden.
    pub topic: &'static str,
    /// Summary in one line.
    pub about: &'static str,
    /// The page as Markdown.
    pub text: &'static str,
}

/// All pages, in the order in which `pilothouse help` lists them.
pub const PAGES: &[Page] = &[
    Page {
        topic: "setup",
        about: "What `cluster init`, invitations and tokens create",
        text: include_str!("setup.md"),
    },
    Page {
        topic: "by-hand",
        about: "A cluster from certificates and files of your own",
        text: include_str!("by-hand.md"),
    },
    Page {
        topic: "operations",
        about: "Daily commands, snapshots and demos",
        text: include_str!("operations.md"),
    },
    Page {
        topic: "agent",
        about: "Services, the forwarder, templates and the JSON file",
        text: include_str!("agent.md"),
    },
    Page {
        topic: "fleet",
        about: "Filters, maintenance, zones and tokens for many routers",
        text: include_str!("fleet.md"),
    },
    Page {
        topic: "capacity",
        about: "What a fleet needs, and a comparison with etcd",
        text: include_str!("capacity.md"),
    },
    Page {
        topic: "monitoring",
        about: "Checks, dashboard, metrics, logs and traces",
        text: include_str!("monitoring.md"),
    },
    Page {
        topic: "configuration",
        about: "Settings and health checks",
        text: include_str!("configuration.md"),
    },
    Page {
        topic: "alerts",
        about: "The meaning of events, and how to get alerts",
        text: include_str!("events.md"),
    },
    Page {
        topic: "upgrades",
        about: "How to upgrade a cluster, or go back",
        text: include_str!("upgrades.md"),
    },
    Page {
        topic: "recovery",
        about: "How to recover from lost controllers",
        text: include_str!("recovery.md"),
    },
    Page {
        topic: "certificates",
        about: "Renewal, new issuers, and your own CA",
        text: include_str!("certificates.md"),
    },
    Page {
        topic: "security",
        about: "Roles, bans, and stolen keys",
        text: include_str!("security.md"),
    },
    Page {
        topic: "promises",
        about: "What is guaranteed, and tested",
        text: include_str!("promises.md"),
    },
    Page {
        topic: "robustness",
        about: "Tests with real faults, and what they found",
        text: include_str!("robustness.md"),
    },
    Page {
        topic: "limits",
        about: "All limits, with their constants",
        text: include_str!("limits.md"),
    },
];
