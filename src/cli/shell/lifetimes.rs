//! How long new certificates are valid.

use std::time::Duration;

use pilothouse_domain::principal::RoleKind;

/// Default lifetime of an issuer: ten years, because its replacement touches every host.
pub(crate) const ISSUER_DAYS: u32 = 3650;
/// Default lifetime of a controller's certificate: a year, because only the operator can renew it, and an expired one
/// costs a voter.
const CONTROLLER_DAYS: u32 = 365;
/// Default lifetime of a router's certificate: a quarter, because a router can be enrolled again at any time.
const ROUTER_DAYS: u32 = 90;
/// Default lifetime of an admin's certificate: a quarter, because it grants every right and is stored on a laptop.
const ADMIN_DAYS: u32 = 90;

/// Longest lifetime in days: a century, so that every expiry date can be encoded.
pub(crate) const DAYS_MAX: u32 = 36_500;

/// For every command that takes a member away.
pub(crate) const KEYS_LEFT_BEHIND: &str = "note: a host that has left still has its controller's key, and usually that of the \
    issuer of routers: destroy its disk, or replace both issuers (`pilothouse help security`)";

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Lifetime of a certificate: `asked` days, or the default of its role.
pub(crate) fn leaf_lifetime(asked: Option<u32>, kind: RoleKind) -> Duration {
    let days = asked.unwrap_or(match kind {
        RoleKind::Controller => CONTROLLER_DAYS,
        RoleKind::Router => ROUTER_DAYS,
        RoleKind::Admin => ADMIN_DAYS,
    });
    DAY * days
}

/// Lifetime of an issuer: `asked` days, or the default.
pub(crate) fn issuer_lifetime(asked: Option<u32>) -> Duration {
    DAY * asked.unwrap_or(ISSUER_DAYS)
}

/// Parses a flag with a lifetime.
pub(crate) fn days() -> clap::builder::RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(1..=i64::from(DAYS_MAX))
}
