//! Reasons to reject an offered list.
//!
//! The router rejects lists below its floor.
//!
//! Terms: floor, hold in `guide/concepts.md`; rank in `domain/list/endorsement.rs`.

use std::time::Duration;

use strum::VariantNames as _;

use super::{HINTS_MAX, Offerer};
use crate::identity::endpoint::InvalidEndpoint;
use crate::identity::ids::{ClusterId, ControllerId};
use crate::list::controller_list::{Defect, LIST_BYTES_MAX, ListVersion};
use crate::list::endorsement::Rank;

/// An offer that is older than a list which was adopted within this time was probably just delayed. This covers several
/// heartbeats of a slow controller, and several elections.
pub const LATE_WITHIN: Duration = Duration::from_secs(10);

/// Why an offered list is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, strum::EnumDiscriminants)]
#[strum_discriminants(
    name(RefusalKind),
    doc = "The kind of a [`Refusal`], which its code names.",
    derive(strum::EnumString, strum::IntoStaticStr, strum::VariantNames),
    strum(serialize_all = "snake_case")
)]
pub enum Refusal {
    /// The bytes cannot be decoded.
    #[error("the offer cannot be decoded: {detail}")]
    Undecodable {
        /// The error of the decoder.
        detail: String,
    },
    /// The offer is larger than [`LIST_BYTES_MAX`].
    #[error("the offer has {bytes} bytes, the limit is {LIST_BYTES_MAX}")]
    Oversized {
        /// Size of the offer in bytes.
        bytes: usize,
    },
    /// The stated digest does not match the received bytes.
    #[error("the offer's digest does not match its bytes")]
    DigestMismatch,
    /// The list is invalid.
    #[error(transparent)]
    Defective(#[from] Defect),
    /// An address in a protocol 1 offer is malformed.
    #[error("address {position} of the offer {reason}")]
    BadAddress {
        /// Position in the offer, counted from 1.
        position: usize,
        /// What is wrong with it.
        reason: InvalidEndpoint,
    },
    /// The list belongs to another cluster.
    #[error("the offer belongs to cluster {offered}, this router belongs to cluster {held}")]
    ForeignCluster {
        /// The router's cluster.
        held: ClusterId,
        /// The cluster of the offered list.
        offered: ClusterId,
    },
    /// The list is older than the floor, and has no higher rank.
    #[error("the offer is version {offered}, older than {floor}, which was already adopted")]
    Stale {
        /// The version of the floor.
        floor: ListVersion,
        offered: ListVersion,
    },
    /// The list has the version of an adopted one, but other content.
    #[error("the offer has version {version}, like the held list, but different content")]
    Conflict { version: ListVersion },
    /// The list has the epoch of an adopted one, but comes from another recovery.
    #[error("the offer has epoch {}, like the held list, but comes from another recovery", version.epoch)]
    RecoveryConflict { version: ListVersion },
    /// The sender is not in the held list, and a controller of that list responds.
    #[error("the offer comes from {from}, which is not in the held list, although members of that list answer")]
    Outsider { from: Offerer },
    /// The sender was removed from the cluster.
    #[error("the offer comes from controller {from}, which was removed from the cluster")]
    Retired { from: ControllerId },
    /// The list has a lower rank than one that was already adopted.
    #[error(
        "version {version} is signed by {}, but needs the signatures of a majority of its voters, at least {needed} \
         controllers: the router has adopted a list of rank {floor}",
        listed(.signers)
    )]
    Unendorsed {
        version: ListVersion,
        /// Controllers whose signatures are valid.
        signers: Vec<ControllerId>,
        /// Number of voters that must sign.
        needed: usize,
        /// The highest rank that was ever adopted.
        floor: Rank,
    },
    /// An unsigned list says that its own sender was removed.
    #[error("the offer comes from controller {from} and says that this controller was removed")]
    RetiresOfferer { from: ControllerId },
    /// The version of a list is so high that later lists could be rejected.
    #[error("the offer has version {version}, which is too far ahead to be one of this cluster")]
    TooFarAhead { version: ListVersion },
    /// A controller offers new lists more often than a cluster changes.
    #[error("controller lists of {from} change too often")]
    TooOften { from: Offerer },
    /// A protocol 1 offer has more than [`HINTS_MAX`] new addresses.
    #[error("the offer has {count} addresses that the held list does not contain, the limit is {HINTS_MAX}")]
    HintsFull {
        /// Number of addresses that are not in the held list.
        count: usize,
    },
}

