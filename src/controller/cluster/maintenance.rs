//! Takes a controller out of service, and moves sessions between controllers, without stranding a router.
//!
//! A router's *reach* is the controllers with which it recently had a session. The *present* members are those that are
//! live, caught up and not drained.
//!
//! Terms: drain, output, strand in `guide/concepts.md`.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::TryFutureExt as _;
use tokio::time::Instant;

use super::all_sessions::count_routers_that;
use super::context::ControllerContext;
use super::host_guard;
use super::leader::{LIVE_WITHIN, Leader};
use super::member_reports::{GATHER_WITHIN, members};
use super::presence::ClusterSessions;
use super::presence::RouterPresence;
use crate::list_publisher::send_away;
use crate::transport::peers;
use pilothouse_balancer_rules::judgement::Drain;
use pilothouse_domain::command::Change;
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::membership::Membership;
use pilothouse_domain::membership_change::Refusal;
use pilothouse_domain::placement::{self, RECENTLY_SEEN, strands};
use pilothouse_domain::state::{ClusterState, RouterRecord, RouterTable};
use pilothouse_domain::text::routers_that;
use pilothouse_domain::timing::millis;
use pilothouse_ops::blocking;
use pilothouse_proto::admin::{ChangePlan, DrainRequest, MoveSessionsResponse, Recheck};
use pilothouse_proto::router::Outputs;
use pilothouse_raft::Node;
use pilothouse_rpc::errors::AdminError;
use pilothouse_rpc::fleet::EXAMPLES;
use pilothouse_rpc::session::STAYS_AFTER_GOODBYE;

/// How long the check of the routers' reach is repeated before its failure rejects a change. Within this time, a member
/// that has just ended counts as down, and the routers that lost it have another session.
const REACH_SETTLES_WITHIN: Duration = Duration::from_secs(3);
const REACH_CHECKED_EVERY: Duration = Duration::from_millis(300);
/// For this long after a controller's start, the routers that reach only this controller may still be waiting to
/// reconnect.
const ROUTERS_RETURN_WITHIN: Duration = Duration::from_secs(15);

/// The applied membership, which is empty before the cluster is founded.
pub(crate) fn membership(state: &ClusterState) -> Membership {
    state
        .membership
        .as_ref()
        .map(|applied| applied.membership.clone())
        .unwrap_or_default()
}

/// How many of the `present` voters may fail, given the links between them.
pub(crate) fn tolerance(node: &Node, membership: &Membership, present: &BTreeSet<ControllerId>) -> u32 {
    u32::try_from(membership.failure_tolerance_without(present, &node.links().broken())).unwrap_or(u32::MAX)
}

/// Checks that the other voters of `after` can elect a leader over their links, if `leaving` is this leader.
pub(crate) fn check_links(leader: &Leader, after: &Membership, leaving: ControllerId) -> Result<(), AdminError> {
    let node = leader.node();
    if node.me().id != Some(leaving) {
        return Ok(());
    }
    let mut remaining = leader.present();
    remaining.remove(&leaving);
    match after.link_needed_by(&remaining, &node.links().broken()) {
        Some([one, other]) => Err(AdminError::LinkNeeded { one, other }),
        None => Ok(()),
    }
}

/// Checks, on the leader, that every service, and every recently seen router with its outputs, can do without
/// `leaving`. A check that fails is repeated for up to `REACH_SETTLES_WITHIN`.
///
/// `drain` is `Drain::Host` for a drain, and `Drain::Address` for a removal. `successor` is the member that replaces
/// `leaving`, if any. With `recheck`, the drain is already in effect, and is judged as if it were not.
pub(crate) async fn check_reach(
    context: &ControllerContext,
    leaving: ControllerId,
    drain: Drain,
    successor: Option<ControllerId>,
    recheck: Option<Recheck>,
) -> Result<(), AdminError> {
    let services = context.serving.node().read(ClusterState::services);
    if let Some(service) = services.depending_on(leaving) {
        return Err(Refusal::LastAddress { service }.into());
    }
    let deadline = Instant::now() + REACH_SETTLES_WITHIN;
    loop {
        let hosts_checked = host_guard::check(context, leaving, drain, successor, recheck);
        match hosts_checked.and_then(|()| check_reach_now(context, leaving)).await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(REACH_CHECKED_EVERY).await,
            checked => return checked,
        }
    }
}

