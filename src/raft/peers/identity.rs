//! Identification of peers. The header of a peer message names its sender and its target, and the message reaches Raft
//! only after the checks here.
//!
//! A wiped directory gets a new incarnation. A `Lineage` is a start with the boot ids of up to `EARLIER_BOOTS_MAX`
//! starts before it.
//!
//! The checks are pure functions. This controller's own membership can only *reject* a sender, because the sender was
//! removed or has another incarnation. In general it cannot require that the sender is known, because a controller that
//! was away must accept a leader that was added meanwhile. Unknown senders are rejected only while this controller
//! hears from a leader that it knows, because its membership is then current.
//!
//! Terms: epoch in `guide/concepts.md`; boot id in `domain/replicated/state/router_record.rs`; blank in
//! `raft/node/mod.rs`; start in `raft/node/peer_checks.rs`; incarnation in `storage/directory/format.rs`.

use std::collections::BTreeSet;

use pilothouse_domain::access::Caller;
use pilothouse_domain::controller_list::Epoch;
use pilothouse_domain::ids::{BootId, ClusterId, ControllerId, Incarnation};
use pilothouse_domain::membership::{Member, Membership};
use pilothouse_domain::starts::{EARLIER_BOOTS_MAX, Lineage, Start};
use pilothouse_domain::state::ClusterState;
use pilothouse_proto::peer::{Header, Party};

/// Who a controller is, according to its data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    /// Its id; `None` until one is assigned.
    pub id: Option<ControllerId>,
    pub incarnation: Incarnation,
    /// Its cluster and epoch; `None` while the controller is blank.
    pub cluster: Option<(ClusterId, Epoch)>,
}

impl Identity {
    pub const fn is_blank(&self) -> bool {
        self.cluster.is_none()
    }

    /// Header of a message from this start of the controller to a member.
    pub(crate) fn header_to(&self, start: &Lineage, member: &Member) -> Header {
        let (cluster, epoch) = self.cluster.map_or((Vec::new(), 0), |(cluster, epoch)| {
            (cluster.to_bytes().to_vec(), epoch.get())
        });
        Header {
            cluster_id: cluster,
            epoch,
            sender: Some(self.party(start)),
            target: Some(Party {
                id: member.id.get(),
                incarnation: member.incarnation.to_bytes().to_vec(),
                ..Party::default()
            }),
            ..Header::default()
        }
    }

    /// This controller as the sender of a request or response.
    pub(crate) fn party(&self, start: &Lineage) -> Party {
        Party {
            id: self.id.map_or(0, ControllerId::get),
            incarnation: self.incarnation.to_bytes().to_vec(),
            start: start.start.number,
            boot: start.start.boot.to_bytes().to_vec(),
            earlier_boots: earlier_boots(start),
        }
    }
}

/// What this controller knows about the membership.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MembershipView<'a> {
    /// The applied membership; `None` before the first.
    pub(crate) membership: Option<&'a Membership>,
    /// Ids of all current and former members.
    pub(crate) used_ids: &'a BTreeSet<ControllerId>,
    /// The leader that this controller hears from, possibly itself.
    pub(crate) live_leader: Option<ControllerId>,
}

impl<'a> MembershipView<'a> {
    pub(crate) fn new(state: &'a ClusterState, live_leader: Option<ControllerId>) -> Self {
        let membership = state.membership.as_ref().map(|applied| &applied.membership);
        Self {
            membership,
            used_ids: &state.used_ids,
            live_leader,
        }
    }
}

