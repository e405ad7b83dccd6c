//! Safe changes of the membership. [`plan`] turns a request into steps, or rejects it with the reason.
//!
//! `plan` derives the controller list of every membership that the steps would commit, including the joint ones, and
//! checks these lists before anything is proposed. The caller carries out the steps. A member's record is its `Member`.

mod addresses;
mod founding;
mod refusal;

use std::collections::{BTreeMap, BTreeSet};

pub use self::addresses::swapped;
pub use self::founding::{Unfoundable, found};
pub use self::refusal::Refusal;
use crate::identity::endpoint::Endpoint;
use crate::identity::ids::{ControllerId, Incarnation, Zone};
use crate::list::acceptance;
use crate::list::controller_list::{
    AppliedFacts, CONTROLLERS_MAX, ClusterIdentity, ControllerList, Defect, ENDPOINTS_PER_CONTROLLER_MAX, ListState,
};
use crate::list::membership::{MEMBER_ID_MAX, Member, Membership, Role, shortfall};
use crate::list::services::{RETIRED_SERVICES_MAX, Services};
use crate::replicated::state::LogPosition;

/// A learner can be promoted when it lags behind the leader by at most this many log entries.
pub const CAUGHT_UP_LAG_ENTRIES_MAX: u64 = 128;

/// A membership change that an operator requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Adds a controller as a learner. The controller supplies its record in the peer call `Identify`, and its id must
    /// be unused.
    Add(Member),
    /// Makes a learner a voter. It must have caught up with the log.
    Promote(ControllerId),
    /// Makes several learners voters in one change, so that a cluster goes from one voter to three without having two.
    /// The first learner stands apart from the others, so that there is at least one.
    PromoteAll(ControllerId, BTreeSet<ControllerId>),
    /// Makes a voter a learner.
    Demote(ControllerId),
    /// Removes a member. Its id is never used again.
    Remove(ControllerId),
    /// Changes a member's addresses. Addresses that are `None` stay.
    Readdress {
        /// The member whose addresses change.
        id: ControllerId,
        /// New peer addresses.
        peer: Option<Vec<Endpoint>>,
        /// New router addresses.
        router: Option<Vec<Endpoint>>,
        /// New admin addresses.
        admin: Option<Vec<Endpoint>>,
    },
    /// Gives two members these records, which [`swapped`] has made.
    SwapAddresses(Box<[Member; 2]>),
    /// Changes the zone of a member; `None` takes it out of any zone.
    SetZone(ControllerId, Option<Zone>),
    /// Replaces the services of all members. Only a retired service may lose its last address.
    SetServices(Services),
}

/// One step of a plan. The memberships that it commits were already checked by [`plan`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Transfer the leadership to this voter, which is live and has caught up.
    HandOver {
        /// The voter that becomes the leader.
        to: ControllerId,
    },
    /// Add this learner with one membership entry.
    AddLearner(Member),
    /// Change the voters with a joint entry and a final one. Members that are no voters any more stay as learners.
    SetVoters(BTreeSet<ControllerId>),
    /// Wait until this member has applied all committed entries. The step ends after a time limit, in case the member
    /// is offline.
    AwaitApplied(ControllerId),
    /// Replace this member's record with one membership entry.
    ReplaceMember(Member),
    /// Replace the records of two members with one membership entry.
    SwapAddresses(Box<[Member; 2]>),
    /// Check that the member responds at all of these addresses, before the ones that they replace are removed. If it
    /// does not, the plan ends here, and the record keeps the old and the new addresses.
    ConfirmAddresses {
        /// The member that must respond.
        id: ControllerId,
        /// The id of the member's data directory, which tells it from another controller at these addresses.
        incarnation: Incarnation,
        /// Peer addresses, at which this member must identify itself.
        peer: Vec<Endpoint>,
        /// Router and admin addresses, which must accept a connection.
        services: Vec<Endpoint>,
    },
    /// Remove this learner with one membership entry.
    RemoveLearner(ControllerId),
    /// Notify this controller that it was removed, if it is online.
    NotifyRemoved(Member),
    /// Replace the services of all members with one membership entry.
    SetServices(Services),
}

