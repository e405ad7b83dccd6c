//! Calls that pass their messages unchanged; `proto/admin.proto` describes them.

use super::{AdminClient, ClientError, calls};
use pilothouse_proto::admin::{
    ChangePlan, ChangeRequest, DiagnoseRouterRequest, DrainRequest, FindRoutersRequest, ForgetRoutersRequest,
    ForgetRoutersResponse, InspectRequest, Inspection, InstallCertificatesRequest, InstalledCertificates,
    ListRoutersResponse, ListTokensRequest, ListTokensResponse, MoveSessionsRequest, MoveSessionsResponse,
    RetireServiceRequest, RetireServiceResponse, RevokeTokenRequest, RevokeTokenResponse, RouterFilter, RouterSummary,
    SetLogFilterRequest, SetLogFilterResponse,
};
use pilothouse_proto::router::Diagnosis;

impl AdminClient {
    pub async fn find_routers(&mut self, request: FindRoutersRequest) -> Result<ListRoutersResponse, ClientError> {
        if request.after.is_empty() {
            return self.ask_all(request, calls::find_routers).await;
        }
        self.ask(request, calls::find_routers).await
    }

    pub async fn summarize_routers(&mut self, request: RouterFilter) -> Result<RouterSummary, ClientError> {
        self.ask_all(request, calls::summarize_routers).await
    }

    pub async fn forget_routers(
        &mut self,
        request: ForgetRoutersRequest,
    ) -> Result<ForgetRoutersResponse, ClientError> {
        self.ask(request, calls::forget_routers).await
    }

    pub async fn diagnose_router(&mut self, request: DiagnoseRouterRequest) -> Result<Diagnosis, ClientError> {
        self.ask(request, calls::diagnose_router).await
    }

    pub async fn plan_change(&mut self, request: ChangeRequest) -> Result<ChangePlan, ClientError> {
        self.ask(request, calls::plan_change).await
    }

    pub async fn drain(&mut self, request: DrainRequest) -> Result<ChangePlan, ClientError> {
        self.ask(request, calls::drain).await
    }

    pub async fn retire_service(
        &mut self,
        request: RetireServiceRequest,
    ) -> Result<RetireServiceResponse, ClientError> {
        self.ask(request, calls::retire_service).await
    }

    pub async fn move_sessions(&mut self, request: MoveSessionsRequest) -> Result<MoveSessionsResponse, ClientError> {
        self.ask(request, calls::move_sessions).await
    }

    pub async fn list_tokens(&mut self, request: ListTokensRequest) -> Result<ListTokensResponse, ClientError> {
        self.ask_all(request, calls::list_tokens).await
    }

    pub async fn revoke_token(&mut self, request: RevokeTokenRequest) -> Result<RevokeTokenResponse, ClientError> {
        self.ask(request, calls::revoke_token).await
    }

    pub async fn inspect(&mut self, request: InspectRequest) -> Result<Inspection, ClientError> {
        self.ask(request, calls::inspect).await
    }

    pub async fn install_certificates(
        &mut self,
        request: InstallCertificatesRequest,
    ) -> Result<InstalledCertificates, ClientError> {
        self.ask(request, calls::install_certificates).await
    }

    pub async fn set_log_filter(&mut self, request: SetLogFilterRequest) -> Result<SetLogFilterResponse, ClientError> {
        self.ask(request, calls::set_log_filter).await
    }
}
