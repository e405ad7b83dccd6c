//! Keeps leadership, sessions, zones and services as operators have configured them. Every controller runs this task,
//! and most of its work happens on the leader. `domain::placement` has the rules.
//!
//! A voter's configured *priority* says how much it is preferred as the leader, and a *handover* passes the leadership
//! to another voter. A voter can take the leadership if it has caught up, is not drained, and reports that it can lead.
//! A *reign* is the time for which one controller leads. A leader is *walled in* if a majority of the voters cannot
//! open a connection to it, although its own connections work.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::definitions::primaries;
use super::membership::MembershipChanges;
use super::membership::services::ServiceCopier;
use crate::cluster::certificates::write_notes;
use crate::cluster::context::ControllerContext;
use crate::cluster::dialing;
use crate::cluster::maintenance::{membership, tolerance};
use crate::list_publisher::send_away;
use crate::transport::peers::count_request;
use pilothouse_balancer_checks::overview::watch::ServiceWatch;
use pilothouse_balancer_checks::overview::{Answers, Overview};
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::membership_change::Request;
use pilothouse_domain::placement::{LeaderPreference, Reigns};
use pilothouse_ops::events::{Event, Events, Kind, Subject};
use pilothouse_raft::Node;

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The shortest time between two changes of one member's zone. Each change is a new list for all routers, which a lying
/// member must not cause at will.
const ZONE_CHANGED_EVERY: Duration = Duration::from_secs(60);

/// Each failed handover and each short leadership pauses writes, so each doubles the wait for the next handover. This
/// is the most doublings.
const DOUBLINGS_MAX: u32 = 8;
/// A voter is reported after this many short leaderships in a row. A single one may be a restart.
const SHORT_REIGNS_REPORTED: u32 = 2;

/// Runs until the controller stops. A voter must be fit for the time `steady` before its priority counts.
pub(crate) async fn keep_placement(changes: MembershipChanges, steady: Duration, events: Events) {
    let reigns = Mutex::default();
    let walled_in = Mutex::default();
    tokio::join!(
        count_reigns(&changes, &reigns),
        dialing::watch_leader(changes.leader.node(), |term| *walled_in.lock() = term),
        run_placement_rounds(&changes, steady, &reigns, &walled_in, &events)
    );
}

/// Records how long each leader lasts. Every controller does so, because any of them may lead after the next crash.
async fn count_reigns(changes: &MembershipChanges, reigns: &Mutex<Reigns>) {
    let began = Instant::now();
    loop {
        let node = changes.leader.node();
        let raft = node.await_status(|raft| raft.leader.is_some()).await;
        if let Some(leader) = raft.leader {
            reigns.lock().observe(leader, began.elapsed());
        }
        // A term has one leader, so heartbeats need not wake this task.
        node.await_term_after(raft.term).await;
    }
}

/// Raises the condition `LeaderUnsteady` for the voter in `unsteady`, which comes with its number of short reigns in a
/// row. `reported` remembers that voter, so that its condition ends when `unsteady` names another voter or none.
fn report_unsteady(events: &Events, reported: &mut Option<ControllerId>, unsteady: Option<(ControllerId, u32)>) {
    let before = std::mem::replace(reported, unsteady.map(|(controller, _)| controller));
    if let Some(before) = before.filter(|before| Some(*before) != *reported) {
        events.resolve(Kind::LeaderUnsteady, &Subject::Controller(before.to_string()));
    }
    if let Some((controller, times)) = unsteady {
        events.raise(Event::LeaderUnsteady { controller, times });
    }
}

/// Asks all members about themselves and the servers that they check. They also probe again the servers that were in
/// doubt in the last round, such as those for which a router contradicts the health check.
async fn ask_members(context: &ControllerContext) -> Answers {
    let mut request = count_request();
    request.probe = context.applications.overview.lock().doubted();
    context.ask_all(request).await
}

fn overview_of(context: &ControllerContext, answers: &Answers) -> Overview {
    context.serving.node().read(|state| Overview::of(state, answers))
}

