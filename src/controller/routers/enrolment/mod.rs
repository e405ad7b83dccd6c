//! Issues certificates to clients that have a join token, and renews those of routers that present a valid one. Any
//! controller with an issuer can do this, once the leader has bound the token to the key of the request.
//!
//! An invalid token, or one that the same key has redeemed before, costs no log entry: the leader checks it first,
//! after a read barrier. Repeating a request is safe, because a redeemed token stays valid for its key. `tls` defines
//! what a certificate contains.
//!
//! Redeeming a token binds it to the key of a request, in the Raft log. A lapsed certificate is good for nothing but
//! its own renewal.
//!
//! Terms: issuer in `guide/concepts.md`; redeem in `domain/replicated/token.rs`; lapsed in
//! `tls/trust/router_issuers.rs`.

mod invitations;
mod tokens;

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use sha2::{Digest as _, Sha256};
use tonic::{Request, Response, Status, async_trait};

use crate::cluster::context::ControllerContext;
use crate::cluster::leader::{Leader, Location, Origin};
use crate::cluster::presence::RouterPresence;
use crate::events::audit::{Action, Audit, outcome};
use crate::metrics::Metrics;
use crate::transport::guard::caller;
use crate::transport::peers;
use crate::transport::rate_limits::RateLimits;
use pilothouse_domain::access::Caller;
use pilothouse_domain::certificates::Lapsed;
use pilothouse_domain::certificates::grace::GraceRefusal;
use pilothouse_domain::command::{Change, Outcome};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::{RouterId, TokenId};
use pilothouse_domain::principal::Role;
use pilothouse_domain::token::{Redemption, RedemptionKind, TokenRefusal};
use pilothouse_ops::events::{Event, Events};
use pilothouse_proto::enrolment::enrolment_server::{Enrolment, EnrolmentServer};
use pilothouse_proto::enrolment::{
    AcceptRequest, AcceptResponse, EnrollRequest, EnrollResponse, RenewRequest, RenewResponse, TrustRequest,
    TrustResponse,
};
use pilothouse_raft::Node;
use pilothouse_rpc::errors::{EnrolmentError, NotServing};
use pilothouse_rpc::join_token::{SECRET_BYTES, Secret};
use pilothouse_tls::enrolment::enrol::EnrolmentAuthority;

/// Largest certificate request in bytes. The request for a large RSA key has about 2 KiB.
pub const CERTIFICATE_REQUEST_BYTES_MAX: usize = 8 * 1024;
pub const ENROLMENT_MESSAGE_BYTES_MAX: usize = 16 * 1024;
/// Longest wait for a leader to confirm a redemption: several elections.
pub const REDEMPTION_WITHIN: Duration = Duration::from_secs(10);
/// Most times that a redemption is forwarded: once to the leader, and once more if leadership moved meanwhile.
pub const REDEMPTION_HOPS_MAX: u32 = 2;

/// The cluster's decision about a token.
type Judgement = Result<RedemptionKind, TokenRefusal>;

/// A request for a certificate with a join token.
#[cfg_attr(test, derive(Debug))]
struct Application {
    token: TokenId,
    secret: Secret,
    /// The id that the router claims.
    router: RouterId,
    /// The certificate request (PKCS#10, DER).
    request: Vec<u8>,
}

/// Issues certificates to routers, and creates the tokens for them. Clones share everything.
#[derive(Clone)]
pub(crate) struct Enroller {
    pub(crate) leader: Leader,
    pub(crate) context: ControllerContext,
    /// The issuer that signs certificates, and the trust anchors that routers get. A controller may lack either.
    pub(crate) authority: EnrolmentAuthority,
    pub(crate) rate_limits: Arc<RateLimits>,
    pub(crate) events: Events,
    pub(crate) metrics: Metrics,
    pub(crate) audit: Audit,
}

#[async_trait]
impl Enrolment for Enroller {
    async fn trust(&self, _: Request<TrustRequest>) -> Result<Response<TrustResponse>, Status> {
        // Routers trust this response because it comes from a member.
        if self.context.serving.is_removed() {
            return Err(NotServing::NotMember.into());
        }
        let trust = self.authority.trust.as_ref().ok_or(EnrolmentError::NoTrust)?;
        Ok(Response::new(TrustResponse {
            ca_controllers: trust.ca_controllers(),
            trust_domain: trust.domain(),
            time_s: self.node().clock_ms() / 1_000,
            anchors: self.context.certificates.statement(),
        }))
    }

