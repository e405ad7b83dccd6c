//! Posts alerts to the webhook, which is an Alertmanager or another server with its API.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes as Content;
use futures::future::BoxFuture;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, USER_AGENT};
use http::{HeaderValue, Request, StatusCode};
use http_body_util::Full;

use super::outbox::AlertPayload;
use crate::config::AlertsConfig;
use crate::http::{ByteStream, client};
use pilothouse_domain::text::excerpt;

/// Timeout of a post, including the connection.
pub const POST_TIMEOUT: Duration = Duration::from_secs(10);
/// Most bytes read of an answer. Only an error has content, usually one line.
pub const ANSWER_BYTES_MAX: usize = 4 * 1024;
/// Largest file with an `Authorization` header, in bytes. Some tokens have kilobytes.
const AUTHORIZATION_BYTES_MAX: u64 = 16 * 1024;
/// Most characters of an answer that are logged.
const EXCERPT_CHARS_MAX: usize = 200;

/// Connects to the webhook.
pub type Dial = Arc<dyn Fn() -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>> + Send + Sync>;

#[derive(Debug, thiserror::Error)]
pub(super) enum PostError {
    #[error("cannot connect: {0}")]
    Unreachable(#[source] io::Error),
    #[error("no response within {0:?}")]
    Late(Duration),
    /// The server does not speak HTTP, or closed the connection.
    #[error("the connection broke: {0}")]
    Broken(#[from] hyper::Error),
    #[error("the file {} cannot be used: {why}", path.display())]
    Authorization { path: PathBuf, why: String },
    /// The webhook may accept the same request later.
    #[error("it answered {status}: {text}")]
    Busy { status: StatusCode, text: String },
    /// The webhook would reject the same request again.
    #[error("it answered {status}: {text}")]
    Rejected { status: StatusCode, text: String },
}

impl PostError {
    /// The stable name, used as the `reason` of metrics.
    pub(super) const fn code(&self) -> &'static str {
        match self {
            Self::Unreachable(_) => "unreachable",
            Self::Late(_) => "late",
            Self::Broken(_) => "broken",
            Self::Authorization { .. } => "authorization",
            Self::Busy { .. } => "busy",
            Self::Rejected { .. } => "rejected",
        }
    }

    fn answered(status: StatusCode, text: String) -> Self {
        // After any other status the alerts wait, because an operator can correct credentials and paths.
        let rejected = matches!(
            status,
            StatusCode::BAD_REQUEST | StatusCode::PAYLOAD_TOO_LARGE | StatusCode::UNPROCESSABLE_ENTITY
        );
        if rejected {
            Self::Rejected { status, text }
        } else {
            Self::Busy { status, text }
        }
    }
}

pub(super) struct Webhook {
    dial: Dial,
    authority: String,
    path: String,
    authorization_file: Option<PathBuf>,
    within: Duration,
}

impl Webhook {
    pub(super) fn new(config: &AlertsConfig, dial: Dial, within: Duration) -> Self {
        let authorization_file = config.authorization_file.clone();
        Self {
            dial,
            authority: config.to.authority(),
            path: config.path(),
            authorization_file,
            within,
        }
    }

    /// Posts a batch over a new connection, because alerts are rare.
    pub(super) async fn send(&self, batch: &[AlertPayload]) -> Result<(), PostError> {
        tokio::time::timeout(self.within, self.exchange(batch))
            .await
            .unwrap_or(Err(PostError::Late(self.within)))
    }

    async fn exchange(&self, batch: &[AlertPayload]) -> Result<(), PostError> {
        let request = self.request(batch).await?;
        let stream = (self.dial)().await.map_err(PostError::Unreachable)?;
        let answer = client::send(stream, request).await?;
        let status = answer.status;
        if status.is_success() {
            return Ok(());
        }
        let text = match answer.body(ANSWER_BYTES_MAX).await {
            // Error pages repeat the path, which may be a secret.
            Ok(body) => excerpt(
                &String::from_utf8_lossy(&body).replace(&self.path, "(the path)"),
                EXCERPT_CHARS_MAX,
            ),
            Err(_) => "an unreadable body".to_owned(),
        };
        Err(PostError::answered(status, text))
    }

    async fn request(&self, batch: &[AlertPayload]) -> Result<Request<Full<Content>>, PostError> {
        let content = serde_json::to_vec(batch).expect("texts only");
        let mut request = Request::post(self.path.as_str())
            .header(HOST, self.authority.as_str())
            .header(CONTENT_TYPE, "application/json")
            .header(USER_AGENT, concat!("pilothouse/", env!("CARGO_PKG_VERSION")));
        if let Some(path) = &self.authorization_file {
            request = request.header(AUTHORIZATION, authorization(path.clone()).await?);
        }
        Ok(request
            .body(Full::new(content.into()))
            .expect("the configuration was checked"))
    }
}

/// Reads a file of credentials as a post does.
pub async fn check_authorization(path: PathBuf) -> Result<(), String> {
    authorization(path).await.map(drop).map_err(|why| why.to_string())
}

/// Reads the header value each time, because the file may be replaced.
async fn authorization(path: PathBuf) -> Result<HeaderValue, PostError> {
    let failed = |why: String| PostError::Authorization {
        path: path.clone(),
        why,
    };
    let length = tokio::fs::metadata(&path)
        .await
        .map_err(|why| failed(why.to_string()))?
        .len();
    if length > AUTHORIZATION_BYTES_MAX {
        return Err(failed(format!(
            "it has {length} bytes, the limit is {AUTHORIZATION_BYTES_MAX}"
        )));
    }
    let bytes = tokio::fs::read(&path).await.map_err(|why| failed(why.to_string()))?;
    let text = crate::host::files::text::decode(&bytes).map_err(|why| failed(why.to_string()))?;
    let mut value =
        HeaderValue::from_str(text.trim()).map_err(|_| failed("it is not a valid header value".to_owned()))?;
    value.set_sensitive(true);
    Ok(value)
}
