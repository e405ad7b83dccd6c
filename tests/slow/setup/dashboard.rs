//! `pilothouse dashboard`: who gets through its port.

use std::process::Stdio;

use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader};

use super::Site;
use pilothouse_tls::{BootstrapClient, Security};

async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, head: &str, body: &str) -> String {
    let request = format!(
        "{head}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    _ = stream.read_to_end(&mut answer).await;
    String::from_utf8(answer).unwrap()
}

#[tokio::test]
async fn only_the_printed_address_opens_the_dashboard() {
    let (site, _founder) = Site::running().await;
    let mut command = tokio::process::Command::from(site.command("dashboard"));
    let mut proxy = command
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let url = BufReader::new(proxy.stdout.take().unwrap())
        .lines()
        .next_line()
        .await
        .unwrap()
        .unwrap();
    let (host, secret) = url.strip_prefix("http://").unwrap().split_once('/').unwrap();
    let ask = async |line: String, headers: String, body| {
        let stream = pilothouse_net::connect_to(host.parse().unwrap()).await.unwrap();
        exchange(stream, &format!("{line} HTTP/1.1\r\nHost: {headers}"), body).await
    };
    let page = ask(format!("GET /{secret}"), host.into(), "").await;
    assert!(
        page.starts_with("HTTP/1.1 200") && page.contains("referrer-policy: same-origin"),
        "{page}"
    );
    let session = ask(format!("GET /{secret}api/v1/session"), host.into(), "").await;
    assert!(session.contains("/admin/admin"), "{session}");

    let token = session.split("\"token\":\"").nth(1).unwrap().split('"').next().unwrap();
    let acting = |origin| format!("{host}\r\nOrigin: http://{origin}\r\nx-pilothouse-token: {token}");
    let act = format!("POST /{secret}api/v1/actions");
    for (line, headers) in [
        ("GET /api/v1/session".to_owned(), host.to_owned()),
        (format!("GET /0{secret}api/v1/session"), host.to_owned()),
        (format!("GET /{secret}api/v1/session"), "localhost".to_owned()),
        (act.clone(), acting("other.example")),
    ] {
        let answer = ask(line, headers, "").await;
        assert!(answer.starts_with("HTTP/1.1 403"), "{answer}");
    }
    let admitted = ask(act, acting(host), "").await;
    assert!(
        admitted.starts_with("HTTP/1.1 4") && !admitted.starts_with("HTTP/1.1 403"),
        "{admitted}"
    );

    let anyone = Security::Bootstrap(BootstrapClient::accept_any_server_certificate().unwrap());
    let http = format!("https://{}", site.host(1).replace(":7601", ":7604"))
        .parse()
        .unwrap();
    let stream = anyone.dial_pages(&http).await.unwrap().stream;
    let page = exchange(stream, "GET / HTTP/1.1\r\nHost: localhost\r\nAccept: text/html,*/*", "").await;
    assert!(
        page.starts_with("HTTP/1.1 403") && page.contains("<code>pilothouse dashboard"),
        "{page}"
    );
}
