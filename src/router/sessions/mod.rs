//! Sessions with controllers: by default a router keeps two, with different controllers, and never stops trying. All
//! sessions do the same work.
//!
//! Each session is a task that repeats these steps: choose a candidate address, connect, run the session until it ends,
//! wait with jitter. The keeper judges the lists that arrive. The session registry prevents two sessions with the same
//! controller.
//!
//! Terms: twin in `controller/list_publisher/twins.rs`; keeper in `router/agent/mod.rs`; outsider in
//! `router/sessions/migration.rs`.

mod acks;
mod connect;
mod connector;
mod decisions;
mod diagnosis;
mod event_reporter;
mod flaw;
mod heartbeat;
mod migration;
mod pauses;
mod reach;
mod registrar;
mod search;
mod session;
mod timing;
mod vetting;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use strum::VariantNames as _;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub use acks::nack;
pub use connect::MESSAGE_BYTES_MAX;
pub use connector::{ConnectError, Connected, Connector, TcpConnector};
pub use event_reporter::EventReporter;
pub(crate) use reach::watch_listed_addresses;
pub use registrar::{Registrar, description};
pub use timing::{HEARTBEATS_MISSED_MAX, SILENCE_MAX, Timing};

use connect::{DialError, OpenSession};
use migration::Requirement;
use pauses::{Pauses, Setback};
use search::find;
use session::{End, run_session};

use super::keeper::KeeperHandle;
use crate::candidates::{KnownControllers, Tier};
use crate::reporting::status::SessionState;
use crate::reporting::telemetry::Telemetry;
use crate::session_registry::SessionRegistry;
use pilothouse_domain::acceptance::HeldList;
use pilothouse_domain::controller_list::Digest;
use pilothouse_domain::ids::{ControllerId, RouterId, Zone};
use pilothouse_domain::negotiation::Incompatible;
use pilothouse_domain::retry;
use pilothouse_domain::text::excerpt;
use pilothouse_ops::KeyedLogThrottle;
use pilothouse_ops::events::{Event, Kind, Subject};
use pilothouse_rpc::errors::{BadHello, NotServing};

/// What all sessions of a router share.
pub struct Context {
    /// The router that opens the sessions.
    pub router: RouterId,
    /// The zone whose controllers the router prefers.
    pub zone: Option<Zone>,
    /// Connects to controllers.
    pub connector: Arc<dyn Connector>,
    /// Timeouts and intervals.
    pub timing: Timing,
    /// Source of randomness, uniform over all of `u32`.
    pub random: Arc<dyn Fn() -> u32 + Send + Sync>,
    /// Accepts or rejects the lists that controllers offer.
    pub keeper: KeeperHandle,
    /// Every known controller address.
    pub known: watch::Receiver<Arc<KnownControllers>>,
    /// The list in use.
    pub lists: watch::Receiver<Option<HeldList>>,
    /// Tracks which controllers the sessions use.
    pub registry: Arc<SessionRegistry>,
    /// Holds the registration that the sessions send.
    pub registrar: Registrar,
    /// Events, metrics and status.
    pub telemetry: Telemetry,
    /// Sends the router's events to the cluster.
    pub event_reporter: Arc<EventReporter>,
    /// Limits the warnings that each retry would repeat.
    pub log_throttle: KeyedLogThrottle,
    /// Cancelled when the router stops.
    pub stop: CancellationToken,
}

impl Context {
    /// Every known controller address. The value holds no lock, so the caller may take others.
    fn known(&self) -> Arc<KnownControllers> {
        self.known.borrow().clone()
    }

    fn held_digest(&self) -> Option<Digest> {
        self.lists.borrow().as_ref().map(|held| held.digest)
    }

    /// Whether the router has sessions, but none with a controller of the held list.
    fn has_only_outsiders(&self) -> bool {
        let sessions = self.telemetry.status().borrow().sessions.clone();
        let known = self.known();
        sessions.iter().any(|session| session.state != SessionState::Connecting)
            && !self.registry.reached().any(|id| known.is_member(known.cluster, id))
    }

    /// The controllers of the held list that are in this router's zone.
    fn near(&self) -> BTreeSet<ControllerId> {
        let known = self.known();
        let listed = known.list.iter().flat_map(|list| list.controllers());
        listed
            .filter(|listed| self.zone.is_some() && listed.zone == self.zone)
            .map(|listed| listed.id)
            .collect()
    }
}

/// Keeps one session, until the router stops. The agent runs this once for each configured session.
pub async fn slot(context: Arc<Context>) {
    let stop = context.stop.clone();
    tokio::select! {
        () = stop.cancelled() => {}
        never = keep_a_session(context) => match never {},
    }
}

