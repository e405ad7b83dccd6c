//! A controller that answers operators from a script, and records their requests.

use std::pin::Pin;
use std::sync::{Arc, Mutex};

use futures::Stream;
use pilothouse_proto::admin::admin_server::{Admin, AdminServer};
use pilothouse_proto::admin::change_request::Change;
use pilothouse_proto::admin::{
    AllowRouterRequest, AllowRouterResponse, BanAdminRequest, BanAdminResponse, Blocker, ChangePlan, ChangeProgress,
    ChangeRequest, CreateTokenRequest, CreateTokenResponse, DefineServiceRequest, DefineServiceResponse,
    DiagnoseRouterRequest, DrainRequest, Event, EventsRequest, EventsResponse, FinalizeUpgradeRequest,
    FindRoutersRequest, ForgetRouterRequest, ForgetRouterResponse, ForgetRoutersRequest, ForgetRoutersResponse,
    InspectRequest, Inspection, InstallCertificatesRequest, InstalledCertificates, ListRoutersRequest,
    ListRoutersResponse, ListTokensRequest, ListTokensResponse, MoveSessionsRequest, MoveSessionsResponse, NotAsked,
    ResetTimeRequest, ResetTimeResponse, ResetTrustRequest, ResetTrustResponse, RetireServiceRequest,
    RetireServiceResponse, RevokeTokenRequest, RevokeTokenResponse, RouterFilter, RouterStatus, RouterSummary,
    SaveSnapshotRequest, SetLogFilterRequest, SetLogFilterResponse, SnapshotPiece, StatusRequest, StatusResponse,
    TransferRequest, TransferResponse, UpgradeProgress, UpgradeRequest, UpgradeResponse, WatchRoutersRequest,
};
use pilothouse_proto::encoded::Encoded;
use pilothouse_proto::router::{Diagnosis, ReportedEvent};
use pilothouse_rpc::status::refusal;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Code, Request, Response, Status};

use support::fleet::{Answer, cli};

/// Answers from a script and records the requests.
#[derive(Clone, Default)]
pub(super) struct Scripted {
    pub(super) refuse: bool,
    pub(super) asked: Arc<Mutex<Vec<String>>>,
}

impl Scripted {
    fn note(&self, asked: impl std::fmt::Debug) {
        self.asked.lock().unwrap().push(format!("{asked:?}"));
    }
}

