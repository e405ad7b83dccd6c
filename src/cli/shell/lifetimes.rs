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
