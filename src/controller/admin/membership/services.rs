//! Writes the members' configured services, and which members are drained, into the membership and so into the list.
//! Runs on the leader. `domain::services` has the rules.
//!
//! A member's record holds the servers that the list shows under that member. They come from two sources. *Configured*
//! services are in the member's configuration file, and *stored* services, or definitions, are in the replicated state
//! and take precedence.
//!
//! Terms: retired in `guide/concepts.md`; turn in `controller/admin/membership/turns.rs`; record in
//! `domain/list/services/definitions/mod.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{MembershipChanges, Turn};
use crate::cluster::leader::Origin;
use crate::cluster::maintenance::membership;
use crate::events::audit::{Action, outcome};
use crate::transport::peers;
use crate::transport::peers::count_request;
use pilothouse_domain::command::Change;
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::membership_change::{Refusal, Request};
use pilothouse_domain::rate_limit::{Bucket, Rate};
use pilothouse_domain::services::definitions::Configured;
use pilothouse_domain::services::{ServiceAddresses, ServiceName, Services};
use pilothouse_domain::state::ClusterState;
use pilothouse_domain::text::shell_word;
use pilothouse_domain::timing::millis;
use pilothouse_ops::events::{Event, Events, Kind, Subject};
use pilothouse_proto::admin::RetireServiceResponse;
use pilothouse_proto::relay::SessionsResponse;
use pilothouse_rpc::convert::services::from_wire;
use pilothouse_rpc::errors::AdminError;
use pilothouse_rpc::status::ROLLED_BACK;

/// The rate at which one member's services may change. Each change is a new list for all routers, which a lying member
/// must not cause at will.
const CHANGES: Rate = Rate {
    burst: 8,
    every_ms: 60_000,
};
/// Longest wait for the configuration of a member that has just joined.
const NEWCOMER_TIMEOUT: Duration = Duration::from_millis(500);

/// This and the next two constants are hints of the condition `ServicesHeldBack`.
const LAST_ADDRESS: &str = "the old addresses stay in the list: add the service to [services] again and reload that \
                            controller, or end it with `pilothouse cluster services retire NAME`";
const BELOW_LEVEL: &str = "run `pilothouse cluster upgrade finalize` once all controllers are upgraded";

const TOO_LARGE: &str = "shorten [services] of the controllers, or the stored services";

/// Copies the services from the members' configurations into the membership.
pub(crate) struct ServiceCopier {
    events: Events,
    began: Instant,
    /// Each member's use of the rate limit `CHANGES`. Its clock counts from `began`.
    changes: BTreeMap<ControllerId, Bucket>,
}

impl ServiceCopier {
    pub(crate) fn new(events: Events) -> Self {
        Self {
            events,
            began: Instant::now(),
            changes: BTreeMap::new(),
        }
    }

    /// Publishes the services that the members have reported, and raises a condition if it holds any back. `placement`
    /// calls it about once a second. `answers` has `None` for a member that did not respond.
    pub(crate) async fn copy(
        &mut self,
        changes: &MembershipChanges,
        answers: &BTreeMap<ControllerId, Option<SessionsResponse>>,
    ) {
        let node = changes.leader.node();
        let mut configured = configured(answers);
        if !node.read(level_allows_services) {
            // A new cluster has no level until its leader has written one.
            let has_level = node.read(|state| state.level.is_some());
            let is_wanted = has_level && configured.values().any(|services| !services.is_empty());
            let problem = is_wanted.then(|| ("they need feature level 7".to_owned(), BELOW_LEVEL));
            self.report(problem);
            return;
        }
        let current = node.read(ClusterState::services);
        // `None` says that no member is leaving. `held_back` names the services that keep their last address although
        // the files have lost it.
        let records = node.read(|state| state.definitions.records(&membership(state), &configured, None));
        let (next, held_back) = records.clone().unwrap_or_else(|_| (current.clone(), BTreeSet::new()));
        let now_ms = millis(self.began.elapsed());
        self.changes.retain(|id, _| answers.contains_key(id));
        // A member that has exceeded its rate limit is left out, and so keeps its record for now. The limit is charged
        // on a copy, which counts only once the change is published.
        let mut charged = self.changes.clone();
        configured.retain(|id, _| {
            next.of(*id) == current.of(*id) || charged.entry(*id).or_default().take(CHANGES, now_ms).is_ok()
        });
        let mut problem = None;
        if !held_back.is_empty() {
            let names: Vec<_> = held_back.iter().map(ServiceName::as_str).collect();
            problem = Some((
                format!("no address would be left for {}", names.join(", ")),
                LAST_ADDRESS,
            ));
        }
        if let Err(why) = records {
            problem = Some((format!("a file together with the stored services has {why}"), TOO_LARGE));
        }
        // If nothing changes, this must not take the turn from an operator.
        if node.read(|state| wanted(state, &configured)) != current {
            let copied = async { publish(changes, &changes.turns.take_own()?, &configured).await };
            match copied.await {
                Ok(()) => self.changes = charged,
                Err(AdminError::Refused(why @ Refusal::RefusedList(_))) => {
                    problem = Some((why.to_string(), TOO_LARGE));
                }
                Err(why @ AdminError::RolledBack) => problem = Some((why.to_string(), ROLLED_BACK)),
                Err(error) => tracing::debug!(%error, "cannot change the services yet"),
            }
        }
        self.report(problem);
    }

