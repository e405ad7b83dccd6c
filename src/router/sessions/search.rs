//! Searches for a session, in rounds over all candidates. A candidate's *tier* says how the router knows it, such as
//! from the held list or as a configured seed.
//!
//! A round connects to a few candidates at a time, so that unreachable controllers do not delay it for long, and to a
//! seed early on. A member of the held list is preferred to an outsider. A welcome alone ends no round: `vetting` first
//! looks at what the controller offers. A controller is *flawed* if it offers no list that the router accepts.
//!
//! Terms: candidate in `router/sessions/connect.rs`; outsider in `router/sessions/migration.rs`.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use super::connect::{DialError, OpenSession};
use super::decisions::{log_choice, session_span};
use super::migration::{PeerStatus, Requirement};
use super::vetting::open_vetted;
use super::{Context, log_failure, log_opened};
use crate::candidates::{Candidate, Circumstances, Tier};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::retry;

/// Delay before the next candidate is tried, unless an attempt fails earlier. Longer than a busy controller needs to
/// respond, so that a fleet that reconnects at once does not connect to every controller.
const NEXT_AFTER: Duration = Duration::from_millis(500);
/// Most candidates that one search connects to at the same time.
const AT_ONCE: usize = 3;
/// Number of candidates that are tried before the first seed. It is reached within about a second, however long the
/// lists are.
const SEED_PLACE_MAX: usize = 2;
/// Largest random delay before leaving a draining controller, so that its routers do not all move at once.
const DRAIN_SPREAD: Duration = Duration::from_millis(250);

/// The session that a search is to replace. The default stands for no session.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct CurrentSession {
    pub(super) controller: Option<ControllerId>,
    /// The controller to which that controller has asked the router to move.
    pub(super) suggested: Option<ControllerId>,
}

/// Searches for a better session, with growing delays. `earlier_searches` says how long the first delay is. It never
/// gives up, unless the current session is `closed`: then it makes no further round.
pub(super) async fn find_better(
    context: Arc<Context>,
    wanted: watch::Receiver<Requirement>,
    current: CurrentSession,
    earlier_searches: u32,
    closed: CancellationToken,
) -> Option<OpenSession> {
    // Here, `Any` means that the current controller has asked the router to leave, so the first round begins almost at
    // once.
    if *wanted.borrow() == Requirement::Any {
        tokio::time::sleep(DRAIN_SPREAD.mul_f64(f64::from((context.random)()) / f64::from(u32::MAX))).await;
        if let Ok(live) = find_from(&context, Requirement::Any, current).await {
            return Some(live);
        }
    }
    for attempt in earlier_searches.. {
        tokio::select! {
            () = closed.cancelled() => return None,
            // Also before the first round, so that the sessions do not keep moving between equally bad controllers.
            () = tokio::time::sleep(retry::delay(context.timing.improve, attempt, (context.random)())) => {}
        }
        let wanted = *wanted.borrow();
        let current = CurrentSession {
            suggested: None,
            ..current
        };
        if let Ok(live) = find_from(&context, wanted, current).await {
            return Some(live);
        }
    }
    None
}

/// Runs one round, and returns the best acceptable session. Otherwise the error is the pause that the failures call
/// for, which is zero unless controllers have asked for a pause or have barred the router.
pub(super) async fn find(context: &Arc<Context>, wanted: Requirement) -> Result<OpenSession, Duration> {
    find_from(context, wanted, CurrentSession::default()).await
}

/// The addresses that a round tries, in their order.
fn candidates_for(context: &Context, wanted: Requirement, current: CurrentSession) -> Vec<Candidate> {
    let mut now = Circumstances {
        near: context.near(),
        suggested: current.suggested,
        ..context.registry.circumstances()
    };
    // The current controller is `doubted` if it lacks a usable list or a leader. A recovered controller keeps its id,
    // so another address of that id may lead to a better process. The round therefore tries those addresses too, except
    // the ones at which the router has recently found that id.
    let doubted = current
        .controller
        .filter(|_| matches!(wanted, Requirement::UsableList { .. } | Requirement::Leader { .. }));
    if let Some(doubted) = doubted {
        now.busy.remove(&doubted);
        let tried = now.aliases.iter().filter(|(_, id)| **id == doubted);
        now.busy_endpoints.extend(tried.map(|(endpoint, _)| endpoint.clone()));
    }
    let known = context.known();
    let mut candidates = known.candidates(&now, || (context.random)());
    // Such an address comes last, because it ends the round if it leads to the same process.
    candidates.sort_by_key(|candidate| doubted.is_some() && candidate.controller == doubted);
    // The registry would refuse to reserve an address under the id that the current session occupies.
    for candidate in &mut candidates {
        candidate.controller.take_if(|id| Some(*id) == doubted);
    }
    candidates.retain(|candidate| match wanted {
        Requirement::Member => candidate.tier == Tier::Held,
        Requirement::Near => {
            candidate.tier == Tier::Held && candidate.controller.is_some_and(|id| now.near.contains(&id))
        }
        Requirement::Any | Requirement::List | Requirement::Leader { .. } | Requirement::UsableList { .. } => true,
    });
    bring_seed_forward(&mut candidates, &known.seeds);
    candidates
}