/// Why a peer message is rejected before Raft sees it. Both sides log the text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr)]
pub enum PeerRejected {
    #[error("a peer message without a usable {what}: is the sender really a controller?")]
    Incomplete { what: &'static str },
    #[error("{caller} may not speak for controller {id}: give each controller the certificate of its own id")]
    WrongCertificate { caller: String, id: ControllerId },
    #[error(
        "the controller there is blank (incarnation {incarnation}), it belongs to no cluster: if it was a member, its \
         data directory was wiped; remove its old id with `pilothouse cluster remove`, run `pilothouse controller reset` \
         on its host and invite that host again, or after a manual setup use `join = true` and `pilothouse cluster add`"
    )]
    Blank { incarnation: Incarnation },
    #[error("the message is for cluster {theirs}, this controller belongs to cluster {own}: check the peer addresses")]
    WrongCluster { theirs: ClusterId, own: ClusterId },
    #[error(
        "the message is of epoch {theirs}, this controller is in epoch {own}: the one of the lower epoch missed a \
         recovery; replace it as `pilothouse help recovery` describes"
    )]
    WrongEpoch { theirs: Epoch, own: Epoch },
    #[error("the message is for controller {meant}, this is controller {own}: two members have the same peer address")]
    WrongTarget { meant: ControllerId, own: ControllerId },
    #[error(
        "the message is for incarnation {meant} of controller {id}, this is incarnation {own}: its data directory was \
         replaced, and it may not return under its old id; remove controller {id} and add it again as a new one"
    )]
    WrongIncarnation {
        id: ControllerId,
        meant: Incarnation,
        own: Incarnation,
    },
    #[error(
        "the sender calls itself controller {id}, which is this controller's own id: give every controller its own"
    )]
    DuplicateId { id: ControllerId },
    #[error(
        "controller {id} was removed from the cluster, and its id is never used again: stop it; its host can join \
         as a new controller, as `pilothouse help recovery` describes"
    )]
    Removed { id: ControllerId },
    #[error(
        "controller {id} is not a member of the cluster, which controller {leader} leads: an operator adds it with \
         `pilothouse cluster add`"
    )]
    NotAMember { id: ControllerId, leader: ControllerId },
    #[error(
        "controller {id} runs on an older copy of its data directory, and has forgotten what it acknowledged: remove \
         controller {id}, and replace it as `pilothouse help recovery` describes; if it is a second process beside the \
         original, stop it"
    )]
    OlderCopy { id: ControllerId },
    #[error(
        "another process already runs as controller {id}, so the sender runs on a copy of its data directory: stop \
         the sender"
    )]
    SecondProcess { id: ControllerId },
    #[error(
        "controller {id} gets no vote, because the process that asks for it does not answer at {tried}: if it has \
         moved, correct `advertise` in its configuration, and follow `pilothouse check`; if it is a copy, stop it; \
         otherwise repair the network to it"
    )]
    Unconfirmed { id: ControllerId, tried: String },
    #[error(
        "controller {id} acknowledged log entry {index} and does not have it any more: its disk went back in time; \
         remove controller {id}, and replace it as `pilothouse help recovery` describes"
    )]
    LostEntries { id: ControllerId, index: u64 },
    #[error("controller {asked} was asked, and another process answered: two members have the same peer address")]
    WrongResponder { asked: ControllerId },
    #[error(
        "leader {leader} has another entry than the one that is committed here at index {index}: a majority of the \
         members runs on older copies of their data directories; stop them, and compare all directories before you \
         wipe any"
    )]
    DivergentLog { leader: ControllerId, index: u64 },
    #[error(
        "the sender is incarnation {theirs} of controller {id}, the member is incarnation {known}: its data directory \
         was replaced; remove controller {id} and add it again as a new one"
    )]
    ReplacedDirectory {
        id: ControllerId,
        theirs: Incarnation,
        known: Incarnation,
    },
}

