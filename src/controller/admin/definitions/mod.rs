//! Changes the stored services, on the leader. A request is applied to a copy, reviewed, committed, and then published
//! in the list. `domain::services::definitions` has the rules.
//!
//! A *definition* is a service that the cluster stores: its servers, its health check, and whether it has a primary. It
//! takes precedence over the service of that name in the controllers' configuration files, here called *files*. Routers
//! get the servers from the members' records. So a change is committed first as definitions, and then as records.
//!
//! Terms: record in `domain/list/services/definitions/mod.rs`.

mod difference;
pub(crate) mod primaries;
mod request;
mod review;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

pub(crate) use self::request::Request;
use self::request::{Edit, too_large, without_query};
use self::review::Review;
use super::membership::{MembershipChanges, services};
use crate::cluster::context::ControllerContext;
use crate::cluster::maintenance::membership;
use crate::cluster::member_reports::members;
use crate::cluster::trials::Survey;
use crate::transport::peers::count_request;
use pilothouse_domain::command::Change;
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::services::ServiceName;
use pilothouse_domain::services::definitions::Configured;
use pilothouse_domain::state::ClusterState;
use pilothouse_proto::admin::{DefineServiceResponse, Definition};
use pilothouse_raft::codec::definitions::encode;
use pilothouse_rpc::errors::AdminError;

/// Longest wait for the controllers to tell their routers whether a service has a primary.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(2);
const ANNOUNCEMENT_POLL_INTERVAL: Duration = Duration::from_millis(100);
const OVERWRITES: &str = "most routers hold a newer list than the cluster, and may now get all services as \
    `pilothouse cluster services show` prints them; if they keep their list, recover the cluster";

/// The definitions as this controller has them.
pub(crate) fn read(state: &ClusterState) -> Result<DefineServiceResponse, AdminError> {
    state.require_level(FeatureLevel::EIGHT)?;
    Ok(DefineServiceResponse {
        definitions: Some(encode(&state.definitions)),
        ..DefineServiceResponse::default()
    })
}

/// Carries out a change of the definitions, or only reviews it for a dry run.
pub(crate) async fn serve(changes: &MembershipChanges, request: Request) -> Result<DefineServiceResponse, AdminError> {
    let node = changes.leader.node();
    // The turn lets one change run at a time, because two changes at once would each count on what the other takes
    // away. A dry run takes no turn: commands that wait for a server repeat it, and must not hold up the others.
    let turn = if request.dry_run {
        None
    } else {
        Some(changes.turns.take_brief().await?)
    };
    changes.leader.confirm().await?;
    changes.leader.await_first_answers().await;
    node.read(|state| state.require_level(FeatureLevel::EIGHT))?;
    let before = node.read(|state| state.definitions.clone());
    // This asks each member for the services in its file, and for the health of their servers.
    let survey = Survey::of(&changes.context).await;
    let next = request.edit.apply(&before, &survey.overview, node.clock_ms())?;
    node.read(|state| state.require_level(next.level()))?;
    let mut response = DefineServiceResponse {
        changed: next != *before,
        definitions: Some(encode(&next)),
        ..DefineServiceResponse::default()
    };
    let files = services::configured(&survey.answers);
    // After `unset`, the servers in the files have to be listed again. The other edits publish no file, so the records
    // keep what they have from files.
    let files_to_publish = match &request.edit {
        Edit::Unset(name) if response.changed => node.read(|state| after_unset(state, name, &files)),
        Edit::Unset(_) => files.clone(),
        _ => Configured::new(),
    };
    if response.changed {
        // The records are built only to check that they stay within the size limits.
        next.records(&node.read(membership), &files_to_publish, None)
            .map_err(too_large)?;
    }
    let review = Review {
        survey: &survey,
        asked: &request,
        files: &files,
        before: &before,
        next: &next,
    };
    review.run(&mut response).await?;
    // A dry run ends here.
    let Some(turn) = turn else { return Ok(response) };
    if request.accepts_risk && changes.rollback.accept(&changes.context).await {
        response.warnings.push(OVERWRITES.to_owned());
    }
    if response.changed {
        // Another controller may have led during the review.
        changes.leader.confirm().await?;
        if node.read(|state| state.definitions != before) {
            return Err(AdminError::ChangeInProgress);
        }
        changes.leader.propose(Change::Define(Arc::new(next.clone()))).await?;
        if let Edit::Set(name, _) = &request.edit {
            let has_primary = next.services[name].primary;
            let had_primary = survey.overview.service(name).is_some_and(|service| service.primary);
            if has_primary || had_primary {
                let announced = until_announced(&changes.context, name, has_primary);
                let _ = timeout(ANNOUNCEMENT_TIMEOUT, announced).await;
            }
        }
    }
    // This also runs without a change, because an earlier request may have committed its definitions and ended before
    // it changed the records.
    services::publish(changes, &turn, &files_to_publish).await?;
    // A new definition lifts a retirement of its service, which is what `true` asks for. This comes last, so that
    // routers get the new servers and never those of a file.
    if let Some(name) = request.edit.created(&before) {
        services::retire_in_turn(changes, &turn, name.clone(), true).await?;
    }
    Ok(response)
}

/// The files of all members, as they count after `unset`. For a member that is down, its record stands in for its file.
/// The service is removed from that record, or its stored addresses would pass for the file's own.
fn after_unset(state: &ClusterState, name: &ServiceName, files: &Configured) -> Configured {
    let mut all = files.clone();
    for id in members(state) {
        all.entry(id)
            .or_insert_with(|| state.services().of(id).without(&[name.clone()].into()));
    }
    all
}

/// Waits until the controllers tell their routers whether the service has a primary. A router before 0.13 that got the
/// addresses first would spread writes over them. And a controller that missed a definition without a primary, because
/// `unset` followed at once, would keep that primary. A controller that does not respond is not waited for.
async fn until_announced(context: &ControllerContext, name: &ServiceName, has_primary: bool) {
    loop {
        let answers = context.ask_all(count_request()).await;
        let mut verdicts = answers
            .into_values()
            .filter_map(|answer| answer?.applications?.verdicts);
        if verdicts.all(|verdicts_of_member| {
            let mut services = verdicts_of_member.services.iter();
            services.any(|service| service.name == name.as_str() && service.primary) == has_primary
        }) {
            return;
        }
        sleep(ANNOUNCEMENT_POLL_INTERVAL).await;
    }
}

/// The definitions without what only admins may read.
pub(crate) fn for_viewers(state: &ClusterState) -> Vec<Definition> {
    let mut definitions = encode(&state.definitions).services;
    for check in definitions
        .iter_mut()
        .filter_map(|definition| definition.check.as_mut())
    {
        check.url = without_query(&check.url);
        check.liveness_url = check.liveness_url.as_deref().map(without_query);
        check.ca.clear();
    }
    definitions
}
