//! Enrolls a router again that already has a certificate, and replaces its files in place.

use std::path::Path;
use std::time::Duration;

use super::settings::with_seeds;
use super::{refused, token};
use crate::arguments::enrolment::RouterEnroll;
use pilothouse_console::authority_dir::in_use::share_an_issuer;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::failure::Failure;
use pilothouse_domain::ids::RouterId;
use pilothouse_domain::principal::{Principal, Role};
use pilothouse_router::enrolling::{Enrolled, enroll_in_cluster, principal};
use pilothouse_rpc::join_token::JoinToken;
use pilothouse_tls::authority::read_certificates;
use pilothouse_tls::connections::config::file_names::CA_CONTROLLERS;
use pilothouse_tls::enrolment::identity::Replacement;

/// Longest delay of a start by an expired certificate.
const BRIEFLY: Duration = Duration::from_secs(5);

pub(super) const fn router_of(owner: &Principal) -> Option<&RouterId> {
    match &owner.role {
        Role::Router(id) => Some(id),
        _ => None,
    }
}

/// Exchanges the token for a new certificate, and replaces the certificate and the trusted CAs in `tls_dir`. The key is
/// replaced too with `with_new_key`, or if an unfinished attempt has left a new key there.
pub(super) async fn replace(
    token: &JoinToken,
    tls_dir: &Path,
    with_new_key: bool,
    within: Duration,
    console: Console,
) -> Result<Enrolled, Failure> {
    let next = Replacement::prepare(tls_dir, &principal(token).map_err(Failure::of)?, with_new_key);
    let next = next.map_err(Failure::of)?;
    let enrolled = enroll_in_cluster(token, next.request_der(), within, rand::random)
        .await
        .map_err(refused)?;
    let granted = &enrolled.credentials;
    let trusted = read_certificates(&tls_dir.join(CA_CONTROLLERS)).unwrap_or_default();
    let keeps_an_issuer = share_an_issuer(&trusted, &granted.ca_controllers);
    next.complete(&granted.certificate, &granted.ca_controllers)
        .map_err(Failure::of)?;
    console.note(&format!(
        "{} issued a new certificate to router {}",
        granted.from, token.router
    ));
    if !keeps_an_issuer {
        console.note(
            "warning: the token replaced every CA that this router trusted. That is expected after `pki rotate \
             --issuer controllers`; if the token is of another cluster, repeat this with one of the router's own",
        );
    }
    Ok(enrolled)
}

/// As [`replace`], but gives up after [`BRIEFLY`]. It is for `--if-needed`, where not even a stdin that never ends may
/// hold up the router's start.
pub(super) async fn try_briefly(
    asked: &RouterEnroll,
    owner: &Principal,
    tls_dir: &Path,
    console: Console,
) -> Result<(), Failure> {
    let text = asked.token.clone();
    let file = asked.token_file.clone();
    let (sender, read) = tokio::sync::oneshot::channel();
    // Reading the token may block forever, so it gets a thread that nothing waits for after the timeout.
    std::thread::spawn(move || drop(sender.send(token(text, file))));
    let trying = async {
        let mut token = read.await.map_err(Failure::of)??;
        // A token for several routers names only the prefix of their ids, so the id comes from the old certificate.
        if let Some(id) = router_of(owner).filter(|_| token.is_prefix) {
            token.router = id.clone();
        }
        if principal(&token).map_err(Failure::of)? != *owner {
            return Err(Failure::new("it is for another router"));
        }
        replace(&with_seeds(&token, &asked.seeds), tls_dir, false, BRIEFLY, console)
            .await
            .map(drop)
    };
    match tokio::time::timeout(BRIEFLY, trying).await {
        Ok(result) => result,
        Err(_) => Err(Failure::new(format!("no result within {} s", BRIEFLY.as_secs()))),
    }
}