impl Refusal {
    /// Stable code: the `reason` in metrics, logs and negative acknowledgements. New ones are added; existing ones
    /// never change.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Defective(defect) => defect.code(),
            other => RefusalKind::from(other).into(),
        }
    }

    /// Finds a code that another process states among those of this build.
    pub fn known_code(stated: &str) -> Option<&'static str> {
        RefusalKind::VARIANTS
            .iter()
            .chain(Defect::VARIANTS)
            .copied()
            .find(|code| *code == stated)
    }

    /// Whether the offer was only delayed. `adopted` is the version of the list that the router adopted last, and `ago`
    /// is the time since then. After a membership change, the slower of two controllers sends the older list. That list
    /// is rejected too, but does not raise an alert.
    pub fn is_late(&self, adopted: ListVersion, ago: Duration) -> bool {
        let Self::Stale { floor, offered } = self else {
            return false;
        };
        *floor == adopted && offered.epoch == floor.epoch && ago <= LATE_WITHIN
    }

    /// What the operator can do. The router keeps the held list in any case.
    pub fn hint(&self) -> String {
        match self {
            Self::Undecodable { .. } | Self::Oversized { .. } | Self::DigestMismatch => {
                "the held list stays in use; check the sender's version and the network".into()
            }
            Self::Defective(_) | Self::BadAddress { .. } => {
                "the held list stays in use; the sender is faulty: stop it and look at its log".into()
            }
            Self::ForeignCluster { offered, .. } => format!(
                "if the router is meant to move there, run `pilothouse router trust --cluster {offered}`; \
                 if not, correct its seeds, or see \"A second cluster was founded\" in `pilothouse help recovery`"
            ),
            Self::Stale { .. } => "the sender is behind: look at its lag with `pilothouse cluster status`; after a restore from copies of \
                 disks, see `pilothouse help recovery`; if the list that the router \
                                   holds is the wrong one, stop it and run `pilothouse router trust --cluster UUID --reset-floor`"
                .into(),
            Self::Conflict { .. } | Self::RecoveryConflict { .. } => {
                "two clusters claim to be the same one: find out which was restored or recovered twice, and stop the \
                 other; if the router holds the wrong one's list, stop it and run `pilothouse router trust \
                 --cluster UUID --reset-floor`"
                    .into()
            }
            Self::Outsider { .. } => {
                "if that controller was just added, wait for the next list, which contains it; otherwise find out who \
                 runs it"
                    .into()
            }
            Self::HintsFull { .. } => {
                "the held list stays in use; find out why the sender offers these addresses, or upgrade it so that it offers \
                 the structured list"
                    .into()
            }
            Self::Retired { .. } => "stop that controller: it was removed and may not serve routers".into(),
            Self::Unendorsed { .. } => {
                "look at the log of the sender, which offers a list that the other controllers have not signed; after a \
                 recovery to a single controller add a second one, or stop the router and run `pilothouse router trust \
                 --cluster UUID --reset-floor`"
                    .into()
            }
            Self::RetiresOfferer { .. } | Self::TooFarAhead { .. } | Self::TooOften { .. } => {
                "the held list stays in use; the sender is faulty: stop it and look at its log".into()
            }
        }
    }
}

impl RefusalKind {
    /// Whether controllers contradict each other, which does not resolve by itself.
    pub const fn is_contradiction(self) -> bool {
        matches!(
            self,
            Self::Conflict
                | Self::RecoveryConflict
                | Self::Unendorsed
                | Self::RetiresOfferer
                | Self::TooFarAhead
                | Self::TooOften
        )
    }
}

/// Formats the signers for a message.
fn listed(signers: &[ControllerId]) -> String {
    match signers {
        [] => "no controller".to_owned(),
        [one] => format!("controller {one}"),
        several => {
            let ids: Vec<_> = several.iter().map(ToString::to_string).collect();
            format!("controllers {}", ids.join(", "))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::list::controller_list::Epoch;

    #[test]
    fn offer_is_late_if_a_newer_one_of_its_epoch_was_just_adopted() {
        let version = |epoch, index| ListVersion {
            epoch: Epoch::new(epoch).unwrap(),
            index,
        };
        let stale = |offered| Refusal::Stale {
            floor: version(2, 9),
            offered,
        };
        let moment = Duration::from_secs(1);
        assert!(stale(version(2, 8)).is_late(version(2, 9), moment));
        assert!(stale(version(2, 8)).is_late(version(2, 9), LATE_WITHIN));
        assert!(
            !stale(version(2, 8)).is_late(version(2, 9), LATE_WITHIN + moment),
            "the sender stays behind"
        );
        assert!(
            !stale(version(1, 8)).is_late(version(2, 9), moment),
            "the sender missed a recovery"
        );
        assert!(
            !stale(version(2, 8)).is_late(version(2, 7), moment),
            "the floor is higher than the adopted version"
        );
        assert!(!Refusal::Conflict { version: version(2, 9) }.is_late(version(2, 9), moment));
        assert!(!Refusal::DigestMismatch.is_late(version(2, 9), moment));
    }
}
