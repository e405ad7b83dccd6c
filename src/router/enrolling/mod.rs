//! Gets a certificate for a router with a join token. Asks the token's controllers one after the other, until one
//! issues a certificate or rejects the token. A controller that does not know the token may belong to another cluster,
//! so the others are asked too.
//!
//! ```text
//! connection 1, any server            ── Trust ──> certificate authorities; only those pinned in the token count
//! connection 2, a verified controller ── Enroll: secret, certificate request ──> certificate
//! ```
//!
//! No secret is sent over the first connection. Afterwards `first_list` gets a list of controllers. `tls::identity`
//! manages the files.

pub mod first_list;

use std::fmt;
use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout_at};
use tonic::transport::Channel;
use tonic::{Code, Status};

pub use crate::certificates::attempt::Attempt;
use crate::sessions::{Connector, MESSAGE_BYTES_MAX, TEXT_CHARS_MAX, TcpConnector};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::ClusterId;
use pilothouse_domain::principal::{Principal, Role, RoleKind};
use pilothouse_domain::retry::{Backoff, delay};
use pilothouse_domain::text::excerpt;
use pilothouse_domain::token::TokenRefusal;
use pilothouse_proto::enrolment::enrolment_client::EnrolmentClient;
use pilothouse_proto::enrolment::{EnrollRequest, TrustRequest};
use pilothouse_rpc::join_token::JoinToken;
use pilothouse_rpc::status::{hint_of, is_not_ready, message_and_hint, reason_of};
use pilothouse_tls::authority::check_issued;
use pilothouse_tls::files::store::unix_now;
use pilothouse_tls::{BootstrapClient, Security};

/// Timeout for a connection. After it, the next controller is asked.
const CONNECT_WITHIN: Duration = Duration::from_secs(3);
/// Timeout for the certificate authorities.
const TRUST_WITHIN: Duration = Duration::from_secs(3);
/// Timeout for the certificate. A controller responds after 10 s at the latest, when it found no leader to check the
/// token.
const ENROLL_WITHIN: Duration = Duration::from_secs(12);

/// The certificate and the trust settings that a controller issued.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IssuedCredentials {
    /// The router's certificate chain as PEM, leaf first. It matches the request.
    pub certificate: String,
    /// The certificate authorities for controllers that the token pins, as PEM. One controller cannot add to them.
    pub ca_controllers: String,
    /// Router endpoints of the cluster's controllers, as reported by the controller.
    pub controllers: Vec<Endpoint>,
    /// The controller that issued the certificate.
    pub from: Endpoint,
}

/// The result of [`enroll_in_cluster`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Enrolled {
    /// What [`enroll`] returns.
    pub credentials: IssuedCredentials,
    /// The cluster that accepted the token; `None` from controllers of version 0.11 and older. Give it to the router as
    /// its `cluster`, so that the first list cannot come from another cluster with the same certificate authority.
    pub cluster: Option<ClusterId>,
}

/// Why the enrolment failed. The messages contain no secrets.
#[derive(Debug, thiserror::Error)]
pub enum EnrollError {
    /// The token is for another role.
    #[error("the token is for a {0}, not for a router: create one with `pilothouse token create`")]
    Role(RoleKind),
    /// The token pins no certificate authority.
    #[error("the token pins no certificate authority, so no controller can be verified: create a new token")]
    NoFingerprint,
    /// A controller rejected the token or the request. Other controllers would do the same.
    #[error("{at} refused: {message} ({reason}); {hint}")]
    Refused {
        /// The controller that responded.
        at: Endpoint,
        /// Stable reason code.
        reason: String,
        /// Description of the problem.
        message: String,
        /// What to do about it.
        hint: String,
    },
    /// No controller issued a certificate. All attempts failed for reasons that may be temporary.
    #[error(
        "no controller issued a certificate: {}; try again with the same key, or with a new token if the issuer of \
         controllers was replaced",
        list_attempts(.0)
    )]
    NotIssued(Vec<Attempt>),
}

fn list_attempts(attempts: &[Attempt]) -> String {
    attempts.iter().map(Attempt::to_string).collect::<Vec<_>>().join("; ")
}

/// Why an attempt failed.
enum AttemptError {
    /// Another controller may succeed.
    Retryable(String),
    /// This controller has just started, and may succeed in a moment.
    Early(String),
    /// All controllers of this cluster would respond in the same way.
    Final {
        reason: String,
        message: String,
        hint: String,
    },
}

