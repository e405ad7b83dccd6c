//! What passes between the sessions and the task that looks after the certificate, `CertificateRenewer`. The sessions
//! write what controllers have said, and that task takes the renewal triggers about once a second.
//!
//! `Upkeep` is the part of a controller's heartbeat that names the anchors and the issuer, and states the time.
//!
//! Terms: anchor, issuer in `guide/concepts.md`; statement in `tls/files/credentials/mod.rs`.

use std::time::Duration;

use tokio::time::Instant;

use pilothouse_proto::router::Upkeep;
use pilothouse_tls::files::store::unix_now;

#[derive(Debug, Default)]
pub(crate) struct Mailbox {
    /// What the sessions have heard since the task last looked.
    pub(crate) hints: RenewalTriggers,
    /// What the sessions report to controllers: the number of the statement whose anchors the router uses, or 0 if they
    /// come from no statement. It is `None` if the router does not renew its certificate.
    pub(crate) anchors: Option<u64>,
    /// When a controller last said that this router is banned.
    pub(crate) banned_at: Option<Instant>,
}

/// Reasons to ask the controllers for the time, for new anchors or for a new certificate. They prove nothing, because
/// any single controller can give them.
#[derive(Debug, Default)]
pub(crate) struct RenewalTriggers {
    /// The highest number of a statement that a heartbeat has named; 0 for none.
    pub(crate) anchors: u64,
    /// When the newest issuer that a heartbeat has named became valid, in seconds since 1970; 0 for none.
    pub(crate) issuer_s: u64,
    /// How far the time in the last heartbeat was ahead of this host's clock; `None` if no time was stated.
    pub(crate) ahead_s: Option<i64>,
    /// The time over which that controller wants its routers to reconnect.
    pub(crate) spread: Duration,
    /// A controller has refused a session because the router's certificate has expired, or its CA was replaced.
    pub(crate) has_lapsed: bool,
}

impl RenewalTriggers {
    /// Records the `Upkeep` of one heartbeat.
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