/// The steps of a membership change. They are carried out in order, and each only if the previous one succeeded. There
/// is at least one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// The steps in the order of execution; never empty.
    pub steps: Vec<Step>,
    /// Position of the current membership entry. If there is a later one when the plan starts, nothing is proposed.
    pub precondition: LogPosition,
    /// All memberships that the steps commit, in order and including joint ones.
    pub memberships: Vec<Membership>,
}

/// The current state of the cluster as the leader knows it.
#[derive(Debug, Clone)]
pub struct Current<'a> {
    /// The latest membership, which must be committed and applied.
    pub membership: &'a Membership,
    /// Position of its entry in the log.
    pub position: LogPosition,
    /// The cluster's identity.
    pub identity: &'a ClusterIdentity,
    /// Ids of all present and former members.
    pub used_ids: &'a BTreeSet<ControllerId>,
    /// The current leader, which makes the plan.
    pub leader: ControllerId,
    /// Members that the leader recently had contact with, including itself.
    pub live: &'a BTreeSet<ControllerId>,
    /// Number of log entries by which each member lags behind the leader. Members with an unknown lag are missing.
    pub lag_entries: &'a BTreeMap<ControllerId, u64>,
}

/// Checks a controller list before it is published: the caller encodes it in every protocol version, decodes it, and
/// passes it to [`acceptance::decide`].
pub type Judge<'a> = dyn Fn(&ControllerList) -> Result<(), acceptance::Refusal> + 'a;

/// Plans a membership change without proposing anything.
///
/// # Errors
/// Returns [`Refusal`] if the change would lose the quorum, remove the last voter, reuse an id, duplicate an endpoint
/// or a name, exceed a limit, or produce a list that routers reject.
pub fn plan(current: &Current<'_>, request: &Request, judge: &Judge<'_>) -> Result<Plan, Refusal> {
    if current.membership.is_joint() {
        return Err(Refusal::ChangeInProgress);
    }
    let (steps, memberships) = match request {
        Request::Add(member) => add(current, member)?,
        Request::Promote(id) => promote(current, [id])?,
        Request::PromoteAll(first, others) => promote(current, [first].into_iter().chain(others))?,
        Request::Demote(id) => demote(current, *id)?,
        Request::Remove(id) => remove(current, *id)?,
        Request::SetZone(id, zone) => set_zone(current, *id, zone.clone())?,
        Request::SetServices(services) => set_services(current, services)?,
        Request::Readdress {
            id,
            peer,
            router,
            admin,
        } => {
            let target = addresses::with_addresses(member_with(current, *id)?, [peer, router, admin]);
            addresses::readdress(current, target)?
        }
        Request::SwapAddresses(pair) => addresses::swap(current, pair)?,
    };
    for (nth, membership) in (1..).zip(&memberships) {
        check_membership(current, membership, nth, judge)?;
    }
    Ok(Plan {
        steps,
        precondition: current.position,
        memberships,
    })
}

/// The steps of a plan, and the memberships that they commit.
type Steps = (Vec<Step>, Vec<Membership>);

fn add(current: &Current<'_>, member: &Member) -> Result<Steps, Refusal> {
    // An incarnation identifies a data directory, so this finds the same controller under any id.
    if let Some(known) = current
        .membership
        .members()
        .find(|known| known.incarnation == member.incarnation)
    {
        return Err(Refusal::AlreadyMember { id: known.id });
    }
    if current.used_ids.contains(&member.id) || current.membership.member(member.id).is_some() {
        return Err(Refusal::IdUsed { id: member.id });
    }
    if member.id.get() > MEMBER_ID_MAX {
        return Err(Refusal::IdTooHigh { id: member.id });
    }
    if current.membership.members().count() >= CONTROLLERS_MAX {
        return Err(Refusal::TooManyControllers);
    }
    check_record(current.membership, member)?;
    Ok((
        vec![Step::AddLearner(member.clone())],
        vec![current.membership.with_member(member.clone())],
    ))
}

fn promote<'a>(current: &Current<'_>, ids: impl IntoIterator<Item = &'a ControllerId>) -> Result<Steps, Refusal> {
    let mut voters = current.membership.voters();
    for &id in ids {
        member_with(current, id)?;
        if !voters.insert(id) {
            return Err(Refusal::AlreadyVoter { id });
        }
        let lag_entries = current.lag_entries.get(&id).copied();
        if !current.live.contains(&id) || lag_entries.is_none_or(|lag| lag > CAUGHT_UP_LAG_ENTRIES_MAX) {
            return Err(Refusal::NotCaughtUp { id, lag_entries });
        }
    }
    let memberships = change_voters(current, &voters);
    Ok((vec![Step::SetVoters(voters)], memberships))
}

