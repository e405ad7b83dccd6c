//! Sets up the log of a daemon, which goes to stderr as text or JSON.

use std::io::IsTerminal;

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::reload;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::shell::output::failure::Failure;
use pilothouse_ops::config::LogFormat;
use pilothouse_ops::library_log_throttle::LibraryLogThrottle;
use pilothouse_ops::log_filter;
use pilothouse_ops::log_queue::LogQueue;

pub const FILTER_BYTES_MAX: usize = 1024;

/// Verbose libraries, with the level that applies unless the filter names them. For example, openraft logs every
/// heartbeat that a member misses, ten times a second; our peer channel logs it once.
const VERBOSE_LIBRARIES: [(&str, &str); 7] = [
    ("openraft", "error"),
    // Its API logs errors that the caller gets anyway, as for a request that arrives while the member stops.
    ("openraft::raft", "off"),
    ("sled", "warn"),
    ("h2", "warn"),
    ("hyper", "warn"),
    ("hyper_util", "warn"),
    ("tower", "warn"),
];

/// Starts logging. Called once per process.
///
/// # Errors
/// If the filter is invalid.
pub fn start(format: LogFormat, filter: &str, colour: bool) -> Result<(), Failure> {
    let queue = LogQueue::stderr()?;
    let (filtered, handle) = reload::Layer::new(parse(filter)?);
    log_filter::install(filter, move |filter| {
        handle
            .reload(parse(filter).map_err(|why| why.into_error().to_string())?)
            .map_err(|why| why.to_string())
    });
    let subscriber = tracing_subscriber::registry()
        .with(filtered)
        .with(LibraryLogThrottle::default());
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(move || queue.clone())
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

/// Parses a level, or a list as in `info,pilothouse::raft=debug`.
///
/// # Errors
/// If the filter is invalid, or if a mistyped level would be read as a module name.
pub fn parse(filter: &str) -> Result<EnvFilter, Failure> {
    let bad = |why: String| {
        Failure::new(format!(
            "log.level = {:?}: {why}",
            pilothouse_domain::text::excerpt(filter, 200)
        ))
        .hint("use error, warn, info, debug, trace or off, also by module: \"info,pilothouse::raft=debug\"")
    };
    if filter.len() > FILTER_BYTES_MAX {
        return Err(bad(format!("it is longer than {FILTER_BYTES_MAX} bytes")));
    }
    for part in filter.split(',').map(str::trim) {
        // EnvFilter reads a mistyped level as a module name, and then logs nothing at all.
        let level = part.parse::<LevelFilter>().is_ok() && !part.is_empty();
        if !level && !part.contains(['=', ':', '[']) && part != "pilothouse" {
            return Err(bad(format!("{part:?} is not a level")));
        }
    }
    // Operators name modules as the library does, but the targets of log lines are crates.
    let filter = with_moved_modules(&filter.replace("pilothouse::", "pilothouse_"));
    EnvFilter::try_new(with_libraries_quiet(&filter)).map_err(|why| bad(why.to_string()))
}

/// The path in an earlier release, and today's, of each module that logs and has moved.
fn moved_modules() -> impl Iterator<Item = (&'static str, &'static str)> {
    include_str!("moved_modules.txt")
        .lines()
        .filter_map(|line| line.split_once(' '))
}

/// Repeats each directive for the modules that it selected in an earlier release.
fn with_moved_modules(filter: &str) -> String {
    let (mut wide, mut exact) = (String::new(), String::new());
    for directive in filter
        .split(',')
        .filter_map(|part| part.trim().strip_prefix("pilothouse_"))
    {
        let (target, rest) = directive.split_at(directive.find(['=', '[']).unwrap_or(directive.len()));
        for (old, new) in moved_modules().filter(|(_, new)| !new.starts_with(target)) {
            if let Some(inner) = target.strip_prefix(old) {
                exact += &format!("pilothouse_{new}{inner}{rest},");
            } else if old.starts_with(target) {
                wide += &format!("pilothouse_{new}{rest},");
            }
        }
    }
    // Of two directives for one target, the later one applies.
    wide + &exact + filter
}

/// Adds directives for verbose libraries, unless the filter names them or is less verbose anyway.
fn with_libraries_quiet(filter: &str) -> String {
    let base = filter
        .split(',')
        .filter_map(|part| part.trim().parse::<LevelFilter>().ok())
        .next_back();
    let mut whole = filter.to_owned();
    if base.is_some_and(|base| base > LevelFilter::WARN) {
        for (library, level) in VERBOSE_LIBRARIES
            .iter()
            .filter(|(target, _)| !filter.contains(target.split(':').next().unwrap_or(target)))
        {
            whole.push_str(&format!(",{library}={level}"));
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
        for filter in ["error", "warn", "off", "pilothouse=debug"] {
            assert_eq!(with_libraries_quiet(filter), filter);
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
    fn filters_of_release_0_5_select_the_modules_that_moved() {
        let filter = parse("warn,pilothouse::controller::router_session=debug,pilothouse::raft::network=info").unwrap();
        tracing::subscriber::with_default(tracing_subscriber::registry().with(filter), || {
            use tracing::{Level, enabled};
            assert!(enabled!(target: "pilothouse_controller::routers::session::offers", Level::DEBUG));
            assert!(enabled!(target: "pilothouse_raft::peer_port::server", Level::INFO));
            assert!(!enabled!(target: "pilothouse_controller::routers::registrar", Level::INFO));
        });
        for (_, new) in moved_modules() {
            let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name(new.replace("::", "/"));
            assert!(
                path.is_dir() || path.with_extension("rs").is_file(),
                "{new} has moved again"
            );
        }
    }

    #[test]
    fn a_filter_by_module_selects_the_lines_of_that_crate() {
        let subscriber = tracing_subscriber::registry().with(parse("warn,pilothouse::cli=debug").unwrap());
        assert!(tracing::subscriber::with_default(subscriber, || tracing::enabled!(
            tracing::Level::DEBUG
        )));
    }
}
