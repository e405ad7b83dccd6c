//! Sets up the log of a daemon, which goes to stderr as text or JSON.

use std::io::IsTerminal;

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::reload;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::output::failure::Failure;
use crate::output::journal;
use pilothouse_ops::config::LogFormat;
use pilothouse_ops::logging::library_log_throttle::LibraryLogThrottle;
use pilothouse_ops::logging::log_filter;
use pilothouse_ops::logging::log_queue::LogQueue;

pub(crate) const FILTER_BYTES_MAX: usize = 1024;

/// Verbose libraries, with the level that applies unless the filter names them. For example, openraft logs every
/// heartbeat that a member misses, ten times a second; our peer channel logs it once.
const VERBOSE_LIBRARIES: [(&str, LevelFilter); 7] = [
    ("openraft", LevelFilter::ERROR),
    // Its API logs errors that the caller gets anyway, as for a request that arrives while the member stops.
    ("openraft::raft", LevelFilter::OFF),
    ("sled", LevelFilter::WARN),
    ("h2", LevelFilter::WARN),
    ("hyper", LevelFilter::WARN),
    ("hyper_util", LevelFilter::WARN),
    ("tower", LevelFilter::WARN),
];

/// The subjects that an operator can name in a filter, each with a module that logs it. `troubleshooting.md` lists them.
const SUBJECTS: [(&str, &str); 10] = [
    ("forward", "balancer_forwarder"),
    ("session", "router::sessions"),
    ("session", "controller::routers::session"),
    ("registration", "router::sessions::registrar"),
    ("registration", "controller::routers::registrar"),
    ("registration", "controller::routers::service"),
    ("list", "router::keeper"),
    ("list", "controller::list_publisher"),
    ("list", "controller::cluster::endorsing"),
    ("membership", "controller::admin::membership"),
];

/// Each daemon's crate, with the part of the load balancer that runs in it. A filter for the daemon selects both.
const DAEMON_PARTS: [(&str, &str); 2] = [
    ("pilothouse_router", "pilothouse_balancer_forwarder"),
    ("pilothouse_controller", "pilothouse_balancer_checks"),
];

const KNOWN_SUBJECTS: &str = "the subjects are forward, session, registration, list and membership";
/// Further crates that log, and whose names look like subjects.
const OTHER_TARGETS: [&str; 6] = ["pilothouse", "axum", "hickory", "mio", "rustls", "tonic"];

/// Starts logging. Called once per process.
///
/// # Errors
/// If the filter is invalid.
pub fn start(format: LogFormat, filter: &str, colour: bool) -> Result<(), Failure> {
    let queue = LogQueue::stderr()?;
    let (filtered, handle) = reload::Layer::new(parse(filter)?);
    // This lets a reload of the configuration replace the filter while the daemon runs.
    log_filter::install(filter, move |filter| {
        handle
            .reload(parse(filter).map_err(|why| why.into_error().to_string())?)
            .map_err(|why| why.to_string())
    });
    let subscriber = tracing_subscriber::registry()
        .with(filtered)
        .with(LibraryLogThrottle::default());
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(Stderr(queue))
        // Drop lines that cannot be written. tracing would report the failure to the same closed stderr and panic, so a
        // router that logs to a pipe would end with the reader of the pipe.
        .log_internal_errors(false);
    let started = match format {
        LogFormat::Text => subscriber
            .with(lines.with_ansi(colour && std::io::stderr().is_terminal()))
            .try_init(),
        LogFormat::Json => subscriber
            .with(lines.json().flatten_event(true).with_ansi(false))
            .try_init(),
    };
    started.map_err(|why| Failure::new(format!("cannot start the log: {why}")))
}

/// Writes the lines of the log, with their priorities if they go to the journal.
struct Stderr(LogQueue);

impl MakeWriter<'_> for Stderr {
    type Writer = LogQueue;

    fn make_writer(&self) -> LogQueue {
        self.0.clone()
    }

    fn make_writer_for(&self, line: &tracing::Metadata<'_>) -> LogQueue {
        if journal::is_stderr() {
            self.0.with_prefix(journal::prefix(*line.level()))
        } else {
            self.0.clone()
        }
    }
}

