//! Finds out whether a controller rejects the client's certificate, or its plain text. The HTTP/2 library reports
//! both as any broken connection.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tonic::Code;

use super::{AdminClient, ClientError, Target};

/// How long to wait for a rejection. A controller that accepts the certificate sends nothing.
const REJECTED_WITHIN: Duration = Duration::from_millis(700);
const REJECTED: &str = "use the admin port, usually 7003, and not the peer port 7001; if it is that, the certificate has expired, \
                        was made with a wrong clock, or its issuer was replaced: check the clock, then run \
                        `pilothouse pki rotate` on the host of the authority, or get a new one from there";
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The first byte of a TLS server's response to plain text.
const TLS_ALERT: u8 = 21;

impl AdminClient {
    /// Replaces an error with a clearer one if TLS is its cause. To find that out, it opens a new connection to each
    /// controller that failed.
    pub(super) async fn explained(&self, error: ClientError) -> ClientError {
        let targets = match &error {
            // The clearer errors advise an operator, so a controller that forwards a request does not probe.
            _ if self.hops != 0 => return error,
            ClientError::Broken { at, .. } => vec![at],
            ClientError::Refused {
                at,
                reason,
                code: Code::Unknown | Code::Internal,
                ..
            } if reason.is_empty() => vec![at],
            ClientError::Unreachable { tried } if self.targets.len() > 1 => tried.iter().map(|(at, _)| at).collect(),
            _ => return error,
        };
        let probes = targets
            .into_iter()
            .map(|at| tokio::time::timeout(REJECTED_WITHIN, self.rejection(at)));
        let answers = futures::future::join_all(probes).await;
        answers.into_iter().flatten().flatten().next().unwrap_or(error)
    }

    /// Connects to the controller, and returns the error if it demands TLS or rejects the client's certificate. `None`
    /// means that the attempt shows neither. The caller sets the time limit.
    async fn rejection(&self, at: &Target) -> Option<ClientError> {
        let Target::Endpoint(endpoint) = at else { return None };
        let mut stream = self.security.dial(endpoint).await.ok()?.stream;
        // A client without a certificate sends plain text, to see whether the response is a TLS alert.
        if self.security.store().is_none() {
            stream.write_all(HTTP2_PREFACE).await.ok()?;
            return (stream.read_u8().await.ok()? == TLS_ALERT).then(|| ClientError::Refused {
                at: at.clone(),
                reason: "tls_required".into(),
                message: format!("{at} requires TLS"),
                hint: Some("use https:// and --tls-dir instead of --insecure".into()),
                code: Code::Unauthenticated,
            });
        }
        // In TLS 1.3, the rejection of a certificate follows the handshake.
        let why = stream.read_u8().await.err()?;
        (why.kind() == std::io::ErrorKind::InvalidData).then(|| ClientError::Refused {
            at: at.clone(),
            reason: "certificate_rejected".into(),
            message: format!("{at} rejects your certificate ({why})"),
            hint: Some(REJECTED.into()),
            code: Code::Unauthenticated,
        })
    }
}
