//! Decides whether an offered controller list may replace the held one. Routers check this before they adopt a list,
//! and controllers before they send one.
//!
//! An *offer* is a list as a router receives it. Protocol 1 offers plain addresses instead of a list. The router keeps
//! those as hints.
//!
//! The checks come in this order:
//!
//! 1. The offer can be decoded and is within its limits.
//! 2. The list is valid: it is not empty, every controller has an address, and all ids, names and addresses are unique.
//! 3. It belongs to the same cluster.
//! 4. It is not below the floor, which is the best list that was ever adopted. Its [`Rank`] is compared first, and then
//!    its version. The signatures of removed controllers do not count. A list that two controllers signed replaces a
//!    list that one signed alone: see [`Cosigned`].
//! 5. It does not contradict a list of the same version, and its version leaves room for later ones.
//! 6. If no majority of its voters signed it, it also passes the checks of `unsigned`, because the controller that
//!    sends it may be faulty.
//!
//! The callers verify signatures and store the held list.
//!
//! Terms: hints, hold in `guide/concepts.md`; rank in `domain/list/endorsement.rs`.

mod held;
mod refusal;
mod unsigned;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

pub use self::held::{Cosigned, Floor, Held, HeldList, HeldVersion};
pub use self::refusal::{LATE_WITHIN, Refusal, RefusalKind};
pub use self::unsigned::{EPOCH_AHEAD_S_MAX, INDEX_JUMP_MAX, LATEST_TIME_S_MIN};
use super::controller_list::{ControllerList, Defect, Digest, LIST_BYTES_MAX, OfferedList};
use super::endorsement::{Rank, rank, signers_needed};
use crate::identity::endpoint::Endpoint;
use crate::identity::ids::ControllerId;

/// Most addresses that are stored as hints from protocol 1 offers: as many as a list has controllers.
pub const HINTS_MAX: usize = 64;

/// The sender of an offer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Offerer {
    /// A controller with a known id.
    Controller(ControllerId),
    /// A sender that does not identify itself, or this controller when it checks its own list.
    Unidentified,
}

impl fmt::Display for Offerer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Controller(id) => write!(f, "controller {id}"),
            Self::Unidentified => f.write_str("a sender that does not identify itself"),
        }
    }
}

/// A list that a router was offered, before the router accepts or rejects it.
#[derive(Debug, Clone)]
pub struct Offer {
    /// The controller that sent the offer, if it identified itself.
    pub from: Offerer,
    /// Size of the encoded list, in bytes.
    pub encoded_bytes: usize,
    /// The decoded content.
    pub content: Content,
    /// Controllers whose signatures of these bytes are valid.
    pub signers: BTreeSet<ControllerId>,
}

/// The decoded content of an offer.
#[derive(Debug, Clone)]
pub enum Content {
    /// The bytes cannot be decoded.
    Undecodable {
        /// The error of the decoder.
        detail: String,
    },
    /// An offer of protocol 1, which has only addresses.
    Flat {
        /// The addresses in the order of the sender.
        addresses: Vec<String>,
    },
    /// An offer of protocol 2, which has a complete list.
    Structured {
        /// The decoded list, not validated yet.
        list: Box<OfferedList>,
        /// Digest of the received bytes.
        computed: Digest,
        /// Digest that the sender stated, if any.
        stated: Option<Digest>,
    },
}

/// What the router does with an offer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OfferDecision {
    /// Replace the held list by this one.
    Adopt(HeldList),
    /// Keep the held list, and store these addresses as hints (protocol 1).
    Merge(BTreeSet<Endpoint>),
    /// The offer contains nothing new.
    Unchanged,
    /// Keep the held list, and report the rejection in a log, a metric, an event and a negative acknowledgement.
    Refuse(Refusal),
}

impl fmt::Display for OfferDecision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Adopt(held) => write!(f, "adopt version {}", held.list.version()),
            Self::Merge(hints) => write!(f, "keep the held list and {} addresses as hints", hints.len()),
            Self::Unchanged => f.write_str("unchanged"),
            Self::Refuse(refusal) => write!(f, "refuse ({}): {refusal}", refusal.code()),
        }
    }
}

/// Decides about an offer. After the router has adopted a list, the same offer is unchanged.
pub fn decide(held: &Held, offer: &Offer) -> OfferDecision {
    judge(held, offer).unwrap_or_else(OfferDecision::Refuse)
}

