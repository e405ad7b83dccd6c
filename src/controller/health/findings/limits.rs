//! Finds numbers that approach their limits, and backups that are overdue.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::cluster::context::ControllerContext;
use crate::cluster::member_reports::members;
use crate::transport::connection_quotas::session_capacity;
use pilothouse_domain::command::{BANNED_ADMINS_MAX, BANNED_ROUTERS_MAX};
use pilothouse_domain::controller_list::{CONTROLLERS_MAX, LIST_BYTES_MAX};
use pilothouse_domain::negotiation::ProtocolRange;
use pilothouse_domain::placement::is_near_limit;
use pilothouse_domain::state::ROUTERS_MAX;
use pilothouse_domain::token::TOKENS_MAX;
use pilothouse_ops::events::Event;
use pilothouse_raft::PINNED_BYTES_MAX;

/// A backup is overdue after this many intervals.
const BACKUPS_MISSED: u32 = 2;
/// A controller that was off for days has this long after its start to make up for the backups that it has missed.
const FIRST_BACKUP_WITHIN: Duration = Duration::from_secs(60);
/// Most bytes that the files of the log should have beyond its entries. sled stops collecting garbage after one error,
/// and reports that to no caller. The limit is twice the largest log, because sled keeps a log's space for a while
/// after a purge.
const LOG_GARBAGE_BYTES_MAX: u64 = 2 * PINNED_BYTES_MAX;

/// A name, the number in use, its limit, and the remedy.
pub(crate) type LimitUsage = (&'static str, u64, u64, &'static str);

/// The use of the cluster's limits, and of this controller's own. The gauges show these numbers too.
pub(crate) fn usage(context: &ControllerContext) -> Vec<LimitUsage> {
    cluster_usage(context).into_iter().chain(own_usage(context)).collect()
}

fn cluster_usage(context: &ControllerContext) -> [LimitUsage; 6] {
    let node = context.serving.node();
    let publisher = &context.publisher;
    let list_bytes = publisher
        .newest()
        .map_or(0, |newest| newest.encoding(ProtocolRange::SUPPORTED.max()).bytes.len());
    let now_ms = node.clock_ms();
    let replicated = node.read(|state| {
        [
            (
                "routers",
                state.routers.len(),
                ROUTERS_MAX,
                "delete those that are gone: `pilothouse routers forget`",
            ),
            (
                "tokens",
                state.token_uses(now_ms),
                TOKENS_MAX,
                "delete unused ones: `pilothouse token revoke`",
            ),
            (
                "banned_routers",
                state.banned.len(),
                BANNED_ROUTERS_MAX,
                "lift bans whose certificates have expired",
            ),
            (
                "banned_admins",
                state.banned_admins.len(),
                BANNED_ADMINS_MAX,
                "lift bans whose certificates have expired",
            ),
            (
                "controllers",
                members(state).len(),
                CONTROLLERS_MAX,
                "remove learners that are not needed",
            ),
            (
                "list_bytes",
                list_bytes,
                LIST_BYTES_MAX,
                "advertise fewer or shorter addresses",
            ),
        ]
    });
    replicated.map(|(what, used, limit, hint)| (what, used as u64, limit as u64, hint))
}

fn own_usage(context: &ControllerContext) -> [LimitUsage; 3] {
    let node = context.serving.node();
    let publisher = &context.publisher;
    [
        (
            "sessions",
            publisher.occupied() as u64,
            session_capacity(),
            "add a learner, then run `pilothouse cluster rebalance`",
        ),
        (
            "log_bytes",
            node.log_bytes(),
            PINNED_BYTES_MAX,
            "a member lags, or snapshots fail: run `pilothouse check`",
        ),
        (
            "log_garbage_bytes",
            node.log_file_bytes().saturating_sub(node.log_bytes()),
            LOG_GARBAGE_BYTES_MAX,
            "if it keeps growing, garbage collection has stopped: restart this controller",
        ),
    ]
}

/// The limits that were near at the last check.
#[derive(Debug, Default)]
pub(super) struct NearLimits(BTreeSet<&'static str>);

impl NearLimits {
    pub(super) fn look(&mut self, context: &ControllerContext) -> Vec<Event> {
        let mut near = usage(context);
        // A limit that was near at the last check stays near down to a lower percentage.
        near.retain(|(what, used, limit, _)| is_near_limit(self.0.contains(what), *used, *limit));
        self.0 = near.iter().map(|(what, ..)| *what).collect();
        near.into_iter()
            .map(|(what, used, limit, hint)| Event::LimitNear {
                what,
                used,
                limit,
                hint,
            })
            .collect()
    }
}

/// `uptime` is the time since the start of this controller.
pub(super) fn overdue_backup(age: Duration, every: Duration, uptime: Duration) -> Option<Event> {
    let has_had_time = uptime >= FIRST_BACKUP_WITHIN.min(every);
    (has_had_time && age > every * BACKUPS_MISSED).then_some(Event::BackupOld {
        age_s: age.as_secs(),
        every_s: every.as_secs(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_is_not_overdue_right_after_a_start() {
        let day = Duration::from_secs(86_400);
        let is_overdue = |days, uptime_s| overdue_backup(day * days, day, Duration::from_secs(uptime_s)).is_some();
        assert_eq!(
            [is_overdue(3, 59), is_overdue(3, 60), is_overdue(1, 60)],
            [false, true, false]
        );
    }
}
