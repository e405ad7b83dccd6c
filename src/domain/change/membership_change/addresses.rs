//! Plans the changes of members' addresses. No address is dropped before the remaining ones are confirmed, because a
//! mistyped address would cut the member off.

use super::{Current, Refusal, Step, Steps, check_record, member_with};
use crate::identity::endpoint::{Endpoint, Scheme};
use crate::identity::ids::ControllerId;
use crate::list::membership::{Member, Membership};

/// New addresses of a member. Those that are `None` stay.
pub(super) fn with_addresses(known: &Member, [peer, router, admin]: [&Option<Vec<Endpoint>>; 3]) -> Member {
    let mut target = known.clone();
    target.peer = peer.clone().unwrap_or(target.peer);
    target.router = router.clone().unwrap_or(target.router);
    target.admin = admin.clone().unwrap_or(target.admin);
    target
}

/// Returns the new records of two members that have swapped addresses, if a request can mean that. It gives the member
/// `id` addresses of one other member, which gets those that the first gives up.
///
/// A mistyped address looks the same, so the caller must find both members at their new addresses.
pub fn swapped(
    membership: &Membership,
    id: ControllerId,
    addresses: [&Option<Vec<Endpoint>>; 3],
) -> Option<[Member; 2]> {
    let known = membership.member(id)?;
    let target = with_addresses(known, addresses);
    let is_taken = |endpoint: &&Endpoint| target.endpoints().any(|wanted| wanted == *endpoint);
    let mut others = membership.members().filter(|other| other.id != id);
    let owner = others.find(|other| other.endpoints().any(|endpoint| is_taken(&endpoint)))?;
    // Without TLS, only the peer port shows who answers.
    let is_provable = owner.peer.iter().any(|endpoint| is_taken(&endpoint))
        || owner
            .endpoints()
            .filter(is_taken)
            .all(|endpoint| endpoint.scheme() == Scheme::Tls);
    let partner = Member {
        peer: in_exchange(&owner.peer, &known.peer, &target.peer),
        router: in_exchange(&owner.router, &known.router, &target.router),
        admin: in_exchange(&owner.admin, &known.admin, &target.admin),
        ..owner.clone()
    };
    is_provable.then_some([target, partner])
}

/// The addresses of one port of the owner, after the other member has gone from `before` to `after`.
fn in_exchange(owned: &[Endpoint], before: &[Endpoint], after: &[Endpoint]) -> Vec<Endpoint> {
    let mut next = owned.to_vec();
    next.retain(|endpoint| !after.contains(endpoint));
    if next.len() < owned.len() {
        next.extend(before.iter().filter(|endpoint| !after.contains(endpoint)).cloned());
    }
    next
}

/// Replaces two records in one entry, because no membership may list an address twice.
pub(super) fn swap(current: &Current<'_>, pair: &[Member; 2]) -> Result<Steps, Refusal> {
    let next = current
        .membership
        .with_member(pair[0].clone())
        .with_member(pair[1].clone());
    let mut steps = Vec::new();
    for target in pair {
        check_record(&next, target)?;
        steps.extend(confirmation_step(member_with(current, target.id)?, target));
    }
    steps.push(Step::SwapAddresses(Box::new(pair.clone())));
    Ok((steps, vec![next]))
}

/// Gives a member the addresses of `target`. An old address goes only after the remaining addresses are confirmed.
pub(super) fn readdress(current: &Current<'_>, target: Member) -> Result<Steps, Refusal> {
    let id = target.id;
    let known = member_with(current, id)?;
    if target == *known {
        return Err(Refusal::NothingToChange { id });
    }
    let both = with_both_addresses(known, &target);
    check_record(current.membership, &target)?;
    check_record(current.membership, &both)?;
    let mut steps = Vec::new();
    let mut memberships = Vec::new();
    if let Some(confirmed) = confirmation_step(known, &target) {
        // If a previous change stopped halfway, the record already contains both.
        if both != *known {
            memberships.push(current.membership.with_member(both.clone()));
            steps.push(Step::ReplaceMember(both));
        }
        steps.extend([Step::AwaitApplied(id), confirmed]);
    }
    memberships.push(current.membership.with_member(target.clone()));
    steps.push(Step::ReplaceMember(target));
    Ok((steps, memberships))
}

