//! Finds out whether a controller rejects the client's certificate. In TLS 1.3 it says so only after the handshake, and
//! the HTTP/2 library reports that as any broken connection.

use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tonic::Code;

use super::{AdminClient, ClientError, Target};

/// A controller that accepts the certificate sends nothing.
const REJECTED_WITHIN: Duration = Duration::from_millis(700);
const REJECTED: &str = "it has expired, was made with a wrong clock, or its issuer was replaced: check the clock, then run \
                        `pilothouse pki rotate` on the host of the authority, or get a new one from there";

impl AdminClient {
    /// The same error, unless the certificate is its cause.
    pub(super) async fn explained(&self, error: ClientError) -> ClientError {
        let targets = match &error {
            _ if self.hops != 0 || self.security.store().is_none() => return error,
            ClientError::Broken { at, .. } => vec![at],
            ClientError::Unreachable { tried } if self.targets.len() > 1 => tried.iter().map(|(at, _)| at).collect(),
            _ => return error,
        };
        let each = targets
            .into_iter()
            .map(|at| tokio::time::timeout(REJECTED_WITHIN, self.rejection(at)));
        let answers = futures::future::join_all(each).await;
        answers.into_iter().flatten().flatten().next().unwrap_or(error)
    }

    async fn rejection(&self, at: &Target) -> Option<ClientError> {
        let Target::Endpoint(endpoint) = at else { return None };
        let why = self.security.dial(endpoint).await.ok()?.stream.read_u8().await.err()?;
        (why.kind() == std::io::ErrorKind::InvalidData).then(|| ClientError::Refused {
            at: at.clone(),
            reason: "certificate_rejected".into(),
            message: format!("{at} rejects your certificate ({why})"),
            hint: Some(REJECTED.into()),
            code: Code::Unauthenticated,
        })
    }
}