/// The identity that a token is for.
///
/// # Errors
/// [`EnrollError::Role`] if it is not for a router.
pub fn principal(token: &JoinToken) -> Result<Principal, EnrollError> {
    match token.role {
        RoleKind::Router => Ok(Principal {
            domain: token.trust_domain.clone(),
            role: Role::Router(token.router.clone()),
        }),
        other => Err(EnrollError::Role(other)),
    }
}

/// Requests a certificate for a certificate signing request (DER), within this time. Controllers are asked in random
/// order, and again while one of them is still catching up; `random` must be uniform over `u32`.
///
/// # Errors
/// [`EnrollError`] if no controller issued a certificate.
pub async fn enroll(
    token: &JoinToken,
    request_der: &[u8],
    within: Duration,
    random: impl Fn() -> u32,
) -> Result<IssuedCredentials, EnrollError> {
    let enrolled = enroll_in_cluster(token, request_der, within, random).await?;
    Ok(enrolled.credentials)
}

/// Like [`enroll`], and also returns which cluster has accepted the token.
///
/// # Errors
/// [`EnrollError`] if no controller issued a certificate.
pub async fn enroll_in_cluster(
    token: &JoinToken,
    request_der: &[u8],
    within: Duration,
    random: impl Fn() -> u32,
) -> Result<Enrolled, EnrollError> {
    let enroller = Enroller {
        principal: &principal(token)?,
        token,
        request_der,
    };
    if token.ca_sha256.is_empty() {
        return Err(EnrollError::NoFingerprint);
    }
    let mut controllers: Vec<_> = token
        .controllers
        .iter()
        .map(|controller| (random(), controller))
        .collect();
    controllers.sort_by_key(|(drawn, _)| *drawn);
    let controllers: Vec<_> = controllers.into_iter().map(|(_, at)| at).collect();
    ask_in_turn(&controllers, within, random, |at| enroller.request_from(at)).await
}

/// Asks one controller after the other. The round is repeated only while a controller has said that it is not ready
/// yet.
async fn ask_in_turn<'a, T, F: Future<Output = Result<T, AttemptError>>>(
    controllers: &[&'a Endpoint],
    within: Duration,
    random: impl Fn() -> u32,
    ask: impl Fn(&'a Endpoint) -> F,
) -> Result<T, EnrollError> {
    let deadline = Instant::now() + within;
    let mut round = 0;
    let mut remaining = controllers.to_vec();
    let mut unknown_token = None;
    loop {
        let mut attempts = Vec::new();
        let mut is_early = false;
        for at in remaining.clone() {
            let outcome = timeout_at(deadline, ask(at)).await.unwrap_or_else(|_| {
                Err(AttemptError::Retryable(format!(
                    "the total time of {} s ran out",
                    within.as_secs()
                )))
            });
            let why = match outcome {
                Ok(granted) => return Ok(granted),
                Err(AttemptError::Final { reason, message, hint }) => {
                    let is_unknown = TokenRefusal::from_public_code(&reason) == Some(TokenRefusal::Unknown);
                    let refused = EnrollError::Refused {
                        at: at.clone(),
                        reason,
                        message,
                        hint,
                    };
                    if !is_unknown {
                        return Err(refused);
                    }
                    // This controller may be of another cluster. Its refusal is returned only if the others fail too.
                    unknown_token.get_or_insert(refused);
                    remaining.retain(|other| *other != at);
                    continue;
                }
                Err(AttemptError::Retryable(why)) => why,
                Err(AttemptError::Early(why)) => {
                    is_early = true;
                    why
                }
            };
            attempts.push(Attempt { at: at.clone(), why });
        }
        let next = Instant::now() + delay(Backoff::DIAL, round, random());
        if !is_early || next >= deadline {
            return Err(final_error(unknown_token, attempts));
        }
        sleep_until(next).await;
        round += 1;
    }
}

/// A revoked token must be refused even while a controller is down, so a refusal outweighs the failed attempts.
fn final_error(unknown_token: Option<EnrollError>, attempts: Vec<Attempt>) -> EnrollError {
    let Some(mut refused) = unknown_token else {
        return EnrollError::NotIssued(attempts);
    };
    if let EnrollError::Refused { hint, .. } = &mut refused
        && !attempts.is_empty()
    {
        *hint += &format!("; these addresses could not be asked: {}", list_attempts(&attempts));
    }
    refused
}

struct Enroller<'a> {
    token: &'a JoinToken,
    principal: &'a Principal,
    request_der: &'a [u8],
}

