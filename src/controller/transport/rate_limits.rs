//! Limits how often routers and clients without a certificate may call this controller. The limits are not replicated:
//! a client that calls several controllers is limited by each.
//!
//! Each method that decides on an attempt also counts the attempt if it allows it, so it is called once for each
//! attempt. That includes the methods that return a `bool`.

use std::time::Instant;

use parking_lot::Mutex;

use pilothouse_domain::ids::{RouterId, TokenId};
use pilothouse_domain::rate_limit::{Bucket, KeyedLimiter, Rate, RateLimited};
use pilothouse_domain::timing::millis;

/// Registrations per router: 20 at once, which is more than all its sessions need, then 2 per second.
pub const REGISTRATIONS_PER_ROUTER: Rate = Rate {
    burst: 20,
    every_ms: 500,
};
/// Sessions per router on one controller: 16 at once, for a router that keeps restarting, then one every 2 s.
pub const SESSIONS_PER_ROUTER: Rate = Rate {
    burst: 16,
    every_ms: 2_000,
};
/// Certificate renewals per router: 5 at once, for a router that keeps restarting, then 1 per minute.
pub const RENEWALS_PER_ROUTER: Rate = Rate {
    burst: 5,
    every_ms: 60_000,
};
/// Most routers whose rates are tracked: twice as many as can have sessions here.
pub const PACED_ROUTERS_MAX: usize = 32_000;
/// Wrong secrets per token: 5 at once, then 5 per minute.
pub const FAILED_ENROLMENTS_PER_TOKEN: Rate = Rate {
    burst: 5,
    every_ms: 12_000,
};
/// Failed enrolments with unknown tokens on one controller: more than an operator causes, and few enough to report.
pub const FAILED_ENROLMENTS: Rate = Rate {
    burst: 200,
    every_ms: 100,
};
/// Most tokens whose failed attempts are tracked.
pub const PACED_TOKENS_MAX: usize = 10_000;

#[derive(Debug)]
pub(crate) struct RateLimits {
    /// Origin of the limiters' timestamps.
    began: Instant,
    failed: Mutex<FailureLimiters>,
    registrations: Mutex<KeyedLimiter<RouterId>>,
    renewals: Mutex<KeyedLimiter<RouterId>>,
    refused_renewals: Mutex<KeyedLimiter<RouterId>>,
    refused_enrolments: Mutex<KeyedLimiter<(TokenId, RouterId)>>,
    sessions: Mutex<KeyedLimiter<RouterId>>,
}

#[derive(Debug)]
struct FailureLimiters {
    of_token: KeyedLimiter<TokenId>,
    of_unknown: Bucket,
}

impl Default for RateLimits {
    fn default() -> Self {
        let of_token = KeyedLimiter::new(FAILED_ENROLMENTS_PER_TOKEN, PACED_TOKENS_MAX);
        Self {
            began: Instant::now(),
            failed: Mutex::new(FailureLimiters {
                of_token,
                of_unknown: Bucket::default(),
            }),
            registrations: Mutex::new(KeyedLimiter::new(REGISTRATIONS_PER_ROUTER, PACED_ROUTERS_MAX)),
            renewals: Mutex::new(KeyedLimiter::new(RENEWALS_PER_ROUTER, PACED_ROUTERS_MAX)),
            refused_renewals: Mutex::new(KeyedLimiter::new(RENEWALS_PER_ROUTER, PACED_ROUTERS_MAX)),
            refused_enrolments: Mutex::new(KeyedLimiter::new(FAILED_ENROLMENTS_PER_TOKEN, PACED_TOKENS_MAX)),
            sessions: Mutex::new(KeyedLimiter::new(SESSIONS_PER_ROUTER, PACED_ROUTERS_MAX)),
        }
    }
}

impl RateLimits {
    pub(crate) fn registration(&self, router: &RouterId) -> Result<(), RateLimited> {
        self.registrations.lock().take(router, self.now_ms())
    }