    async fn enroll(&self, request: Request<EnrollRequest>) -> Result<Response<EnrollResponse>, Status> {
        let application = validated_application(request.into_inner())?;
        let router = application.router.clone();
        let token = application.token;
        let answer = self.redeem_and_issue(application).await;
        match &answer {
            Ok(_) => {
                self.metrics.enrolment("enrolled");
                let subject = format!("router {router}");
                let action = Action::new(
                    "use_token",
                    &subject,
                    format!("have a certificate issued for {subject} with token {token}"),
                );
                let message = format!("{subject} enrolled with token {token}");
                self.audit
                    .record_as(
                        message,
                        &Origin::here("the holder of a join token"),
                        action,
                        "done".into(),
                    )
                    .await;
            }
            Err(error) => {
                self.metrics.enrolment(error.code());
                // `take_refusal_report_permit` takes from a rate limit, so that a host that keeps retrying does not
                // displace other events.
                if !matches!(error, EnrolmentError::Refused(_))
                    || self.rate_limits.take_refusal_report_permit(token, &router)
                {
                    self.report_failure(router, error);
                }
            }
        }
        Ok(Response::new(answer?))
    }

    /// Serves an invited controller, not a router: see `invitations.rs`.
    async fn accept(&self, request: Request<AcceptRequest>) -> Result<Response<AcceptResponse>, Status> {
        Ok(Response::new(self.open_invitation(request.into_inner()).await?))
    }

    async fn renew(&self, request: Request<RenewRequest>) -> Result<Response<RenewResponse>, Status> {
        // The router id comes only from the verified certificate. A caller over plain text has no certificate.
        let caller = caller(request.extensions());
        let (router, lapsed) = match (&caller, caller.role()) {
            (Caller::Lapsed(lapsed), _) => (lapsed.router.clone(), Some(&**lapsed)),
            (_, Some(Role::Router(router))) => (router.clone(), None),
            _ => return Err(EnrolmentError::NoTrust.into()),
        };
        let request = check_size(request.into_inner().request)?;
        let answer = self.renew_certificate(&router, lapsed, &request);
        // An audit entry costs a write to the disk. So a refusal gets one only within a rate limit, from which
        // `take_renewal_audit_permit` takes, and not for a lapsed certificate.
        if answer.is_ok() || (lapsed.is_none() && self.rate_limits.take_renewal_audit_permit(&router)) {
            let subject = format!("router {router}");
            let action = Action::new("renew_certificate", &subject, "renew its certificate");
            self.audit
                .record(&Origin::here(subject), action, outcome(&answer))
                .await;
        }
        if let Err(error) = &answer {
            self.report_failure(router, error);
        }
        self.metrics
            .enrolment(answer.as_ref().map_or_else(EnrolmentError::code, |_| "renewed"));
        Ok(Response::new(answer?))
    }
}

impl Enroller {
    /// The service with its message size limit.
    pub(crate) fn server(self) -> EnrolmentServer<Self> {
        EnrolmentServer::new(self).max_decoding_message_size(ENROLMENT_MESSAGE_BYTES_MAX)
    }

    fn node(&self) -> &Node {
        self.leader.node()
    }

    /// Issues a new certificate for a router that has one. Banned routers are rejected according to this controller's
    /// state, which is current only while it has a leader.
    fn renew_certificate(
        &self,
        router: &RouterId,
        lapsed: Option<&Lapsed>,
        request: &[u8],
    ) -> Result<RenewResponse, EnrolmentError> {
        self.context.serving.check()?;
        if self.node().live_leader().is_none() {
            return Err(NotServing::NotReady.into());
        }
        let issuer = self.authority.issuer.as_ref().ok_or(EnrolmentError::NoIssuer)?;
        // This comes before the rate limit, so that a host with an old certificate of this router, as from a discarded
        // disk, does not use up the renewals of the router itself.
        if let Some(lapsed) = lapsed {
            let key = issuer.key_sha256(request).map_err(invalid_request)?;
            let policy = self.context.certificates.policy();
            self.node().read(|state| policy.renews(state, lapsed, key))?;
        }
        self.rate_limits
            .renewal(router)
            .map_err(|why| EnrolmentError::TooOften {
                what: "this router had its certificate renewed too often",
                retry_after_ms: why.retry_after_ms,
            })?;
        // The hash is not needed here. The call rejects a request that is malformed, or not signed with its own key.
        issuer.key_sha256(request).map_err(invalid_request)?;
        let start = self.certified_from(router);
        let certificate = issuer
            .sign(request, router, start)
            .map_err(|reason| EnrolmentError::NotSigned { reason })?;
        Ok(RenewResponse { certificate })
    }

