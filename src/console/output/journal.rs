//! Gives lines their priority in systemd's journal, so that `journalctl -p warning` finds them.

use std::io;
use std::sync::LazyLock;

use nix::sys::stat::fstat;
use tracing::Level;

/// Whether stderr leads to the journal. Child processes inherit the variable, so it counts only if it names this stream.
pub(crate) fn is_stderr() -> bool {
    static IS_STDERR: LazyLock<bool> = LazyLock::new(|| {
        let named = std::env::var("JOURNAL_STREAM");
        let stream = fstat(io::stderr());
        named.is_ok_and(|named| stream.is_ok_and(|stream| named == format!("{}:{}", stream.st_dev, stream.st_ino)))
    });
    *IS_STDERR
}

/// The prefix of a line, as in sd-daemon(3). The journal removes it.
pub(crate) const fn prefix(level: Level) -> &'static str {
    match level {
        Level::ERROR => "<3>",
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        Level::DEBUG | Level::TRACE => "<7>",
    }
}