/// Like [`find`], for a router that has a session to replace.
async fn find_from(
    context: &Arc<Context>,
    wanted: Requirement,
    current: CurrentSession,
) -> Result<OpenSession, Duration> {
    let mut round = Round::new(context, candidates_for(context, wanted, current));
    // Until this time, the first candidates may still respond. After it, the round settles for the best session so far,
    // even one with an outsider.
    let patience = Instant::now() + context.timing.dial + context.timing.welcome;
    let mut best: Option<OpenSession> = None;
    let mut errors = Vec::new();
    loop {
        let outcome = tokio::select! {
            biased;
            outcome = round.outcome() => outcome,
            () = sleep_until(patience), if best.is_some() => None,
        };
        match outcome {
            None => break,
            // The attempt has reached the current controller, which serves one session of a router, and so has ended
            // the current session. The round therefore ends, and takes this session if it has found no other.
            Some(Ok(live)) if current.controller.is_some() && live.peer.id == current.controller => {
                best.get_or_insert(live);
                break;
            }
            Some(Ok(live)) => {
                let accepted = wanted.accepts(PeerStatus::of(&live, &context.known()));
                let better = best
                    .as_ref()
                    .is_none_or(|best| rank(context, &live) < rank(context, best));
                let rejected = if accepted && better {
                    best.replace(live)
                } else {
                    Some(live)
                };
                if let Some(rejected) = rejected {
                    rejected.close(context.timing.close).await;
                }
            }
            Some(Err(error)) => errors.push(error),
        }
        if best
            .as_ref()
            .is_some_and(|best| !round.may_find_better(rank(context, best), wanted))
        {
            break;
        }
    }
    // This cancels the attempts that still run, and releases their reservations.
    drop(round);
    let Some(live) = best else {
        return Err(pause_after(&errors, context.timing.retry_after_max, (context.random)()));
    };
    log_choice(context, &live, current.suggested, errors.len());
    log_opened(context, &live);
    Ok(live)
}

/// The shortest pause after a round in which every attempt has failed.
fn pause_after(errors: &[DialError], longest: Duration, random: u32) -> Duration {
    let lasting = errors.iter().filter(|error| error.is_lasting()).count();
    // Each attempt of a banned router costs a whole handshake. A dead seed or controller must not keep it hurrying.
    if lasting > 0 && 2 * lasting >= errors.len() {
        return longest - retry::spread(longest / 4, random);
    }
    // The controller that asks for the shortest delay may be ready first.
    let asked = errors.iter().map(DialError::retry_after).min();
    asked.unwrap_or_default().min(longest)
}

/// Orders the sessions of a round by these fields in turn; the lowest is best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SessionRank {
    flawed: bool,
    outsider: bool,
    tier: Tier,
}

fn rank(context: &Context, live: &OpenSession) -> SessionRank {
    let peer = PeerStatus::of(live, &context.known());
    SessionRank {
        flawed: peer.flawed,
        outsider: !peer.member,
        tier: live.reservation.tier(),
    }
}

/// Moves the first seed among the candidates forward, behind [`SEED_PLACE_MAX`] others.
fn bring_seed_forward(candidates: &mut [Candidate], seeds: &[Endpoint]) {
    let first = candidates
        .iter()
        .position(|candidate| seeds.contains(&candidate.endpoint));
    if let Some(place) = first.filter(|place| *place > SEED_PLACE_MAX) {
        candidates[SEED_PLACE_MAX..=place].rotate_right(1);
    }
}

type PendingSession = BoxFuture<'static, (Candidate, Result<OpenSession, DialError>)>;

