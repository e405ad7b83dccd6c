//! A minimal HTTP client: one request over an existing connection, and a limited response. The caller sets the timeout.

use std::error::Error as _;
use std::io;

use bytes::Bytes;
use http::header::HOST;
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::task::JoinSet;

use super::ByteStream;
use super::request_first::RequestFirst;

/// Largest body that [`get`] accepts, in bytes. A status with 64 controllers is much smaller.
const GET_BYTES_MAX: usize = 1024 * 1024;

/// A response whose body was not read yet.
pub(crate) struct Answer {
    pub(crate) status: StatusCode,
    body: Incoming,
    /// The task that drives the connection. Dropping the answer ends it.
    _connection: JoinSet<()>,
}

impl Answer {
    /// Reads the body. Fails if it has more than `bytes_max` bytes.
    pub(crate) async fn body(self, bytes_max: usize) -> io::Result<Bytes> {
        let body = Limited::new(self.body, bytes_max).collect().await;
        body.map(|body| body.to_bytes()).map_err(io::Error::other)
    }
}

/// Sends a request, which must have a `Host` header.
pub(crate) async fn send(stream: impl ByteStream, request: Request<Full<Bytes>>) -> hyper::Result<Answer> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(RequestFirst::new(stream))).await?;
    let mut driving = JoinSet::new();
    driving.spawn(async move { drop(connection.await) });
    let (head, body) = sender.send_request(request).await?.into_parts();
    Ok(Answer {
        status: head.status,
        body,
        _connection: driving,
    })
}

/// Returns the status and body of `GET path`.
///
/// # Errors
/// If the connection breaks, or the response is too large or not HTTP.
pub async fn get(stream: impl ByteStream, host: &str, path: &str) -> io::Result<(u16, String)> {
    let request = Request::get(path)
        .header(HOST, host)
        .body(Full::default())
        .map_err(io::Error::other)?;
    let answer = send(stream, request).await.map_err(to_io_error)?;
    let status = answer.status.as_u16();
    let body = answer.body(GET_BYTES_MAX).await?;
    Ok((status, String::from_utf8_lossy(&body).into_owned()))
}

/// Returns the status of `GET path`, and a future that reads the body, so that the server sees an orderly end.
///
/// # Errors
/// If the connection breaks, or the response is not HTTP.
pub async fn status<S: ByteStream>(
    stream: S,
    host: &str,
    path: &str,
) -> io::Result<(StatusCode, impl Future<Output = io::Result<Bytes>> + use<S>)> {
    let request = Request::get(path)
        .header(HOST, host)
        .header(
            http::header::USER_AGENT,
            concat!("pilothouse/", env!("CARGO_PKG_VERSION")),
        )
        .header(http::header::CONNECTION, "close");
    let request = request.body(Full::default()).map_err(io::Error::other)?;
    let answer = send(stream, request).await.map_err(to_io_error)?;
    Ok((answer.status, answer.body(GET_BYTES_MAX)))
}

/// Turns an error of hyper into the I/O error that caused it. Any other error means that the response is not HTTP.
fn to_io_error(error: hyper::Error) -> io::Error {
    match error.source().and_then(|cause| cause.downcast_ref::<io::Error>()) {
        Some(cause) => io::Error::new(cause.kind(), cause.to_string()),
        None => io::Error::new(io::ErrorKind::InvalidData, "the response is not HTTP"),
    }
}

/// Posts JSON, and returns the status of the response.
///
/// # Errors
/// If the connection breaks, or the response is not HTTP.
pub async fn post_json(stream: impl ByteStream, host: &str, path: &str, json: String) -> io::Result<StatusCode> {
    let request = Request::post(path)
        .header(HOST, host)
        .header(http::header::CONTENT_TYPE, "application/json");
    let request = request.body(Full::from(json)).map_err(io::Error::other)?;
    Ok(send(stream, request).await.map_err(io::Error::other)?.status)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    async fn answered(answer: &str) -> io::Result<(u16, String)> {
        let (ours, mut theirs) = tokio::io::duplex(1024);
        let server = async {
            let mut request = [0; 1024];
            let length = theirs.read(&mut request).await.unwrap();
            assert!(request[..length].starts_with(b"GET /a HTTP/1.1\r\nhost: b\r\n"));
            theirs.write_all(answer.as_bytes()).await.unwrap();
            drop(theirs);
        };
        tokio::join!(get(ours, "b", "/a"), server).0
    }

    #[tokio::test]
    async fn returns_status_and_body_and_rejects_other_protocols() {
        let good = answered("HTTP/1.1 200 OK\r\na: b\r\n\r\n{\"c\":1}").await.unwrap();
        assert_eq!(good, (200, "{\"c\":1}".to_owned()));
        let unready = answered("HTTP/1.1 503 Service Unavailable\r\n\r\nno").await.unwrap();
        assert_eq!(unready, (503, "no".to_owned()));
        for wrong in ["", "garbage", "SSH-2.0 200\r\n\r\n", "HTTP/1.1 ok\r\n\r\n"] {
            assert_eq!(
                answered(wrong).await.unwrap_err().to_string(),
                "the response is not HTTP",
                "{wrong:?}"
            );
        }
    }

    #[tokio::test]
    async fn accepts_a_response_that_precedes_the_request() {
        let (ours, mut theirs) = tokio::io::duplex(1024);
        theirs.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
        theirs.shutdown().await.unwrap();
        assert_eq!(status(ours, "b", "/a").await.unwrap().0, 200);
    }
}
