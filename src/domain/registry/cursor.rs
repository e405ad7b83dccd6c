//! Says how current a consumer's copy is, in a way that every controller understands.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use crate::list::controller_list::{ClusterIdentity, Epoch};

/// Stands for the recovery id of a cluster that was never recovered.
const NO_RECOVERY: &str = "-";

/// A place in the history of a cluster. A log index alone would not do, because a restore uses indexes again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cursor {
    pub identity: ClusterIdentity,
    /// The copy has all changes up to this log entry.
    pub index: u64,
}

/// What a controller does with a consumer's cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resumption {
    /// It sends the changes after the cursor, as far as its journal has them.
    Continue,
    /// The copy comes from a history that a recovery has ended, so the consumer gets all routers.
    Reset,
    /// Serving the consumer now would take its copy backwards.
    Ahead,
    OtherCluster,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("no controller has sent it; send a cursor unchanged, or an empty one to get all routers")]
pub struct InvalidCursor;

impl Cursor {
    /// Compares a consumer's cursor with the state that this controller has `applied`.
    pub fn resume_at(&self, applied: &Self) -> Resumption {
        if self.identity.cluster != applied.identity.cluster {
            return Resumption::OtherCluster;
        }
        match self.identity.epoch.cmp(&applied.identity.epoch) {
            Ordering::Greater => Resumption::Ahead,
            Ordering::Less => Resumption::Reset,
            Ordering::Equal if self.identity.recovery != applied.identity.recovery => Resumption::Reset,
            Ordering::Equal if self.index > applied.index => Resumption::Ahead,
            Ordering::Equal => Resumption::Continue,
        }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/", self.identity.cluster, self.identity.epoch)?;
        match self.identity.recovery {
            Some(recovery) => write!(f, "{recovery}/{}", self.index),
            None => write!(f, "{NO_RECOVERY}/{}", self.index),
        }
    }
}

impl FromStr for Cursor {
    type Err = InvalidCursor;

    fn from_str(text: &str) -> Result<Self, InvalidCursor> {
        let [cluster, epoch, recovery, index] = Vec::from_iter(text.splitn(4, '/'))[..] else {
            return Err(InvalidCursor);
        };
        let recovery = match recovery {
            NO_RECOVERY => None,
            id => Some(part(id)?),
        };
        let identity = ClusterIdentity {
            cluster: part(cluster)?,
            epoch: Epoch::new(part(epoch)?).ok_or(InvalidCursor)?,
            recovery,
        };
        let index = part(index)?;
        Ok(Self { identity, index })
    }
}

fn part<T: FromStr>(text: &str) -> Result<T, InvalidCursor> {
    text.parse().map_err(|_| InvalidCursor)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::ids::{ClusterId, RecoveryId};

    fn cursor(cluster: u128, epoch: u32, recovery: Option<u128>, index: u64) -> Cursor {
        let identity = ClusterIdentity {
            cluster: ClusterId::from_u128(cluster),
            epoch: Epoch::new(epoch).unwrap(),
            recovery: recovery.map(RecoveryId::from_u128),
        };
        Cursor { identity, index }
    }

    #[test]
    fn only_the_same_history_is_continued() {
        let applied = cursor(1, 5, Some(7), 100);
        for (given, expected) in [
            (cursor(1, 5, Some(7), 99), Resumption::Continue),
            (cursor(1, 5, Some(7), 100), Resumption::Continue),
            (cursor(1, 5, Some(7), 101), Resumption::Ahead),
            (cursor(1, 5, Some(8), 99), Resumption::Reset),
            (cursor(1, 5, Some(8), 101), Resumption::Reset),
            (cursor(1, 4, Some(7), 99), Resumption::Reset),
            (cursor(1, 1, None, 101), Resumption::Reset),
            (cursor(1, 6, Some(7), 99), Resumption::Ahead),
            (cursor(2, 5, Some(7), 99), Resumption::OtherCluster),
        ] {
            assert_eq!(given.resume_at(&applied), expected, "{given}");
            assert_eq!(given.to_string().parse(), Ok(given));
        }
    }

    #[test]
    fn rejects_text_that_no_controller_has_sent() {
        let valid = cursor(1, 5, None, 100).to_string();
        for text in [
            "",
            "100",
            "a/1/-/1",
            &format!("{valid}/1"),
            &valid.replace("/5/", "/0/"),
        ] {
            assert_eq!(text.parse::<Cursor>(), Err(InvalidCursor), "{text}");
        }
    }
}