fn judge(held: &Held, offer: &Offer) -> Result<OfferDecision, Refusal> {
    if offer.encoded_bytes > LIST_BYTES_MAX {
        return Err(Refusal::Oversized {
            bytes: offer.encoded_bytes,
        });
    }
    match &offer.content {
        Content::Undecodable { detail } => Err(Refusal::Undecodable { detail: detail.clone() }),
        Content::Flat { addresses } => judge_hints(held, offer.from, addresses),
        Content::Structured { list, computed, stated } => {
            if stated.is_some_and(|stated| stated.same_content(computed) == Some(false)) {
                return Err(Refusal::DigestMismatch);
            }
            let list = Arc::new(ControllerList::try_from(OfferedList::clone(list))?);
            judge_list(held, offer, list, *computed)
        }
    }
}

/// Decides about a valid list of protocol 2.
fn judge_list(held: &Held, offer: &Offer, list: Arc<ControllerList>, digest: Digest) -> Result<OfferDecision, Refusal> {
    let identity = list.identity();
    if let Some(cluster) = held.cluster.filter(|cluster| *cluster != identity.cluster) {
        return Err(Refusal::ForeignCluster {
            held: cluster,
            offered: identity.cluster,
        });
    }
    // After `router trust`, the held list may still be of the previous cluster. Then it does not count.
    let current = held
        .list
        .as_ref()
        .filter(|current| current.list.identity().cluster == identity.cluster);
    let cosigned = held.cosigned.as_ref();
    let signers = match cosigned {
        Some(last) => &offer.signers - &last.retired,
        None => offer.signers.clone(),
    };
    // The floor's file may be lost or outdated, so the held list counts as a floor too.
    let current_floor = current.map(HeldList::floor);
    let floors: Vec<Floor> = held.floor.into_iter().chain(current_floor).collect();
    // This is the rank that the signatures give. An earlier list may raise it.
    let own_rank = rank(&list, current.map(|current| (&*current.list, current.rank)), &signers);
    let rank = inherited_rank(&floors, &list, &digest, own_rank);
    let offered = HeldList {
        list,
        digest,
        rank,
        signers,
    };
    for floor in &floors {
        if !is_overruled(cosigned, floor, &offered) {
            check_floor(floor, &offered)?;
        }
    }
    // An offer with the version of the held list is news only if it is better signed, or if it overrules that list.
    if let Some(floor) = current_floor
        && !is_overruled(cosigned, &floor, &offered)
        && floor.version == offered.list.version()
        && floor.rank >= rank
    {
        return Ok(OfferDecision::Unchanged);
    }
    // If a majority of its voters signed the list, it does not matter which controller sends it.
    if rank < Rank::Majority {
        unsigned::check(held, current, offer.from, &offered.list)?;
    } else {
        unsigned::check_distance(held, current, &offered.list)?;
    }
    Ok(OfferDecision::Adopt(offered))
}

/// Raises the rank that a list's signatures give it, in two cases. A list that was adopted before keeps its rank,
/// whichever controller sends it and with whatever signatures. And the only voter of a list can sign the next list
/// alone, even if the earlier list itself was lost.
fn inherited_rank(floors: &[Floor], list: &ControllerList, digest: &Digest, own_rank: Rank) -> Rank {
    let mut rank = own_rank;
    for floor in floors {
        let was_adopted = floor.version == list.version() && floor.digest.same_content(digest) == Some(true);
        let has_same_sole_voter = own_rank == Rank::Single && floor.sole_voter == list.sole_voter();
        if was_adopted || has_same_sole_voter {
            rank = rank.max(floor.rank);
        }
    }
    rank
}

/// Whether a floor does not apply to the offer, because one controller signed the list at the floor and two signed the
/// offer. `cosigned` is the last list that two controllers signed.
fn is_overruled(cosigned: Option<&Cosigned>, floor: &Floor, offered: &HeldList) -> bool {
    cosigned.is_some_and(|last| last.overrules(floor, offered))
}