/// Parses a level, or a list as in `info,pilothouse::raft=debug`.
///
/// # Errors
/// If the filter is invalid, or if a mistyped level would be read as a module name.
pub fn parse(filter: &str) -> Result<EnvFilter, Failure> {
    let invalid = |why: String| {
        Failure::new(format!(
            "log.level = {:?}: {why}",
            pilothouse_domain::text::excerpt(filter, 200)
        ))
        .hint(format!(
            "use error, warn, info, debug, trace or off, also by module: \"info,pilothouse::raft=debug\", or by subject: \
             \"info,forward=debug\"; {KNOWN_SUBJECTS}"
        ))
    };
    if filter.len() > FILTER_BYTES_MAX {
        return Err(invalid(format!("it is longer than {FILTER_BYTES_MAX} bytes")));
    }
    for part in filter.split(',').map(str::trim) {
        // EnvFilter reads a mistyped level as a module name, and then logs nothing at all.
        let is_level = part.parse::<LevelFilter>().is_ok() && !part.is_empty();
        if !is_level && !part.contains(['=', ':', '[']) && part != "pilothouse" {
            return Err(invalid(format!("{part:?} is not a level")));
        }
    }
    // Operators name modules as in `pilothouse::raft`, but the targets of log lines are crates.
    let filter = filter.replace("pilothouse::", "pilothouse_");
    let filter = with_subjects(&with_daemon_parts(&filter));
    EnvFilter::try_new(with_libraries_quiet(&filter)).map_err(|why| invalid(why.to_string()))
}

/// A warning for each word of a valid filter that is probably a mistyped subject. Such a word selects nothing.
pub fn unknown_subjects(filter: &str) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, _) in filter.split(',').filter_map(|part| part.split_once('=')) {
        let is_word = name.chars().all(|letter| letter.is_ascii_alphabetic());
        let is_subject = SUBJECTS.iter().any(|(subject, _)| *subject == name);
        let is_library = VERBOSE_LIBRARIES.iter().any(|(library, _)| *library == name);
        if is_word && !is_subject && !is_library && !OTHER_TARGETS.contains(&name) {
            warnings.push(format!("the log has no subject {name}; {KNOWN_SUBJECTS}"));
        }
    }
    warnings
}

/// Repeats each directive for a daemon's crate for its part of the load balancer. The copies come first, so that a
/// directive for that part replaces them.
fn with_daemon_parts(filter: &str) -> String {
    let mut copies = String::new();
    for directive in filter.split(',').map(str::trim) {
        let target = directive.split(['=', '[']).next().unwrap_or_default();
        for (daemon, part) in DAEMON_PARTS.iter().filter(|(daemon, _)| *daemon == target) {
            copies += &directive.replacen(daemon, part, 1);
            copies.push(',');
        }
    }
    copies + filter
}

/// Repeats each directive for a subject, as in `forward=debug`, for the modules of that subject.
fn with_subjects(filter: &str) -> String {
    let mut whole = filter.to_owned();
    for (name, level) in filter.split(',').filter_map(|part| part.trim().split_once('=')) {
        for (_, module) in SUBJECTS.iter().filter(|(subject, _)| *subject == name) {
            whole.push_str(&format!(",pilothouse_{module}={level}"));
        }
    }
    whole
}