    /// Redeems the application's token, and issues the certificate.
    async fn redeem_and_issue(&self, application: Application) -> Result<EnrollResponse, EnrolmentError> {
        let (cluster, _) = self.context.serving.check()?;
        let issuer = self.authority.issuer.as_ref().ok_or(EnrolmentError::NoIssuer)?;
        let trust = self.authority.trust.as_ref().ok_or(EnrolmentError::NoTrust)?;
        let Application {
            token,
            secret,
            router,
            request,
        } = application;
        let secret_sha256 = Sha256::digest(secret.bytes()).into();
        // This is `None` if this controller does not know the token, and `Some(false)` if the secret is wrong.
        let has_secret = self
            .node()
            .read(|state| Some(state.tokens.get(&token)?.has_secret(&secret_sha256)));
        // Only an attempt that may be a guess counts against the rate limit. Many hosts may share a token, so the
        // refusals of one must not use up the attempts of the others.
        if has_secret != Some(true) {
            let is_known = has_secret.is_some();
            self.rate_limits
                .count_token_attempt(token, is_known)
                .map_err(|why| EnrolmentError::TooOften {
                    what: "too many attempts to enroll have failed",
                    retry_after_ms: why.retry_after_ms,
                })?;
        }
        let key_sha256 = issuer.key_sha256(&request).map_err(invalid_request)?;
        let redemption = Redemption {
            id: token,
            secret_sha256,
            subject: router.clone(),
            key_sha256,
        };
        let redeemed = self
            .leader
            .decide(REDEMPTION_WITHIN, || self.redeem(&redemption, 0))
            .await;
        let redeemed = redeemed.ok_or(EnrolmentError::NoLeader {
            waited_s: REDEMPTION_WITHIN.as_secs(),
        })?;
        redeemed.map_err(EnrolmentError::Refused)?;
        self.until_redeemed(token, &router, key_sha256).await?;
        let start = self.certified_from(&router);
        let certificate = issuer
            .sign(&request, &router, start)
            .map_err(|reason| EnrolmentError::NotSigned { reason })?;
        let controllers = self
            .router_endpoints(usize::MAX)
            .iter()
            .map(Endpoint::to_string)
            .collect();
        Ok(EnrollResponse {
            certificate,
            ca_controllers: trust.ca_controllers(),
            controllers,
            cluster_id: cluster.to_bytes().into(),
        })
    }

    /// Waits until this controller has applied that the token belongs to this key. The same entry ends a ban, and sets
    /// the time from which the router's certificates count.
    async fn until_redeemed(&self, token: TokenId, router: &RouterId, key: [u8; 32]) -> Result<(), EnrolmentError> {
        let redeemed = || {
            self.node().read(|state| {
                state
                    .tokens
                    .get(&token)
                    .is_some_and(|known| known.key_of(router) == Some(&key))
            })
        };
        let applied = tokio::time::timeout(REDEMPTION_WITHIN, self.node().await_status(|_| redeemed())).await;
        applied.map(drop).map_err(|_| NotServing::NotReady.into())
    }

    /// The start of a new certificate, according to the members' clocks.
    fn certified_from(&self, router: &RouterId) -> SystemTime {
        let now_ms = self.node().clock_ms();
        let start_ms = self.node().read(|state| state.certificate_start_ms(router, now_ms));
        UNIX_EPOCH + Duration::from_millis(start_ms)
    }

    /// Reports a failed enrolment, with its real reason, to the operator of this controller.
    fn report_failure(&self, router: RouterId, error: &EnrolmentError) {
        match error {
            EnrolmentError::Refused(refusal) => self.events.raise(Event::EnrolmentRefused {
                router: router.to_string(),
                reason: refusal.code(),
                message: refusal.to_string(),
                hint: refusal.hint(),
            }),
            EnrolmentError::NoGrace(refusal) => self.events.raise(Event::EnrolmentRefused {
                router: router.to_string(),
                reason: refusal.code(),
                message: refusal.to_string(),
                hint: GraceRefusal::HINT,
            }),
            EnrolmentError::NotSigned { .. } => tracing::error!(%router, %error, "could not issue a certificate"),
            error => tracing::debug!(%router, reason = error.code(), %error, "no certificate was issued"),
        }
    }

    /// Redeems a token here, or forwards it to the leader. `hops` is how often it has been forwarded so far. `None`
    /// means that no leader has decided; the token may have been redeemed all the same.
    pub(crate) async fn redeem(&self, redemption: &Redemption, hops: u32) -> Option<Judgement> {
        match self.leader.locate() {
            Location::Here => self.redeem_here(redemption).await,
            Location::At(leader) if hops < REDEMPTION_HOPS_MAX => tokio::select! {
                judgement = peers::redeem_token(self.node(), leader, redemption, hops + 1, REDEMPTION_WITHIN) => judgement,
                // Another leader is known now, and the old one may hang. `None` lets the caller try again.
                () = self.leader.moved_from(Some(leader)) => None,
            },
            _ => None,
        }
    }

