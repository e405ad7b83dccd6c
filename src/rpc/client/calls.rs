//! One function for each admin RPC. They are not generic, so tonic's code for an RPC is compiled here, and not again in
//! each crate that uses the client.

use futures::future::BoxFuture;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

use pilothouse_proto::admin::{self, admin_client::AdminClient as Wire};
use pilothouse_proto::router::Diagnosis;

type Answer<A> = BoxFuture<'static, Result<Response<A>, Status>>;

/// Sends one kind of request.
pub(super) type Call<Q, A> = fn(Wire<Channel>, Request<Q>) -> Answer<A>;

macro_rules! calls {
    ($($rpc:ident($question:ty) -> $answer:ty;)+) => {
        $(pub(super) fn $rpc(mut wire: Wire<Channel>, request: Request<$question>) -> Answer<$answer> {
            Box::pin(async move { wire.$rpc(request).await })
        })+
    };
}

calls! {
    status(admin::StatusRequest) -> admin::StatusResponse;
    change(admin::ChangeRequest) -> Streaming<admin::ChangeProgress>;
    transfer(admin::TransferRequest) -> admin::TransferResponse;
    list_routers(admin::ListRoutersRequest) -> admin::ListRoutersResponse;
    forget_router(admin::ForgetRouterRequest) -> admin::ForgetRouterResponse;
    allow_router(admin::AllowRouterRequest) -> admin::AllowRouterResponse;
    ban_admin(admin::BanAdminRequest) -> admin::BanAdminResponse;
    create_token(admin::CreateTokenRequest) -> admin::CreateTokenResponse;
    upgrade(admin::UpgradeRequest) -> admin::UpgradeResponse;
    finalize_upgrade(admin::FinalizeUpgradeRequest) -> Streaming<admin::UpgradeProgress>;
    events(admin::EventsRequest) -> Streaming<admin::EventsResponse>;
    reset_time(admin::ResetTimeRequest) -> admin::ResetTimeResponse;
    save_snapshot(admin::SaveSnapshotRequest) -> Streaming<admin::SnapshotPiece>;
    reset_trust(admin::ResetTrustRequest) -> admin::ResetTrustResponse;
    find_routers(admin::FindRoutersRequest) -> admin::ListRoutersResponse;
    summarize_routers(admin::RouterFilter) -> admin::RouterSummary;
    forget_routers(admin::ForgetRoutersRequest) -> admin::ForgetRoutersResponse;
    diagnose_router(admin::DiagnoseRouterRequest) -> Diagnosis;
    plan_change(admin::ChangeRequest) -> admin::ChangePlan;
    drain(admin::DrainRequest) -> admin::ChangePlan;
    retire_service(admin::RetireServiceRequest) -> admin::RetireServiceResponse;
    move_sessions(admin::MoveSessionsRequest) -> admin::MoveSessionsResponse;
    list_tokens(admin::ListTokensRequest) -> admin::ListTokensResponse;
    revoke_token(admin::RevokeTokenRequest) -> admin::RevokeTokenResponse;
    inspect(admin::InspectRequest) -> admin::Inspection;
    install_certificates(admin::InstallCertificatesRequest) -> admin::InstalledCertificates;
    set_log_filter(admin::SetLogFilterRequest) -> admin::SetLogFilterResponse;
}
