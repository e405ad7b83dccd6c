//! Logs panics of a daemon, and notifies it of the first one.

use std::panic::PanicHookInfo;

use tokio_util::sync::CancellationToken;

/// Installs a hook that logs every panic of this process. The first panic cancels the token.
pub fn watch() -> CancellationToken {
    let panicked = CancellationToken::new();
    let token = panicked.clone();
    let before = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        log(info);
        before(info);
        token.cancel();
    }));
    panicked
}

fn log(info: &PanicHookInfo<'_>) {
    let at = info.location().map(ToString::to_string).unwrap_or_default();
    let thread = std::thread::current();
    let thread = thread.name().unwrap_or("unnamed");
    let reason = info.payload_as_str().unwrap_or("no message");
    tracing::error!(at, thread, reason, "panicked: report this bug with the log lines above");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_in_any_thread_cancels_the_token() {
        let panicked = watch();
        assert!(!panicked.is_cancelled());
        assert!(std::thread::spawn(|| panic!("planted")).join().is_err());
        assert!(panicked.is_cancelled());
    }
}
