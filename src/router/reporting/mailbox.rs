//! What passes between the sessions and the task that looks after the certificate.

use std::time::Duration;

use tokio::time::Instant;

use pilothouse_proto::router::Upkeep;
use pilothouse_tls::store::unix_now;

#[derive(Debug, Default)]
pub(crate) struct Mailbox {
    /// What the sessions have heard since the task last looked.
    pub(crate) hints: Hints,
    /// What the sessions report to controllers: the number of the anchors in use, if the router follows them.
    pub(crate) anchors: Option<u64>,
    /// When a controller last said that this router is banned.
    pub(crate) banned_at: Option<Instant>,
}

/// Reasons to ask the controllers. Any single controller can give them.
#[derive(Debug, Default)]
pub(crate) struct Hints {
    /// The highest serial number of a statement of trust anchors that a heartbeat has named.
    pub(crate) anchors: u64,
    /// The latest start of an issuer that a heartbeat has stated.
    pub(crate) issuer_s: u64,
    /// How far the last heartbeat was ahead of this host's clock.
    pub(crate) ahead_s: Option<i64>,
    /// The time over which that controller wants its routers to reconnect.
    pub(crate) spread: Duration,
    /// A controller has refused a session because the certificate has lapsed.
    pub(crate) has_lapsed: bool,
}

impl Hints {
    pub(crate) fn hear(&mut self, upkeep: &Upkeep, spread: Duration) {
        self.anchors = self.anchors.max(upkeep.anchors);
        self.issuer_s = self.issuer_s.max(upkeep.issuer_s);
        self.ahead_s = ahead_s(upkeep.time_s);
        self.spread = spread;
    }
}

/// How far a controller's time is ahead of this host's clock; `None` if it has stated none.
pub(crate) fn ahead_s(time_s: u64) -> Option<i64> {
    let time_s = i64::try_from(time_s).ok().filter(|time_s| *time_s > 0)?;
    Some(time_s.saturating_sub(unix_now()))
}