/// Adds the new addresses to the old ones, so that clients which only know the old addresses can still connect. The new
/// ones come last, because they are not confirmed yet.
fn with_both_addresses(known: &Member, target: &Member) -> Member {
    let mut both = known.clone();
    for (both, target) in [
        (&mut both.peer, &target.peer),
        (&mut both.router, &target.router),
        (&mut both.admin, &target.admin),
    ] {
        let new = target
            .iter()
            .filter(|endpoint| !both.contains(endpoint))
            .cloned()
            .collect::<Vec<_>>();
        both.extend(new);
    }
    both
}

/// Returns the step that confirms addresses before others are removed; `None` if no address is removed.
fn confirmation_step(known: &Member, target: &Member) -> Option<Step> {
    let peer = addresses_to_confirm(&known.peer, &target.peer);
    let mut services = addresses_to_confirm(&known.router, &target.router);
    services.extend(addresses_to_confirm(&known.admin, &target.admin));
    if peer.is_empty() && services.is_empty() {
        return None;
    }
    Some(Step::ConfirmAddresses {
        id: target.id,
        incarnation: target.incarnation,
        peer,
        services,
    })
}

/// If a member loses one address of a kind, all its remaining addresses of that kind must be confirmed.
fn addresses_to_confirm(known: &[Endpoint], target: &[Endpoint]) -> Vec<Endpoint> {
    let loses_address = known.iter().any(|endpoint| !target.contains(endpoint));
    if loses_address { target.to_vec() } else { Vec::new() }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::{Request, plan};
    use super::*;
    use crate::fixtures::{id, identity, ids, member, membership};
    use crate::replicated::state::LogPosition;

    fn pair_for(peer: Option<Vec<Endpoint>>, router: Option<Vec<Endpoint>>) -> Option<[Member; 2]> {
        swapped(&membership(&[&[1, 2, 3]], &[]), id(2), [&peer, &router, &None])
    }

    #[test]
    fn confirms_both_members_and_swaps_in_one_entry() {
        let pair = pair_for(Some(member(3).peer), Some(member(3).router)).unwrap();
        let at = |own: u64, other: u64| Member {
            peer: member(other).peer,
            router: member(other).router,
            ..member(own)
        };
        assert_eq!(pair, [at(2, 3), at(3, 2)]);
        let current = Current {
            membership: &membership(&[&[1, 2, 3]], &[]),
            position: LogPosition { term: 1, index: 9 },
            identity: &identity(),
            used_ids: &ids(&[1, 2, 3]),
            leader: id(2),
            live: &ids(&[1, 2]),
            lag_entries: &BTreeMap::from([(id(1), 0)]),
        };
        let made = plan(&current, &Request::SwapAddresses(Box::new(pair.clone())), &|_| Ok(())).unwrap();
        let confirm = |target: &Member| Step::ConfirmAddresses {
            id: target.id,
            incarnation: target.incarnation,
            peer: target.peer.clone(),
            services: target.router.clone(),
        };
        let swap = Step::SwapAddresses(Box::new(pair.clone()));
        assert_eq!(made.steps, [confirm(&pair[0]), confirm(&pair[1]), swap]);
        assert_eq!(made.memberships.len(), 1);
    }

    #[test]
    fn a_free_or_an_unprovable_address_is_no_swap() {
        assert_eq!(pair_for(Some(member(4).peer), None), None);
        assert_eq!(member(3).router[0].scheme(), Scheme::Plain);
        assert_eq!(pair_for(None, Some(member(3).router)), None);
    }
}
