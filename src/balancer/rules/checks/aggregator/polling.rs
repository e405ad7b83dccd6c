//! Applies the poll of the routers to this controller's decisions. `router_poll` counts the ballots.
//!
//! Terms: ballot in `balancer/rules/checks/router_poll.rs`.

use std::collections::{BTreeMap, BTreeSet};

use super::{CheckAggregator, Scope};
use crate::checks::kinds::ServiceKind;
use crate::checks::primary::TERM_STEP_MAX;
use crate::checks::router_poll::{Ballot, Ballots, OwnKnowledge};
use crate::verdicts::Primary;
use pilothouse_domain::ids::RouterId;
use pilothouse_domain::services::ServiceName;

impl CheckAggregator {
    /// Takes the ballot in a router's hello. It is `None` for a router that follows no primary.
    pub fn receive_from_router(&mut self, router: &RouterId, mut ballot: Option<Ballot>, now_ms: u64) {
        let Some(poll) = &mut self.poll else { return };
        for held in ballot.iter_mut().flat_map(Ballot::values_mut) {
            held.term = held.term.min(TERM_STEP_MAX);
        }
        poll.add(router, ballot.as_ref(), now_ms);
    }

    /// Takes the hello of a router that has no list yet. If it arrives during a dispute, it will only repeat this
    /// controller's word, and must not outvote the older routers.
    pub fn receive_from_new_router(&mut self, router: &RouterId, now_ms: u64) {
        if !self.disputed().is_empty() {
            self.receive_from_router(router, None, now_ms);
        }
    }

    /// `None` once the poll is over.
    pub fn ballots(&self) -> Option<&Ballots> {
        self.poll.as_ref().map(|poll| &poll.ballots)
    }

    /// The services on which some router may know better. Routers must not hear that such a service is plain, or that
    /// its primary is confirmed.
    pub fn disputed(&self) -> BTreeSet<ServiceName> {
        let Some(poll) = &self.poll else { return BTreeSet::new() };
        let mut names = BTreeSet::from_iter(poll.ballots.cast.values().flat_map(Ballot::keys));
        names.retain(|name| poll.is_disputed(name, self.own_knowledge(name)));
        names.into_iter().cloned().collect()
    }

    /// The plain services to which most routers give a primary. The leader has to store that in their definitions.
    pub const fn lost_primaries(&self) -> &BTreeSet<ServiceName> {
        &self.lost_primaries
    }

    fn own_knowledge(&self, name: &ServiceName) -> OwnKnowledge<'_> {
        let decision = self.decisions.get(name).filter(|decision| decision.policy.primary);
        match decision {
            Some(decision) => OwnKnowledge::Primary(decision.primary()),
            None if self.kinds.get(name) == Some(&ServiceKind::Primary) => OwnKnowledge::Primary(None),
            None => OwnKnowledge::Plain {
                first_term: self.first_term(name),
            },
        }
    }

    /// Returns the primaries that this controller takes from its routers, and notes the kinds.
    pub(super) fn count_ballots(&mut self, scope: &Scope, now_ms: u64) -> BTreeMap<ServiceName, Primary> {
        self.lost_primaries.clear();
        let mut choices = BTreeMap::new();
        if self.poll.is_none() {
            return choices;
        }
        let members = &scope.voters | &scope.learners;
        let settled = self
            .recent_reports(&members, now_ms)
            .find(|report| report.ballots.is_none());
        if let Some(settled) = settled {
            // That member may have just followed the routers, and the others must not outvote it.
            let disputed = self.disputed();
            let own = self.primaries();
            choices = settled.primaries.clone();
            choices.retain(|name, theirs| disputed.contains(name) && own.get(name) < Some(theirs));
            self.poll = None;
        }
        if let Some(poll) = &mut self.poll {
            poll.update(scope.absent_routers, now_ms);
        }
        // Until it has caught up with the log, a controller may know too few routers, and outdated definitions.
        let Some(poll) = self.poll.as_ref().filter(|_| !scope.may_be_outdated) else {
            return choices;
        };
        let mut lost_primaries = BTreeSet::new();
        for (name, servers) in &scope.services {
            match self.own_knowledge(name) {
                own @ OwnKnowledge::Plain { .. } if poll.has_lost_primary(name, own) => {
                    lost_primaries.insert(name.clone());
                }
                OwnKnowledge::Plain { .. } => {}
                own @ OwnKnowledge::Primary(_) => {
                    let winner = poll
                        .winner(name, own)
                        .filter(|winner| servers.contains(&winner.address));
                    choices.extend(winner.map(|winner| (name.clone(), winner)));
                }
            }
        }
        self.lost_primaries = lost_primaries;
        choices
    }

    /// Ends the poll once the routers have had their say, and the decisions follow their `choices`.
    pub(super) fn review_poll(&mut self, choices: &BTreeMap<ServiceName, Primary>, scope: &Scope) {
        let mut choices = choices.iter();
        let follows = choices.all(|(name, choice)| self.own_knowledge(name).names(&choice.address));
        let Some(poll) = &mut self.poll else { return };
        // The routers leave a server that is lost, and must not return when it recovers.
        for (name, decision) in &self.decisions {
            if decision.working_primary().is_some() {
                poll.strike(name, &decision.lost);
            }
        }
        if poll.is_complete() && follows && self.lost_primaries.is_empty() && !scope.may_be_outdated {
            self.poll = None;
        }
    }
}
