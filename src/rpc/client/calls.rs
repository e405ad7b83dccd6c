//! One function for each admin RPC. They are not generic, so tonic's code for an RPC is compiled here, and not again in
//! each crate that uses the client.

use futures::future::BoxFuture;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

use super::{AdminClient, ClientError};
use pilothouse_proto::admin::{self, admin_client::AdminClient as Wire};
use pilothouse_proto::router::Diagnosis;

type Answer<A> = BoxFuture<'static, Result<Response<A>, Status>>;

/// Sends one kind of request.
pub(super) type Call<Q, A> = fn(Wire<Channel>, Request<Q>) -> Answer<A>;

/// A row that ends in `=> ask` is also a method of the client, which passes the messages unchanged. With `=> ask_all`,
/// it looks for the controller that knows most. `proto/admin.proto` describes the messages.
macro_rules! calls {
    ($($rpc:ident($question:ty) -> $answer:ty $(=> $ask:ident)?;)+) => {
        $(pub(super) fn $rpc(mut wire: Wire<Channel>, request: Request<$question>) -> Answer<$answer> {
            Box::pin(async move { wire.$rpc(request).await })
        })+

        impl AdminClient {
            $($(pub async fn $rpc(&mut self, request: $question) -> Result<$answer, ClientError> {
                self.$ask(request, $rpc).await
            })?)+
        }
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
    create_token(admin::CreateTokenRequest) -> admin::CreateTokenResponse => ask;
    upgrade(admin::UpgradeRequest) -> admin::UpgradeResponse;
    finalize_upgrade(admin::FinalizeUpgradeRequest) -> Streaming<admin::UpgradeProgress>;
    events(admin::EventsRequest) -> Streaming<admin::EventsResponse>;
    reset_time(admin::ResetTimeRequest) -> admin::ResetTimeResponse;
    save_snapshot(admin::SaveSnapshotRequest) -> Streaming<admin::SnapshotPiece>;
    reset_trust(admin::ResetTrustRequest) -> admin::ResetTrustResponse;
    find_routers(admin::FindRoutersRequest) -> admin::ListRoutersResponse;
    summarize_routers(admin::RouterFilter) -> admin::RouterSummary => ask_all;
    forget_routers(admin::ForgetRoutersRequest) -> admin::ForgetRoutersResponse => ask;
    diagnose_router(admin::DiagnoseRouterRequest) -> Diagnosis => ask;
    plan_change(admin::ChangeRequest) -> admin::ChangePlan => ask;
    drain(admin::DrainRequest) -> admin::ChangePlan => ask;
    retire_service(admin::RetireServiceRequest) -> admin::RetireServiceResponse => ask;
    define_service(admin::DefineServiceRequest) -> admin::DefineServiceResponse => ask;
    move_sessions(admin::MoveSessionsRequest) -> admin::MoveSessionsResponse => ask;
    list_tokens(admin::ListTokensRequest) -> admin::ListTokensResponse => ask_all;
    revoke_token(admin::RevokeTokenRequest) -> admin::RevokeTokenResponse => ask;
    inspect(admin::InspectRequest) -> admin::Inspection => ask;
    install_certificates(admin::InstallCertificatesRequest) -> admin::InstalledCertificates => ask;
    set_log_filter(admin::SetLogFilterRequest) -> admin::SetLogFilterResponse => ask;
}
