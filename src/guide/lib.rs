//! The manual. `pilothouse help TOPIC` prints a page. Tests run the commands that the pages show, and generate the
//! reference pages.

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

/// Defines a module whose documentation is a page.
macro_rules! page {
    ($module:ident: $topic:literal, $file:literal, $about:literal) => {
        #[doc = $about]
        #[doc = ""]
        #[doc = include_str!($file)]
        pub mod $module {
            pub(crate) const PAGE: crate::Page = crate::Page {
                topic: $topic,
                about: $about,
                text: include_str!($file),
            };
        }
    };
}

/// Defines a module for each page, and the lists of pages. The input has groups of rows of the form
/// `module: topic, file, summary;`. `pilothouse help` does not list the pages of the last group, but prints them on
/// request.
macro_rules! pages {
    (
        $($group:literal { $($module:ident: $topic:literal, $file:literal, $about:literal;)+ })+
        unlisted { $($unlisted:ident: $unlisted_topic:literal, $unlisted_file:literal, $unlisted_about:literal;)+ }
    ) => {
        $($(page!($module: $topic, $file, $about);)+)+
        $(page!($unlisted: $unlisted_topic, $unlisted_file, $unlisted_about);)+

        /// All pages. Those that `pilothouse help` lists come first, in its order.
        pub const PAGES: &[Page] = &[$($($module::PAGE,)+)+ $($unlisted::PAGE,)+];

        /// Each listed page, below the heading of its group. `README.md` beside this file groups the pages in the same way.
        pub const GROUPS: &[(&str, &[Page])] = &[$(($group, &[$($module::PAGE),+])),+];

        /// The file and the topic of each page.
        const FILES: &[(&str, &str)] = &[$($(($file, $topic),)+)+ $(($unlisted_file, $unlisted_topic),)+];
    };
}

pages! {
    "Learn" {
        tutorial: "tutorial", "tutorial.md", "An etcd behind a router, on one machine in ten minutes";
        concepts: "concepts", "concepts.md", "How it works, and the words that the other pages use";
        promises: "promises", "promises.md", "What is guaranteed";
        lab: "lab", "lab.md", "Demos, and how to benchmark a cluster";
    }
    "Do" {
        controllers: "controllers", "controllers.md", "Set up a cluster, replace or drain a host, and take backups";
        services: "services", "services.md", "Add or change a service, and drain a server";
        fleet: "fleet", "routers.md", "Enroll routers, find them, and retire them";
        registry: "registry", "registry.md", "Follow the routers from a script, a program or Prometheus";
        health_checks: "checks", "health-checks.md", "Health checks, graceful shutdown, and failover of a primary";
        recipes: "recipes", "recipes.md", "Kubernetes, PostgreSQL, Redis, Galera, Vault, nginx, HAProxy";
        monitoring: "monitoring", "monitoring.md", "Status commands, dashboard, metrics, logs and traces";
        troubleshooting: "troubleshooting", "troubleshooting.md", "Symptoms, causes and fixes";
        changes: "changes", "changes.md", "Reload a daemon, and upgrade a router with zero downtime";
        upgrades: "upgrades", "upgrades.md", "Rolling upgrades, and rollback";
        changelog: "changelog", "changelog.md", "What each release gains, and its upgrade steps";
        recovery: "recovery", "recovery.md", "Disaster recovery after the loss of controllers";
    }
    "Look up" {
        proxy: "proxy", "proxy.md", "The TCP proxy: load balancing, timeouts and limits";
        haproxy: "haproxy", "haproxy.md", "Coming from HAProxy: its directives, translated";
        templates: "templates", "templates.md", "Render files for nginx, HAProxy, Prometheus and DNS";
        agent: "agent", "agent.md", "A router's list as JSON, a command after each change, and APIs";
        events: "alerts", "events.md", "Events, alerts and the audit log";
        security: "security", "security.md", "Roles, bans, and stolen keys";
        certificates: "certificates", "certificates.md", "Renewal, new issuers, and your own CA";
        configuration: "configuration", "configuration.md", "Where settings come from, scripts, and services in files";
        network: "network", "network.md", "Slow links and disks, wrong clocks, and DNS";
        by_hand: "by-hand", "by-hand.md", "A cluster from certificates and files of your own";
        capacity: "capacity", "capacity.md", "Sizing, and benchmarks against etcd and HAProxy";
        embedding: "embedding", "embedding.md", "The Rust API, and a router inside your program";
        settings: "settings", "settings.md", "Ports, and all keys of the configurations";
        metrics: "metrics", "metrics.md", "All metrics";
        event_kinds: "event-kinds", "event-kinds.md", "What each event means";
        limits: "limits", "limits.md", "Size limits, timeouts and rate limits";
    }
    unlisted {
        commands: "commands", "commands.md", "All commands";
        architecture: "architecture", "architecture.md", "Where things are in the code, and why";
        robustness: "robustness", "robustness.md", "How the promises are tested with faults";
    }
}

/// The page with this topic or file name. A file name may lack its `.md`, or begin with its folder.
pub fn find(name: &str) -> Option<&'static Page> {
    let file = name.rsplit('/').next().unwrap_or(name);
    let stem = file.strip_suffix(".md").unwrap_or(file);
    let by_file = FILES.iter().find(|(file, _)| file.strip_suffix(".md") == Some(stem));
    let topic = by_file.map_or(stem, |(_, topic)| topic);
    PAGES.iter().find(|page| page.topic == topic)
}
