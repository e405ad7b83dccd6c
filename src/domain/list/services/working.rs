//! Whether a service can do without an address.

use super::judgement::Evidence;

/// An address that a controller has just probed.
#[derive(Debug, Clone, Copy)]
pub struct Probed {
    pub evidence: Evidence,
    pub connects: bool,
    pub dependent: u64,
    pub connections: u64,
}

/// How an address is worse than the one whose place it should take.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Shortfall {
    #[error("is down for the routers")]
    Routers,
    #[error("does not accept connections")]
    Connection,
    #[error("does not pass its check")]
    Check,
}

impl Probed {
    /// Why `other` cannot take its place; `None` if it can. An address that does not work is no loss.
    #[must_use]
    pub fn lacks_in(&self, other: &Self) -> Option<Shortfall> {
        let (own, theirs) = (self.evidence, other.evidence);
        // Routers remember that an address was up until a client tries it again.
        let is_used = own.up > 0 && (self.connects || self.connections > 0);
        if self.connects && !other.connects {
            Some(Shortfall::Connection)
        } else if own.passes() && !theirs.passes() {
            Some(Shortfall::Check)
        } else if is_used && (self.dependent > 0 || theirs.down > 0 && theirs.up == 0) {
            Some(Shortfall::Routers)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::judgement::Checked::{BadStatus, Passes};

    #[test]
    fn an_address_gives_way_only_to_one_that_is_as_good() {
        let probed = |checked, up, down, connects| Probed {
            evidence: Evidence {
                checked,
                up,
                down,
                ..Evidence::default()
            },
            connects,
            dependent: 0,
            connections: 0,
        };
        let good = probed(Some(Passes), 2, 0, true);
        let dead = probed(Some(BadStatus), 2, 0, false);
        let replica = probed(Some(BadStatus), 0, 0, true);
        let blocked = probed(Some(Passes), 0, 2, true);
        let needed = Probed { dependent: 1, ..good };
        let behind_firewall = Probed {
            connections: 1,
            ..probed(None, 1, 0, false)
        };
        for (own, other, lack) in [
            (good, good, None),
            (good, dead, Some(Shortfall::Connection)),
            (good, replica, Some(Shortfall::Check)),
            (good, blocked, Some(Shortfall::Routers)),
            (needed, good, Some(Shortfall::Routers)),
            (behind_firewall, blocked, Some(Shortfall::Routers)),
            (replica, good, None),
            (dead, blocked, None),
            (dead, dead, None),
        ] {
            assert_eq!(own.lacks_in(&other), lack, "{own:?} {other:?}");
        }
    }
}
