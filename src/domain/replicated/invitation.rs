//! Invitations, which let a new controller open its key and join without a further command.
//!
//! An invitation file has the new controller's certificate, which the operator has signed, and its private key in
//! encrypted form. The cluster keeps the opener of that key. It releases the opener to one host, which thereby redeems
//! the invitation. The leader then adds that controller as a learner, and promotes it to a voter when the number of
//! voters stays odd.
//!
//! Terms: redeem in `domain/replicated/token.rs`; opener in `tls/enrolment/invitation.rs`.

use std::fmt;

use super::token::{Redemption, RedemptionKind, Sha256, TokenRefusal, equal_in_constant_time};
use crate::identity::endpoint::Endpoint;
use crate::identity::ids::ControllerId;

/// Most invitations that have not expired.
pub const INVITATIONS_MAX: usize = 64;
/// Shortest time between the use of an invitation and its end, in which the controller must start.
const JOINS_WITHIN_MS: u64 = 60 * 60 * 1000;

/// The secret that opens the key in an invitation file. Its `Debug` output hides the bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Opener(pub [u8; 32]);

/// An invitation as the cluster stores it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Invitation {
    /// The id in the new controller's certificate. No other invitation gets this id, even if this one is never used.
    pub controller: ControllerId,
    /// Where the controller will listen for its peers.
    pub peer: Endpoint,
    /// Hash of the secret in the file, which a host presents to get the opener.
    pub secret_sha256: Sha256,
    /// What opens the key in the file.
    pub opener: Opener,
    /// Expiry in milliseconds since 1970, by the time of the applied log entries; 0 if the invitation was revoked.
    pub expires_ms: u64,
    /// Whether the controller is still to be promoted. It is `false` for an invitation of a learner, once the
    /// controller is a voter, and after a revocation.
    pub is_promoted: bool,
    /// The hash of the random number by which the redeeming host has identified itself; `None` while it is unused.
    pub used_by: Option<Sha256>,
}

impl fmt::Debug for Opener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(not shown)")
    }
}

impl Invitation {
    /// An unused invitation for a voter.
    pub const fn new(
        controller: ControllerId,
        peer: Endpoint,
        secret_sha256: Sha256,
        opener: Opener,
        expires_ms: u64,
    ) -> Self {
        Self {
            controller,
            peer,
            secret_sha256,
            opener,
            expires_ms,
            is_promoted: true,
            used_by: None,
        }
    }

    /// Checks whether a host may use the invitation at this time. The same host may ask again, because a response may
    /// get lost. For an invitation, `redemption.key_sha256` is the hash of the host's random number.
    pub fn judge(&self, redemption: &Redemption, now_ms: u64) -> Result<RedemptionKind, TokenRefusal> {
        match self.used_by {
            _ if !equal_in_constant_time(&self.secret_sha256, &redemption.secret_sha256) => {
                Err(TokenRefusal::WrongSecret)
            }
            Some(host) if !equal_in_constant_time(&host, &redemption.key_sha256) => Err(TokenRefusal::Used),
            _ if self.expires_ms <= now_ms => Err(TokenRefusal::Expired),
            Some(_) => Ok(RedemptionKind::Again),
            None => Ok(RedemptionKind::First),
        }
    }

    /// Binds the invitation to a host, and extends it if the controller would have too little time to start.
    pub(crate) fn redeem(&mut self, host: Sha256, now_ms: u64) {
        self.used_by = Some(host);
        self.expires_ms = self.expires_ms.max(now_ms.saturating_add(JOINS_WITHIN_MS));
    }

    /// Ends the invitation, and erases the opener from the state.
    pub(crate) const fn revoke(&mut self) {
        self.expires_ms = 0;
        self.is_promoted = false;
        self.opener = Opener([0; 32]);
    }
}

/// Returns those of the `ready` learners that are promoted now. The result leaves an odd number of voters, because an
/// even number tolerates no more failures than the odd number below it.
pub fn promoted(voters: usize, ready: &[ControllerId]) -> &[ControllerId] {
    let needed = if voters.is_multiple_of(2) { 1 } else { 2 };
    ready.get(..needed).unwrap_or_default()
}

/// Whether controllers with these peer addresses collide, if each also takes the next three ports.
pub fn shares_ports(one: &Endpoint, other: &Endpoint) -> bool {
    one.host() == other.host() && one.port().abs_diff(other.port()) < 4
}