fn demote(current: &Current<'_>, id: ControllerId) -> Result<Steps, Refusal> {
    member_with(current, id)?;
    let mut voters = current.membership.voters();
    if !voters.remove(&id) {
        return Err(Refusal::AlreadyLearner { id });
    }
    if voters.is_empty() {
        return Err(Refusal::LastVoter { id });
    }
    let mut steps = Vec::new();
    if current.leader == id {
        steps.push(Step::HandOver {
            to: successor(current, id)?,
        });
    }
    let memberships = change_voters(current, &voters);
    steps.push(Step::SetVoters(voters));
    Ok((steps, memberships))
}

/// Transfers the leadership if needed, makes the member a learner, waits until it has applied that, removes it, and
/// notifies it.
fn remove(current: &Current<'_>, id: ControllerId) -> Result<Steps, Refusal> {
    let member = member_with(current, id)?.clone();
    let (mut steps, mut memberships) = match current.membership.role(id) {
        Role::Voter => demote(current, id)?,
        Role::Learner => Steps::default(),
    };
    steps.extend([
        Step::AwaitApplied(id),
        Step::RemoveLearner(id),
        Step::NotifyRemoved(member),
    ]);
    memberships.push(memberships.last().unwrap_or(current.membership).without_member(id));
    Ok((steps, memberships))
}

fn set_zone(current: &Current<'_>, id: ControllerId, zone: Option<Zone>) -> Result<Steps, Refusal> {
    let member = Member {
        zone,
        ..member_with(current, id)?.clone()
    };
    let next = current.membership.with_member(member.clone());
    Ok((vec![Step::ReplaceMember(member)], vec![next]))
}

fn set_services(current: &Current<'_>, services: &Services) -> Result<Steps, Refusal> {
    let next = current.membership.clone().with_services(services.clone());
    if let Some(service) = current.membership.services().lost_in(next.services()).pop_first() {
        return Err(Refusal::LastAddress { service });
    }
    if services.retired().len() > RETIRED_SERVICES_MAX {
        return Err(Refusal::TooManyRetiredServices);
    }
    Ok((vec![Step::SetServices(next.services().clone())], vec![next]))
}

fn member_with<'a>(current: &Current<'a>, id: ControllerId) -> Result<&'a Member, Refusal> {
    current.membership.member(id).ok_or(Refusal::NotAMember { id })
}

/// By how many entries a member lags behind the leader. An unknown lag counts as the largest.
fn lag_of(current: &Current<'_>, id: ControllerId) -> u64 {
    current.lag_entries.get(&id).copied().unwrap_or(u64::MAX)
}

/// The two memberships that a change of the voters commits, which are the joint one and the final one.
fn change_voters(current: &Current<'_>, voters: &BTreeSet<ControllerId>) -> Vec<Membership> {
    let joint = current
        .membership
        .with_voter_sets(vec![current.membership.voters(), voters.clone()]);
    let last = current.membership.with_voter_sets(vec![voters.clone()]);
    vec![joint, last]
}

fn successor(current: &Current<'_>, leaving: ControllerId) -> Result<ControllerId, Refusal> {
    let mut candidates = current.membership.voters();
    candidates
        .retain(|id| *id != leaving && current.live.contains(id) && lag_of(current, *id) <= CAUGHT_UP_LAG_ENTRIES_MAX);
    let best = candidates.into_iter().min_by_key(|id| lag_of(current, *id));
    best.ok_or(Refusal::NoSuccessor { id: leaving })
}

