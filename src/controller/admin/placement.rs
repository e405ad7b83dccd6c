//! Keeps leadership, sessions, zones and services as operators have configured them. `domain::placement` has the rules.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::membership::MembershipChanges;
use super::membership::services::ServiceCopier;
use crate::cluster::all_sessions::Sessions;
use crate::cluster::certificates::write_notes;
use crate::cluster::dialing;
use crate::cluster::maintenance::{membership, tolerance};
use crate::list_publisher::send_away;
use crate::services::overview::{Answers, Overview};
use crate::services::watch::ServiceWatch;
use crate::transport::peers::count_request;
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::membership_change::Request;
use pilothouse_domain::placement::{LeaderPreference, Reigns};
use pilothouse_ops::events::{Event, Events, Kind, Subject};
use pilothouse_raft::Node;

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Shortest time between two changes of one member's zone. Each is a new list for all routers, which a member that lies
/// must not cause at will.
const ZONE_CHANGED_EVERY: Duration = Duration::from_secs(60);

/// Each failed handover and each short reign pauses writes, so it doubles the wait for the next handover, this many times
/// at most.
const DOUBLINGS_MAX: u32 = 8;
/// One short reign may be a restart.
const SHORT_REIGNS_REPORTED: u32 = 2;

/// Runs until the controller stops. A voter must be fit for the time `steady` before its priority counts.
pub(crate) async fn follow(changes: MembershipChanges, steady: Duration, events: Events) {
    let reigns = Mutex::default();
    let walled_in = Mutex::default();
    tokio::join!(
        count_reigns(&changes, &reigns),
        dialing::watch_leader(changes.leader.node(), |term| *walled_in.lock() = term),
        place(&changes, steady, &reigns, &walled_in, &events)
    );
}

/// Every controller counts, because any of them may lead after the next crash.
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

/// Reports the voter that is `unsteady`, and ends the report on the one before.
fn report(events: &Events, reported: &mut Option<ControllerId>, unsteady: Option<(ControllerId, u32)>) {
    let before = std::mem::replace(reported, unsteady.map(|(controller, _)| controller));
    if let Some(before) = before.filter(|before| Some(*before) != *reported) {
        events.resolve(Kind::LeaderUnsteady, &Subject::Controller(before.to_string()));
    }
    if let Some((controller, times)) = unsteady {
        events.raise(Event::LeaderUnsteady { controller, times });
    }
}

/// Asks all members, and lets them probe the servers that were in doubt at the last look.
async fn poll(sessions: &Sessions) -> Answers {
    let mut request = count_request();
    request.probe = sessions.applications.overview.lock().doubted();
    sessions.ask_all(request).await
}

fn overview_of(sessions: &Sessions, answers: &Answers) -> Overview {
    sessions.serving.node().read(|state| Overview::of(state, answers))
}

/// Without a leader, each voter reports the services: that is when an outage is most likely.
async fn watch_as_follower(watch: &mut ServiceWatch, sessions: &Sessions, events: &Events) {
    let serving = &sessions.serving;
    let node = serving.node();
    let has_services = node.read(|state| !state.services().is_empty());
    let votes = node
        .me()
        .id
        .is_some_and(|me| node.read(membership).voters().contains(&me));
    let is_in_charge = votes && has_services && serving.leader().leader.is_none();
    let mut overview = Overview::default();
    if (is_in_charge || watch.has_conditions()) && !serving.is_removed() {
        overview = overview_of(sessions, &poll(sessions).await);
    }
    watch.look(&overview, is_in_charge, events);
    *sessions.applications.overview.lock() = if is_in_charge { overview } else { Overview::default() };
}

