//! A program that was written against the manual of version 0.12. It uses each path that `embedding.md` and the front
//! page of the API documentation show. Change it only for a break that the changelog names.

use std::time::Duration;

use pilothouse::conformance::{self, Case, Report, RunError, RunSettings};
use pilothouse::domain::controller_list::{ControllerList, ListVersion};
use pilothouse::domain::endpoint::Endpoint;
use pilothouse::domain::ids::{ClusterId, ControllerId, RouterId};
use pilothouse::domain::principal::RoleKind;
use pilothouse::ops::config::Problems;
use pilothouse::ops::events::Events;
use pilothouse::proto::admin::{CreateTokenRequest, ListRoutersRequest, StatusResponse};
use pilothouse::router::config::{RouterConfig, RouterFile};
use pilothouse::router::enrolling::{self, EnrollError, Enrolled, IssuedCredentials};
use pilothouse::router::outputs::ListView;
use pilothouse::router::status::AgentStatus;
use pilothouse::router::{Agent, AgentError, AgentParts, HeldList, Verdict};
use pilothouse::rpc::client::{AdminClient, ClientError};
use pilothouse::rpc::join_token::JoinToken;
use pilothouse::tls::{Security, TlsConfig, TlsFile};

use support::fleet::Fleet;
use support::{SOON, eventually, expect};

async fn admin_client(endpoint: Endpoint) -> Result<AdminClient, ClientError> {
    let mut problems = Problems::default();
    let tls: TlsConfig = TlsFile::plain().resolve(RoleKind::Admin, &mut problems).unwrap();
    let security: Security = tls.open().unwrap();
    AdminClient::connect(&[endpoint], None, security).await
}

async fn embedded_router(file: RouterFile) -> Result<Agent, AgentError> {
    let config: RouterConfig = file.validate().unwrap();
    Agent::start(config, AgentParts::default()).await
}

fn healthy_servers(view: &ListView) -> usize {
    let servers = view.services.values().flatten();
    servers
        .filter(|server| server.primary || server.verdict == Some(Verdict::Passing))
        .count()
}

#[expect(
    dead_code,
    reason = "it only has to compile, because enrollment has tests of its own"
)]
async fn enroll(
    client: &mut AdminClient,
    request: &[u8],
) -> Result<(IssuedCredentials, Option<ClusterId>), EnrollError> {
    let created = client.create_token(CreateTokenRequest::default()).await.unwrap();
    let token: JoinToken = created.token.parse().unwrap();
    let credentials = enrolling::enroll(&token, request, Duration::from_secs(10), || 0).await?;
    let enrolled: Enrolled = enrolling::enroll_in_cluster(&token, request, Duration::from_secs(10), || 0).await?;
    Ok((credentials, enrolled.cluster))
}

#[expect(
    dead_code,
    reason = "it only has to compile, because the cases have tests of their own"
)]
async fn test_a_router(mut settings: RunSettings, case: Case) -> Result<Report, RunError> {
    settings.cases = vec![case];
    conformance::run(&settings, |_| {}).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_of_version_0_12_embeds_a_router_and_administers_its_cluster() {
    let fleet = Fleet::found(1).await;
    let ports = fleet.controllers[0].0;
    let folder = tempfile::tempdir().unwrap();
    let file = RouterFile {
        id: Some("edge-1".to_owned()),
        data_dir: Some(folder.path().join("data")),
        seeds: vec![format!("http://127.0.0.1:{}", ports.router)],
        tls: TlsFile::plain(),
        ..RouterFile::default()
    };
    let agent = embedded_router(file.clone()).await.unwrap();
    assert!(matches!(embedded_router(file).await, Err(AgentError::Open(_))));

    let status: AgentStatus = eventually("the router is registered", SOON, async || {
        let status = agent.status().borrow().clone();
        expect(status.registered && status.held.is_some(), || format!("{status:?}")).map(|()| status)
    })
    .await;
    let held = agent.lists().borrow().clone().unwrap();
    let held: &HeldList = &held;
    let list: &ControllerList = &held.list;
    let version: ListVersion = list.version();
    let ids: Vec<ControllerId> = list.controllers().iter().map(|controller| controller.id).collect();
    let events: &Events = agent.events();
    assert!(events.active_conditions().is_empty());
    assert_eq!(healthy_servers(&agent.view().unwrap()), 0);
    assert!(agent.verdict_changes().has_changed().is_ok());

    let endpoint = format!("http://127.0.0.1:{}", ports.admin).parse().unwrap();
    let mut client = admin_client(endpoint).await.unwrap();
    let cluster: StatusResponse = client.status().await.unwrap();
    assert_eq!(ids[0].get(), cluster.leader);
    assert_eq!(version.to_string(), format!("{}.{}", cluster.epoch, cluster.list_index));
    let routers = client
        .list_routers(ListRoutersRequest::default())
        .await
        .unwrap()
        .routers;
    assert_eq!(routers[0].id, "edge-1");
    agent.stop().await;
    let id: RouterId = status.router;
    assert!(client.forget(&id).await.unwrap());
}
