//! The routers of [lasting tokens](crate::token::LastingRule): how many exist, and which the leader forgets.

use std::collections::BTreeSet;

use super::{ClusterState, RouterRecord};
use crate::identity::ids::RouterId;
use crate::replicated::command::CommandRefusal;
use crate::replicated::feature::FeatureLevel;
use crate::replicated::token::{Lasting, LastingRule, Redemption, TOKENS_MAX, Token, TokenRecord};

/// Most routers that a lasting token spares by name. Half as many can be waiting for their registration.
const SPARED_MAX: usize = 2 * TOKENS_MAX;

/// A copy of the tokens that have their routers forgotten.
#[derive(Debug, Clone, Default)]
pub struct ForgetRules(Vec<TokenRecord>);

impl ForgetRules {
    /// The silence in milliseconds after which this router is forgotten; `None` if no token asks for that. Among
    /// several tokens, the most patient one decides.
    pub fn forget_after_ms(&self, record: &RouterRecord<'_>) -> Option<u64> {
        let owners = self
            .0
            .iter()
            .filter(|token| token.owns(record.router, record.history.registered_ms));
        owners.filter_map(TokenRecord::forget_after_ms).max()
    }

    /// The routers that have used these tokens, each with the silence after which it is forgotten.
    pub fn users(&self) -> impl Iterator<Item = (&RouterId, u64)> {
        self.0
            .iter()
            .flat_map(|token| token.users().zip(token.forget_after_ms().into_iter().cycle()))
    }
}

impl ClusterState {
    pub fn forget_rules(&self) -> ForgetRules {
        let forgetting = self.tokens.values().filter(|token| token.forget_after_ms().is_some());
        ForgetRules(forgetting.cloned().collect())
    }

    /// How many uses of a token are taken. For a lasting token, that is the number of its routers that exist.
    pub fn used(&self, token: &TokenRecord) -> usize {
        if token.lasting.is_none() {
            return token.users().count();
        }
        let prefix = token.subject.as_str();
        let later = self.routers.after(prefix);
        let with_prefix = later.take_while(|record| record.router.starts_with(prefix));
        let registered = self.routers.get(prefix).into_iter().chain(with_prefix);
        let owned = registered.filter(|record| token.owns(record.router, record.history.registered_ms));
        let unregistered = token.users().filter(|router| !self.routers.contains(router));
        owned.count() + unregistered.count()
    }

    /// What to store for a new lasting token with this prefix.
    pub(super) fn begin_lasting(&self, prefix: &RouterId, rule: LastingRule) -> Lasting {
        let mut spared = BTreeSet::new();
        for token in self.tokens.values() {
            // A token that is stored again after a recovery is older than the routers that have enrolled since.
            let spares_all = self.level >= Some(FeatureLevel::ELEVEN) && token.lasting.is_none();
            for router in token.users().filter(|router| token.key_of(router).is_some()) {
                let registered_ms = self.routers.get(router).map(|record| record.history.registered_ms);
                let would_be_owned = registered_ms.is_none_or(|at_ms| spares_all && at_ms > rule.created_ms);
                if would_be_owned && router.as_str().starts_with(prefix.as_str()) {
                    spared.insert(router.clone());
                }
            }
        }
        let created_ms = rule.created_ms.min(self.time_ms);
        let rule = LastingRule { created_ms, ..rule };
        Lasting { rule, spared }
    }

    /// Checks that no lasting token would have the router of this new token forgotten, which only level 11 prevents. The
    /// leader asks this before it proposes the token.
    pub fn judge_overlap(&self, new: &Token) -> Result<(), CommandRefusal> {
        let is_for_a_new_router = new.uses.is_none() && !self.routers.contains(&new.subject);
        let mut forgetting = self.tokens.values().filter(|token| token.forget_after_ms().is_some());
        if is_for_a_new_router && forgetting.any(|token| token.owns(new.subject.as_str(), u64::MAX)) {
            return self.require_level(FeatureLevel::ELEVEN);
        }
        Ok(())
    }

    /// Tells the lasting tokens whether a router that has just enrolled is theirs. It is if it has used any of them,
    /// because a launch template may be changing from one to another.
    pub(super) fn note_origin(&mut self, redemption: &Redemption) {
        if self.level < Some(FeatureLevel::ELEVEN) {
            return;
        }
        let router = &redemption.subject;
        let is_of_a_group = self.tokens[&redemption.id].lasting.is_some();
        let mut is_full = false;
        for token in self.tokens.values_mut().filter(|token| !token.is_revoked()) {
            let Some(lasting) = &mut token.lasting else { continue };
            if is_of_a_group {
                lasting.spared.remove(router);
            } else if router.as_str().starts_with(token.subject.as_str()) {
                lasting.spared.insert(router.clone());
                is_full |= lasting.spared.len() > SPARED_MAX;
            }
        }
        if is_full {
            self.shrink_spared();
        }
    }

    /// Leaves only the spared routers that have yet to register. The others are spared by their times from now on.
    fn shrink_spared(&mut self) {
        self.backdate_spared_routers();
        let users = self.tokens.values().flat_map(TokenRecord::users);
        let waiting = BTreeSet::from_iter(users.filter(|router| !self.routers.contains(router)).cloned());
        for lasting in self.tokens.values_mut().filter_map(|token| token.lasting.as_mut()) {
            lasting.spared.retain(|router| waiting.contains(router));
        }
    }

    /// Prepares the loss of all tokens. A token that is stored again knows only when it was created, so the routers that
    /// it has spared count as registered at that time.
    pub(crate) fn backdate_spared_routers(&mut self) {
        for lasting in self.tokens.values().filter_map(|token| token.lasting.as_ref()) {
            for router in &lasting.spared {
                let Some(record) = self.routers.get(router) else {
                    continue;
                };
                let registration = record.registration();
                let notes = record.notes;
                let mut history = record.history;
                history.registered_ms = history.registered_ms.min(lasting.rule.created_ms);
                self.routers.insert_with(&registration, &history, &notes);
            }
        }
    }

    /// Returns the use of a router that no longer exists to the lasting tokens.
    pub(super) fn return_use(&mut self, router: &RouterId) {
        for token in self.tokens.values_mut().filter(|token| token.lasting.is_some()) {
            if let Some(shared) = &mut token.shared {
                shared.users.remove(router);
            }
        }
    }
}

#[cfg(test)]
mod tests;