    /// Raises the condition with this message and hint, or ends it.
    pub(crate) fn report(&self, problem: Option<(String, &'static str)>) {
        match problem {
            Some((message, hint)) => self.events.raise(Event::ServicesHeldBack { message, hint }),
            None => self.events.resolve(Kind::ServicesHeldBack, &Subject::Itself),
        }
    }
}

/// Whether the cluster's feature level allows services, not whether there are any.
fn level_allows_services(state: &ClusterState) -> bool {
    state.require_level(FeatureLevel::SEVEN).is_ok()
}

/// Returns the services that the membership should have. If any file does not fit beside the stored definitions, all of
/// `configured` is ignored. If the definitions do not fit even then, the records stay as they are.
pub(crate) fn wanted(state: &ClusterState, configured: &Configured) -> Services {
    let membership = membership(state);
    let records = state.definitions.records(&membership, configured, None);
    let records = records.or_else(|_| state.definitions.records(&membership, &Configured::new(), None));
    records
        .map_or_else(|_| state.services(), |(next, _)| next)
        .with_drained(state.drained.clone())
}

/// If the member `leaving` is drained, this drains the stored addresses on its host, so that they stay drained after
/// its removal. A service's last address is left out. Returns a line for the operator about each new drain.
pub(super) async fn keep_drained(
    changes: &MembershipChanges,
    leaving: ControllerId,
) -> Result<Vec<String>, AdminError> {
    let node = changes.leader.node();
    let before = node.read(|state| state.definitions.clone());
    let next = Arc::new(before.with_host_drained(leaving, &node.read(membership), node.clock_ms()));
    if next == before || !node.read(|state| state.drained.contains(&leaving)) {
        return Ok(Vec::new());
    }
    changes.leader.propose(Change::Define(next.clone())).await?;
    let drained = next
        .drained
        .keys()
        .filter(|address| !before.drained.contains_key(address));
    Ok(drained
        .map(|address| {
            format!(
                "{address} stays drained until `pilothouse cluster services undrain {}`",
                shell_word(address)
            )
        })
        .collect())
}

/// Returns the records in which the other members list the stored addresses of `leaving`, or `None` if they already do.
pub(super) fn before_removal(state: &ClusterState, leaving: ControllerId) -> Option<Services> {
    let (next, _) = state
        .definitions
        .records(&membership(state), &Configured::new(), Some(leaving))
        .ok()?;
    Some(next).filter(|next| *next != state.services())
}

/// The services in the configuration file of each member that has responded.
pub(crate) fn configured(answers: &BTreeMap<ControllerId, Option<SessionsResponse>>) -> Configured {
    let answered = answers.iter().filter_map(|(id, answer)| Some((*id, answer.as_ref()?)));
    answered.map(|(id, answer)| (id, from_wire(&answer.services))).collect()
}

/// Brings the membership up to date with these configurations, the stored definitions and the drained members, if the
/// feature level allows it. A member that is missing from `configured` keeps what it has from its file.
pub(crate) async fn publish(
    changes: &MembershipChanges,
    turn: &Turn,
    configured: &Configured,
) -> Result<(), AdminError> {
    let node = changes.leader.node();
    let next = node.read(|state| {
        let next = wanted(state, configured);
        (level_allows_services(state) && next != state.services()).then_some(next)
    });
    let Some(next) = next else { return Ok(()) };
    let before = node.read(ClusterState::services);
    changes.change_in_turn(turn, Request::SetServices(next.clone())).await?;
    for id in configured.keys().filter(|id| next.of(**id) != before.of(**id)) {
        let origin = Origin::here(format!("the configuration of controller {id}"));
        let action = set_services_action(*id, &next.of(*id));
        // The servers may come from stored services as well as from that controller's file.
        let message = format!("the cluster has {}", action.words);
        changes
            .audit
            .record_as(message, &origin, action, outcome(&Ok::<_, AdminError>(())))
            .await;
    }
    Ok(())
}

fn set_services_action(id: ControllerId, services: &ServiceAddresses) -> Action {
    let mut pairs = Vec::new();
    for (name, addresses) in services.iter() {
        pairs.extend(addresses.iter().map(|address| format!("{name}={address}")));
    }
    let words = format!("set the services of controller {id} to [{}]", pairs.join(", "));
    Action::new("set_services", format!("controller {id}"), words)
}

/// Publishes the services of a new member at once, because the operator's next step may depend on them.
pub(crate) async fn publish_newcomer(changes: &MembershipChanges, turn: &Turn, id: ControllerId) {
    // After a failure, the copier catches up.
    if let Ok(answer) = peers::sessions(changes.leader.node(), id, count_request(), NEWCOMER_TIMEOUT).await {
        let _ = publish(changes, turn, &[(id, from_wire(&answer.services))].into()).await;
    }
}

/// Retires a service, or with `lift` undoes that. The cluster need not know the service, because routers may keep one
/// that a recovery has lost.
pub(crate) async fn retire(
    changes: &MembershipChanges,
    name: ServiceName,
    lift: bool,
) -> Result<RetireServiceResponse, AdminError> {
    let turn = changes.turns.take().await?;
    let node = changes.leader.node();
    changes.leader.confirm().await?;
    changes.leader.await_first_answers().await;
    node.read(|state| state.require_level(FeatureLevel::SEVEN))?;
    retire_in_turn(changes, &turn, name, lift).await
}

/// Works like `retire`, for a caller that holds the turn and has confirmed the leadership.
pub(crate) async fn retire_in_turn(
    changes: &MembershipChanges,
    turn: &Turn,
    name: ServiceName,
    lift: bool,
) -> Result<RetireServiceResponse, AdminError> {
    let current = changes.leader.node().read(ClusterState::services);
    let mut retired: BTreeSet<_> = current.retired().clone();
    let changed = if lift {
        retired.remove(&name)
    } else {
        retired.insert(name)
    };
    if changed {
        changes
            .change_in_turn(turn, Request::SetServices(current.with_retired(retired)))
            .await?;
    }
    Ok(RetireServiceResponse { changed })
}
