//! Limits the warnings of libraries to one per minute and call site, because remote peers can trigger some of them at
//! will.

use std::collections::HashMap;
use std::fmt;

use parking_lot::Mutex;
use tracing::callsite::Identifier;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

use crate::LogThrottle;

/// The call site of a warning. All records of the `log` crate share one call site, so the module that logged them is
/// part of the key.
type CallSite = (Identifier, String);

/// Drops a library's warning if the same call site logged within the last minute. Less severe records pass: an operator
/// asked for them.
#[derive(Debug, Default)]
pub struct LibraryLogThrottle {
    throttles: Mutex<HashMap<CallSite, LogThrottle>>,
}

impl<S: Subscriber> Layer<S> for LibraryLogThrottle {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let metadata = event.metadata();
        if *metadata.level() > Level::WARN || metadata.target().starts_with("pilothouse") {
            return true;
        }
        let mut target = LogTarget::default();
        event.record(&mut target);
        let mut throttles = self.throttles.lock();
        throttles.entry((metadata.callsite(), target.0)).or_default().allow()
    }
}

/// The module that a record of the `log` crate came from.
#[derive(Default)]
struct LogTarget(String);

impl Visit for LogTarget {
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "log.target" {
            value.clone_into(&mut self.0);
        }
    }

    fn record_debug(&mut self, _: &Field, _: &dyn fmt::Debug) {}
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;

    #[derive(Clone, Default)]
    struct Lines(Arc<AtomicUsize>);

    impl<S: Subscriber> Layer<S> for Lines {
        fn on_event(&self, _: &Event<'_>, _: Context<'_, S>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn limits_library_warnings_per_call_site_but_not_our_own() {
        let lines = Lines::default();
        let heard = tracing_subscriber::registry()
            .with(lines.clone())
            .with(LibraryLogThrottle::default());
        let count = |say: &dyn Fn()| {
            let before = lines.0.load(Ordering::Relaxed);
            (0..100).for_each(|_| say());
            lines.0.load(Ordering::Relaxed) - before
        };
        tracing::subscriber::with_default(heard, || {
            assert_eq!(count(&|| tracing::warn!(target: "h2::proto", "reset")), 1);
            assert_eq!(count(&|| tracing::error!(target: "h2::proto", "another place")), 1);
            assert_eq!(
                count(&|| tracing::debug!(target: "h2::proto", "debug records pass")),
                100
            );
            assert_eq!(count(&|| tracing::warn!("own")), 100);
        });
    }
}
