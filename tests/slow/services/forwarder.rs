//! The forwarder between real clients and servers.

use std::io::ErrorKind;

use pilothouse_net::connect_to;
use pilothouse_router::config::RouterFile;
use pilothouse_router::{Agent, AgentParts};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{applied, cli, on_router, reconfigure, router_shows, serving};
use support::application::{
    answering, application, connect, connected_to, echoes, is_reset, listen, serve, until_answering,
};
use support::fleet::{Fleet, run};
use support::ports::free_port;
use support::{SOON, eventually, http};

/// Starts a router with a forwarder, and returns its port.
pub(crate) async fn forward(fleet: &mut Fleet, zone: &str, keys: &str) -> u16 {
    let port = free_port();
    fleet.router_with(
        "edge",
        &format!("{zone}\noutput.forward = [{{ service = 'api', listen = '{port}'{keys} }}]"),
    );
    applied(fleet).await;
    port
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn passes_bytes_and_half_closes_without_any_controller() {
    let at = free_port();
    let (mut fleet, _serving) = (serving(1, at).await, application(1, at));
    let port = forward(&mut fleet, "", ", connections_max = 2").await;
    fleet.controllers[0].1.kill().await;
    fleet.routers[0].1.kill().await;
    fleet.routers[0].1.run();
    router_shows(&fleet, "status", |_| true).await;

    let ((_, mut stream), _idle) = (connect(port).await.unwrap(), connect(port).await.unwrap());
    assert_eq!(
        connect(port).await.unwrap_err().kind(),
        ErrorKind::ConnectionReset,
        "the limit"
    );
    // More than all buffers hold, so that each side has to wait for the other.
    let sent: Vec<u8> = (0..24_000_000_u32).map(|n| (n % 251) as u8).collect();
    let ((mut from, mut to), mut received) = (stream.split(), Vec::new());
    let sending = async { to.write_all(&sent).await.and(to.shutdown().await) };
    tokio::try_join!(sending, from.read_to_end(&mut received)).unwrap();
    assert!(received.strip_suffix(b"bye") == Some(&sent), "{} bytes", received.len());
    let (_, metrics) = http::get(fleet.routers[0].0, "/metrics").await.unwrap();
    let labels = format!("service=\"api\",listen=\"127.0.0.1:{port}\"");
    for line in [
        format!("forward_refused_total{{{labels},reason=\"limit\"}} 1\n"),
        format!("forward_connections_total{{{labels},address=\"127.0.0.1:{at}\"}} 2\n"),
    ] {
        assert!(metrics.contains(&line), "{line}\n{metrics}");
    }
}

#[test]
fn embedded_router_forwards_while_its_runtime_stands_still() {
    let outside = tokio::runtime::Runtime::new().unwrap();
    let _outside = outside.enter();
    let at = free_port();
    let _serving = application(1, at);
    let mut fleet = outside.block_on(serving(1, at));
    let port = outside.block_on(forward(&mut fleet, "", ""));
    outside.block_on(fleet.routers[0].1.kill());
    let text = std::fs::read_to_string(&fleet.routers[0].1.config).unwrap();
    let config = toml_edit::de::from_str::<RouterFile>(&text)
        .unwrap()
        .validate()
        .unwrap();

    // This runtime runs its tasks only during `block_on`.
    let program = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let agent = program.block_on(Agent::start(config, AgentParts::default())).unwrap();
    let (_, mut stream) = outside.block_on(connect(port)).unwrap();
    assert!(outside.block_on(echoes(&mut stream)));

    drop(program);
    drop(agent);
    assert!(
        outside.block_on(is_reset(&mut stream)),
        "the connection ends with its router"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn passes_a_reset_on_and_refuses_without_an_address() {
    let at = free_port();
    let (mut fleet, listener) = (serving(1, at).await, listen(1, at, 8));
    let port = forward(&mut fleet, "", "").await;
    let serve = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.write_u8(1).await.map(|()| stream)
    };
    let ((_, mut client), server) = tokio::try_join!(connect(port), serve).unwrap();
    server.set_zero_linger().unwrap();
    drop((server, listener));
    assert_eq!(client.read_u8().await.unwrap_err().kind(), ErrorKind::ConnectionReset);
    assert_eq!(connect(port).await.unwrap_err().kind(), ErrorKind::ConnectionReset);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn avoids_addresses_that_refuse_or_hang_and_returns_to_its_zone() {
    let at = free_port();
    let (mut fleet, _third) = (serving(3, at).await, application(3, at));
    reconfigure(&mut fleet, 0, |config| format!("zone = 'north'\n{config}")).await;
    // The kernel ignores new connections to a listener whose queue is full.
    let hanging = listen(2, at, 0);
    let queued = connect_to(([127, 0, 0, 2], at).into()).await.unwrap();
    let port = forward(&mut fleet, "zone = 'north'", "").await;
    router_shows(&fleet, "status", |own| {
        own["outputs"][0]["addresses"][0]["zone"] == "north"
    })
    .await;
    assert_eq!(answering(port).await, [3]);
    assert_eq!(cli(&fleet, "routers show edge -o json").await.json()["zone"], "north");
    router_shows(&fleet, "status", |own| {
        own["outputs"][0]["addresses"][1]["health"] == "down"
    })
    .await;
    on_router(&fleet, "status")
        .await
        .is(0, &format!("127.0.0.1:{at} (controller 1 in north): unreachable"));
    drop(queued);
    // The same listener: a child of another test may have inherited it for a moment, and would keep the port.
    nix::sys::socket::listen(&hanging, nix::sys::socket::Backlog::MAXCONN).unwrap();
    let _second = serve(2, hanging);
    until_answering(port, &[2, 3]).await;
    let _first = application(1, at);
    until_answering(port, &[1]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_get_a_grace_after_a_drain_and_end_with_a_removal() {
    let at = free_port();
    let (mut fleet, _serving) = (serving(3, at).await, [1, 2, 3].map(|number| application(number, at)));
    let port = forward(&mut fleet, "", ", grace_s = 3600").await;
    let hurried = free_port();
    fleet.router_with(
        "hurried",
        &format!("output.forward = [{{ service = 'api', listen = '{hurried}', grace_s = 1 }}]"),
    );
    applied(&fleet).await;
    let (mut patient, mut staying) = (connected_to(2, port).await, connected_to(3, port).await);
    let mut short = connected_to(2, hurried).await;
    cli(&fleet, "cluster drain 2 --yes").await.is(0, "is drained");
    assert_eq!(answering(port).await, [1, 3], "the command waits for the outputs");
    assert!(is_reset(&mut short).await);
    assert!(echoes(&mut patient).await);
    cli(&fleet, "cluster remove 2 --yes").await.is(0, "removed");
    assert!(is_reset(&mut patient).await);
    assert!(echoes(&mut staying).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_most_silent_half_closed_connection_gives_way() {
    let at = free_port();
    let (mut fleet, listener) = (serving(1, at).await, listen(1, at, 8));
    let port = forward(&mut fleet, "", ", connections_max = 3").await;
    let pair = async || {
        let serve = async {
            let (mut stream, _) = listener.accept().await?;
            stream.write_u8(1).await.map(|()| stream)
        };
        tokio::try_join!(connect(port), serve).map(|((_, client), server)| (client, server))
    };
    let (mut open, mut older, mut newer) = (pair().await.unwrap(), pair().await.unwrap(), pair().await.unwrap());
    assert!(connect(port).await.is_err(), "an open connection keeps its place");
    router_shows(&fleet, "conditions", |all| all.to_string().contains("lack of places")).await;
    for (client, server) in [&mut older, &mut newer] {
        client.shutdown().await.unwrap();
        assert_eq!(server.read(&mut [0]).await.unwrap(), 0);
    }
    let _newcomer = eventually("a place", SOON, || async {
        pair().await.map_err(|error| error.to_string())
    })
    .await;
    assert!(is_reset(&mut older.0).await);
    for (client, server) in [&mut open, &mut newer] {
        server.write_u8(2).await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), 2);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reset_during_an_upload_is_never_passed_on_as_an_end() {
    let at = free_port();
    let (mut fleet, listener) = (serving(1, at).await, listen(1, at, 8));
    let port = forward(&mut fleet, "", "").await;
    for _ in 0..20 {
        let client = connect_to(([127, 0, 0, 1], port).into()).await.unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        // Only so much that no write of the client can take the error.
        while client.try_write(&[0; 65_536]).map_err(|error| error.kind()) != Err(ErrorKind::WouldBlock) {}
        server.read_u8().await.unwrap();
        server.set_zero_linger().unwrap();
        drop(server);
        assert!(is_reset(&mut { client }).await);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flag_adds_to_the_forwarders_of_the_file_and_wins_for_its_port() {
    let folder = tempfile::tempdir().unwrap();
    let config = folder.path().join("router.toml");
    let keys = "id = 'edge'\ndata_dir = 'data'\nseeds = ['http://127.0.0.1:1']\ntls.insecure = true";
    let tables = "output.forward = [{ service = 'kept', listen = '1001' }, { service = 'lost', listen = '1002' }]";
    std::fs::write(&config, format!("{keys}\n{tables}")).unwrap();
    let check = async |flags: &str| {
        let line = format!("router check --config {} {flags}", config.display());
        run(&line.split(' ').collect::<Vec<_>>(), &[]).await
    };
    let checked = check("--forward won=127.0.0.2:1002 --forward added=1003").await.out;
    let found = ["1:1001", "1:1002", "2:1002", "1:1003"].map(|end| checked.contains(&format!("127.0.0.{end}")));
    assert_eq!(found, [true, false, true, true], "{checked}");
    check("--forward Wrong=1003")
        .await
        .is(1, "output.forward[2].service (flag --forward)");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_a_used_port_an_unknown_service_and_a_loop() {
    let (at, used) = (free_port(), free_port());
    let (mut fleet, blocking) = (serving(1, at).await, listen(1, used, 8));
    let tables = [("api", used), ("typo", free_port()), ("api", at)];
    let tables = tables.map(|(service, port)| format!("{{ service = '{service}', listen = '{port}' }}"));
    fleet.router_with("edge", &format!("output.forward = [{}]", tables.join(", ")));
    let reasons = [
        "cannot listen",
        "no such service; its services: api",
        "left to the application on this host",
    ];
    let says = |own: &serde_json::Value, nth: usize| own["outputs"][nth]["error"].to_string().contains(reasons[nth]);
    router_shows(&fleet, "status", |own| (0..3).all(|nth| says(own, nth))).await;
    drop(blocking);
    router_shows(&fleet, "status", |own| own["outputs"][0]["applied"].is_string()).await;
}
