//! Requests to the HTTP port of a daemon on this host.

use std::net::{Ipv4Addr, SocketAddr};

use pilothouse_net::connect_to;
use pilothouse_ops::http::client;
use tokio::time::timeout;

/// Status and body of `GET path`.
pub async fn get(port: u16, path: &str) -> Result<(u16, String), String> {
    let exchange = async {
        let stream = connect_to(SocketAddr::from((Ipv4Addr::LOCALHOST, port))).await?;
        client::get(stream, "localhost", path).await
    };
    let answer = timeout(super::SOON, exchange)
        .await
        .map_err(|_| format!("no answer on port {port}"))?;
    answer.map_err(|error| format!("port {port}: {error}"))
}

/// The JSON body of `GET path`.
pub async fn get_json(port: u16, path: &str) -> Result<serde_json::Value, String> {
    let (status, body) = get(port, path).await?;
    if status != 200 {
        return Err(format!("{path} answered {status}: {body}"));
    }
    serde_json::from_str(&body).map_err(|error| format!("{path}: {error}: {body}"))
}