impl Enroller<'_> {
    async fn request_from(&self, at: &Endpoint) -> Result<Enrolled, AttemptError> {
        let unverified = BootstrapClient::accept_any_server_certificate().map_err(retryable)?;
        let mut client = client(Security::Bootstrap(unverified), at).await?;
        let trust = in_time(
            "send its certificate authorities",
            TRUST_WITHIN,
            client.trust(TrustRequest {}),
        )
        .await?;
        let domain = self.token.trust_domain.clone();
        let fingerprints = &self.token.ca_sha256;
        let (pinned, ca_controllers) =
            BootstrapClient::with_pinned_issuers(domain, &trust.ca_controllers, fingerprints).map_err(retryable)?;
        // This connection accepts only verified controllers, so the secret may be sent.
        let mut client = self::client(Security::Bootstrap(pinned), at).await?;
        let request = EnrollRequest {
            token_id: self.token.id.to_bytes().into(),
            secret: self.token.secret.bytes().to_vec(),
            router_id: self.token.router.to_string(),
            request: self.request_der.to_vec(),
        };
        let answer = in_time("issue a certificate", ENROLL_WITHIN, client.enroll(request)).await?;
        let leaf = check_issued(&answer.certificate, self.principal, self.request_der).map_err(retryable)?;
        check_clock(
            leaf.not_before.unix_timestamp(),
            leaf.not_after.unix_timestamp(),
            unix_now(),
        )
        .map_err(retryable)?;
        // Skip addresses that this build cannot parse; the certificate is usable without them.
        let controllers = answer.controllers.iter().filter_map(|text| text.parse().ok()).collect();
        let credentials = IssuedCredentials {
            certificate: answer.certificate,
            ca_controllers,
            controllers,
            from: at.clone(),
        };
        Ok(Enrolled {
            credentials,
            cluster: ClusterId::from_slice(&answer.cluster_id),
        })
    }
}

/// Checks that a new certificate is valid now. If the controller's clock is the wrong one, the next one may succeed.
fn check_clock(not_before: i64, not_after: i64, now: i64) -> Result<(), String> {
    let off = if now < not_before {
        format!("{} s before the start", not_before - now)
    } else if now > not_after {
        format!("{} s after the end", now - not_after)
    } else {
        return Ok(());
    };
    Err(format!(
        "the clock of this host is {off} of the issued certificate: correct it, or that of the controller"
    ))
}

async fn client(security: Security, at: &Endpoint) -> Result<EnrolmentClient<Channel>, AttemptError> {
    let connected = TcpConnector(security)
        .connect(at.clone(), CONNECT_WITHIN)
        .await
        .map_err(retryable)?;
    Ok(EnrolmentClient::new(connected.channel).max_decoding_message_size(MESSAGE_BYTES_MAX))
}

async fn in_time<T>(
    what: &str,
    within: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, AttemptError> {
    match tokio::time::timeout(within, call).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        Ok(Err(status)) => Err(classify(&status)),
        Err(_) => Err(AttemptError::Retryable(format!(
            "it did not {what} within {} s",
            within.as_secs()
        ))),
    }
}

fn retryable(why: impl fmt::Display) -> AttemptError {
    AttemptError::Retryable(why.to_string())
}

/// Decides whether to ask other controllers. They would respond in the same way if the token or the request is invalid.
fn classify(status: &Status) -> AttemptError {
    let (message, hint) = message_and_hint(status.message(), hint_of(status));
    // The first connection may lead to any server, whose words must not control the terminal.
    let limited = |text: &str| excerpt(text, TEXT_CHARS_MAX);
    let message = limited(&message);
    let hint = limited(&hint);
    match (status.code(), reason_of(status).map(limited)) {
        (code, Some(reason)) if is_final(code, &reason) => {
            let hint = if hint.is_empty() {
                "compare the version of this build with that of the controllers".to_owned()
            } else {
                hint
            };
            AttemptError::Final { reason, message, hint }
        }
        (Code::Unimplemented, _) => {
            AttemptError::Retryable("it does not support enrolment: use the router port of a controller".into())
        }
        (_, Some(reason)) if is_not_ready(status) => AttemptError::Early(format!("{message} ({reason})")),
        (_, Some(reason)) => AttemptError::Retryable(format!("{message} ({reason})")),
        (code, None) => AttemptError::Retryable(format!("{code:?}: {message}")),
    }
}

