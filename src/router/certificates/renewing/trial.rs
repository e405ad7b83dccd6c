//! Gets a certificate, and tries it with the controllers before it replaces the present one. After any failure the
//! next controller is asked, so that one with a wrong issuer can neither cut the router off nor let it expire.

use std::collections::BTreeMap;

use futures::{StreamExt as _, stream};

use super::calls::{self, Controllers};
use crate::certificates::attempt::Attempt;
use crate::reporting::telemetry::chain as with_causes;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::renewal::passes_trial;
use pilothouse_ops::blocking;
use pilothouse_tls::enrolment::renewal::{RenewalError, StagedCertificate};
use pilothouse_tls::{CredentialStore, Security};

/// Number of controllers that test the new certificate at the same time, so that the timeouts of unreachable ones do
/// not add up.
const TESTED_AT_ONCE: usize = 8;
/// Most addresses that an error message lists.
const ATTEMPTS_NAMED_MAX: usize = 4;

/// Why the current certificate was not replaced.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotRenewed {
    #[error("no controller is known")]
    NoController,
    #[error("no controller issued a usable certificate{}", list_attempts(.0))]
    NotIssued(Vec<Attempt>),
    #[error(transparent)]
    Local(#[from] RenewalError),
}

/// The first attempts by address, so that repeated failures have the same message.
fn list_attempts(attempts: &[Attempt]) -> String {
    let mut named: Vec<_> = attempts.iter().map(|attempt| format!("; {attempt}")).collect();
    named.sort();
    if named.len() > ATTEMPTS_NAMED_MAX {
        let more = named.len() - ATTEMPTS_NAMED_MAX;
        named.truncate(ATTEMPTS_NAMED_MAX);
        named.push(format!("; and {more} more"));
    }
    named.concat()
}

/// Replaces the certificate in memory; the caller saves it. With `issuer_after_s`, the new certificate's issuer must
/// have become valid after that Unix time. `has_lapsed` says that the present certificate is not valid by this router's
/// time, or that a controller has refused it because it has expired or its CA was replaced. Then one controller that
/// accepts the new certificate may be enough.
pub(super) async fn renew(
    store: &CredentialStore,
    controllers: &Controllers,
    issuer_after_s: Option<u64>,
    has_lapsed: bool,
) -> Result<(), NotRenewed> {
    if controllers.addresses.is_empty() {
        return Err(NotRenewed::NoController);
    }
    let request = {
        let store = store.clone();
        blocking(move || store.request()).await?
    };
    let mut attempts = Vec::new();
    for at in &controllers.addresses {
        let tried = async {
            let successor = stage(store, at, request.clone()).await?;
            if issuer_after_s.is_some_and(|after_s| successor.issuer_s() <= after_s) {
                return Err("it does not have the new issuer".to_owned());
            }
            try_out(store, &successor, controllers, has_lapsed).await?;
            Ok(successor)
        };
        match tried.await {
            Ok(successor) => {
                blocking(move || successor.use_from_memory()).await?;
                tracing::info!(from = %at, "renewed the certificate");
                return Ok(());
            }
            Err(why) => attempts.push(Attempt { at: at.clone(), why }),
        }
    }
    Err(NotRenewed::NotIssued(attempts))
}

/// Gets a certificate from one controller, without putting it into use.
async fn stage(store: &CredentialStore, at: &Endpoint, request: Vec<u8>) -> Result<StagedCertificate, String> {
    let chain = calls::renew(Security::Tls(store.clone()), at, request.clone()).await?;
    let store = store.clone();
    let staged = blocking(move || store.stage_renewal(&chain, &request)).await;
    staged.map_err(|why| with_causes(&why))
}

/// Checks that enough controllers accept the new certificate.
async fn try_out(
    store: &CredentialStore,
    successor: &StagedCertificate,
    controllers: &Controllers,
    has_lapsed: bool,
) -> Result<(), String> {
    // Each trial yields the controller's id and whether it accepts the new certificate, or `None` if the controller
    // responds to neither certificate.
    let trials = stream::iter(controllers.addresses.clone()).map(|at| {
        let present = Security::Tls(store.clone());
        let next = successor.security();
        async move {
            match calls::test_certificate(next, &at).await {
                Ok(id) => Some((id, true)),
                // A failure counts as a rejection only if the controller responds to the present certificate.
                Err(_) => Some((calls::trust(present, at).await.ok()?.0, false)),
            }
        }
    });
    let mut verdicts = BTreeMap::new();
    let trials: Vec<_> = trials.buffer_unordered(TESTED_AT_ONCE).collect().await;
    for (id, accepts) in trials.into_iter().flatten().filter(|(id, _)| controllers.counts(*id)) {
        // A controller may have several addresses. It accepts the certificate if it does so at any of them.
        *verdicts.entry(id).or_default() |= accepts;
    }
    let accepted = verdicts.values().filter(|accepts| **accepts).count();
    let one_suffices = has_lapsed || controllers.has_sole_voter() || successor.has_known_issuer();
    match verdicts.len() - accepted {
        rejected if passes_trial(accepted, rejected, one_suffices) => Ok(()),
        0 => Err("too few controllers were reachable to test its certificate".to_owned()),
        rejected => Err(format!(
            "{rejected} of {} controllers reject its certificate: add its issuer to their tls.ca_routers",
            verdicts.len()
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_lists_a_bounded_number_of_addresses_in_stable_order() {
        let attempt = |n| Attempt {
            at: format!("https://c{n}.example:7002").parse().unwrap(),
            why: "away".into(),
        };
        let text = list_attempts(&[6, 5, 4, 3, 2, 1].map(attempt));
        assert!(
            text.starts_with("; https://c1.example:7002: away; https://c2"),
            "{text}"
        );
        assert!(text.ends_with("c4.example:7002: away; and 2 more"), "{text}");
    }
}