/// One round on a controller that does not lead. While there is no leader, each voter reports the conditions of the
/// services, which are their lasting problems, because an outage is most likely then. Otherwise a follower only keeps
/// up the conditions that it has raised, until they end.
async fn watch_as_follower(watch: &mut ServiceWatch, context: &ControllerContext, events: &Events) {
    let serving = &context.serving;
    let node = serving.node();
    let has_services = node.read(|state| !state.services().is_empty());
    let votes = node
        .me()
        .id
        .is_some_and(|me| node.read(membership).voters().contains(&me));
    let is_in_charge = votes && has_services && serving.leader().leader.is_none();
    let mut overview = Overview::default();
    if (is_in_charge || watch.has_conditions()) && !serving.is_removed() {
        overview = overview_of(context, &ask_members(context).await);
    }
    watch.update_conditions(&overview, is_in_charge, events);
    *context.applications.overview.lock() = if is_in_charge { overview } else { Overview::default() };
}

/// Loops with a pause of a second. The leader copies zones, services and the members' observations of routers into the
/// log, and hands over to a better voter. `walled_in` holds the term in which this controller leads although a majority
/// cannot dial it.
async fn run_placement_rounds(
    changes: &MembershipChanges,
    steady: Duration,
    reigns: &Mutex<Reigns>,
    walled_in: &Mutex<Option<u64>>,
    events: &Events,
) {
    let context = &changes.context;
    let node = changes.leader.node();
    let mut handover = Handover {
        changes,
        steady,
        reigns,
        events,
        began: Instant::now(),
        preference: LeaderPreference::default(),
        failures: 0,
        reported: None,
    };
    let mut zones_changed = BTreeMap::new();
    let mut services = ServiceCopier::new(events.clone());
    let mut applications = ServiceWatch::default();
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        if context.serving.is_drained() {
            // A drained controller asks its routers to move. `None` names no particular controller to move to.
            send_away(&context.publisher.sessions(), None);
        }
        let Some(me) = node.me().id.filter(|_| node.status().leads()) else {
            // A controller that does not lead ends the conditions about handovers and held-back services.
            handover.reset();
            services.report(None);
            watch_as_follower(&mut applications, context, events).await;
            continue;
        };
        let definitions = node.read(|state| state.definitions.clone());
        let answers = ask_members(context).await;
        if answers.values().flatten().any(|answer| answer.routers_ahead > 0) {
            changes.rollback.look(context).await;
        }
        let overview = overview_of(context, &answers);
        primaries::store_missing(changes, &definitions, &overview).await;
        // This raises and ends the conditions of the services. `true` says that this controller is in charge of them.
        applications.update_conditions(&overview, true, events);
        *context.applications.overview.lock() = overview;
        copy_zones(changes, &answers, &mut zones_changed).await;
        services.copy(changes, &answers).await;
        write_notes(&changes.leader, &answers).await;
        let is_walled_in = *walled_in.lock() == Some(node.status().term);
        handover.run_if_due(me, &answers, is_walled_in).await;
    }
}

/// Hands the leadership to a voter with a higher priority, or to any fit voter if this controller should not lead.
struct Handover<'a> {
    changes: &'a MembershipChanges,
    steady: Duration,
    reigns: &'a Mutex<Reigns>,
    events: &'a Events,
    began: Instant,
    /// Remembers since when each voter has been fit.
    preference: LeaderPreference,
    /// How many handovers have failed in a row.
    failures: u32,
    /// The preferred voter that is reported as unsteady.
    reported: Option<ControllerId>,
}

