//! The validity period of a certificate, and how close its end is.

use std::fmt;

/// The validity period of a certificate, in Unix seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    /// First second at which it is valid.
    pub not_before: i64,
    /// Last second at which it is valid.
    pub not_after: i64,
}

/// How close the end of a certificate is, in the steps at which it is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expiry {
    /// Further away than the first reported step.
    Far,
    /// At most this many seconds away.
    Within(i64),
    Expired,
}

const DAY_S: i64 = 24 * 60 * 60;
/// The steps at which an expiry is reported. Each has a time before the end, and a divisor: the step covers at most
/// that fraction of the validity period, so that a certificate for one day raises no alert as soon as it is issued. The
/// last tenth always counts, because an issuer takes longer to replace.
const STEPS: [(i64, i64); 4] = [(DAY_S, 12), (7 * DAY_S, 6), (30 * DAY_S, 3), (i64::MAX, 10)];

impl Validity {
    /// How close the end is at `now`, in Unix seconds.
    pub fn expiry(self, now: i64) -> Expiry {
        let left_s = self.not_after.saturating_sub(now);
        if left_s <= 0 {
            return Expiry::Expired;
        }
        let lifetime_s = self.not_after.saturating_sub(self.not_before);
        let steps = STEPS.map(|(longest_s, divisor)| longest_s.min(lifetime_s / divisor));
        match steps.into_iter().find(|step| left_s <= *step) {
            Some(step) => Expiry::Within(step),
            None => Expiry::Far,
        }
    }
}

impl fmt::Display for Expiry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Far => f.write_str("not soon"),
            Self::Within(DAY_S) => f.write_str("within a day"),
            Self::Within(seconds) if *seconds > DAY_S => write!(f, "within {} days", seconds / DAY_S),
            Self::Within(seconds) if *seconds >= 7_200 => write!(f, "within {} hours", seconds / 3_600),
            Self::Within(seconds) => write!(f, "within {} minutes", seconds / 60),
            Self::Expired => f.write_str("over"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is reported with this many days left of a validity period of `life` days.
    fn reported(left: f64, life: i64) -> String {
        let not_after = 1_000_000_000;
        let validity = Validity {
            not_before: not_after - life * DAY_S,
            not_after,
        };
        validity.expiry(not_after - (left * DAY_S as f64) as i64).to_string()
    }

    #[test]
    fn reported_steps_scale_with_the_validity_period() {
        let usual = [31.0, 30.0, 8.0, 7.0, 1.0, 0.1, 0.0, -1.0].map(|left| reported(left, 90));
        let (month, week, day) = ("within 30 days", "within 7 days", "within a day");
        assert_eq!(usual, ["not soon", month, month, week, day, day, "over", "over"]);
        let short = [1.0, 0.34, 0.33, 0.16, 0.08].map(|left| reported(left, 1));
        assert_eq!(
            short,
            [
                "not soon",
                "not soon",
                "within 8 hours",
                "within 4 hours",
                "within 2 hours"
            ]
        );
    }
}
