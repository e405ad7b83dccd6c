//! The routers of [lasting tokens](crate::token::LastingRule): how many exist, and which the leader forgets.

use std::collections::BTreeSet;

use super::{ClusterState, RouterRecord};
use crate::identity::ids::RouterId;
use crate::replicated::token::{Lasting, LastingRule, TokenRecord};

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
            for router in token.users() {
                let is_waiting = token.key_of(router).is_some() && !self.routers.contains(router);
                if is_waiting && router.as_str().starts_with(prefix.as_str()) {
                    spared.insert(router.clone());
                }
            }
        }
        let created_ms = rule.created_ms.min(self.time_ms);
        let rule = LastingRule { created_ms, ..rule };
        Lasting { rule, spared }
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