async fn place(
    changes: &MembershipChanges,
    steady: Duration,
    reigns: &Mutex<Reigns>,
    walled_in: &Mutex<Option<u64>>,
    events: &Events,
) {
    let (sessions, node, began) = (&changes.sessions, changes.leader.node(), Instant::now());
    let (mut preference, mut zones_changed) = (LeaderPreference::default(), BTreeMap::new());
    let (mut failures, mut reported, mut services) = (0, None, ServiceCopier::new(events.clone()));
    let mut applications = ServiceWatch::default();
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        if sessions.serving.is_drained() {
            send_away(&sessions.publisher.sessions(), None);
        }
        let Some(me) = node.me().id.filter(|_| node.status().leads()) else {
            preference = LeaderPreference::default();
            report(events, &mut reported, None);
            services.report(None);
            watch_as_follower(&mut applications, sessions, events).await;
            continue;
        };
        let answers = poll(sessions).await;
        let overview = overview_of(sessions, &answers);
        applications.look(&overview, true, events);
        *sessions.applications.overview.lock() = overview;
        copy_zones(changes, &answers, &mut zones_changed).await;
        services.copy(changes, &answers).await;
        write_notes(&changes.leader, &answers).await;
        let voters = &node.read(membership).voters() & &changes.leader.present();
        let mut fit: BTreeMap<_, _> = voters
            .iter()
            .filter(|id| **id != me)
            .filter_map(|id| Some((*id, answers.get(id)?.as_ref()?.priority?)))
            .collect();
        // A controller that has moved, or is behind a closed firewall, still reaches the others and can win an election,
        // but they cannot forward anything to it. They can take over only if they are a majority without it.
        let is_walled_in = *walled_in.lock() == Some(node.status().term);
        if is_walled_in && fit.is_empty() {
            // A restarted voter reports itself fit only after it has dialed the leader.
            fit.extend(voters.iter().filter(|id| **id != me).map(|id| (*id, 0)));
        }
        let moved =
            (sessions.serving.has_moved() || is_walled_in) && tolerance(node, &node.read(membership), &voters) > 0;
        let drained = node.read(|state| state.drained.contains(&me));
        let own = (!moved && !drained).then_some(sessions.config.priority);
        let short = |id| reigns.lock().short_in_a_row(id);
        let mut preferred = fit.iter().filter(|(_, priority)| **priority > sessions.config.priority);
        let unsteady = preferred.find(|(id, _)| short(**id) >= SHORT_REIGNS_REPORTED);
        report(events, &mut reported, unsteady.map(|(id, _)| (*id, short(*id))));
        let wait = |id| steady * (1 << DOUBLINGS_MAX.min(short(id).saturating_add(failures)));
        let Some(to) = preference.successor_by(own, &fit, began.elapsed(), wait) else {
            continue;
        };
        // If no member can dial another, leadership would go round.
        if is_walled_in && !accepts_forwarding(node, me, to).await {
            continue;
        }
        if let Ok(_turn) = changes.turns.take_own() {
            preference = LeaderPreference::default();
            let handed = node.transfer_leadership(to).await;
            failures = if handed.is_ok() {
                0
            } else {
                DOUBLINGS_MAX.min(failures + 1)
            };
            match handed {
                Ok(()) => tracing::info!(%to, drained, moved, "handed leadership to a preferred voter"),
                Err(error) => tracing::warn!(%to, %error, "cannot hand leadership to a preferred voter; retrying"),
            }
        }
    }
}

async fn accepts_forwarding(node: &Node, me: ControllerId, to: ControllerId) -> bool {
    match node.read(membership).member(to) {
        Some(successor) => dialing::check_as_leader(node, me, successor).await.is_ok(),
        None => false,
    }
}

/// Writes the configured zones into the membership, and so into the list.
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
                    .make(&changes.turns.take_own()?, Request::SetZone(member.id, zone))
                    .await
            };
            match set.await {
                Ok(()) => _ = changed.insert(member.id, Instant::now()),
                Err(error) => tracing::debug!(controller = %member.id, %error, "cannot change a zone yet"),
            }
        }
    }
}
