//! The lifetimes of new certificates, and the check that this host's clock is fit to issue them.
//!
//! A *leaf* is a certificate that an issuer signs, for a controller, a router or an admin.
//!
//! Terms: issuer in `guide/concepts.md`.

use std::time::Duration;

use super::output::failure::Failure;
use super::output::text::lasting;
use pilothouse_domain::principal::RoleKind;
use pilothouse_tls::authority::CLOCK_SKEW;
use pilothouse_tls::files::store::unix_now;

/// Default lifetime of an issuer: ten years, because its replacement touches every host.
pub const ISSUER_DAYS: u32 = 3650;
/// Default lifetime of a controller's certificate: a year, because only the operator can renew it, and an expired one
/// costs a voter.
const CONTROLLER_DAYS: u32 = 365;
/// Default lifetime of a router's certificate: a quarter, because a router can be enrolled again at any time.
const ROUTER_DAYS: u32 = 90;
/// Default lifetime of an admin's certificate: a quarter, because it grants every right and is stored on a laptop.
const ADMIN_DAYS: u32 = 90;

/// Longest lifetime in days: a century, so that every expiry date can be encoded.
pub(crate) const DAYS_MAX: u32 = 36_500;

/// The note that every command prints which takes a member away.
pub const KEYS_LEFT_BEHIND: &str = "note: a host that has left still has its controller's key, and usually that of the \
    issuer of routers: destroy its disk, or replace both issuers (`pilothouse help security`)";

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Lifetime of a certificate: `asked` days, or the default of its role.
pub fn leaf_lifetime(asked: Option<u32>, kind: RoleKind) -> Duration {
    let days = asked.unwrap_or(match kind {
        RoleKind::Controller => CONTROLLER_DAYS,
        RoleKind::Router => ROUTER_DAYS,
        RoleKind::Admin => ADMIN_DAYS,
    });
    DAY * days
}

/// Lifetime of an issuer: `asked` days, or the default.
pub fn issuer_lifetime(asked: Option<u32>) -> Duration {
    DAY * asked.unwrap_or(ISSUER_DAYS)
}

/// Parses a flag with a lifetime.
pub fn days() -> clap::builder::RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(1..=i64::from(DAYS_MAX))
}

/// Fails if no controller's clock agrees with this host's clock, which sets the start of new certificates. The
/// controllers' times are seconds since 1970.
pub fn check_clock(controllers_s: impl IntoIterator<Item = i64>) -> Result<(), Failure> {
    let ahead_s = controllers_s
        .into_iter()
        .map(|clock_s| unix_now().saturating_sub(clock_s));
    match ahead_s.min_by_key(|by_s| by_s.unsigned_abs()) {
        Some(by_s) if by_s.unsigned_abs() > CLOCK_SKEW.as_secs() => {
            let by = lasting(Duration::from_secs(by_s.unsigned_abs()));
            let way = if by_s > 0 { "ahead of" } else { "behind" };
            Err(
                Failure::new(format!("the clock of this host is {by} {way} those of the controllers"))
                    .hint("nothing was changed; correct the clock, and repeat this"),
            )
        }
        _ => Ok(()),
    }
}