/// Checks once that no router would lose its last controller, or the last server of an output, with `leaving`.
async fn check_reach_now(context: &ControllerContext, leaving: ControllerId) -> Result<(), AdminError> {
    let node = context.serving.node();
    let gathered = context.sessions().gather("").await;
    let live: BTreeSet<_> = node.status().live(LIVE_WITHIN).collect();
    // A live member that has not reported its sessions may serve routers of which nothing is known.
    if let Some(&silent) = gathered.unreachable.iter().find(|id| live.contains(id)) {
        return Err(AdminError::ReachUnknown { silent });
    }
    let (serving, registered) = node.read(|state| (&live - &state.drained, state.routers.clone()));
    // Shortly after a restart of `leaving`, nobody knows about the routers that have not reconnected yet.
    if let Some(&Some(up_ms)) = gathered.remembers_ms.get(&leaving)
        && up_ms < millis(ROUTERS_RETURN_WITHIN)
    {
        let started_ms = node.clock_ms().saturating_sub(up_ms);
        if registered
            .iter()
            .any(|record| record.history.updated_ms < started_ms && !gathered.routers.contains_key(record.router))
        {
            return Err(AdminError::ReachUnknown { silent: leaving });
        }
    }
    let without_controller = stranded_routers(&gathered, &registered, |seen| {
        strands(&seen.reached(RECENTLY_SEEN), leaving, &serving)
    });
    if let Some((routers, examples)) = without_controller {
        return Err(AdminError::StrandsRouters {
            leaving,
            routers,
            examples,
        });
    }
    // An application can serve while the controller on its host is down.
    let in_service = node.read(|state| &members(state).into_iter().collect::<BTreeSet<_>>() - &state.drained);
    let without_server = stranded_routers(&gathered, &registered, |seen| {
        seen.outputs()
            .is_some_and(|outputs| strands_outputs(outputs, leaving, &in_service))
    });
    match without_server {
        Some((routers, examples)) => Err(AdminError::StrandsOutputs {
            leaving,
            routers,
            examples,
        }),
        None => Ok(()),
    }
}

/// The number of routers for which `is_stranded` holds, and the ids of the first few; `None` if there are none. A
/// router counts only if it is registered or has a session.
fn stranded_routers(
    gathered: &ClusterSessions,
    registered: &RouterTable,
    is_stranded: impl Fn(&RouterPresence) -> bool,
) -> Option<(usize, String)> {
    let mut stranded = Vec::new();
    for (id, seen) in &gathered.routers {
        let exists = seen.has_session() || registered.contains(id);
        if exists && is_stranded(seen) {
            stranded.push(id.as_str());
        }
    }
    let examples = stranded.chunks(EXAMPLES).next()?.join(", ");
    Some((stranded.len(), examples))
}

/// A warning about the disconnected routers that may know no member but `leaving`; empty if there are none.
pub(crate) async fn left_behind(context: &ControllerContext, leaving: ControllerId) -> String {
    let node = context.serving.node();
    let gathered = context.sessions().gather("").await;
    let (registered, members) = node.read(|state| (state.routers.clone(), members(state)));
    // The ids are in ascending order, and the lowest id counts as the oldest controller.
    let oldest_remaining = members
        .into_iter()
        .find(|id| *id != leaving)
        .map_or(0, ControllerId::get);
    let behind = blocking(move || {
        count_routers_that(&registered, |record| {
            may_know_only_older(record, &gathered, oldest_remaining)
        })
    });
    let Some((routers, examples)) = behind.await else {
        return String::new();
    };
    let subject = routers_that(routers, &examples, "is", "are");
    format!(
        "{subject} disconnected, and may know none of the remaining controllers; such a router returns only if \
     one of its seeds or former addresses leads to a controller"
    )
}

/// Whether a router is disconnected, and is not known to have seen any controller with the id `oldest` or a higher one.
fn may_know_only_older(record: &RouterRecord<'_>, gathered: &ClusterSessions, oldest: u64) -> bool {
    if record.notes.newest_controller >= oldest {
        return false;
    }
    let Some(seen) = gathered.routers.get(record.router) else {
        return true;
    };
    let has_reached_one = seen.reached(Duration::MAX).last().is_some_and(|id| id.get() >= oldest);
    !seen.is_connected() && !has_reached_one
}