impl From<PeerRejected> for tonic::Status {
    fn from(rejection: PeerRejected) -> Self {
        match rejection {
            PeerRejected::Incomplete { .. } => Self::invalid_argument(rejection.to_string()),
            PeerRejected::Blank { .. } => Self::failed_precondition(rejection.to_string()),
            PeerRejected::Unconfirmed { .. } => Self::unavailable(rejection.to_string()),
            _ => Self::permission_denied(rejection.to_string()),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sender {
    pub(crate) id: ControllerId,
    pub(crate) incarnation: Incarnation,
    pub(crate) cluster: (ClusterId, Epoch),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ParsedHeader {
    pub(crate) sender: Sender,
    pub(crate) target: (ControllerId, Incarnation),
}

impl ParsedHeader {
    pub(crate) fn new(header: Option<&Header>) -> Result<Self, PeerRejected> {
        let header = header.ok_or(PeerRejected::Incomplete { what: "header" })?;
        let cluster =
            ClusterId::from_slice(&header.cluster_id).ok_or(PeerRejected::Incomplete { what: "cluster id" })?;
        let epoch = Epoch::new(header.epoch).ok_or(PeerRejected::Incomplete { what: "epoch" })?;
        let (id, incarnation) = parse(header.sender.as_ref()).ok_or(PeerRejected::Incomplete { what: "sender" })?;
        let target = parse(header.target.as_ref()).ok_or(PeerRejected::Incomplete { what: "target" })?;
        Ok(Self {
            sender: Sender {
                id,
                incarnation,
                cluster: (cluster, epoch),
            },
            target,
        })
    }
}

/// Checks the header of a message against this controller's identity and membership. `caller` is the identity that the
/// connection has proved.
pub(crate) fn admit(
    own: &Identity,
    view: MembershipView<'_>,
    caller: &Caller,
    header: Option<&Header>,
) -> Result<Sender, PeerRejected> {
    let ParsedHeader {
        sender,
        target: (meant, meant_incarnation),
    } = ParsedHeader::new(header)?;
    if !caller.may_speak_for_controller(sender.id) {
        return Err(PeerRejected::WrongCertificate {
            caller: caller.to_string(),
            id: sender.id,
        });
    }
    let (Some((cluster, epoch)), Some(id)) = (own.cluster, own.id) else {
        return Err(PeerRejected::Blank {
            incarnation: own.incarnation,
        });
    };
    if sender.cluster.0 != cluster {
        return Err(PeerRejected::WrongCluster {
            theirs: sender.cluster.0,
            own: cluster,
        });
    }
    if sender.cluster.1 != epoch {
        return Err(PeerRejected::WrongEpoch {
            theirs: sender.cluster.1,
            own: epoch,
        });
    }
    if meant != id {
        return Err(PeerRejected::WrongTarget { meant, own: id });
    }
    if meant_incarnation != own.incarnation {
        return Err(PeerRejected::WrongIncarnation {
            id,
            meant: meant_incarnation,
            own: own.incarnation,
        });
    }
    if sender.id == id {
        return Err(PeerRejected::DuplicateId { id });
    }
    match check_membership(view, &sender) {
        Some(rejection) => Err(rejection),
        None => Ok(sender),
    }
}

/// Why the membership excludes a sender; `None` if it does not.
fn check_membership(view: MembershipView<'_>, sender: &Sender) -> Option<PeerRejected> {
    let id = sender.id;
    match view.membership?.member(id) {
        Some(member) if member.incarnation != sender.incarnation => Some(PeerRejected::ReplacedDirectory {
            id,
            theirs: sender.incarnation,
            known: member.incarnation,
        }),
        Some(_) => None,
        None if view.used_ids.contains(&id) => Some(PeerRejected::Removed { id }),
        // An unknown sender is rejected only while this controller hears from a leader that is a known member, because
        // its membership is then current.
        None => {
            let leader = view.live_leader.filter(|leader| *leader != id)?;
            view.membership?
                .member(leader)
                .map(|_| PeerRejected::NotAMember { id, leader })
        }
    }
}

pub(crate) fn earlier_boots(start: &Lineage) -> Vec<Vec<u8>> {
    start.earlier.iter().map(|boot| boot.to_bytes().to_vec()).collect()
}

/// Parses a start. Returns `None` for the number 0, which a build sends if it does not count its starts.
pub(crate) fn parse_start(number: u64, boot: &[u8], earlier: &[Vec<u8>]) -> Result<Option<Lineage>, PeerRejected> {
    if number == 0 {
        return Ok(None);
    }
    let from = earlier.len().saturating_sub(EARLIER_BOOTS_MAX);
    let earlier = earlier[from..]
        .iter()
        .map(|boot| parse_boot(boot))
        .collect::<Result<_, _>>()?;
    let start = Start {
        number,
        boot: parse_boot(boot)?,
    };
    Ok(Some(Lineage { start, earlier }))
}

fn parse_boot(boot: &[u8]) -> Result<BootId, PeerRejected> {
    BootId::from_slice(boot).ok_or(PeerRejected::Incomplete { what: "boot id" })
}

/// The start that a sender states; `None` without a sender, or if its build does not count starts.
pub(crate) fn start_of(party: Option<&Party>) -> Result<Option<Lineage>, PeerRejected> {
    party.map_or(Ok(None), |party| {
        parse_start(party.start, &party.boot, &party.earlier_boots)
    })
}

/// The id and the incarnation of a sender or target; `None` if either is missing or malformed.
pub(crate) fn parse(party: Option<&Party>) -> Option<(ControllerId, Incarnation)> {
    let party = party?;
    Some((
        ControllerId::new(party.id)?,
        Incarnation::from_slice(&party.incarnation)?,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removed_id_is_rejected_even_without_a_live_leader() {
        let id = |id| ControllerId::new(id).unwrap();
        let membership = Membership::new(Vec::new(), []);
        let used_ids = BTreeSet::from([id(1), id(4)]);
        let view = MembershipView {
            membership: Some(&membership),
            used_ids: &used_ids,
            live_leader: None,
        };
        let cluster = (ClusterId::from_u128(1), Epoch::FIRST);
        let sender = |id| Sender {
            id,
            incarnation: Incarnation::from_u128(1),
            cluster,
        };
        assert_eq!(
            check_membership(view, &sender(id(4))),
            Some(PeerRejected::Removed { id: id(4) })
        );
        assert_eq!(
            check_membership(view, &sender(id(5))),
            None,
            "it may have been added meanwhile"
        );
    }
}