/// Rejects a list that is below the floor, or that contradicts the list at the floor. A higher rank passes with any
/// version.
fn check_floor(floor: &Floor, offered: &HeldList) -> Result<(), Refusal> {
    let version = offered.list.version();
    if offered.rank > floor.rank {
        return Ok(());
    }
    if offered.rank < floor.rank {
        return Err(unendorsed(floor, offered));
    }
    // This comes first, because indexes of one epoch can only be compared within the same recovery.
    if version.epoch == floor.version.epoch && offered.list.identity().recovery != floor.recovery {
        return Err(Refusal::RecoveryConflict { version });
    }
    if version < floor.version {
        return Err(Refusal::Stale {
            floor: floor.version,
            offered: version,
        });
    }
    if version == floor.version && offered.digest.same_content(&floor.digest) == Some(false) {
        return Err(Refusal::Conflict { version });
    }
    Ok(())
}

fn unendorsed(floor: &Floor, offered: &HeldList) -> Refusal {
    Refusal::Unendorsed {
        version: offered.list.version(),
        signers: offered.signers.iter().copied().collect(),
        needed: signers_needed(&offered.list),
        floor: floor.rank,
    }
}

/// Stores the addresses of a protocol 1 offer as hints. Such an offer has no cluster id and cannot prove a removal, so
/// it only adds addresses that the held list does not contain.
///
/// A sender of protocol 1 cannot identify itself. Its addresses replace nothing and are tried last, so they are
/// accepted even while members respond. A sender that does identify itself must pass the usual checks.
fn judge_hints(held: &Held, from: Offerer, addresses: &[String]) -> Result<OfferDecision, Refusal> {
    if addresses.is_empty() {
        return Err(Defect::Empty.into());
    }
    let mut offered = parse_flat(addresses)?;
    if let Some(current) = &held.list {
        let listed = current
            .list
            .controllers()
            .iter()
            .flat_map(|controller| &controller.endpoints);
        for endpoint in listed {
            offered.remove(endpoint);
        }
        if let Offerer::Controller(_) = from {
            unsigned::check_offerer(held, &current.list, from, None)?;
        }
    }
    if offered.len() > HINTS_MAX {
        return Err(Refusal::HintsFull { count: offered.len() });
    }
    // New addresses take precedence. If there are too many, hints that this sender did not offer are dropped.
    let room = HINTS_MAX - offered.len();
    let kept: Vec<_> = held.hints.difference(&offered).take(room).cloned().collect();
    let hints: BTreeSet<_> = offered.into_iter().chain(kept).collect();
    Ok(if hints == held.hints {
        OfferDecision::Unchanged
    } else {
        OfferDecision::Merge(hints)
    })
}

fn parse_flat(addresses: &[String]) -> Result<BTreeSet<Endpoint>, Refusal> {
    let mut offered = BTreeSet::new();
    let mut places = BTreeSet::new();
    for (position, address) in (1..).zip(addresses) {
        let endpoint: Endpoint = address
            .parse()
            .map_err(|reason| Refusal::BadAddress { position, reason })?;
        if !places.insert(endpoint.authority()) {
            return Err(Defect::DuplicateEndpoint { endpoint }.into());
        }
        offered.insert(endpoint);
    }
    Ok(offered)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{Draft, held, offer, offered};

    fn code(held: &Held, draft: &Draft) -> Option<&'static str> {
        judge(held, &offer(offered(&draft.list()), Offerer::Unidentified))
            .err()
            .as_ref()
            .map(Refusal::code)
    }

    #[test]
    fn other_content_of_the_same_version_does_not_inherit_the_rank() {
        let signed = HeldList {
            rank: Rank::Majority,
            ..held(&Draft::new(&[&[1, 2, 3]], &[]).list())
        };
        assert_eq!(
            code(&Held::of(signed), &Draft::new(&[&[1, 2]], &[])),
            Some("unendorsed")
        );
    }

    #[test]
    fn unsigned_list_begins_an_epoch_at_most_a_year_ahead() {
        let draft = |epoch, index| Draft::new(&[&[1]], &[]).version(epoch, index);
        let holding = |epoch| Held {
            latest_time_s: Some(1_000),
            ..Held::of(held(&draft(epoch, 5).list()))
        };
        let last = 1_000 + 365 * 86_400;
        assert_eq!(code(&holding(1), &draft(last, 6)), None);
        assert_eq!(code(&holding(1), &draft(last + 1, 6)), Some("too_far_ahead"));
        assert_eq!(
            code(&holding(last + 1), &draft(last + 1, 6)),
            None,
            "the held epoch continues"
        );
    }
}