    async fn redeem_here(&self, redemption: &Redemption) -> Option<Judgement> {
        self.leader.confirm().await.ok()?;
        let clock_ms = self.node().clock_ms();
        match self
            .node()
            .read(|state| state.judge_redemption(redemption, state.time_ms.max(clock_ms)))
        {
            // Only a first redemption needs a log entry.
            Ok(RedemptionKind::First) => {}
            judged => return Some(judged),
        }
        if self.takes_id_of_running_router(redemption).await {
            return Some(Err(TokenRefusal::IdTaken));
        }
        match self.node().propose(Change::RedeemToken(redemption.clone())).await {
            Ok((_, Outcome::TokenRedeemed(judgement))) => Some(judgement),
            Ok((at, outcome)) => {
                tracing::error!(?at, %outcome, "a redemption returned the outcome of another command; report this");
                None
            }
            Err(error) => {
                tracing::debug!(%error, "could not write a redemption; will try again");
                None
            }
        }
    }

    /// Whether a shared token is used for the id of a router that is connected without a record, as after a restore.
    /// The replicated state cannot know such a router.
    async fn takes_id_of_running_router(&self, redemption: &Redemption) -> bool {
        let router = &redemption.subject;
        let is_shared_and_new = self.node().read(|state| {
            let token = state.tokens.get(&redemption.id);
            token.is_some_and(|token| token.shared.is_some()) && !state.routers.contains(router)
        });
        if !is_shared_and_new {
            return false;
        }
        let gathered = self.context.sessions().gather(router.as_str()).await;
        gathered.routers.get(router).is_some_and(RouterPresence::is_connected)
    }

    /// The router endpoints in the published list: one of each member first, then the others.
    fn router_endpoints(&self, count_max: usize) -> Vec<Endpoint> {
        let Some(newest) = self.context.publisher.newest() else {
            return Vec::new();
        };
        let controllers = newest.held().list.controllers();
        let first = controllers.iter().filter_map(|controller| controller.endpoints.first());
        let others = controllers
            .iter()
            .flat_map(|controller| controller.endpoints.iter().skip(1));
        first.chain(others).take(count_max).cloned().collect()
    }
}

/// Checks the size of a certificate request.
fn check_size(request: Vec<u8>) -> Result<Vec<u8>, EnrolmentError> {
    let size = request.len();
    if (1..=CERTIFICATE_REQUEST_BYTES_MAX).contains(&size) {
        return Ok(request);
    }
    Err(invalid_request(format!(
        "it has {size} bytes, the limit is {CERTIFICATE_REQUEST_BYTES_MAX}"
    )))
}

fn invalid_request(reason: String) -> EnrolmentError {
    EnrolmentError::Invalid {
        what: "the certificate request",
        reason,
    }
}

fn validated_application(request: EnrollRequest) -> Result<Application, EnrolmentError> {
    let invalid = |what, reason: String| EnrolmentError::Invalid { what, reason };
    let token = TokenId::from_slice(&request.token_id);
    let token = token.ok_or_else(|| invalid("the token id", "it does not have 16 bytes".into()))?;
    let secret = request.secret.try_into();
    let secret = secret.map_err(|_| invalid("the secret", format!("it does not have {SECRET_BYTES} bytes")))?;
    let router = RouterId::new(request.router_id)?;
    Ok(Application {
        token,
        secret: Secret::new(secret),
        router,
        request: check_size(request.request)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_names_the_invalid_part() {
        let sound = || EnrollRequest {
            token_id: vec![1; 16],
            secret: vec![2; SECRET_BYTES],
            router_id: "edge-7".into(),
            request: vec![3; CERTIFICATE_REQUEST_BYTES_MAX],
        };
        assert_eq!(validated_application(sound()).unwrap().router.as_str(), "edge-7");
        let named = |request| match validated_application(request) {
            Err(EnrolmentError::Invalid { what, .. }) => what,
            other => panic!("{other:?}"),
        };
        assert_eq!(
            named(EnrollRequest {
                token_id: vec![1; 15],
                ..sound()
            }),
            "the token id"
        );
        assert_eq!(
            named(EnrollRequest {
                secret: vec![2; 33],
                ..sound()
            }),
            "the secret"
        );
        assert_eq!(
            named(EnrollRequest {
                router_id: "a b".into(),
                ..sound()
            }),
            "the router id"
        );
        assert_eq!(
            named(EnrollRequest {
                request: Vec::new(),
                ..sound()
            }),
            "the certificate request"
        );
        let large = vec![3; CERTIFICATE_REQUEST_BYTES_MAX + 1];
        assert_eq!(
            named(EnrollRequest {
                request: large,
                ..sound()
            }),
            "the certificate request"
        );
    }
}