#[tonic::async_trait]
impl Admin for Scripted {
    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        Err(Status::unimplemented("not in the script"))
    }

    async fn define_service(
        &self,
        _: Request<DefineServiceRequest>,
    ) -> Result<Response<DefineServiceResponse>, Status> {
        Err(Status::unimplemented("not in the script"))
    }

    async fn retire_service(
        &self,
        _: Request<RetireServiceRequest>,
    ) -> Result<Response<RetireServiceResponse>, Status> {
        Err(Status::unimplemented("not in the script"))
    }

    async fn install_certificates(
        &self,
        _: Request<InstallCertificatesRequest>,
    ) -> Result<Response<InstalledCertificates>, Status> {
        Err(Status::unimplemented("not in the script"))
    }

    type WatchRoutersStream = futures::stream::Empty<Result<Encoded, Status>>;
    async fn watch_routers(
        &self,
        _: Request<WatchRoutersRequest>,
    ) -> Result<Response<Self::WatchRoutersStream>, Status> {
        Err(Status::unimplemented("not in the script"))
    }

    type ChangeStream = Pin<Box<dyn Stream<Item = Result<ChangeProgress, Status>> + Send>>;
    async fn change(&self, request: Request<ChangeRequest>) -> Result<Response<Self::ChangeStream>, Status> {
        let request = request.into_inner();
        self.note((&request.change, request.wait));
        let step = ChangeProgress {
            message: "learner 4 is 120 entries behind".into(),
            ..ChangeProgress::default()
        };
        let last = match (self.refuse, request.change) {
            (true, _) => Err(refusal(
                Code::FailedPrecondition,
                "would_lose_quorum",
                "controller 2 is down, so a majority would be lost",
                "start controller 2 first",
            )),
            (false, Some(Change::Add(_))) => Ok(ChangeProgress {
                done: true,
                member: 4,
                failure_tolerance: 1,
                ..ChangeProgress::default()
            }),
            (false, _) => Ok(ChangeProgress {
                done: true,
                member: 2,
                failure_tolerance: 0,
                ..ChangeProgress::default()
            }),
        };
        Ok(Response::new(Box::pin(futures::stream::iter([Ok(step), last]))))
    }

    type EventsStream = Pin<Box<dyn Stream<Item = Result<EventsResponse, Status>> + Send>>;
    async fn events(&self, request: Request<EventsRequest>) -> Result<Response<Self::EventsStream>, Status> {
        self.note(request.get_ref());
        let asked = self
            .asked
            .lock()
            .unwrap()
            .iter()
            .filter(|asked| asked.contains("follow: true"))
            .count();
        if asked > 2 {
            return Err(refusal(
                Code::PermissionDenied,
                "wrong_role",
                "this RPC is for admin certificates",
                "use one",
            ));
        }
        let event = |source: &str, severity: &str, number| Event {
            source: source.into(),
            reported_by: 1,
            told: Some(ReportedEvent {
                number,
                at_ms: number,
                severity: severity.into(),
                code: "not_saved".into(),
                message: "the disk is full".into(),
                ..ReportedEvent::default()
            }),
            ..Event::default()
        };
        let events = vec![event("router edge-1", "error", 2), event("controller 1", "info", 1)];
        let not_asked = vec![NotAsked {
            controller: 2,
            why: "it does not answer".into(),
        }];
        let page = EventsResponse {
            events,
            not_asked,
            dropped: 0,
        };
        Ok(Response::new(Box::pin(futures::stream::iter([Ok(page)]))))
    }

    type SaveSnapshotStream = Pin<Box<dyn Stream<Item = Result<SnapshotPiece, Status>> + Send>>;

    /// Ends early, or breaks after each piece and keeps the copy; with `stale`, the resumed stream is empty.
    async fn save_snapshot(
        &self,
        request: Request<SaveSnapshotRequest>,
    ) -> Result<Response<Self::SaveSnapshotStream>, Status> {
        let SaveSnapshotRequest { offset, copy, stale } = request.into_inner();
        assert_eq!(copy.is_empty(), offset == 0);
        if stale && offset > 0 {
            return Ok(Response::new(Box::pin(futures::stream::empty())));
        }
        let content = b"a snapshot"[offset as usize..].iter().copied().take(3).collect();
        let copy = if self.refuse { vec![7; 16] } else { Vec::new() };
        let last = offset == 9 || !self.refuse;
        let piece = SnapshotPiece {
            content,
            total_bytes: 10,
            copy,
        };
        let broken = (!last).then(|| Err(Status::unavailable("the connection broke")));
        Ok(Response::new(Box::pin(futures::stream::iter(
            [Ok(piece)].into_iter().chain(broken),
        ))))
    }

    async fn find_routers(
        &self,
        request: Request<FindRoutersRequest>,
    ) -> Result<Response<ListRoutersResponse>, Status> {
        let page = ListRoutersRequest {
            after: request.into_inner().after,
            ..ListRoutersRequest::default()
        };
        self.list_routers(Request::new(page)).await
    }

    async fn summarize_routers(&self, _: Request<RouterFilter>) -> Result<Response<RouterSummary>, Status> {
        Err(Status::unimplemented("not in the script"))
    }

    async fn forget_routers(
        &self,
        _: Request<ForgetRoutersRequest>,
    ) -> Result<Response<ForgetRoutersResponse>, Status> {
        Err(Status::unimplemented("not in the script"))
    }

    async fn diagnose_router(&self, _: Request<DiagnoseRouterRequest>) -> Result<Response<Diagnosis>, Status> {
        Err(Status::unimplemented("not in the script"))
    }

    async fn plan_change(&self, _: Request<ChangeRequest>) -> Result<Response<ChangePlan>, Status> {
        Ok(Response::new(ChangePlan::default()))
    }

    async fn drain(&self, _: Request<DrainRequest>) -> Result<Response<ChangePlan>, Status> {
        Err(Status::unimplemented("not in the script"))
    }

    async fn move_sessions(&self, _: Request<MoveSessionsRequest>) -> Result<Response<MoveSessionsResponse>, Status> {
        Err(Status::unimplemented("not in the script"))
    }

    async fn list_tokens(&self, _: Request<ListTokensRequest>) -> Result<Response<ListTokensResponse>, Status> {
        Err(Status::unimplemented("not in the script"))
    }

    async fn revoke_token(&self, _: Request<RevokeTokenRequest>) -> Result<Response<RevokeTokenResponse>, Status> {
        Err(Status::unimplemented("not in the script"))
    }

    async fn inspect(&self, _: Request<InspectRequest>) -> Result<Response<Inspection>, Status> {
        Err(Status::unimplemented("not in the script"))
    }

    async fn set_log_filter(&self, _: Request<SetLogFilterRequest>) -> Result<Response<SetLogFilterResponse>, Status> {
        Err(Status::unimplemented("not in the script"))
    }

    async fn transfer(&self, _: Request<TransferRequest>) -> Result<Response<TransferResponse>, Status> {
        Err(Status::unimplemented("not in the script"))
    }

    async fn list_routers(
        &self,
        request: Request<ListRoutersRequest>,
    ) -> Result<Response<ListRoutersResponse>, Status> {
        let ListRoutersRequest { after, only, .. } = request.into_inner();
        let router = |id: &str| RouterStatus {
            id: id.into(),
            registered: true,
            ..RouterStatus::default()
        };
        let (ids, more): (&[&str], bool) = match (only.as_str(), after.as_str()) {
            ("", "") => (&["edge-1", "edge-2"], true),
            ("", "edge-2") => (&["edge-3"], false),
            ("edge-3", "") => (&["edge-3"], false),
            _ => (&[], false),
        };
        let routers = ids.iter().map(|id| router(id)).collect();
        Ok(Response::new(ListRoutersResponse {
            silence_known_ms: None,
            routers,
            more,
            unreachable: vec![2],
            view: None,
        }))
    }

    async fn upgrade(&self, request: Request<UpgradeRequest>) -> Result<Response<UpgradeResponse>, Status> {
        self.note(request.into_inner());
        let blocker = Blocker {
            reason: "down".into(),
            controller: 3,
            message: "controller 3 does not answer".into(),
            hint: "start it".into(),
        };
        let blockers = if self.refuse { vec![blocker] } else { Vec::new() };
        let report = UpgradeResponse {
            feature_level: 2,
            target: 3,
            leader: 1,
            answered_by: 1,
            blockers,
            ..Default::default()
        };
        Ok(Response::new(report))
    }

    type FinalizeUpgradeStream = Pin<Box<dyn Stream<Item = Result<UpgradeProgress, Status>> + Send>>;

    async fn finalize_upgrade(
        &self,
        request: Request<FinalizeUpgradeRequest>,
    ) -> Result<Response<Self::FinalizeUpgradeStream>, Status> {
        self.note(request.into_inner());
        let step = UpgradeProgress {
            message: "waiting: controller 3 does not answer".into(),
            ..Default::default()
        };
        let last = match self.refuse {
            true => Err(refusal(
                Code::FailedPrecondition,
                "upgrade_blocked",
                "controller 3 does not answer",
                "start it",
            )),
            false => Ok(UpgradeProgress {
                done: true,
                feature_level: 3,
                ..Default::default()
            }),
        };
        Ok(Response::new(Box::pin(futures::stream::iter([Ok(step), last]))))
    }

    async fn create_token(
        &self,
        request: Request<CreateTokenRequest>,
    ) -> Result<Response<CreateTokenResponse>, Status> {
        self.note(request.into_inner());
        Ok(Response::new(CreateTokenResponse {
            anchors: Vec::new(),
            token: "pht1_secret".into(),
            expires_ms: 7,
            token_id: Default::default(),
        }))
    }

    async fn reset_trust(&self, request: Request<ResetTrustRequest>) -> Result<Response<ResetTrustResponse>, Status> {
        let offered = request
            .into_inner()
            .ids
            .into_iter()
            .filter(|id| id != "edge-9")
            .collect();
        Ok(Response::new(ResetTrustResponse {
            offered,
            unreachable: Vec::new(),
        }))
    }

    async fn reset_time(&self, _: Request<ResetTimeRequest>) -> Result<Response<ResetTimeResponse>, Status> {
        Ok(Response::new(ResetTimeResponse {
            before_ms: 9_000,
            time_ms: if self.refuse { 9_000 } else { 2_000 },
        }))
    }

    async fn ban_admin(&self, request: Request<BanAdminRequest>) -> Result<Response<BanAdminResponse>, Status> {
        Ok(Response::new(BanAdminResponse {
            changed: request.into_inner().id == "alice",
        }))
    }

    async fn allow_router(
        &self,
        request: Request<AllowRouterRequest>,
    ) -> Result<Response<AllowRouterResponse>, Status> {
        Ok(Response::new(AllowRouterResponse {
            existed: request.into_inner().id == "edge-4",
        }))
    }

    async fn forget_router(
        &self,
        request: Request<ForgetRouterRequest>,
    ) -> Result<Response<ForgetRouterResponse>, Status> {
        Ok(Response::new(ForgetRouterResponse {
            existed: request.into_inner().id == "edge-3",
        }))
    }
}

/// A scripted controller that serves until it is dropped.
pub(super) struct Controller {
    pub(super) endpoint: String,
    pub(super) asked: Arc<Mutex<Vec<String>>>,
}

pub(super) async fn controller(script: Scripted) -> Controller {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let asked = Arc::clone(&script.asked);
    let server = tonic::transport::Server::builder().add_service(AdminServer::new(script));
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    Controller { endpoint, asked }
}

impl Controller {
    pub(super) async fn run(&self, arguments: &[&str]) -> Answer {
        cli(arguments, &self.endpoint).await
    }
}
