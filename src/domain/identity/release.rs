//! Which releases work together.

use std::fmt;

/// The version of this build.
pub const SOFTWARE_VERSION: &str = env!("CARGO_PKG_VERSION");

/// The first two numbers of a version. Its patch releases all speak the same protocols.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release {
    major: u32,
    minor: u32,
}

impl Release {
    /// The oldest release in the *window*, which is the set of releases whose controllers this build works with.
    pub const PREVIOUS: Self = Self { major: 0, minor: 13 };

    /// The release of a version such as `0.12.1`; `None` for any other text.
    pub fn of(version: &str) -> Option<Self> {
        let mut numbers = version.split('.');
        let major = numbers.next()?.parse().ok()?;
        let minor = numbers.next()?.parse().ok()?;
        Some(Self { major, minor })
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

/// A controller's release is from before the window. The message continues a sentence that names the controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("runs version {0}, but version {SOFTWARE_VERSION} works only with {previous} or newer", previous = Release::PREVIOUS)]
pub struct TooOld(Release);

impl TooOld {
    /// What the operator of a running cluster can do.
    pub fn hint() -> String {
        format!(
            "first upgrade every older controller to {}, or move the whole cluster to this version at once; \
             `pilothouse help upgrades` has the steps",
            Release::PREVIOUS
        )
    }
}

/// Checks the version that a controller states. An unknown version passes, and so does a newer one, whose controller
/// makes this check itself.
///
/// # Errors
/// Returns [`TooOld`] for a release before [`Release::PREVIOUS`].
pub fn check_window(version: &str) -> Result<(), TooOld> {
    match Release::of(version) {
        Some(release) if release < Release::PREVIOUS => Err(TooOld(release)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_begins_with_the_previous_release() {
        for version in ["0.1.0", "0.2.0", "0.9.0", "0.12.0", "0.12.99-rc.1"] {
            assert!(check_window(version).is_err(), "{version}");
        }
        for version in ["0.13.0", "0.13.3", SOFTWARE_VERSION, "0.100.0", "1.0.0", "", "next"] {
            assert_eq!(check_window(version), Ok(()), "{version}");
        }
    }
}
