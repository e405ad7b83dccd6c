//! Raft's heartbeat and election timeouts, and the network latency that they tolerate.

use std::fmt;
use std::str::FromStr;

use std::time::Duration;
use strum::VariantArray as _;

/// Raft's timeouts. All members of a cluster must use the same ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// Time between two heartbeats of a leader.
    pub heartbeat_ms: u64,
    /// Shortest time after the end of the leader's lease before a follower starts an election.
    pub election_min_ms: u64,
    /// Longest such time, and the duration of the lease.
    pub election_max_ms: u64,
}

impl Timing {
    /// The longest typical round trip between two members that these timeouts are made for. It is half of the heartbeat
    /// interval. With a longer round trip, writes go on, but elections may take several rounds.
    pub const fn round_trip_ms_max(self) -> u64 {
        self.heartbeat_ms / 2
    }

    /// The timeouts as members announce and compare them. Version 0.13 announces longer timeouts for
    /// [`Profile::Local`] than it uses, and refuses a newcomer that announces others. Both sets work together.
    #[must_use]
    pub fn announced(self) -> Self {
        let longer = Self {
            heartbeat_ms: 100,
            election_min_ms: 500,
            election_max_ms: 1_000,
        };
        if self == Profile::Local.timing() { longer } else { self }
    }
}

impl fmt::Display for Timing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            heartbeat_ms,
            election_min_ms,
            election_max_ms,
        } = self;
        write!(
            f,
            "heartbeat {heartbeat_ms} ms, election {election_min_ms} to {election_max_ms} ms"
        )
    }
}

/// Timeouts for a kind of network, the fastest first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "lowercase")]
pub enum Profile {
    /// Controllers in one region, with round trips up to 50 ms. A leader that crashes is replaced after about
    /// half a second, one that hangs or is cut off after a second and a half.
    #[default]
    Local,
    /// Controllers on different continents, with round trips up to 300 ms. A leader that crashes is replaced after about
    /// three seconds, one that hangs or is cut off after six.
    Far,
}

impl Profile {
    /// The profile's name in the configuration.
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// The profile's timeouts.
    pub const fn timing(self) -> Timing {
        match self {
            Self::Local => Timing {
                heartbeat_ms: 100,
                election_min_ms: 400,
                election_max_ms: 500,
            },
            Self::Far => Timing {
                heartbeat_ms: 600,
                election_min_ms: 1_800,
                election_max_ms: 3_000,
            },
        }
    }

    /// The fastest profile that tolerates this round trip, or `None` if there is none.
    pub fn for_round_trip(round_trip_ms: u64) -> Option<Self> {
        Self::VARIANTS
            .iter()
            .copied()
            .find(|profile| round_trip_ms <= profile.timing().round_trip_ms_max())
    }
}

/// The profile's name is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("there are the profiles \"local\" and \"far\"")]
pub struct UnknownProfile;

impl FromStr for Profile {
    type Err = UnknownProfile;

    fn from_str(name: &str) -> Result<Self, UnknownProfile> {
        Self::VARIANTS
            .iter()
            .copied()
            .find(|profile| profile.as_str() == name)
            .ok_or(UnknownProfile)
    }
}

/// The median. For an even number of values it is the lower one of the middle two; for none it is `None`.
pub fn median<T: Ord + Copy>(measured: impl IntoIterator<Item = T>) -> Option<T> {
    let mut sorted: Vec<T> = measured.into_iter().collect();
    sorted.sort_unstable();
    sorted.get(sorted.len().checked_sub(1)? / 2).copied()
}

/// Returns the previously reported value until the measured one differs from it by more than a quarter. Otherwise a
/// condition would be reported again at every measurement.
pub fn steady(reported: Option<i64>, measured: i64) -> i64 {
    match reported {
        Some(reported) if reported.abs_diff(measured) <= reported.unsigned_abs() / 4 => reported,
        _ => measured,
    }
}

/// A duration in whole milliseconds, at most `u64::MAX`.
pub const fn millis(duration: Duration) -> u64 {
    duration
        .as_secs()
        .saturating_mul(1_000)
        .saturating_add(duration.subsec_millis() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_profile_tolerates_the_documented_round_trips() {
        assert_eq!(
            [Profile::Local, Profile::Far].map(|profile| profile.timing().round_trip_ms_max()),
            [50, 300]
        );
        let needed = [0, 50, 51, 130, 300, 301].map(Profile::for_round_trip);
        let (local, far) = (Some(Profile::Local), Some(Profile::Far));
        assert_eq!(needed, [local, local, far, far, far, None]);
    }

    #[test]
    fn announces_the_profiles_that_version_0_3_knows() {
        let announced = [Profile::Local, Profile::Far].map(|profile| profile.timing().announced().to_string());
        let known = [
            "heartbeat 100 ms, election 500 to 1000 ms",
            "heartbeat 600 ms, election 1800 to 3000 ms",
        ];
        assert_eq!(announced, known);
    }

    #[test]
    fn profile_is_parsed_from_its_name() {
        assert!(
            Profile::VARIANTS
                .iter()
                .all(|profile| profile.as_str().parse() == Ok(*profile))
        );
        assert_eq!("near".parse::<Profile>(), Err(UnknownProfile));
    }

    #[test]
    fn median_ignores_outliers() {
        assert_eq!(median([3, 900, 1, 2, 2]), Some(2));
        assert_eq!(median([7, 5]), Some(5));
        assert_eq!(median::<u64>([]), None);
    }

    #[test]
    fn reported_value_changes_only_with_a_real_difference() {
        assert_eq!(steady(None, 130), 130);
        assert_eq!(steady(Some(130), 160), 130);
        assert_eq!(steady(Some(130), 170), 170);
        assert_eq!(steady(Some(-7_200), -7_199), -7_200);
        assert_eq!(steady(Some(7), -7), -7);
    }
}
