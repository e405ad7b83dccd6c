//! The controllers that a router asks about its certificate, and the requests to them. Each request has a connection of
//! its own.
//!
//! In each request, `security` has the certificate that the router presents.
//!
//! Terms: anchor in `guide/concepts.md`; lapsed in `tls/trust/router_issuers.rs`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tonic::transport::Channel;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use crate::candidates::{Circumstances, KnownControllers};
use crate::reporting::status::{AgentStatus, SessionState};
use crate::sessions::{Connector as _, MESSAGE_BYTES_MAX, TEXT_CHARS_MAX, TcpConnector};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::principal::Role;
use pilothouse_domain::text::excerpt;
use pilothouse_proto::enrolment::enrolment_client::EnrolmentClient;
use pilothouse_proto::enrolment::{RenewRequest, TrustRequest, TrustResponse};
use pilothouse_tls::Security;

/// Timeout for a connection.
const CONNECT_WITHIN: Duration = Duration::from_secs(3);
/// Timeout for a response.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

pub(super) struct Controllers {
    /// The addresses to ask, without duplicates: first those of open sessions, except with controllers of another
    /// cluster, and then the others in the order in which sessions would try them.
    pub(super) addresses: Vec<Endpoint>,
    known: Arc<KnownControllers>,
}

impl Controllers {
    pub(super) fn new(status: &AgentStatus, known: Arc<KnownControllers>, random: impl FnMut() -> u32) -> Self {
        let sessions = status.sessions.iter();
        let open = sessions.filter(|session| session.state != SessionState::Connecting && !session.foreign);
        let candidates = known.candidates(&Circumstances::default(), random);
        let all = open
            .map(|session| session.endpoint.clone())
            .chain(candidates.into_iter().map(|candidate| candidate.endpoint));
        let mut seen = BTreeSet::new();
        let addresses = all.filter(|at| seen.insert(at.clone())).collect();
        Self { addresses, known }
    }

    /// Whether this controller's response counts, which it does unless the controller was removed. It need not be in
    /// the list, which may be a year old.
    pub(super) fn counts(&self, id: ControllerId) -> bool {
        !self.known.retired.contains(&id)
    }

    /// Whether the list in use has exactly one voter, so that a second controller's response cannot be required.
    pub(super) fn has_sole_voter(&self) -> bool {
        self.known.list.as_ref().is_some_and(|list| list.sole_voter().is_some())
    }
}

async fn connect(security: Security, at: &Endpoint) -> Result<(ControllerId, Channel), String> {
    let connected = TcpConnector(security).connect(at.clone(), CONNECT_WITHIN).await;
    let connected = connected.map_err(|why| why.reason)?;
    match connected.principal.map(|principal| principal.role) {
        Some(Role::Controller(id)) => Ok((id, connected.channel)),
        _ => Err("it has no certificate of a controller".to_owned()),
    }
}

fn enrolment(channel: Channel) -> EnrolmentClient<Channel> {
    EnrolmentClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

/// Asks a controller to sign a request, and returns the new chain of certificates.
pub(super) async fn renew(security: Security, at: &Endpoint, request: Vec<u8>) -> Result<String, String> {
    let (_, channel) = connect(security, at).await?;
    let answer = in_time(enrolment(channel).renew(RenewRequest { request })).await?;
    Ok(answer.into_inner().certificate)
}

/// Asks a controller for its time and its anchors. It answers even if the router's certificate has lapsed.
pub(super) async fn trust(security: Security, at: Endpoint) -> Result<(ControllerId, TrustResponse), String> {
    let (id, channel) = connect(security, &at).await?;
    let response = in_time(enrolment(channel).trust(TrustRequest {})).await?;
    Ok((id, response.into_inner()))
}

/// Tests whether a controller accepts the certificate in `security`, and returns the controller's id if it does. An
/// error may also mean that the controller is unreachable. The test calls the health service, because that requires an
/// identity and responds immediately.
pub(super) async fn test_certificate(security: Security, at: &Endpoint) -> Result<ControllerId, String> {
    let (id, channel) = connect(security, at).await?;
    let mut client = HealthClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let mut states = in_time(client.watch(HealthCheckRequest::default())).await?.into_inner();
    in_time(states.message()).await.map(|_| id)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::candidates::Tier;
    use crate::fixtures::{CLUSTER, list_of};
    use crate::reporting::status::SessionStatus;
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
        let expected = ["http://10.0.0.2:7002", "http://10.0.0.1:7002", "http://192.0.2.1:7002"];
        assert_eq!(
            Controllers::new(&status, known.into(), || 0).addresses,
            expected.map(endpoint)
        );
    }
}