/// Asks another controller for its list from time to time. A router with a single session needs that, because its
/// controller could withhold newer lists. A router whose sessions are all with outsiders needs it sooner: they search
/// only among the members of the held list, which may be outdated or missing.
pub async fn second_opinions(context: Arc<Context>, single_session: bool) {
    // The task wakes this many times in each `Timing::second_opinion`, and looks whether it has to ask.
    const LOOKS_PER_INTERVAL: u32 = 20;
    let stop = context.stop.clone();
    let forever = async {
        // Routers that start together do not ask together.
        let first = (context.random)() % LOOKS_PER_INTERVAL;
        let mut looks_with_outsiders = 0_u32;
        for look in (1..=LOOKS_PER_INTERVAL).cycle().skip(first as usize) {
            let pause = context.timing.second_opinion / LOOKS_PER_INTERVAL;
            tokio::time::sleep(pause / 2 + retry::spread(pause, (context.random)())).await;
            looks_with_outsiders = if context.has_only_outsiders() {
                looks_with_outsiders.saturating_add(1)
            } else {
                0
            };
            let is_interval_over = look == LOOKS_PER_INTERVAL;
            // With only outsiders, the pauses double until they reach the usual interval.
            let is_due = looks_with_outsiders.is_power_of_two()
                || (is_interval_over && (single_session || looks_with_outsiders > 0));
            // The cluster warns of a router that reaches no other controller, so that report must be recent.
            let must_retry = single_session && reach::reaches_no_other(&context);
            if (is_due || must_retry)
                && let Ok(live) = find(&context, Requirement::List).await
            {
                // A controller sends its newest list right after the welcome, so a short session is enough to pass that
                // list to the keeper. This session has no earlier moves to count.
                let _ = tokio::time::timeout(context.timing.welcome, run_session(&context, live, &mut 0)).await;
            }
        }
    };
    let _ = stop.run_until_cancelled(forever).await;
}

/// Resolves the condition that two routers use this id, once a session has lasted long enough to be stable. It never
/// returns, so that it can run beside the session without ending it.
async fn end_twins_when_stable(context: &Context) -> std::convert::Infallible {
    tokio::time::sleep(context.timing.stable).await;
    let subject = Subject::Router(context.router.to_string());
    context.telemetry.events.resolve(Kind::RouterTwice, &subject);
    std::future::pending().await
}

/// Searches for a session, runs it until it ends, pauses, and begins again.
async fn keep_a_session(context: Arc<Context>) -> std::convert::Infallible {
    let mut known = context.known.clone();
    let mut pauses = Pauses::new(context.timing);
    // The moves to another controller in a row.
    let mut searches = 0_u32;
    // The session that the previous one has opened before it ended.
    let mut moved = None;
    let mut replaced = context.telemetry.certificate_replaced.subscribe();
    // After a start, the clients of a forwarder may wait for a controller to name the primary. They can cut the pause
    // after a failed search short.
    let client_dials = &context.telemetry.verdicts.dials;
    loop {
        replaced.mark_unchanged();
        let searched_at = Instant::now();
        // Waiting clients learn of a failure when the last of these guards, across all sessions, is dropped.
        let session_attempt = client_dials.begin_attempt();
        let live = match moved.take() {
            Some(live) => Ok(live),
            None => find(&context, Requirement::Any).await,
        };
        let setback = match live {
            Err(requested) => {
                log_no_controller(&context, pauses.setbacks());
                Setback::NoController { requested }
            }
            Ok(live) => {
                let began = Instant::now();
                let end = tokio::select! {
                    end = run_session(&context, live, &mut searches) => end,
                    never = end_twins_when_stable(&context) => match never {},
                };
                pauses.session_lasted(began.elapsed());
                match end {
                    End::Moved(live) => {
                        // Consecutive moves delay the next search, until a session turns out to be good.
                        searches = searches.saturating_add(1);
                        moved = Some(*live);
                        continue;
                    }
                    End::Superseded => {
                        let router = context.router.to_string();
                        context.telemetry.events.raise(Event::RouterTwice { router });
                        Setback::Superseded
                    }
                    End::Over { retry_after } => Setback::SessionOver { retry_after },
                }
            }
        };
        drop(session_attempt);
        let pause = pauses.after(setback, (context.random)());
        let has_failed = pause.before_waiting_client.is_some();
        let earliest = Instant::now() + pause.before_waiting_client.unwrap_or_default();
        known.mark_unchanged();
        tokio::select! {
            () = tokio::time::sleep(pause.length) => {}
            () = candidates_changed(&mut known, pause.before_new_candidates) => {}
            // The controllers may accept the router's new certificate.
            Ok(()) = replaced.changed(), if has_failed => {}
            () = client_dials.until_due(searched_at, earliest), if has_failed => pauses.cut_short_by_client(),
        }
    }
}