/// One round over the candidates.
struct Round<'c> {
    context: &'c Arc<Context>,
    waiting: Vec<Candidate>,
    running: FuturesUnordered<PendingSession>,
    /// Tiers of the candidates that are being connected to.
    tiers: Vec<Tier>,
    /// Earliest time for the next attempt.
    next: Instant,
}

impl<'c> Round<'c> {
    fn new(context: &'c Arc<Context>, waiting: Vec<Candidate>) -> Self {
        Self {
            context,
            waiting,
            running: FuturesUnordered::new(),
            tiers: Vec::new(),
            next: Instant::now(),
        }
    }

    /// The result of the next attempt; `None` once no candidate is left. Cancel safe.
    async fn outcome(&mut self) -> Option<Result<OpenSession, DialError>> {
        loop {
            let may_dial = self.running.len() < AT_ONCE && !self.waiting.is_empty();
            tokio::select! {
                biased;
                Some((candidate, outcome)) = self.running.next() => {
                    self.next = Instant::now();
                    if let Some(place) = self.tiers.iter().position(|tier| *tier == candidate.tier) {
                        self.tiers.swap_remove(place);
                    }
                    if let Err(error) = &outcome
                        && !matches!(error, DialError::Displaced)
                    {
                        self.context.registry.mark_unreachable(&candidate.endpoint);
                        log_failure(self.context, &candidate.endpoint, error);
                    }
                    return Some(outcome);
                }
                () = sleep_until(self.next), if may_dial => self.dial_next(),
                else => return None,
            }
        }
    }

    /// Connects to the first candidate whose controller no session uses or tries.
    fn dial_next(&mut self) {
        self.next = Instant::now() + NEXT_AFTER;
        let claimed = self
            .waiting
            .iter()
            .enumerate()
            .find_map(|(place, candidate)| Some((place, self.context.registry.reserve(candidate)?)));
        match claimed {
            Some((place, reservation)) => {
                let candidate = self.waiting.remove(place);
                let context = Arc::clone(self.context);
                self.tiers.push(candidate.tier);
                self.running.push(Box::pin(async move {
                    let span = session_span(&candidate.endpoint);
                    (candidate, open_vetted(&context, reservation).instrument(span).await)
                }));
            }
            // Other sessions use all remaining candidates.
            None if self.running.is_empty() => self.waiting.clear(),
            // The remaining candidates belong to controllers that are being connected to. Wait for the results.
            None => {}
        }
    }

    /// Whether a remaining candidate may lead to a session with a better rank than this.
    fn may_find_better(&self, rank: SessionRank, wanted: Requirement) -> bool {
        // A router that needs a session takes a flawed one at once, and goes on searching beside it.
        if rank.flawed && wanted != Requirement::Any {
            return true;
        }
        let waiting = self.waiting.iter().map(|candidate| candidate.tier);
        rank.outsider && self.tiers.iter().copied().chain(waiting).any(|left| left < rank.tier)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_is_among_the_first_candidates() {
        let candidate = |number: u8, tier| Candidate {
            endpoint: format!("http://10.0.0.{number}:7002").parse().unwrap(),
            controller: None,
            tier,
        };
        let mut candidates: Vec<_> = (1..9).map(|number| candidate(number, Tier::Held)).collect();
        candidates.extend([candidate(9, Tier::Seeds), candidate(10, Tier::Seeds)]);
        let seeds = [candidates[8].endpoint.clone(), candidates[9].endpoint.clone()];
        let mut expected = candidates.clone();
        let seed = expected.remove(8);
        expected.insert(SEED_PLACE_MAX, seed);
        bring_seed_forward(&mut candidates, &seeds);
        assert_eq!(candidates, expected);
        bring_seed_forward(&mut candidates, &seeds);
        assert_eq!(candidates, expected, "it is there already");
    }

    #[test]
    fn only_a_router_that_half_of_the_addresses_bar_waits_for_a_minute() {
        let minute = Duration::from_secs(60);
        let barred = || DialError::Barred("banned".into());
        let dead = || DialError::Unreachable("connection refused".into());
        assert_eq!(pause_after(&[barred(), barred(), dead()], minute, 0), minute);
        assert_eq!(pause_after(&[barred(), dead()], minute, u32::MAX), minute * 3 / 4);
        assert_eq!(pause_after(&[barred(), dead(), dead()], minute, 0), Duration::ZERO);
        assert_eq!(pause_after(&[], minute, 0), Duration::ZERO);
    }
}
