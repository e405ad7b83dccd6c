//! Names the primary of a service. This only routes clients, and fences nothing. The application itself elects and
//! demotes.
//!
//! The first primary is the first listed of the passing servers with the best [`PrimaryPreference`]. Among possible
//! successors, the one that passes for more controllers comes first. A service with backups never chooses a drained
//! server. A primary stays until it leaves the service, or one of these happens:
//!
//! | reason | rule |
//! |---|---|
//! | It has failed for three intervals, and another server has passed for as long. | `has_outlasted_patience` |
//! | It fails, and a standby has just gone from a bad status to passing. | `was_promoted` |
//! | It is drained, and a server in service passes. | `relieves` |
//! | An operator has made it a backup or asked for failback, and a regular server has passed for 30 s. | `relieves` |
//! | All controllers have restarted, and most routers use a later primary that passes. | `inherit`, `router_poll` |
//! | Other controllers have named another primary. | `adopt`, `backed_by_majority` |
//!
//! Each controller applies these rules for itself, and reports its choice with a *term*, a number that rises with each
//! change of the primary. A controller *backs* a server if it names that server and sees it pass. *Intervals* are those
//! of the service's health check.
//!
//! At each decision of `CheckAggregator`, `adopt` runs before `decide`. `table_tests` lists what these rules do in each
//! history.
//!
//! Terms: bad status in `balancer/rules/checks/mod.rs`; heard in `balancer/rules/checks/votes.rs`.

pub(super) mod forecast;
mod relation;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use self::relation::{Relation, RelationEvidence};
use super::votes::{PrimaryPreference, Votes};
use super::{CheckOutcome, Policy, REPORT_LASTS_MS};
use crate::verdicts::Primary;
use pilothouse_domain::services::Address;

/// Intervals by which the checks may see a promotion earlier than the demotion that belongs to it.
const SLACK_INTERVALS: u64 = 2;
/// How long a regular server must pass before it relieves a backup, so that a crash loop does not reset all clients
/// each time.
pub const RETURN_AFTER_MS: u64 = 30_000;
/// Most that one report raises a term, so that a faulty controller cannot use up the numbers.
pub(super) const TERM_STEP_MAX: u64 = 1 << 24;

/// What the choice of a primary depends on, beside the results of the checks.
#[derive(Debug, Clone, Copy)]
pub(super) struct Circumstances<'a> {
    pub(super) has_failback: bool,
    pub(super) is_restored: bool,
    /// A restored cluster's choice stays provisional while it polls its routers.
    pub(super) awaits_routers: bool,
    /// The outcome of that poll, if it differs from this controller's primary.
    pub(super) routers_choice: Option<&'a Primary>,
    /// See `FirstTerms`.
    pub(super) first_term: u64,
}

/// The primary of one service, and what this controller has observed of its possible successors.
#[derive(Debug, Clone, Default)]
pub(super) struct Succession {
    pub(super) primary: Option<Primary>,
    /// See `ServiceView::is_confirmed`.
    pub(super) is_confirmed: bool,
    /// Whether the routers have given this controller a primary since its start.
    has_inherited: bool,
    /// The best rank that the current primary has had. If it has a worse one now, an operator wants its clients to move.
    best_rank: Option<PrimaryPreference>,
    /// Since when some server passes, while there is no primary.
    choosing_since_ms: Option<u64>,
    /// When the current primary was named.
    named_ms: u64,
    /// Since when another controller names another primary with a higher term.
    disputed_since_ms: Option<u64>,
    /// Since when at least half of the heard controllers fail the primary.
    in_doubt_since_ms: Option<u64>,
    /// Since when the primary is sure to fail: a majority fails it, or all heard controllers get a bad status.
    failing_since_ms: Option<u64>,
    /// What is known of each server, the primary included. `decide` first gives every server an entry.
    candidates: BTreeMap<Address, Candidate>,
}