/// Whether one of a router's outputs would have no server left without `leaving`.
fn strands_outputs(outputs: &Outputs, leaving: ControllerId, in_service: &BTreeSet<ControllerId>) -> bool {
    // Outputs that have applied no list since the router's start may use any server.
    if outputs.applied.is_none() && outputs.followed.is_none() {
        return true;
    }
    // Each entry of `providers` is a set of members of which the router needs one, such as those that list a service.
    outputs.providers.iter().any(|providers| {
        let ids = providers.ids.iter().copied().filter_map(ControllerId::new).collect();
        strands(&ids, leaving, in_service)
    })
}

/// Begins the maintenance of the member `id`, or ends it if the request has `lift`. This runs on the leader, and writes
/// the drain to the log unless the request is a dry run. The task in `admin::placement` then moves leadership and
/// sessions. In the request, `successor` is the member that replaces `id`, or 0 if there is none.
pub(crate) async fn drain(
    leader: &Leader,
    context: &ControllerContext,
    id: ControllerId,
    request: DrainRequest,
) -> Result<ChangePlan, AdminError> {
    let node = leader.node();
    let DrainRequest {
        lift,
        dry_run,
        accept_stranded_routers,
        successor,
        ..
    } = request;
    leader.confirm().await?;
    leader.await_first_answers().await;
    node.read(|state| state.require_level(FeatureLevel::SIX))?;
    let members = node.read(membership);
    members.member(id).ok_or(Refusal::NotAMember { id })?;
    // `before` and `after` are the present members, from which the plan's failure tolerances are computed.
    let before = leader.present();
    let step = if lift {
        format!("letting controller {id} serve routers again")
    } else {
        format!("moving leadership and sessions away from controller {id}")
    };
    let after = if lift {
        let returning = node
            .status()
            .caught_up(LIVE_WITHIN)
            .filter(|member| *member == id)
            .collect();
        &before | &returning
    } else {
        match placement::without(&members, &before, id) {
            Ok(remaining) => remaining,
            // A member that is being replaced votes until its removal.
            Err(_) if successor != 0 => before.clone(),
            Err(refusal) => return Err(refusal.into()),
        }
    };
    if !lift && successor == 0 {
        check_links(leader, &members, id)?;
    }
    if !lift && !accept_stranded_routers {
        if successor != 0 {
            host_guard::keeps_checks(context, id).await?;
        }
        check_reach(context, id, Drain::Host, ControllerId::new(successor), request.recheck).await?;
    }
    if !dry_run {
        leader.propose(Change::Drain { controller: id, lift }).await?;
    }
    Ok(ChangePlan {
        steps: vec![step],
        warning: String::new(),
        failure_tolerance_before: tolerance(node, &members, &before),
        failure_tolerance_after: tolerance(node, &members, &after),
    })
}

/// Asks up to `count` routers of this controller to move to the controller `to`. Routers that already have a session
/// there are left out.
pub(crate) async fn move_sessions(
    context: &ControllerContext,
    to: ControllerId,
    count: u64,
) -> Result<MoveSessionsResponse, AdminError> {
    let answer = peers::sessions(context.serving.node(), to, Default::default(), GATHER_WITHIN).await;
    let answer = answer.map_err(|why| AdminError::NotAsked {
        whom: format!("controller {to}"),
        reason: why.message().to_owned(),
    })?;
    let already_there: BTreeSet<_> = answer
        .sessions
        .iter()
        .map(|session| session.router_id.as_str())
        .collect();
    let mut moving = context.publisher.sessions();
    moving.retain(|session| !already_there.contains(session.router.as_str()));
    // Routers that could not move have returned with a new session. They come last.
    moving.sort_by_key(|session| session.opened);
    moving.truncate(usize::try_from(count).unwrap_or(usize::MAX));
    let within = send_away(&moving, Some(to)) + STAYS_AFTER_GOODBYE;
    Ok(MoveSessionsResponse {
        sessions: moving.len() as u64,
        within_ms: millis(within),
    })
}
