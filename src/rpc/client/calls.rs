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

/// Defines one function for each row. A row that ends with a way to ask and a description also becomes a method of
/// `AdminClient`, which passes the messages unchanged. `ask` and `ask_to_change` send the request to one controller, and
/// `ask_all` sends it to all targets and uses the most current response. `proto/admin.proto` describes the messages.
macro_rules! calls {
    ($($rpc:ident($question:ty) -> $answer:ty $(=> $ask:ident, $doc:literal)?;)+) => {
        $(pub(super) fn $rpc(mut wire: Wire<Channel>, request: Request<$question>) -> Answer<$answer> {
            Box::pin(async move { wire.$rpc(request).await })
        })+

        impl AdminClient {
            $($(#[doc = $doc] pub async fn $rpc(&mut self, request: $question) -> Result<$answer, ClientError> {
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
    create_token(admin::CreateTokenRequest) -> admin::CreateTokenResponse => ask_to_change,
        "Creates a join token. Its holder can obtain one certificate.";
    upgrade(admin::UpgradeRequest) -> admin::UpgradeResponse;
    finalize_upgrade(admin::FinalizeUpgradeRequest) -> Streaming<admin::UpgradeProgress>;
    events(admin::EventsRequest) -> Streaming<admin::EventsResponse>;
    watch_routers(admin::WatchRoutersRequest) -> Streaming<admin::RouterChanges>;
    reset_time(admin::ResetTimeRequest) -> admin::ResetTimeResponse;
    save_snapshot(admin::SaveSnapshotRequest) -> Streaming<admin::SnapshotPiece>;
    reset_trust(admin::ResetTrustRequest) -> admin::ResetTrustResponse;
    find_routers(admin::FindRoutersRequest) -> admin::ListRoutersResponse;
    summarize_routers(admin::RouterFilter) -> admin::RouterSummary => ask_all,
        "Counts the routers that match a filter.";
    forget_routers(admin::ForgetRoutersRequest) -> admin::ForgetRoutersResponse => ask_to_change,
        "Deletes up to 500 registrations, and optionally bans their ids.";
    diagnose_router(admin::DiagnoseRouterRequest) -> Diagnosis => ask,
        "Asks a connected router which controllers it knows, and why it does not reach some of them.";
    plan_change(admin::ChangeRequest) -> admin::ChangePlan => ask,
        "Checks a change of the membership and returns its steps. It changes nothing.";
    drain(admin::DrainRequest) -> admin::ChangePlan => ask_to_change,
        "Moves leadership and sessions away from a controller for maintenance, or ends that.";
    retire_service(admin::RetireServiceRequest) -> admin::RetireServiceResponse => ask_to_change,
        "Ends a service, so that routers give up its addresses, or takes that back.";
    define_service(admin::DefineServiceRequest) -> admin::DefineServiceResponse;
    move_sessions(admin::MoveSessionsRequest) -> admin::MoveSessionsResponse => ask_to_change,
        "Asks routers to move their sessions from one controller to another.";
    list_tokens(admin::ListTokensRequest) -> admin::ListTokensResponse => ask_all,
        "Lists the join tokens that have not expired, without their secrets.";
    revoke_token(admin::RevokeTokenRequest) -> admin::RevokeTokenResponse => ask_to_change,
        "Deletes a join token. Certificates that were issued for it stay valid.";
    inspect(admin::InspectRequest) -> admin::Inspection => ask,
        "Returns what one controller knows about itself. It needs no leader.";
    install_certificates(admin::InstallCertificatesRequest) -> admin::InstalledCertificates => ask,
        "Replaces certificate files of the controller that receives it, and returns those in use. It is never forwarded.";
    set_log_filter(admin::SetLogFilterRequest) -> admin::SetLogFilterResponse => ask,
        "Replaces the log filter of one controller until its restart.";
}