/// Whether the other controllers of the same cluster would refuse the request too.
fn is_final(code: Code, reason: &str) -> bool {
    match code {
        Code::PermissionDenied => match TokenRefusal::from_public_code(reason) {
            Some(refusal) => refusal.is_final(),
            // A newer controller may reject a token for a reason that this build does not know.
            None => reason.starts_with("token_"),
        },
        code => code == Code::InvalidArgument,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_rpc::errors::EnrolmentError;
    use pilothouse_rpc::errors::NotServing;

    #[test]
    fn only_errors_about_the_token_or_request_stop_enrolment() {
        let is_final = |error: EnrolmentError| match classify(&error.into()) {
            AttemptError::Final { reason, hint, .. } => Some((reason, hint)),
            AttemptError::Retryable(_) | AttemptError::Early(_) => None,
        };
        for refusal in [
            TokenRefusal::Unknown,
            TokenRefusal::Used,
            TokenRefusal::Expired,
            TokenRefusal::Banned,
        ] {
            let (reason, hint) = is_final(EnrolmentError::Refused(refusal)).expect("it stops");
            assert_eq!(
                (reason.as_str(), hint.as_str()),
                (refusal.public_code(), refusal.hint())
            );
        }
        for passing in [
            EnrolmentError::NoIssuer,
            EnrolmentError::NoTrust,
            EnrolmentError::NotServing(NotServing::NotReady),
            EnrolmentError::NoLeader { waited_s: 10 },
            EnrolmentError::NotSigned { reason: "full".into() },
            EnrolmentError::TooOften {
                what: "too often",
                retry_after_ms: 5,
            },
        ] {
            assert!(is_final(passing.clone()).is_none(), "{passing}");
        }
        let unusable = EnrolmentError::Invalid {
            what: "the certificate request",
            reason: "it is garbage".into(),
        };
        assert!(is_final(unusable).is_some_and(|(reason, hint)| reason == "invalid" && !hint.is_empty()));
        for passing in [
            Status::unavailable("gone"),
            Status::permission_denied("a proxy says no"),
        ] {
            assert!(matches!(classify(&passing), AttemptError::Retryable(_)), "{passing}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn asks_again_only_while_a_controller_catches_up() {
        let at: Endpoint = "https://c:1".parse().unwrap();
        let calls = async |why: NotServing, refusals: u32| {
            let made = std::cell::Cell::new(0);
            let ask = async |_| match made.replace(made.get() + 1) < refusals {
                true => Err(classify(&why.into())),
                false => Ok(()),
            };
            let issued = ask_in_turn(&[&at], Duration::from_secs(30), || u32::MAX, ask).await;
            (issued.is_ok(), made.get())
        };
        assert_eq!(calls(NotServing::NotReady, 3).await, (true, 4));
        assert_eq!(calls(NotServing::NotReady, u32::MAX).await, (false, 10));
        assert_eq!(calls(NotServing::NotMember, 3).await, (false, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn asks_the_other_addresses_only_if_the_token_is_unknown() {
        let addresses: [Endpoint; 2] = ["https://c:1", "https://c:2"].map(|text| text.parse().unwrap());
        for (first, second, expected) in [
            (TokenRefusal::Unknown, Ok(()), "issued"),
            (
                TokenRefusal::Unknown,
                Err(EnrolmentError::Refused(TokenRefusal::Used)),
                "(token_used)",
            ),
            (
                TokenRefusal::Unknown,
                Err(EnrolmentError::Refused(TokenRefusal::Unknown)),
                "(token_refused)",
            ),
            (
                TokenRefusal::Unknown,
                Err(EnrolmentError::NoIssuer),
                "could not be asked: https://c:2",
            ),
            (TokenRefusal::Expired, Ok(()), "(token_expired)"),
        ] {
            let responses = [Err(EnrolmentError::Refused(first)), second];
            let ask = |at: &Endpoint| {
                let response = responses[usize::from(at.port()) - 1].clone();
                async { response.map_err(|error| classify(&error.into())) }
            };
            let outcome = ask_in_turn(&addresses.each_ref(), Duration::from_secs(30), || 0, ask).await;
            let text = outcome.map_or_else(|error| error.to_string(), |()| "issued".to_owned());
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn words_of_an_unverified_server_are_short_and_cannot_control_a_terminal() {
        let hostile = Status::unavailable(format!("\x1b[2J{}", "x".repeat(10_000)));
        let AttemptError::Retryable(why) = classify(&hostile) else {
            panic!("others may answer")
        };
        assert!(why.len() < 300 && !why.contains(char::is_control), "{why}");
    }

    #[test]
    fn rejects_a_certificate_that_is_not_valid_by_the_own_clock() {
        assert_eq!(check_clock(100, 200, 100), Ok(()));
        assert!(check_clock(100, 200, 40).unwrap_err().contains("60 s before the start"));
        assert!(check_clock(100, 200, 201).unwrap_err().contains("1 s after the end"));
    }
}