/// Adds directives for verbose libraries, unless the filter names them or is no more verbose than their level.
fn with_libraries_quiet(filter: &str) -> String {
    let default_level = filter
        .split(',')
        .filter_map(|part| part.trim().parse::<LevelFilter>().ok())
        .next_back();
    let mut whole = filter.to_owned();
    for (target, level) in VERBOSE_LIBRARIES {
        let library = target.split(':').next().unwrap_or(target);
        if default_level.is_some_and(|default_level| default_level > level) && !filter.contains(library) {
            whole.push_str(&format!(",{target}={level}"));
        }
    }
    whole
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_verbose_libraries_unless_the_filter_names_them() {
        assert!(with_libraries_quiet("info").starts_with("info,openraft=error,openraft::raft"));
        assert!(!with_libraries_quiet("debug,openraft=debug").contains("openraft=error"));
        assert!(!with_libraries_quiet("info,openraft=debug").contains("=off"));
        for filter in ["off", "pilothouse=debug"] {
            assert_eq!(with_libraries_quiet(filter), filter);
        }
    }

    #[test]
    fn a_quieter_level_shows_no_line_that_info_hides() {
        for level in ["info", "warn", "error"] {
            tracing::subscriber::with_default(tracing_subscriber::registry().with(parse(level).unwrap()), || {
                use tracing::{Level, enabled};
                assert!(!enabled!(target: "openraft::replication", Level::WARN), "{level}");
                assert!(!enabled!(target: "openraft::raft", Level::ERROR), "{level}");
                assert!(enabled!(target: "openraft::core", Level::ERROR), "{level}");
                assert_eq!(enabled!(target: "sled", Level::WARN), level != "error");
            });
        }
    }

    #[test]
    fn warns_of_a_mistyped_subject_but_not_of_modules_and_libraries() {
        assert_eq!(unknown_subjects("info,sesion=debug,list=debug").len(), 1);
        let known =
            "warn,session=debug,pilothouse=info,pilothouse::raft=debug,openraft=info,h2=trace,[forward{a=1}]=debug";
        assert_eq!(unknown_subjects(known), [""; 0]);
        assert!(SUBJECTS.iter().all(|(subject, _)| KNOWN_SUBJECTS.contains(subject)));
    }

    #[test]
    fn a_subject_selects_its_modules_and_no_others() {
        let filter = parse("info,forward=debug").unwrap();
        tracing::subscriber::with_default(tracing_subscriber::registry().with(filter), || {
            use tracing::{Level, enabled};
            assert!(enabled!(target: "pilothouse_balancer_forwarder::dialing", Level::DEBUG));
            assert!(!enabled!(target: "pilothouse_router::sessions", Level::DEBUG));
        });
        for (subject, module) in SUBJECTS {
            let folder = module.replace("::", "/").replace("balancer_", "balancer/");
            let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name(folder);
            let exists = path.is_dir() || path.with_extension("rs").is_file();
            assert!(exists, "{module} of the subject {subject} has moved");
        }
    }

    #[test]
    fn a_filter_for_a_daemon_selects_its_part_of_the_load_balancer() {
        for (filter, expected) in [
            ("info,pilothouse::router=debug", [true, false]),
            ("info,pilothouse::router", [true, false]),
            ("info,pilothouse::controller=debug", [false, true]),
            ("info,pilothouse::balancer=debug", [true, true]),
            ("info,pilothouse::router::keeper=debug", [false, false]),
            ("info,forward=warn,pilothouse::router=debug", [false, false]),
            ("debug,pilothouse::router=info,forward=debug", [true, true]),
        ] {
            let subscriber = tracing_subscriber::registry().with(parse(filter).unwrap());
            let selected = tracing::subscriber::with_default(subscriber, || {
                use tracing::{Level, enabled};
                [
                    enabled!(target: "pilothouse_balancer_forwarder::dialing", Level::DEBUG),
                    enabled!(target: "pilothouse_balancer_checks::running::monitor", Level::DEBUG),
                ]
            });
            assert_eq!(selected, expected, "{filter}");
        }
    }

    #[test]
    fn accepts_levels_and_modules_but_rejects_typos() {
        for good in ["info", "WARN", "off", "info,pilothouse::raft=debug", "pilothouse=trace"] {
            assert!(parse(good).is_ok(), "{good}");
        }
        for bad in [
            "inof",
            "",
            "info,debgu",
            "pilothouse=loud",
            &"x".repeat(FILTER_BYTES_MAX + 1),
        ] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn accepts_the_name_of_a_module_that_no_longer_exists() {
        assert!(parse("warn,pilothouse::controller::router_session=debug").is_ok());
    }

    #[test]
    fn a_filter_by_module_selects_the_lines_of_that_crate() {
        let subscriber = tracing_subscriber::registry().with(parse("warn,pilothouse::console=debug").unwrap());
        assert!(tracing::subscriber::with_default(subscriber, || tracing::enabled!(
            tracing::Level::DEBUG
        )));
    }
}