impl Handover<'_> {
    /// Forgets what this controller has observed as the leader.
    fn reset(&mut self) {
        self.preference = LeaderPreference::default();
        report_unsteady(self.events, &mut self.reported, None);
    }

    async fn run_if_due(&mut self, me: ControllerId, answers: &Answers, is_walled_in: bool) {
        let context = &self.changes.context;
        let node = self.changes.leader.node();
        // These are the voters that are live, caught up and not drained.
        let voters = &node.read(membership).voters() & &self.changes.leader.present();
        let fit = priorities_of_others(me, &voters, answers, is_walled_in);
        // A controller that has moved, or is behind a closed firewall, still reaches the others and can win an election,
        // but they cannot forward anything to it. They can take over only if they are a majority without it.
        let moved =
            (context.serving.has_moved() || is_walled_in) && tolerance(node, &node.read(membership), &voters) > 0;
        let drained = node.read(|state| state.drained.contains(&me));
        // `None` says that this controller should not lead, so any fit voter may take over at once.
        let own_priority = (!moved && !drained).then_some(context.config.priority);
        let Some(to) = self.choose_successor(own_priority, &fit) else {
            return;
        };
        // If no member can dial another, the leadership would go round.
        if is_walled_in && !accepts_forwarding(node, me, to).await {
            return;
        }
        // No change of the membership may run during the handover. If one is running, the next round tries again.
        let Ok(_turn) = self.changes.turns.take_own() else {
            return;
        };
        self.preference = LeaderPreference::default();
        match node.transfer_leadership(to).await {
            Ok(()) => {
                self.failures = 0;
                tracing::info!(%to, drained, moved, "handed leadership to a preferred voter");
            }
            Err(error) => {
                self.failures = DOUBLINGS_MAX.min(self.failures + 1);
                tracing::warn!(%to, %error, "cannot hand leadership to a preferred voter; retrying");
            }
        }
    }

    /// Returns the voter that should take over now, if there is one. `fit` has the priority of each fit voter. It also
    /// records since when they are fit, and reports a preferred voter that keeps losing the leadership.
    fn choose_successor(
        &mut self,
        own_priority: Option<u32>,
        fit: &BTreeMap<ControllerId, u32>,
    ) -> Option<ControllerId> {
        let configured = self.changes.context.config.priority;
        let preferred = fit.iter().filter(|(_, priority)| **priority > configured);
        let mut short_reigns = preferred.map(|(id, _)| (*id, self.reigns.lock().short_in_a_row(*id)));
        let unsteady = short_reigns.find(|(_, times)| *times >= SHORT_REIGNS_REPORTED);
        report_unsteady(self.events, &mut self.reported, unsteady);
        self.preference
            .successor(own_priority, fit, self.began.elapsed(), |id| {
                let doublings = self.reigns.lock().short_in_a_row(id).saturating_add(self.failures);
                self.steady * (1 << DOUBLINGS_MAX.min(doublings))
            })
    }
}

/// The priority of each other voter that reports itself as fit to lead. If there is none and this leader is walled in,
/// all other `voters` count, with priority 0.
fn priorities_of_others(
    me: ControllerId,
    voters: &BTreeSet<ControllerId>,
    answers: &Answers,
    is_walled_in: bool,
) -> BTreeMap<ControllerId, u32> {
    let others = voters.iter().filter(|id| **id != me);
    let mut fit: BTreeMap<_, _> = others
        .clone()
        .filter_map(|id| Some((*id, answers.get(id)?.as_ref()?.priority?)))
        .collect();
    if is_walled_in && fit.is_empty() {
        // A restarted voter reports itself fit only after it has dialed the leader.
        fit.extend(others.map(|id| (*id, 0)));
    }
    fit
}

/// Whether this controller can connect to the peer and admin ports of `to`, as it must once `to` leads.
async fn accepts_forwarding(node: &Node, me: ControllerId, to: ControllerId) -> bool {
    match node.read(membership).member(to) {
        Some(successor) => dialing::check_as_leader(node, me, successor).await.is_ok(),
        None => false,
    }
}

/// Writes the configured zones into the membership, and so into the list. `changed` remembers when each member's zone
/// last changed, for the rate limit.
async fn copy_zones(changes: &MembershipChanges, answers: &Answers, changed: &mut BTreeMap<ControllerId, Instant>) {
    let node = changes.leader.node();
    if node.read(|state| state.require_level(FeatureLevel::SIX)).is_err() {
        return;
    }
    changed.retain(|_, at| at.elapsed() < ZONE_CHANGED_EVERY);
    for member in node.read(membership).members() {
        let Some(Some(answer)) = answers.get(&member.id) else {
            continue;
        };
        let zone = answer.zone.parse().ok();
        if zone != member.zone && !changed.contains_key(&member.id) {
            let set = async {
                changes
                    .change_in_turn(&changes.turns.take_own()?, Request::SetZone(member.id, zone))
                    .await
            };
            match set.await {
                Ok(()) => {
                    changed.insert(member.id, Instant::now());
                }
                Err(error) => tracing::debug!(controller = %member.id, %error, "cannot change a zone yet"),
            }
        }
    }
}
