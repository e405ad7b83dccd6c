//! Renews the router's certificate well before it expires. With an expired certificate, a router can reach no
//! controller.
//!
//! ```text
//! due ── request from one controller after the other ──> test with the members ──> replace the files
//! ```
//!
//! The controllers of open sessions are asked first, then every other known address.
//!
//! Before the new certificate replaces the current one, every controller that accepts the current one must accept the
//! new one as well. So a controller with a wrong issuer cannot cut the router off from the others. `domain::renewal`
//! decides when a renewal is due, and `tls::renewal` manages the files.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use tokio::sync::watch;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use super::candidates::{Circumstances, KnownControllers};
use super::credentials::PendingCredentials;
use super::enrolling::Attempt;
use super::metrics::Metrics;
use super::sessions::{Connector as _, MESSAGE_BYTES_MAX, TEXT_CHARS_MAX, TcpConnector};
use super::status::{AgentStatus, SessionState};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::renewal::{due, is_urgent, pause_if_clock_is_ahead, pause_max};
use pilothouse_domain::retry::{Backoff, delay};
use pilothouse_domain::text::excerpt;
use pilothouse_ops::events::{Event, Events, Kind, Subject};
use pilothouse_proto::enrolment::RenewRequest;
use pilothouse_proto::enrolment::enrolment_client::EnrolmentClient;
use pilothouse_tls::authority::{CLOCK_SKEW, describe};
use pilothouse_tls::renewal::{RenewalError, StagedCertificate};
use pilothouse_tls::store::unix_now;
use pilothouse_tls::{CredentialStore, Security};

/// Interval at which the certificate is checked. No longer sleep, because clocks jump, hosts are suspended and files
/// are replaced manually.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Delay between two attempts. They may be rare, because weeks remain.
const AGAIN: Backoff = Backoff {
    base: Duration::from_secs(60),
    cap: Duration::from_secs(60 * 60),
};
/// Timeout for a connection.
const CONNECT_WITHIN: Duration = Duration::from_secs(3);
/// Timeout for a response.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// Number of controllers that test the new certificate at the same time, so that the timeouts of unreachable ones do
/// not add up.
const TESTED_AT_ONCE: usize = 8;
/// Number of consecutive failures that raises an alert. One or two may be caused by a restart of the controllers.
const FAILURES_REPORTED: u32 = 3;
/// Most addresses that an error message lists.
const ATTEMPTS_NAMED_MAX: usize = 4;

