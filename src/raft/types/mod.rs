//! The type parameters of openraft: domain values, and standard leader ids (one leader per term).

pub(crate) mod encoded_command;

use self::encoded_command::EncodedCommand;
use pilothouse_domain::command::Outcome;
use pilothouse_domain::membership::{Member, Membership};
use pilothouse_domain::services::Services;

/// What openraft's membership stores about one controller. The cluster's services are stored in these records too.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeRecord {
    pub(crate) member: Member,
    /// The part of the services that belongs to this member. Every record also repeats the names of the retired
    /// (removed) services, because openraft's membership has no other place for them.
    pub(crate) services: Services,
}

impl NodeRecord {
    /// The record of a member, with the services that it has in this membership.
    pub(crate) fn of(member: &Member, membership: &Membership) -> Self {
        Self {
            member: member.clone(),
            services: membership.services().clone().among(|id| id == member.id),
        }
    }
}

impl From<Member> for NodeRecord {
    fn from(member: Member) -> Self {
        let services = Services::default();
        Self { member, services }
    }
}

impl std::ops::Deref for NodeRecord {
    type Target = Member;

    fn deref(&self) -> &Member {
        &self.member
    }
}

openraft::declare_raft_types!(
    /// openraft's configuration: applies [`EncodedCommand`]s, returns [`Outcome`]s, and describes nodes by [`NodeRecord`]s.
    pub TypeConfig:
        D = EncodedCommand,
        R = Outcome,
        NodeId = u64,
        Node = NodeRecord,
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>,
);

/// A vote: term, candidate, and whether the candidate leads.
pub type Vote = openraft::alias::VoteOf<TypeConfig>;
/// Term and index of a log entry.
pub type LogId = openraft::alias::LogIdOf<TypeConfig>;
pub type Entry = openraft::alias::EntryOf<TypeConfig>;

/// The id in a vote or a transfer that only ends a leadership. No controller has it.
pub(crate) const NO_CANDIDATE: u64 = 0;
