//! Carries out the simple requests of operators on the leader. These are the deletion of routers' registrations, bans,
//! tokens, a reset of the replicated time, and a handover of the leadership.
//!
//! The admin service calls these functions on the controller that takes itself for the leader. `leader.confirm()` has a
//! majority confirm that, so that the state that is read afterwards is current. The state's `judge_…` and `require_…`
//! methods change nothing: they reject a request before it costs a log entry.

use std::time::Duration;

use futures::{StreamExt, TryStreamExt};

use super::leader::Leader;
use pilothouse_domain::command::{Change, Outcome};
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::ids::{AdminId, ControllerId, RouterId, TokenId};
use pilothouse_domain::state::ClusterState;
use pilothouse_domain::token::Token;
use pilothouse_proto::admin;
use pilothouse_raft::ChangeError;
use pilothouse_rpc::errors::AdminError;

/// Deletions of one request that are written at the same time, so that they share syncs.
pub(crate) const FORGOTTEN_AT_ONCE: usize = 64;
/// Longest wait until a new cluster has written its identity and the builds of its members.
const BUILDS_KNOWN_WITHIN: Duration = Duration::from_secs(2);

/// Hands leadership to a controller, by default to the voter that has caught up the furthest. Returns the new leader.
pub(crate) async fn transfer(leader: &Leader, to: Option<ControllerId>) -> Result<ControllerId, AdminError> {
    let node = leader.node();
    leader.await_first_answers().await;
    let transferred = match to {
        Some(to) if Some(to) != node.me().id && node.read(|state| state.drained.contains(&to)) => {
            return Err(AdminError::TransferFailed {
                reason: format!("controller {to} is drained"),
            });
        }
        Some(to) => node.transfer_leadership(to).await.map(|()| to),
        // The argument names the controllers that must not take over.
        None => node.hand_over(node.read(|state| state.drained.clone())).await,
    };
    transferred.map_err(|why| match why {
        ChangeError::NotLeader { .. } => AdminError::NoLeader,
        why => AdminError::TransferFailed {
            reason: why.to_string(),
        },
    })
}

/// Deletes a router's registration, and with `ban` also bans it. Returns whether the cluster knew it.
pub(crate) async fn forget(leader: &Leader, router: RouterId, ban: bool) -> Result<bool, AdminError> {
    leader.confirm().await?;
    forget_confirmed(leader, router, ban).await
}

/// Works like [`forget`] for several routers. Returns how many of them the cluster knew.
pub(crate) async fn forget_all(leader: &Leader, routers: Vec<RouterId>, ban: bool) -> Result<u64, AdminError> {
    leader.confirm().await?;
    let deletions = futures::stream::iter(routers).map(|router| forget_confirmed(leader, router, ban));
    let existed = deletions.buffer_unordered(FORGOTTEN_AT_ONCE).try_collect().await;
    let existed: Vec<bool> = existed.map_err(|error| match error {
        // Some routers may be done, so the next leader must not get the request as if nothing had happened.
        AdminError::NoLeader => AdminError::StepFailed {
            step: "the request".into(),
            reason: "the leader was lost when it may have been half done: repeat the request".into(),
        },
        error => error,
    })?;
    Ok(existed.into_iter().map(u64::from).sum())
}

/// Forgets or bans one router. The caller has confirmed that this controller leads.
async fn forget_confirmed(leader: &Leader, router: RouterId, ban: bool) -> Result<bool, AdminError> {
    if ban {
        await_known_builds(leader).await?;
        leader.node().read(|state| state.judge_ban(&router))?;
    }
    let (known, banned) = leader
        .node()
        .read(|state| (state.routers.contains(&router), state.banned.contains(&router)));
    if ban && !known && banned {
        return Ok(false);
    }
    if ban {
        return write_decision(leader, Change::Ban(router)).await;
    }
    // A host that has enrolled, but never started, holds its id without a registration.
    let is_reserved = !known && leader.node().read(|state| state.can_release_id(&router));
    if !known && !is_reserved {
        return Ok(false);
    }
    let existed = write_decision(leader, Change::Forget(router)).await?;
    Ok(existed || is_reserved)
}

/// Waits briefly until the builds of all members are known. Bans and tokens need level 2, and a member that cannot read
/// such an entry would stop.
async fn await_known_builds(leader: &Leader) -> Result<(), AdminError> {
    let node = leader.node();
    let known = node.await_status(|_| node.read(|state| state.require_known_builds(FeatureLevel::TWO)).is_ok());
    let _ = tokio::time::timeout(BUILDS_KNOWN_WITHIN, known).await;
    Ok(node.read(|state| state.require_known_builds(FeatureLevel::TWO))?)
}

/// Lifts the ban of a router. Returns whether it was banned.
pub(crate) async fn allow(leader: &Leader, router: RouterId) -> Result<bool, AdminError> {
    leader.confirm().await?;
    if !leader.node().read(|state| state.banned.contains(&router)) {
        return Ok(false);
    }
    write_decision(leader, Change::Allow(router)).await
}

