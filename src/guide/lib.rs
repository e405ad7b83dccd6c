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
    concepts: "concepts", "concepts.md", "Terms, list versions, signatures and feature levels";
    setup: "setup", "setup.md", "What `cluster init`, invitations and tokens create";
    by_hand: "by-hand", "by-hand.md", "A cluster from certificates and files of your own";
    agent: "agent", "agent.md", "A router's outputs, JSON and readiness";
    proxy: "proxy", "proxy.md", "The TCP proxy: load balancing, timeouts and connection limits";
    templates: "templates", "templates.md", "Render files for nginx, HAProxy, Prometheus and DNS";
    services: "services", "services.md", "Add a service, and drain a server or a host";
    health_checks: "checks", "health-checks.md", "Health checks, graceful shutdown, and failover of a primary";
    recipes: "recipes", "recipes.md", "A Kubernetes API, PostgreSQL, Redis, Galera, Vault, nginx and HAProxy";
    troubleshooting: "troubleshooting", "troubleshooting.md", "Symptoms, causes and fixes";
    changes: "changes", "changes.md", "Reload a daemon, and upgrade a router with zero downtime";
    operations: "operations", "operations.md", "Add, move and remove controllers, and back up a cluster";
    fleet: "fleet", "fleet.md", "Filters, maintenance, zones and tokens for many routers";
    monitoring: "monitoring", "monitoring.md", "Checks, dashboard, metrics, logs and traces";
    events: "alerts", "events.md", "How to see events, and get alerts";
    configuration: "configuration", "configuration.md", "Sources of settings, networks, clocks and names";
    upgrades: "upgrades", "upgrades.md", "Rolling upgrades, rollback, and the steps for each version";
    release: "release", "release.md", "What is new in this version";
    recovery: "recovery", "recovery.md", "Disaster recovery after the loss of controllers";
    certificates: "certificates", "certificates.md", "Renewal, new issuers, and your own CA";
    security: "security", "security.md", "Roles, bans, and stolen keys";
    lab: "lab", "lab.md", "Demos, and how to benchmark a cluster";
    commands: "commands", "commands.md", "All commands";
    settings: "settings", "settings.md", "Ports, and all keys of the configurations";
    metrics: "metrics", "metrics.md", "All metrics";
    event_kinds: "event-kinds", "event-kinds.md", "What each event means";
    limits: "limits", "limits.md", "Size limits, timeouts and rate limits";
    capacity: "capacity", "capacity.md", "Sizing, and benchmarks against etcd and HAProxy";
    promises: "promises", "promises.md", "What is guaranteed";
    embedding: "embedding", "embedding.md", "The Rust API, and a router inside your program";
    robustness: "robustness", "robustness.md", "How the promises are tested with faults";
    architecture: "architecture", "architecture.md", "Where things are in the code, and how to contribute";
}
