//! Sends requests that the script has encoded, so that this client need not know every message of the protocol.

use std::io;
use std::net::SocketAddr;

use prost::Message;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::http2::{Connection, Event};

/// With more requests than this, a connection makes several calls, one after the other.
const CONNECTIONS_MAX: usize = 256;

/// The field of `RouterChanges` that completes a list.
#[derive(Message)]
struct Cursor {
    #[prost(string, tag = "4")]
    cursor: String,
}

/// `requests` are messages that each follow their length. Returns as JSON the time of all calls, and the bytes of their
/// responses.
pub(crate) async fn run(server: SocketAddr, path: &str, mut requests: &[u8]) -> io::Result<String> {
    let mut messages = Vec::new();
    while !requests.is_empty() {
        let length = prost::decode_length_delimiter(&mut requests)?;
        let (message, rest) = requests.split_at(length);
        messages.push(message.to_vec());
        requests = rest;
    }
    let mut shares = Vec::new();
    for share in messages.chunks(messages.len().div_ceil(CONNECTIONS_MAX)) {
        let connection = Connection::open(server, path).await?;
        shares.push(call_all(connection, path.to_owned(), share.to_vec()));
    }
    let began = Instant::now();
    let received = JoinSet::from_iter(shares).join_all().await;
    let elapsed_ms = began.elapsed().as_secs_f64() * 1e3;
    let bytes = received.into_iter().sum::<io::Result<usize>>()?;
    Ok(format!(r#"{{"ms": {elapsed_ms}, "bytes": {bytes}}}"#))
}

async fn call_all(mut connection: Connection, path: String, requests: Vec<Vec<u8>>) -> io::Result<usize> {
    let mut bytes = 0;
    for request in requests {
        connection.call(&request, true);
        bytes += response_bytes(&mut connection, &path).await?;
    }
    Ok(bytes)
}

/// Reads a response to its end, or an endless one up to its first complete list.
async fn response_bytes(connection: &mut Connection, path: &str) -> io::Result<usize> {
    let mut bytes = None;
    loop {
        connection.flush().await?;
        for event in connection.read().await? {
            let Event::Message(_, message) = event else {
                return bytes.ok_or_else(|| io::Error::other(format!("{path} failed")));
            };
            let so_far = bytes.unwrap_or(0) + message.len();
            let is_complete = path.ends_with("/WatchRouters") && !Cursor::decode(&message[..])?.cursor.is_empty();
            if is_complete || path.ends_with("/Watch") {
                return Ok(so_far);
            }
            bytes = Some(so_far);
        }
    }
}