/// Bans an operator, or lifts the ban with `lift`. Returns whether that changed anything.
pub(crate) async fn ban_admin(leader: &Leader, admin: AdminId, lift: bool) -> Result<bool, AdminError> {
    leader.confirm().await?;
    leader.node().read(|state| state.judge_ban_of_admin(&admin, lift))?;
    // There is nothing to write for a ban of a banned admin, or for lifting a ban that does not exist.
    if leader.node().read(|state| state.banned_admins.contains(&admin)) != lift {
        return Ok(false);
    }
    write_decision(leader, Change::BanAdmin { admin, lift }).await
}

/// Writes a decision about a router or an admin. Returns whether the router was registered (`Forget`, `Ban`), whether
/// the router was banned (`Allow`), or whether the admin's ban has changed (`BanAdmin`).
async fn write_decision(leader: &Leader, change: Change) -> Result<bool, AdminError> {
    match leader.propose(change).await? {
        (_, Outcome::Forgotten { existed } | Outcome::Banned { existed } | Outcome::Allowed { existed }) => Ok(existed),
        (_, Outcome::AdminBanned { changed }) => Ok(changed),
        (_, Outcome::Refused(refusal)) => Err(refusal.into()),
        (_, outcome) => Err(AdminError::StepFailed {
            step: "the decision".into(),
            reason: outcome.to_string(),
        }),
    }
}

/// Writes a token, and returns the time at which it expires, in milliseconds since 1970.
pub(crate) async fn write_token(leader: &Leader, token: Token) -> Result<u64, AdminError> {
    leader.confirm().await?;
    await_known_builds(leader).await?;
    if token.lasting.is_some() {
        leader.node().read(|state| state.require_level(FeatureLevel::TEN))?;
    } else if token.uses.is_some() {
        leader.node().read(|state| state.require_level(FeatureLevel::SIX))?;
    }
    leader.node().read(|state| state.judge_overlap(&token))?;
    let clock_ms = leader.node().clock_ms();
    leader
        .node()
        .read(|state| state.judge_token(&token, state.time_ms.max(clock_ms)))?;
    match leader.propose(Change::CreateToken(token)).await? {
        (_, Outcome::TokenCreated(outcome)) => Ok(outcome?),
        (_, outcome) => Err(AdminError::StepFailed {
            step: "the token".into(),
            reason: outcome.to_string(),
        }),
    }
}

/// Revokes a token or an invitation. The response says whether it existed, and who has used it.
pub(crate) async fn revoke_token(leader: &Leader, id: TokenId) -> Result<admin::RevokeTokenResponse, AdminError> {
    leader.confirm().await?;
    leader.node().read(|state| state.require_level(FeatureLevel::SIX))?;
    let Some(before) = leader.node().read(|state| users_of(state, id)) else {
        return Ok(admin::RevokeTokenResponse::default());
    };
    let lasts = |state: &ClusterState| state.tokens.get(&id).is_some_and(|token| token.lasting.is_some());
    let omits_forgotten = leader.node().read(lasts);
    leader.propose(Change::RevokeToken(id)).await?;
    Ok(admin::RevokeTokenResponse {
        existed: true,
        users: leader.node().read(|state| users_of(state, id)).unwrap_or(before),
        omits_forgotten,
    })
}

/// The routers or the controller that have used a token or an invitation. Returns `None` if the id is unknown.
fn users_of(state: &ClusterState, id: TokenId) -> Option<Vec<String>> {
    if let Some(invitation) = state.invitations.get(&id) {
        let user = invitation
            .used_by
            .map(|_| format!("controller {}", invitation.controller));
        return Some(Vec::from_iter(user));
    }
    Some(state.tokens.get(&id)?.users().map(ToString::to_string).collect())
}

/// Sets the replicated time back to the members' clocks. Writes nothing if it is not ahead. The replicated time is the
/// latest time of any log entry, and tokens expire by it, so a wrong clock can leave it in the future.
pub(crate) async fn reset_time(leader: &Leader) -> Result<admin::ResetTimeResponse, AdminError> {
    leader.confirm().await?;
    // A new leader learns the members' clocks from their responses, and `clock_ms` depends on those clocks.
    leader.await_first_answers().await;
    let node = leader.node();
    node.read(ClusterState::judge_time_reset)?;
    let before_ms = node.read(|state| state.time_ms);
    let time_ms = node.clock_ms();
    if before_ms <= time_ms {
        return Ok(admin::ResetTimeResponse { before_ms, time_ms });
    }
    tracing::warn!(before_ms, time_ms, "an operator resets the replicated time");
    match leader.propose(Change::ResetTime { time_ms }).await? {
        (_, Outcome::TimeReset { before_ms }) => Ok(admin::ResetTimeResponse { before_ms, time_ms }),
        (_, Outcome::Refused(refusal)) => Err(refusal.into()),
        (_, outcome) => Err(AdminError::StepFailed {
            step: "the reset".into(),
            reason: outcome.to_string(),
        }),
    }
}