/// Checks that a member's record has a name and addresses of its own, beside the other members.
fn check_record(membership: &Membership, member: &Member) -> Result<(), Refusal> {
    let id = member.id;
    let others: Vec<_> = membership.members().filter(|other| other.id != id).collect();
    if let Some(other) = others.iter().find(|other| other.name == member.name) {
        return Err(Refusal::NameTaken {
            name: member.name.clone(),
            by: other.id,
        });
    }
    for (kind, endpoints) in [
        ("peer", &member.peer),
        ("router", &member.router),
        ("admin", &member.admin),
    ] {
        if endpoints.is_empty() {
            return Err(Refusal::NoEndpoint { id, kind });
        }
        if endpoints.len() > ENDPOINTS_PER_CONTROLLER_MAX {
            return Err(Refusal::TooManyEndpoints {
                id,
                kind,
                count: endpoints.len(),
            });
        }
    }
    let mut own_places = BTreeSet::new();
    for endpoint in member.endpoints() {
        let place = endpoint.place();
        if let Some(other) = others
            .iter()
            .find(|other| other.endpoints().any(|theirs| theirs.place() == place))
        {
            return Err(Refusal::EndpointTaken {
                endpoint: endpoint.clone(),
                by: other.id,
            });
        }
        if !own_places.insert(place) {
            return Err(Refusal::EndpointTaken {
                endpoint: endpoint.clone(),
                by: id,
            });
        }
    }
    Ok(())
}

/// Live members that lag by at most [`CAUGHT_UP_LAG_ENTRIES_MAX`] entries.
fn caught_up(current: &Current<'_>) -> BTreeSet<ControllerId> {
    let mut members = current.live.clone();
    members.retain(|id| *id == current.leader || lag_of(current, *id) <= CAUGHT_UP_LAG_ENTRIES_MAX);
    members
}

/// Checks the quorum and the controller list of the membership that the plan would commit as its `nth` entry.
fn check_membership(
    current: &Current<'_>,
    membership: &Membership,
    nth: u64,
    judge: &Judge<'_>,
) -> Result<(), Refusal> {
    // A voter that lags could not confirm the change in time.
    let counted = caught_up(current);
    for set in membership.voter_sets() {
        if let Some((needed, live)) = shortfall(set, &counted) {
            return Err(Refusal::LosesQuorum { needed, live });
        }
    }
    let used_ids = current
        .used_ids
        .iter()
        .copied()
        .chain(membership.members().map(|member| member.id))
        .collect();
    let applied = AppliedFacts {
        identity: Some(current.identity),
        term: current.position.term,
        log_index: current.position.index.saturating_add(nth),
        used_ids: &used_ids,
        previous_log_index: Some(current.position.index.saturating_add(nth - 1)),
    };
    check_list(membership, applied, judge)
}

/// Checks that routers would accept the list of this membership.
fn check_list(membership: &Membership, applied: AppliedFacts<'_>, judge: &Judge<'_>) -> Result<(), Refusal> {
    match ControllerList::derive(membership, applied)? {
        ListState::Known(list) => judge(&list).map_err(Refusal::RefusedList),
        ListState::Unknown => Err(Defect::Empty.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{id, identity, ids, member, membership};

    #[test]
    fn setting_a_zone_changes_nothing_else() {
        let current = Current {
            membership: &membership(&[&[1]], &[]),
            position: LogPosition { term: 1, index: 9 },
            identity: &identity(),
            used_ids: &ids(&[1]),
            leader: id(1),
            live: &ids(&[1]),
            lag_entries: &BTreeMap::new(),
        };
        let zone = Some(Zone::new("north").unwrap());
        let made = plan(&current, &Request::SetZone(id(1), zone.clone()), &|_| Ok(())).unwrap();
        assert_eq!(made.steps, [Step::ReplaceMember(Member { zone, ..member(1) })]);
    }

    #[test]
    fn promotes_several_learners_in_one_change_or_none() {
        let current = Current {
            membership: &membership(&[&[1]], &[2, 3, 4]),
            position: LogPosition { term: 1, index: 9 },
            identity: &identity(),
            used_ids: &ids(&[1, 2, 3, 4]),
            leader: id(1),
            live: &ids(&[1, 2, 3]),
            lag_entries: &[(id(2), 0), (id(3), 0)].into(),
        };
        let with = |other| plan(&current, &Request::PromoteAll(id(2), ids(&[other])), &|_| Ok(()));
        assert_eq!(with(3).unwrap().steps, [Step::SetVoters(ids(&[1, 2, 3]))]);
        assert_eq!(
            with(4),
            Err(Refusal::NotCaughtUp {
                id: id(4),
                lag_entries: None
            })
        );
    }
}