/// Why the current certificate was not replaced.
#[derive(Debug, thiserror::Error)]
enum NotRenewed {
    #[error("no controller is known")]
    NoController,
    #[error("no controller issued a certificate{}", list_attempts(.0))]
    NotIssued(Vec<Attempt>),
    #[error("some controllers reject the new certificate: add its issuer to their tls.ca_routers{}", list_attempts(.0))]
    Rejected(Vec<Attempt>),
    #[error("no controller was reachable to test the new certificate")]
    Untested,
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

/// Renews the certificate of a router.
#[derive(Clone)]
pub(super) struct CertificateRenewer {
    pub(super) credentials: PendingCredentials,
    pub(super) known: watch::Receiver<Arc<KnownControllers>>,
    pub(super) status: watch::Receiver<AgentStatus>,
    pub(super) events: Events,
    pub(super) metrics: Metrics,
    pub(super) random: Arc<dyn Fn() -> u32 + Send + Sync>,
}

impl CertificateRenewer {
    /// Runs forever, starting when there is a certificate. Returns at once over plain text.
    pub(super) async fn run(mut self) {
        let Some(store) = self.credentials.get().await.security.store().cloned() else {
            return;
        };
        let drawn = (self.random)();
        let mut failed = 0;
        loop {
            let renewed = self.renew_if_due(&store, drawn).await;
            let bound = |usual| pause_max(usual, store.current().leaf().not_after, unix_now());
            let pause = match renewed.transpose() {
                Ok(chain) => {
                    failed = 0;
                    self.events.resolve(Kind::NotRenewed, &Subject::Itself);
                    chain
                        .as_deref()
                        .and_then(pause_for_wrong_clock)
                        .unwrap_or_else(|| bound(CHECK_INTERVAL))
                }
                Err(why) => {
                    let again = Backoff {
                        base: bound(AGAIN.base),
                        cap: bound(AGAIN.cap),
                    };
                    let pause = delay(again, failed, (self.random)());
                    failed = failed.saturating_add(1);
                    self.report(&store, failed, &why);
                    pause
                }
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// Renews the certificate if it is due, and returns the new chain.
    async fn renew_if_due(&self, store: &CredentialStore, drawn: u32) -> Option<Result<String, NotRenewed>> {
        let present = store.current();
        if unix_now() < due(present.leaf().not_before, present.leaf().not_after, drawn) {
            return None;
        }
        let renewed = self.renew(store).await;
        self.metrics.renewal(renewed.is_ok());
        Some(renewed)
    }

    fn report(&self, store: &CredentialStore, failed: u32, why: &NotRenewed) {
        if failed < FAILURES_REPORTED {
            return tracing::warn!(%why, failed, "cannot renew the certificate; it stays in use");
        }
        let present = store.current();
        let urgent = is_urgent(present.leaf().not_before, present.leaf().not_after, unix_now());
        self.events.raise(Event::NotRenewed {
            urgent,
            message: why.to_string(),
        });
    }

    async fn renew(&self, store: &CredentialStore) -> Result<String, NotRenewed> {
        let status = self.status.borrow().clone();
        let known = self.known.borrow().clone();
        let places = places(&status, &known, &*self.random);
        if places.is_empty() {
            return Err(NotRenewed::NoController);
        }
        let of = store.clone();
        let request = blocking(move || of.request()).await?;
        let present = Security::Tls(store.clone());
        let (from, chain) = request_from_any(&present, &places, &request).await?;
        let (of, staged) = (store.clone(), chain.clone());
        let successor = blocking(move || of.stage_renewal(&staged, &request)).await?;
        members_first(places, |places| test_with(&present, &successor, places)).await?;
        blocking(move || successor.replace()).await?;
        tracing::info!(%from, "renewed the certificate");
        Ok(chain)
    }
}

/// The time until the next renewal, if a certificate that was just issued shows that this host's clock is ahead.
fn pause_for_wrong_clock(chain: &str) -> Option<Duration> {
    let leaf = describe(chain).ok()?.into_iter().next()?;
    let issued = leaf
        .not_before
        .unix_timestamp()
        .saturating_add_unsigned(CLOCK_SKEW.as_secs());
    let pause = pause_if_clock_is_ahead(issued, leaf.not_after.unix_timestamp(), unix_now())?;
    tracing::warn!(
        ahead_s = unix_now() - issued,
        "the clock of this host is ahead of the controllers: correct it"
    );
    Some(pause)
}

/// An address of a controller.
#[derive(Debug, PartialEq, Eq)]
struct ControllerAddress {
    at: Endpoint,
    /// Whether the list in use names the controller.
    member: bool,
}

/// Every known address without duplicates: open sessions first, then in the order in which sessions would try them.
fn places(status: &AgentStatus, known: &KnownControllers, random: impl FnMut() -> u32) -> Vec<ControllerAddress> {
    let member = |id: Option<ControllerId>| id.is_some_and(|id| known.is_member(known.cluster, id));
    let open = status
        .sessions
        .iter()
        .filter(|session| session.state != SessionState::Connecting && !session.foreign);
    let open = open.map(|session| ControllerAddress {
        at: session.endpoint.clone(),
        member: member(session.controller),
    });
    let candidates = known.candidates(&Circumstances::default(), random).into_iter();
    let others = candidates.map(|candidate| ControllerAddress {
        member: member(candidate.controller),
        at: candidate.endpoint,
    });
    let mut seen = BTreeSet::new();
    open.chain(others)
        .filter(|place| seen.insert(place.at.clone()))
        .collect()
}

/// Requests a certificate from one controller after the other, until one issues it.
async fn request_from_any(
    present: &Security,
    places: &[ControllerAddress],
    request: &[u8],
) -> Result<(Endpoint, String), NotRenewed> {
    let mut attempts = Vec::new();
    for ControllerAddress { at, .. } in places {
        match request_from(present, at, request).await {
            Ok(chain) => return Ok((at.clone(), chain)),
            Err(why) => attempts.push(Attempt { at: at.clone(), why }),
        }
    }
    Err(NotRenewed::NotIssued(attempts))
}

/// Tests the new certificate with the members of the list. Other controllers are used only if no member is reachable,
/// so that a removed controller that lacks the issuer does not block the renewal.
async fn members_first<F>(
    places: Vec<ControllerAddress>,
    test_with: impl Fn(Vec<ControllerAddress>) -> F,
) -> Result<(), NotRenewed>
where
    F: Future<Output = Result<(), NotRenewed>>,
{
    let (members, others): (Vec<_>, Vec<_>) = places.into_iter().partition(|place| place.member);
    match test_with(members).await {
        Err(NotRenewed::Untested) => test_with(others).await,
        judged => judged,
    }
}

/// Succeeds if every controller that accepts the current certificate accepts the new one, and at least one does.
async fn test_with(
    present: &Security,
    successor: &StagedCertificate,
    places: Vec<ControllerAddress>,
) -> Result<(), NotRenewed> {
    let next = successor.security();
    let trials = places.into_iter().map(|ControllerAddress { at, .. }| {
        let next = &next;
        async move {
            match accepts(next, &at).await {
                Ok(()) => Some(Ok(())),
                Err(why) if accepts(present, &at).await.is_ok() => Some(Err(Attempt { at, why })),
                // An unreachable controller gives no information about the certificate.
                Err(_) => None,
            }
        }
    });
    let trials: Vec<_> = stream::iter(trials).buffer_unordered(TESTED_AT_ONCE).collect().await;
    let (mut accepted, mut refused) = (0, Vec::new());
    for trial in trials.into_iter().flatten() {
        match trial {
            Ok(()) => accepted += 1,
            Err(attempt) => refused.push(attempt),
        }
    }
    verdict(accepted, refused)
}

/// Decides from the number of controllers that accepted the new certificate and from those that rejected only that one.
fn verdict(accepted: usize, refused: Vec<Attempt>) -> Result<(), NotRenewed> {
    match (accepted, refused.is_empty()) {
        (_, false) => Err(NotRenewed::Rejected(refused)),
        (0, true) => Err(NotRenewed::Untested),
        (_, true) => Ok(()),
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, RenewalError> + Send + 'static,
) -> Result<T, RenewalError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|panicked| std::panic::resume_unwind(panicked.into_panic()))
}

async fn request_from(security: &Security, at: &Endpoint, request: &[u8]) -> Result<String, String> {
    let connected = TcpConnector(security.clone())
        .connect(at.clone(), CONNECT_WITHIN)
        .await
        .map_err(words)?;
    let mut client = EnrolmentClient::new(connected.channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let answer = in_time(client.renew(RenewRequest {
        request: request.to_vec(),
    }))
    .await?;
    Ok(answer.into_inner().certificate)
}

/// Whether a controller accepts this certificate. The health service requires an identity and responds immediately.
async fn accepts(security: &Security, at: &Endpoint) -> Result<(), String> {
    let connected = TcpConnector(security.clone())
        .connect(at.clone(), CONNECT_WITHIN)
        .await
        .map_err(words)?;
    let mut client = HealthClient::new(connected.channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let mut states = in_time(client.watch(HealthCheckRequest { service: String::new() }))
        .await?
        .into_inner();
    in_time(states.message()).await.map(drop)
}

async fn in_time<T>(call: impl Future<Output = Result<T, tonic::Status>>) -> Result<T, String> {
    match tokio::time::timeout(ANSWER_WITHIN, call).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(status)) => Err(format!(
            "{:?}: {}",
            status.code(),
            excerpt(status.message(), TEXT_CHARS_MAX)
        )),
        Err(_) => Err(format!("no response within {} s", ANSWER_WITHIN.as_secs())),
    }
}

fn words(why: impl fmt::Display) -> String {
    why.to_string()
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;
    use crate::candidates::Tier;
    use crate::fixtures::{CLUSTER, list_of};
    use crate::status::SessionStatus;
    use pilothouse_domain::ids::RouterId;

    #[test]
    fn asks_open_sessions_first_then_every_known_address() {
        let endpoint = |text: &str| text.parse::<Endpoint>().unwrap();
        let session = |at: &str, state, foreign| SessionStatus {
            endpoint: endpoint(at),
            controller: ControllerId::new(2),
            foreign,
            known_from: Tier::Held,
            state,
        };
        let mut status = AgentStatus::blank(RouterId::new("edge-1").unwrap());
        status.sessions = vec![
            session("http://10.0.0.2:7002", SessionState::Active, false),
            session("http://192.0.2.7:7002", SessionState::Warm, true),
            session("http://192.0.2.8:7002", SessionState::Connecting, false),
        ];
        let list = list_of(CLUSTER, 9, &[1, 2]);
        let known = KnownControllers {
            cluster: Some(list.identity().cluster),
            list: Some(Arc::new(list)),
            seeds: vec![endpoint("http://192.0.2.1:7002"), endpoint("http://10.0.0.1:7002")],
            ..KnownControllers::default()
        };
        let asked: Vec<_> = places(&status, &known, || 0)
            .into_iter()
            .map(|place| (place.at.to_string(), place.member))
            .collect();
        let expected = [
            ("http://10.0.0.2:7002", true),
            ("http://10.0.0.1:7002", true),
            ("http://192.0.2.1:7002", false),
        ];
        assert_eq!(asked, expected.map(|(at, member)| (at.to_owned(), member)));
    }

    #[tokio::test]
    async fn only_members_test_the_new_certificate_while_one_responds() {
        let refused = || Err(NotRenewed::Rejected(Vec::new()));
        for (members, others, renews) in [
            (Ok(()), refused(), true),
            (refused(), Ok(()), false),
            (Err(NotRenewed::Untested), Ok(()), true),
            (Err(NotRenewed::Untested), refused(), false),
        ] {
            let place = |member| ControllerAddress {
                at: "https://c1.example:7002".parse().unwrap(),
                member,
            };
            let answers = RefCell::new([Some(others), Some(members)]);
            let test_with = |places: Vec<ControllerAddress>| {
                std::future::ready(answers.borrow_mut()[usize::from(places[0].member)].take().unwrap())
            };
            assert_eq!(
                members_first(vec![place(false), place(true)], test_with).await.is_ok(),
                renews
            );
        }
    }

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

    #[test]
    fn one_rejection_or_no_test_keeps_the_current_certificate() {
        let refused = || {
            vec![Attempt {
                at: "https://c1.example:7002".parse().unwrap(),
                why: "unknown issuer".into(),
            }]
        };
        assert!(verdict(1, Vec::new()).is_ok());
        assert!(matches!(verdict(0, Vec::new()), Err(NotRenewed::Untested)));
        for accepted in [0, 2] {
            let why = verdict(accepted, refused()).unwrap_err().to_string();
            assert!(
                why.contains("tls.ca_routers; https://c1.example:7002: unknown issuer"),
                "{why}"
            );
        }
    }
}