/// What this controller has observed of one server.
#[derive(Debug, Clone, Copy, Default)]
struct Candidate {
    relation: RelationEvidence,
    /// Whether the server has had a bad status since it last passed.
    was_rejected: bool,
    /// How many controllers saw it pass at the last decision.
    passes: usize,
    /// When a further controller last began to see it pass, under the current primary.
    gained_pass_ms: Option<u64>,
    /// Since when it passes for the controllers that are heard, even if they are no majority.
    passing_since_ms: Option<u64>,
    /// Since when it passes for a majority.
    surely_passing_since_ms: Option<u64>,
    /// When it went from a bad status to passing, under the current primary.
    promoted_ms: Option<u64>,
    /// When it last ceased to be the primary.
    left_ms: Option<u64>,
}

impl Succession {
    /// Follows the latest choice that any controller has reported, unless a majority backs this controller's own
    /// choice. `latest` is the reported primary with the highest term.
    pub(super) fn adopt(&mut self, latest: Option<&Primary>, servers: &[(&Address, Votes<'_>)], now_ms: u64) {
        // This ends the dispute, unless the time is put back below.
        let disputed_since_ms = self.disputed_since_ms.take().unwrap_or(now_ms);
        let Some(theirs) = latest.filter(|theirs| Some(*theirs) > self.primary.as_ref()) else {
            return;
        };
        let own_term = self.primary.as_ref().map_or(0, |own| own.term);
        let term = theirs.term.min(own_term.saturating_add(TERM_STEP_MAX));
        let backed = self
            .backed_by_majority(servers, now_ms)
            .filter(|backed| **backed != theirs.address && !is_return(backed, &theirs.address, servers));
        let Some(own) = self.primary.as_mut().filter(|own| Some(&own.address) == backed) else {
            return self.name_primary(&theirs.address, term, now_ms);
        };
        if now_ms < disputed_since_ms + REPORT_LASTS_MS {
            self.disputed_since_ms = Some(disputed_since_ms);
        } else {
            // The other controller has not given way, so this one outbids its term. A controller of version 0.8 does
            // not return to the majority's choice by itself, and its routers follow the highest term.
            own.term = term.saturating_add(1);
        }
    }

    /// Returns the primary that a majority has named. Just after a choice it returns `None`, and only the term counts,
    /// because reports still name choices that were given up.
    fn backed_by_majority<'a>(&self, servers: &[(&'a Address, Votes<'_>)], now_ms: u64) -> Option<&'a Address> {
        let (address, _) = servers.iter().find(|(_, votes)| votes.is_backed())?;
        (now_ms >= self.named_ms + REPORT_LASTS_MS).then_some(*address)
    }

    /// Names a new primary. Earlier observations no longer count, because the results that justify another controller's
    /// choice may still be under way.
    fn name_primary(&mut self, address: &Address, term: u64, now_ms: u64) {
        let former = self.primary.replace(Primary {
            term,
            address: address.clone(),
        });
        if former.as_ref().is_none_or(|former| former.address != *address) {
            self.best_rank = None;
        }
        if let Some(former) = former {
            // The two servers exchange their places, so their relation stays.
            let relation = self.candidates.entry(address.clone()).or_default().relation;
            let former = self.candidates.entry(former.address).or_default();
            former.left_ms = Some(now_ms);
            former.relation = relation;
        }
        self.named_ms = now_ms;
        self.choosing_since_ms = None;
        self.in_doubt_since_ms = None;
        self.failing_since_ms = None;
        for candidate in self.candidates.values_mut() {
            candidate.promoted_ms = None;
            candidate.gained_pass_ms = None;
        }
    }

    fn term(&self) -> u64 {
        self.primary.as_ref().map_or(0, |primary| primary.term)
    }

    /// When a server last ceased to be the primary.
    pub(super) fn left_ms(&self, address: &Address) -> Option<u64> {
        self.candidates.get(address)?.left_ms
    }

    /// The primary among `servers`; `None` if there is none, or it has left the service.
    fn current<'a, 'v>(&self, servers: &'a [(&'a Address, Votes<'v>)]) -> Option<&'a (&'a Address, Votes<'v>)> {
        let named = &self.primary.as_ref()?.address;
        servers.iter().find(|(address, _)| *address == named)
    }

    /// Keeps the primary, or names another. `servers` are in the order of their service.
    pub(super) fn decide(
        &mut self,
        servers: &[(&Address, Votes<'_>)],
        policy: Policy,
        circumstances: Circumstances<'_>,
        now_ms: u64,
    ) {
        self.update_candidates(servers, now_ms);
        if let Some(routers_choice) = circumstances.routers_choice {
            self.inherit(routers_choice, servers, now_ms);
        }
        match self.current(servers) {
            Some(primary) => self.review_primary(primary, servers, policy, circumstances, now_ms),
            None => self.choose_first(servers, policy, circumstances, now_ms),
        }
        let votes = self.current(servers).map(|(_, votes)| votes);
        self.is_confirmed = votes.is_some_and(Votes::is_backed);
        if let Some(votes) = votes.filter(|votes| !votes.rank_may_be_outdated) {
            self.best_rank = Some(self.best_rank.map_or(votes.rank, |best| best.min(votes.rank)));
        }
    }

    /// Names the routers' primary once it passes. If its check is lost, the routers' word is all that there is.
    fn inherit(&mut self, held: &Primary, servers: &[(&Address, Votes<'_>)], now_ms: u64) {
        let Some((address, votes)) = servers.iter().find(|(address, _)| **address == held.address) else {
            return;
        };
        if !votes.is_passing() && votes.heard > 0 {
            return;
        }
        let term = match votes.rank {
            // The drain may be older than the routers' choice. A provisional primary does not give way to it.
            PrimaryPreference::Drained => 0,
            _ => held.term.max(self.term().saturating_add(1)),
        };
        self.has_inherited = true;
        if self
            .primary
            .as_ref()
            .is_none_or(|own| own.term != term || own.address != **address)
        {
            self.name_primary(address, term, now_ms);
        }
    }

    /// Names a primary for a service that has none. A server must not win merely because its result came first.
    fn choose_first(
        &mut self,
        servers: &[(&Address, Votes<'_>)],
        policy: Policy,
        circumstances: Circumstances<'_>,
        now_ms: u64,
    ) {
        let passing = servers
            .iter()
            .enumerate()
            .filter(|(_, (_, votes))| is_eligible(votes, servers));
        let Some((place, (first, votes))) = passing.min_by_key(|(_, (_, votes))| (votes.rank, votes.is_in_doubt()))
        else {
            self.choosing_since_ms = None;
            return;
        };
        let mut pending = servers.iter().enumerate().filter(|(_, (_, other))| !other.has_result());
        let awaits_better = pending.any(|(other_place, (_, other))| (other.rank, other_place) < (votes.rank, place));
        let since_ms = *self.choosing_since_ms.get_or_insert(now_ms);
        if awaits_better && now_ms < since_ms + policy.results_due_ms() {
            return;
        }
        // A controller that starts while it is cut off must give way to the choice of the others.
        let may_be_final = votes.has_majority && !circumstances.awaits_routers;
        if self.primary.is_none() && !may_be_final {
            self.name_primary(first, 0, now_ms);
        } else {
            self.name_successor(first, circumstances, now_ms);
        }
    }

    fn name_successor(&mut self, address: &Address, circumstances: Circumstances<'_>, now_ms: u64) {
        let term = self.term().saturating_add(1).max(circumstances.first_term);
        self.name_primary(address, term, now_ms);
    }

    /// Names a successor if one is due.
    fn review_primary(
        &mut self,
        (address, primary_votes): &(&Address, Votes<'_>),
        servers: &[(&Address, Votes<'_>)],
        policy: Policy,
        circumstances: Circumstances<'_>,
        now_ms: u64,
    ) {
        // A provisional choice has the term 0. It becomes final once a majority sees the server pass.
        let may_be_inherited = circumstances.is_restored || self.has_inherited;
        let has_inherited_drain = may_be_inherited && primary_votes.rank == PrimaryPreference::Drained;
        let is_settled = !circumstances.awaits_routers && !has_inherited_drain;
        if self.term() == 0 && is_settled && primary_votes.has_majority && primary_votes.is_passing() {
            return self.name_successor(address, circumstances, now_ms);
        }
        let best = best_rank(servers);
        let passing = servers
            .iter()
            .filter(|(_, votes)| votes.is_passing() && Some(votes.rank) == best);
        // Learn which of the other servers are standbys, and since when the primary fails.
        for (other, votes) in servers.iter().filter(|(other, _)| other != address) {
            if let Some(candidate) = self.candidates.get_mut(*other) {
                candidate.relation.observe(votes, primary_votes, policy, now_ms);
            }
        }
        self.in_doubt_since_ms = primary_votes
            .is_in_doubt()
            .then(|| self.in_doubt_since_ms.unwrap_or(now_ms));
        self.failing_since_ms = primary_votes
            .is_surely_failing()
            .then(|| self.failing_since_ms.unwrap_or(now_ms));
        // Name a successor, if a rule in this module's table applies to a passing server.
        let eligible = passing
            .filter(|(other, _)| primary_votes.is_rejected_by_all() || !self.was_just_left(other, policy, now_ms));
        let successors = eligible.filter(|(other, votes)| {
            let overrules = other != address && self.backed_by_majority(servers, now_ms) == Some(*other);
            let is_promoted = self.was_promoted(other, votes, primary_votes, policy, now_ms);
            let is_due = is_promoted || self.has_outlasted_patience(other, policy, now_ms);
            let succeeds = is_due && votes.passes() > primary_votes.passes();
            succeeds || overrules || self.relieves(other, votes, primary_votes.rank, circumstances, now_ms)
        });
        if let Some((successor, _)) = successors.min_by_key(|(_, votes)| Reverse(votes.passes())) {
            self.name_successor(successor, circumstances, now_ms);
        }
    }

    /// Whether a server ceased to be the primary a moment ago. It may not return yet, because controllers see a
    /// switchover one after another. A controller with a wrong result and a controller that has not seen the switchover
    /// would otherwise be a majority for it.
    fn was_just_left(&self, address: &Address, policy: Policy, now_ms: u64) -> bool {
        let left_ms = self.left_ms(address);
        left_ms.is_some_and(|left_ms| now_ms < left_ms + policy.patience_ms())
    }

    /// Whether a server takes over from a primary of a worse rank, even though that primary works.
    fn relieves(
        &self,
        address: &Address,
        votes: &Votes<'_>,
        of_primary: PrimaryPreference,
        circumstances: Circumstances<'_>,
        now_ms: u64,
    ) -> bool {
        // With old ranks, this controller would undo the choice of the others again and again.
        if votes.rank_may_be_outdated {
            return false;
        }
        let Some(since_ms) = self.candidates[address].surely_passing_since_ms else {
            return false;
        };
        let was_demoted = self.best_rank.is_some_and(|best| best < of_primary);
        let is_due = match of_primary {
            PrimaryPreference::Regular => false,
            // A regular server that has been away lacks the backup's writes, so by default the clients stay.
            PrimaryPreference::Backup => {
                (was_demoted || circumstances.has_failback) && now_ms >= since_ms + RETURN_AFTER_MS
            }
            PrimaryPreference::Drained => was_demoted || self.term() > 0,
        };
        votes.rank < of_primary && is_due
    }

    /// Whether a server has gone from a bad status to passing in place of the primary. This needs no majority. `votes`
    /// are the results of the server at `address`, and `primary` are those of the current primary.
    fn was_promoted(
        &self,
        address: &Address,
        votes: &Votes<'_>,
        primary: &Votes<'_>,
        policy: Policy,
        now_ms: u64,
    ) -> bool {
        let candidate = &self.candidates[address];
        let Some((promoted_ms, doubted_ms)) = candidate.promoted_ms.zip(self.in_doubt_since_ms) else {
            return false;
        };
        let interval_ms = u64::from(policy.interval_ms);
        let mut slack_ms = SLACK_INTERVALS * interval_ms;
        if !primary.has_majority {
            // Without a majority, no other rule would ever follow this promotion.
            slack_ms += policy.silence_delay_ms();
        }
        // A server that began to pass long before the primary failed was not promoted in its place.
        if promoted_ms + slack_ms < doubted_ms {
            return false;
        }
        let has_backup = primary.is_backup || votes.is_backup;
        match candidate.relation.established {
            Relation::Standby => true,
            // A backup accepts writes beside its regular server, so a controller that is cut off must not choose it.
            Relation::Equal | Relation::Unknown if has_backup => false,
            // The primary may be about to recover from the same fault.
            Relation::Equal => now_ms >= promoted_ms.max(doubted_ms) + policy.patience_ms(),
            Relation::Unknown => true,
        }
    }

    /// Whether the primary has failed for long enough while this server has passed. The time does not run while both
    /// servers fail, or chance would decide which one wins after a common outage.
    fn has_outlasted_patience(&self, address: &Address, policy: Policy, now_ms: u64) -> bool {
        let both = self.failing_since_ms.zip(self.candidates[address].passing_since_ms);
        both.is_some_and(|(failing_ms, passing_ms)| now_ms >= failing_ms.max(passing_ms) + policy.patience_ms())
    }

    /// Updates each server's `Candidate` from the current votes, and forgets the servers that have left the service.
    fn update_candidates(&mut self, servers: &[(&Address, Votes<'_>)], now_ms: u64) {
        let before = std::mem::take(&mut self.candidates);
        for (address, votes) in servers {
            let mut candidate = before.get(*address).copied().unwrap_or_default();
            if votes.passes() > candidate.passes {
                candidate.gained_pass_ms = Some(now_ms);
            }
            // The server may pass only because other reports have expired, so the time of its last new pass counts.
            if votes.is_passing() && candidate.was_rejected {
                candidate.promoted_ms = candidate.gained_pass_ms;
            }
            if votes.is_in_doubt() {
                candidate.was_rejected |= votes.count(CheckOutcome::is_bad_status) > 0;
            } else if votes.is_passing() {
                candidate.was_rejected = false;
            }
            candidate.passes = votes.passes();
            candidate.passing_since_ms = votes.is_passing().then(|| candidate.passing_since_ms.unwrap_or(now_ms));
            candidate.surely_passing_since_ms = votes
                .is_surely_passing()
                .then(|| candidate.surely_passing_since_ms.unwrap_or(now_ms));
            self.candidates.insert((*address).clone(), candidate);
        }
    }
}

/// Whether the server with these `votes` may become the primary.
fn is_eligible(votes: &Votes<'_>, servers: &[(&Address, Votes<'_>)]) -> bool {
    let has_backup = servers.iter().any(|(_, other)| other.is_backup);
    votes.is_passing() && votes.rank.may_be_chosen(has_backup)
}

/// The rank from which a successor is chosen; `None` if no server may be chosen yet. A backup must not win merely
/// because its result came first, so it waits until every server has a result.
fn best_rank(servers: &[(&Address, Votes<'_>)]) -> Option<PrimaryPreference> {
    let passing = servers.iter().filter(|(_, votes)| is_eligible(votes, servers));
    let best = passing.map(|(_, votes)| votes.rank).min()?;
    (best != PrimaryPreference::Backup || servers.iter().all(|(_, votes)| votes.has_result())).then_some(best)
}

/// Whether a change leads from a backup to a regular server that passes. A controller that has restarted has watched that
/// server for less time than the others, which is no reason to dispute their choice.
fn is_return(from: &Address, to: &Address, servers: &[(&Address, Votes<'_>)]) -> bool {
    servers
        .iter()
        .any(|(address, votes)| *address == from && votes.rank == PrimaryPreference::Backup)
        && servers.iter().any(|(address, votes)| {
            *address == to && votes.rank == PrimaryPreference::Regular && votes.is_surely_passing()
        })
}
