//! File descriptors: raises the limit and reports when they run out.

use std::fs;
use std::io;

use nix::sys::resource::{Resource, getrlimit, rlim_t, setrlimit};

use crate::events::Event;

/// Share of the limit, in percent, from which a shortage is reported.
const SHORT_FROM_PERCENT: u64 = 90;

/// Raises the soft limit of this process to its hard limit, and returns it.
///
/// # Errors
/// The error of the operating system; the limit is then unchanged.
pub fn raise_limit() -> io::Result<u64> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    if soft < hard {
        setrlimit(Resource::RLIMIT_NOFILE, hard, hard)?;
    }
    Ok(widened(hard))
}

/// The soft limit of open descriptors; `u64::MAX` if it is unknown.
pub fn limit() -> u64 {
    getrlimit(Resource::RLIMIT_NOFILE).map_or(u64::MAX, |(soft, _)| widened(soft))
}

#[allow(clippy::useless_conversion, reason = "a limit has only 32 bits on armv7")]
fn widened(limit: rlim_t) -> u64 {
    limit.into()
}

/// The number of open descriptors. From Linux 6.2 on, it is the size of `/proc/self/fd`. Older kernels need a listing,
/// which takes milliseconds for 10,000 descriptors.
pub(crate) fn open() -> io::Result<u64> {
    match fs::metadata("/proc/self/fd")?.len() {
        0 => Ok(fs::read_dir("/proc/self/fd")?.count() as u64),
        stated => Ok(stated),
    }
}

/// The present shortage. `None` also if the system does not count open descriptors.
pub fn shortage() -> Option<Event> {
    let limit = limit();
    let open = match open() {
        Ok(open) => open,
        // Listing the directory needs a descriptor itself.
        Err(error) if is_exhausted(&error) => limit,
        Err(_) => return None,
    };
    is_short(open, limit).then_some(Event::DescriptorsShort { open, limit })
}

const fn is_short(open: u64, limit: u64) -> bool {
    open.saturating_mul(100) >= limit.saturating_mul(SHORT_FROM_PERCENT)
}

/// Whether an operation failed because the process or the system has no descriptor left.
pub fn is_exhausted(error: &io::Error) -> bool {
    error
        .raw_os_error()
        .is_some_and(|code| code == nix::libc::EMFILE || code == nix::libc::ENFILE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_a_shortage_in_the_last_tenth() {
        assert!(!is_short(899, 1_000));
        assert!(is_short(900, 1_000));
        assert!(!is_short(10, u64::MAX), "no limit");
    }
}
