//! The manual. `pilothouse help TOPIC` prints a page. Tests run the commands of the pages, and write the reference.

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

macro_rules! pages {
    ($($module:ident: $topic:literal, $file:literal, $about:literal;)+) => {
        $(
            #[doc = $about]
            #[doc = ""]
            #[doc = include_str!($file)]
            pub mod $module {}
        )+

        /// All pages, in the order in which `pilothouse help` lists them.
        pub const PAGES: &[Page] = &[$(Page { topic: $topic, about: $about, text: include_str!($file) }),+];
    };
}

pages! {
    tutorial: "tutorial", "tutorial.md", "An etcd behind a router, on one machine in ten minutes";
    concepts: "concepts", "concepts.md", "The list, versions, signatures, seeds and feature levels";
    setup: "setup", "setup.md", "What `cluster init`, invitations and tokens create";
    by_hand: "by-hand", "by-hand.md", "A cluster from certificates and files of your own";
    agent: "agent", "agent.md", "The forwarder, templates and the JSON file";
    services: "services", "services.md", "Add a service, and drain a server or a host";
    health_checks: "checks", "health-checks.md", "Health checks, graceful shutdown, and failover of a primary";
    recipes: "recipes", "recipes.md", "A Kubernetes API, PostgreSQL, Redis, Galera, Vault, nginx and HAProxy";
    troubleshooting: "troubleshooting", "troubleshooting.md", "From a symptom to its cause";
    changes: "changes", "changes.md", "Reload a daemon, and upgrade an agent without cutting a connection";
    operations: "operations", "operations.md", "Daily commands and snapshots";
    fleet: "fleet", "fleet.md", "Filters, maintenance, zones and tokens for many routers";
    monitoring: "monitoring", "monitoring.md", "Checks, dashboard, metrics, logs and traces";
    events: "alerts", "events.md", "How to see events, and get alerts";
    configuration: "configuration", "configuration.md", "Sources of settings, networks, clocks and names";
    upgrades: "upgrades", "upgrades.md", "How to upgrade a cluster, or go back";
    release: "release", "release.md", "What this version gives you, and needs from you";
    recovery: "recovery", "recovery.md", "How to recover from lost controllers";
    certificates: "certificates", "certificates.md", "Renewal, new issuers, and your own CA";
    security: "security", "security.md", "Roles, bans, and stolen keys";
    lab: "lab", "lab.md", "Demos, and how to measure a cluster";
    commands: "commands", "commands.md", "All commands";
    settings: "settings", "settings.md", "Ports, and all keys of the configurations";
    metrics: "metrics", "metrics.md", "All metrics";
    event_kinds: "event-kinds", "event-kinds.md", "What each event means";
    limits: "limits", "limits.md", "The limits that you can meet";
    capacity: "capacity", "capacity.md", "What a fleet needs, and a comparison with etcd";
    promises: "promises", "promises.md", "What is guaranteed";
    embedding: "embedding", "embedding.md", "The Rust API, and a router inside your program";
    robustness: "robustness", "robustness.md", "How the promises are tested with faults";
    architecture: "architecture", "architecture.md", "Where things are in the code, and how to contribute";
}