/// Returns when the candidates have changed, but not before `shortest_pause` has passed.
async fn candidates_changed(known: &mut watch::Receiver<Arc<KnownControllers>>, shortest_pause: Duration) {
    tokio::time::sleep(shortest_pause).await;
    if known.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Logs a new session. It also raises an event if the router has had to fall back to an address outside its held list,
/// and has no session with a member.
fn log_opened(context: &Context, live: &OpenSession) {
    let endpoint = live.reservation.endpoint();
    let tier = live.reservation.tier();
    let controller = live.peer.id.map(tracing::field::display);
    tracing::info!(controller, %endpoint, known_from = %tier, "opened a session");
    let known = context.known();
    let on_a_member = context.registry.reached().any(|id| known.is_member(known.cluster, id));
    if known.list.is_some() && tier != Tier::Held && !on_a_member {
        let message = format!("no controller of the held list responds; connected to {endpoint}");
        context.telemetry.events.raise(match tier {
            Tier::Seeds => Event::RunningOnSeeds { first: false, message },
            _ => Event::FellBack {
                to: tier.as_str(),
                message,
            },
        });
    }
}

/// Records a failed attempt in the status, and logs it. A refused hello is counted in the metrics too.
fn log_failure(context: &Context, endpoint: &pilothouse_domain::endpoint::Endpoint, error: &DialError) {
    context
        .telemetry
        .update(|status| status.failed(endpoint, excerpt(&error.to_string(), TEXT_CHARS_MAX)));
    match error {
        DialError::Refused(refused) => {
            context.telemetry.metrics.hello_refused(known_reason(&refused.reason));
            let is_unready = [NotServing::NotReady, NotServing::NotMember]
                .iter()
                .any(|reason| <&str>::from(reason) == refused.reason);
            if is_unready && context.telemetry.is_starting() {
                // If all controllers fail, `log_no_controller` gives the reason of each.
                tracing::debug!(%endpoint, "cannot open a session: {error}");
                return;
            }
            let Some(count) = context.log_throttle.allow(known_reason(&refused.reason)) else {
                return;
            };
            let reason = excerpt(&refused.reason, TEXT_CHARS_MAX);
            let hint = excerpt(&refused.hint, TEXT_CHARS_MAX);
            let message = excerpt(&refused.message, TEXT_CHARS_MAX);
            tracing::warn!(%endpoint, %reason, %hint, count, "a controller refused this router: {message}");
        }
        DialError::Retired(_) | DialError::Invalid(_) | DialError::Foreign(_) => {
            if let Some(count) = context.log_throttle.allow("controller_rejected") {
                tracing::warn!(%endpoint, count, "rejected a controller: {error}");
            }
        }
        DialError::Unreachable(_)
        | DialError::Silent(_)
        | DialError::Ended(_)
        | DialError::Barred(_)
        | DialError::Mute
        | DialError::Aborted(_)
        | DialError::SentAway(_)
        | DialError::Displaced => {
            tracing::debug!(%endpoint, "cannot open a session: {error}");
        }
    }
}

/// Logs that no controller responds, with the latest error of each address. At most once a minute for all sessions.
fn log_no_controller(context: &Context, attempt: u32) {
    let alone = context.registry.reached().next().is_none();
    let status = context.telemetry.status().borrow().clone();
    // Another session may be making its first attempt, at the only address that works.
    let all_failed = !status.failures.is_empty()
        && status
            .sessions
            .iter()
            .all(|session| status.failures.contains_key(&session.endpoint.to_string()));
    if !alone || !all_failed {
        return;
    }
    let is_starting = context.telemetry.is_starting();
    // With a key of its own, the information does not delay the first warning.
    let key = if is_starting { "starting" } else { "no_controller" };
    let Some(count) = context.log_throttle.allow(key) else {
        return;
    };
    let keeps = if status.held.is_some() {
        "the held list stays in use"
    } else {
        "no list is held yet"
    };
    let why: Vec<_> = status.failures.iter().map(|(at, why)| format!("{at}: {why}")).collect();
    let why = why.join("; ");
    if is_starting {
        tracing::info!("no controller responds yet; {keeps}; retrying: {why}");
    } else {
        tracing::warn!(attempt, count, "no controller responds; {keeps}; retrying: {why}");
    }
}

/// Maps a controller's reason to a fixed set, so that a controller cannot create any number of metric labels.
fn known_reason(reason: &str) -> &'static str {
    let known = Incompatible::VARIANTS
        .iter()
        .chain(NotServing::VARIANTS)
        .chain(BadHello::VARIANTS);
    known.copied().find(|known| *known == reason).unwrap_or("other")
}

/// Most characters of a controller's text in a log line or an error.
pub(super) const TEXT_CHARS_MAX: usize = 256;
