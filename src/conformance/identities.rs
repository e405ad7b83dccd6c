//! Certificates of the fake controllers of a run over TLS. The authority that the router trusts issues them in memory,
//! so no key is written to disk.

use std::time::{Duration, SystemTime};

use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::principal::{Principal, Role, RoleKind};
use pilothouse_proto::router::Endorsement;
use pilothouse_rpc::list_codec::endorsement_to_wire;
use pilothouse_tls::CredentialStore;
use pilothouse_tls::authority::{Issuer, LeafSpec, Request, ValidityPeriod, make_request};

/// Validity of the certificates: longer than any run.
const LASTING: Duration = Duration::from_secs(24 * 60 * 60);
/// Age of the expired certificate: more than any clock is wrong.
const EXPIRED_ISSUED_AGO: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// The error if no ids are left for further controllers.
const NO_ID: &str = "the controller id is too high: further controllers need the ids after it";

/// The signer of a list, and its certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Signature {
    /// The controller of this run, with the certificate of `--tls-dir`.
    Own,
    /// The same controller, with another certificate and key.
    OwnAgain,
    /// The same controller, under the id of the second one.
    OwnAsSecond,
    Second,
    /// The second controller, with a certificate of an untrusted issuer.
    SecondForeign,
    /// The second controller, with an expired certificate.
    SecondExpired,
}

/// The certificates and keys with which fake controllers serve and sign. `Signature` describes the signers among them.
#[derive(Debug, Clone)]
pub struct Identities {
    own: CredentialStore,
    own_again: CredentialStore,
    second: CredentialStore,
    third: CredentialStore,
    second_foreign: CredentialStore,
    second_expired: CredentialStore,
}

impl Identities {
    /// Issues the certificates. The further controllers get the ids after that of `own`.
    ///
    /// # Errors
    /// Returns a message if the authority refuses to sign or is not the one that `own` trusts.
    pub fn issue(own: &CredentialStore, authority: &Issuer, now: SystemTime) -> Result<Self, String> {
        let Principal { domain, role } = own.current().leaf().principal.clone();
        let Role::Controller(id) = role else {
            return Err("the certificate is not a controller's".to_owned());
        };
        let valid = ValidityPeriod::starting(now, LASTING);
        let foreign = Issuer::create(&domain, RoleKind::Controller, valid).map_err(|why| why.to_string())?;
        let expired = ValidityPeriod::starting(now - EXPIRED_ISSUED_AGO, LASTING);
        let issue = |issuer, id_offset, valid| {
            let id = id.get().checked_add(id_offset).and_then(ControllerId::new);
            let principal = Principal {
                domain: domain.clone(),
                role: Role::Controller(id.ok_or(NO_ID)?),
            };
            issue_to(own, issuer, principal, valid)
        };
        let second = issue(authority, 1, valid)?;
        // As a test, the second controller signs empty bytes, and `own` verifies that signature.
        let (trusted_signers, _) = own.signers(&[], &[second.current().endorse(&[])?]);
        if trusted_signers.is_empty() {
            return Err("--tls-dir does not trust the controllers of this authority".to_owned());
        }
        Ok(Self {
            own: own.clone(),
            own_again: issue(authority, 0, valid)?,
            second,
            third: issue(authority, 2, valid)?,
            second_foreign: issue(&foreign, 1, valid)?,
            second_expired: issue(authority, 1, expired)?,
        })
    }

    pub(super) const fn second(&self) -> &CredentialStore {
        &self.second
    }

    pub(super) const fn third(&self) -> &CredentialStore {
        &self.third
    }

    pub(super) fn sign(&self, list: &[u8], by: Signature) -> Result<Endorsement, String> {
        let signer = match by {
            Signature::Own | Signature::OwnAsSecond => &self.own,
            Signature::OwnAgain => &self.own_again,
            Signature::Second => &self.second,
            Signature::SecondForeign => &self.second_foreign,
            Signature::SecondExpired => &self.second_expired,
        };
        let mut endorsement = endorsement_to_wire(&signer.current().endorse(list)?);
        if by == Signature::OwnAsSecond {
            endorsement.controller_id += 1;
        }
        Ok(endorsement)
    }
}

/// Issues a certificate, and combines it with the trust anchors of `own`.
fn issue_to(
    own: &CredentialStore,
    issuer: &Issuer,
    principal: Principal,
    valid: ValidityPeriod,
) -> Result<CredentialStore, String> {
    let made = make_request(&principal).map_err(|why| why.to_string())?;
    let request = Request::from_der(&made.request_der).map_err(|why| why.to_string())?;
    let leaf = LeafSpec {
        principal,
        dns: vec!["localhost".to_owned()],
        ips: Vec::new(),
        valid,
    };
    let chain = issuer.sign(&request, &leaf).map_err(|why| why.to_string())?;
    own.with_identity(&chain, &made.key)
}