    pub(crate) fn session(&self, router: &RouterId) -> Result<(), RateLimited> {
        self.sessions.lock().take(router, self.now_ms())
    }

    pub(crate) fn renewal(&self, router: &RouterId) -> Result<(), RateLimited> {
        self.renewals.lock().take(router, self.now_ms())
    }

    /// Whether a refused renewal gets an audit entry, which costs a write to the disk.
    pub(crate) fn take_renewal_audit_permit(&self, router: &RouterId) -> bool {
        self.refused_renewals.lock().take(router, self.now_ms()).is_ok()
    }

    /// Whether a refused enrolment gets an event. A host that keeps retrying would otherwise displace all other events.
    pub(crate) fn take_refusal_report_permit(&self, token: TokenId, router: &RouterId) -> bool {
        let attempt = (token, router.clone());
        self.refused_enrolments.lock().take(&attempt, self.now_ms()).is_ok()
    }

    /// Admits or rejects an attempt to enrol that may be a guess at a token. `known` says whether the token's id
    /// exists.
    pub(crate) fn count_token_attempt(&self, token: TokenId, known: bool) -> Result<(), RateLimited> {
        let now_ms = self.now_ms();
        let mut failed = self.failed.lock();
        if !known {
            // Unknown tokens are unbounded, so they share one bucket and cannot starve valid ones.
            return failed.of_unknown.take(FAILED_ENROLMENTS, now_ms);
        }
        failed.of_token.take(&token, now_ms)
    }

    /// Gives back the attempt that `count_token_attempt` has counted for an invitation, the secret with which a new
    /// controller joins. An invitation is counted before its secret is checked, and a success must not use up the
    /// limit.
    pub(crate) fn invitation_did_not_fail(&self, token: TokenId) {
        self.failed.lock().of_token.give_back(&token);
    }

    fn now_ms(&self) -> u64 {
        millis(self.began.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_failed_enrolments_of_one_token_only() {
        let rate_limits = RateLimits::default();
        let [one, other] = [1, 2].map(TokenId::from_u128);
        for _ in 0..20 {
            rate_limits.count_token_attempt(other, true).unwrap();
            rate_limits.invitation_did_not_fail(other);
        }
        for _ in 0..5 {
            rate_limits.count_token_attempt(one, true).unwrap();
        }
        let held_up = rate_limits.count_token_attempt(one, true).unwrap_err();
        assert!((1..=12_000).contains(&held_up.retry_after_ms), "{held_up:?}");
        rate_limits.count_token_attempt(other, true).unwrap();
    }

    #[test]
    fn limits_failed_enrolments_with_unknown_tokens() {
        let rate_limits = RateLimits::default();
        let refused = (1..=2 * FAILED_ENROLMENTS.burst).filter(|n| {
            rate_limits
                .count_token_attempt(TokenId::from_u128((*n).into()), false)
                .is_err()
        });
        assert!(refused.count() > 0);
    }

    #[test]
    fn limits_one_router_without_affecting_others() {
        let rate_limits = RateLimits::default();
        let [one, other] = ["edge-1", "edge-2"].map(|id| RouterId::new(id).unwrap());
        let refused = (0..2 * REGISTRATIONS_PER_ROUTER.burst).filter(|_| rate_limits.registration(&one).is_err());
        assert!(refused.count() > 0);
        rate_limits.registration(&other).unwrap();
        let refused = (0..2 * RENEWALS_PER_ROUTER.burst).filter(|_| rate_limits.renewal(&one).is_err());
        assert_eq!(refused.count() as u32, RENEWALS_PER_ROUTER.burst);
        rate_limits.renewal(&other).unwrap();
        let refused = (0..2 * SESSIONS_PER_ROUTER.burst).filter(|_| rate_limits.session(&one).is_err());
        assert_eq!(refused.count() as u32, SESSIONS_PER_ROUTER.burst);
        rate_limits.session(&other).unwrap();
    }
}
