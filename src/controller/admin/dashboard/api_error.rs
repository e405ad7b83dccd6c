//! Errors of the HTTP API, as JSON.

use axum::Json;
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use serde::Serialize;
use tonic::{Code, Status};

use pilothouse_rpc::status::{hint_of, message_and_hint, reason_of};

#[derive(Debug, Serialize)]
pub(super) struct ApiError {
    #[serde(skip)]
    status: StatusCode,
    reason: String,
    message: String,
    hint: String,
}

impl ApiError {
    pub(super) fn new(status: StatusCode, reason: &str, message: &str, hint: &str) -> Self {
        Self {
            status,
            reason: reason.into(),
            message: message.into(),
            hint: hint.into(),
        }
    }
}

impl From<Status> for ApiError {
    fn from(error: Status) -> Self {
        let status = match error.code() {
            Code::InvalidArgument => StatusCode::BAD_REQUEST,
            Code::FailedPrecondition | Code::Aborted => StatusCode::CONFLICT,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        let (message, hint) = message_and_hint(error.message(), hint_of(&error));
        Self::new(status, reason_of(&error).unwrap_or_default(), &message, &hint)
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.status, Json(self)).into_response()
    }
}
