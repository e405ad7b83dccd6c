//! Name resolution on an isolated host: each test controls its hosts file, nameservers and network.
//!
//! The host is a set of namespaces.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sys::signal::Signal;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_tls::{ListenerKind, Security};
use tempfile::TempDir;
use tokio::net::{TcpListener, UdpSocket};

use support::fleet::{Fleet, Ports, Unit, cli, founder};
use support::ports::free_port;
use support::process::binary;
use support::{SOON, eventually, expect, http};

/// Environment variable on that host: the folder of its hosts file.
const FOLDER: &str = "NAMES_FOLDER";
/// Packets to 2001:db8::dead vanish without an answer.
const SET_UP: &str = r#"set -e
ip link set lo up
ip address add 198.51.100.1/32 dev lo
ip link add dead0 type veth peer name dead1
ip link set dead0 up
ip link set dead1 up
ip -6 addr add 2001:db8::1/64 dev dead0 nodad
ip -6 neigh add 2001:db8::dead lladdr 02:00:00:00:00:01 dev dead0
mount --bind "$NAMES_FOLDER/hosts" /etc/hosts
mount --bind "$NAMES_FOLDER/resolv.conf" /etc/resolv.conf
exec "$@""#;
/// Address of its nameserver, where a test may listen.
const NAMESERVER: &str = "127.0.0.53";

/// Runs a test of this file on an isolated host.
fn on_its_own_host(test: &str, body: impl AsyncFnOnce(&Path)) {
    if let Some(folder) = std::env::var_os(FOLDER) {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        return runtime.block_on(body(&PathBuf::from(folder)));
    }
    let folder = TempDir::new().unwrap();
    fs::write(folder.path().join("hosts"), "").unwrap();
    fs::write(folder.path().join("resolv.conf"), format!("nameserver {NAMESERVER}\n")).unwrap();
    let on_host = |command: &[&str]| {
        let mut unshare = Command::new("unshare");
        unshare
            .args([
                "--user",
                "--map-root-user",
                "--mount",
                "--net",
                "sh",
                "-c",
                SET_UP,
                "sh",
            ])
            .args(command);
        unshare.env(FOLDER, folder.path()).output()
    };
    let this = std::env::current_exe().unwrap();
    let ended = on_host(&[
        this.to_str().unwrap(),
        "--exact",
        &format!("faults::name_resolution::{test}"),
        "--nocapture",
    ])
    .unwrap();
    let said = [ended.stdout, ended.stderr]
        .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
        .concat();
    assert!(ended.status.success() && said.contains("1 passed"), "{said}");
}

#[test]
fn reaches_controllers_behind_a_dead_ipv6_address() {
    on_its_own_host("reaches_controllers_behind_a_dead_ipv6_address", async |folder| {
        fs::write(folder.join("hosts"), "2001:db8::dead ctl.test\n127.0.0.1 ctl.test\n").unwrap();
        let mut fleet = Fleet::found(1).await;
        fleet.router("edge-1");
        let port = free_port();
        let _router = fleet.stray_router(0, "edge-2", |config| {
            let config = config
                .replace("http://127.0.0.1", "http://ctl.test")
                .replace("edge-1", "edge-2");
            config.replace(&fleet.routers[0].0.to_string(), &port.to_string())
        });
        eventually("the router has a session", SOON, async || {
            let status = http::get_json(port, "/api/v1/status").await?;
            expect(
                status["held"].is_object() && status["sessions"][0]["state"] == "active",
                || status.to_string(),
            )
        })
        .await;
        let endpoint = format!("http://ctl.test:{}", fleet.controllers[0].0.admin);
        let answer = cli(&["cluster", "status"], &endpoint).await;
        assert_eq!(answer.code, 0, "{answer:?}");
    });
}

#[test]
fn stop_does_not_wait_for_name_resolution() {
    on_its_own_host("stop_does_not_wait_for_name_resolution", async |folder| {
        let nameserver = UdpSocket::bind((NAMESERVER, 53)).await.unwrap();
        let (ports, routers_http) = (Ports::free(), free_port());
        let peers = ["127.0.0.1", "gone.test"].map(|host| format!("http://{host}:{}", ports.peer));
        let controller = founder(folder, 1, &peers, ports, "insecure = true");
        let router = format!(
            "id = \"r\"\ndata_dir = \"{}\"\nseeds = [\"http://gone.test:7002\"]\nhttp = \"127.0.0.1:{routers_http}\"\n[tls]\ninsecure = true\n",
            folder.join("router").display()
        );
        for (kind, config, port) in [("controller", controller, ports.http), ("router", router, routers_http)] {
            let mut unit = Unit::start(kind, folder, kind, &config);
            let asked = tokio::time::timeout(SOON, nameserver.recv_from(&mut [0; 512])).await;
            asked.expect("the nameserver is asked").unwrap();
            eventually("it serves", SOON, async || http::get(port, "/livez").await).await;
            unit.process().signal(Signal::SIGTERM);
            assert_eq!(unit.ended().await.code(), Some(0), "{}", unit.log());
        }
    });
}

/// Three controllers that know each other by name, each at an address of its own.
struct Named {
    folder: PathBuf,
    peer: u16,
    admins: [u16; 3],
}

impl Named {
    /// Starts one of them at 127.0.1.`place`.
    fn start(&self, id: usize, place: usize) -> Unit {
        let Self { folder, peer, admins } = self;
        let peers = [1, 2, 3].map(|id| format!("http://c{id}.test:{peer}"));
        let ports = Ports {
            peer: *peer,
            admin: admins[id - 1],
            ..Ports::free()
        };
        let config = founder(folder, id, &peers, ports, "insecure = true");
        let config = config.replace(&format!("\"127.0.0.1:{peer}\""), &format!("\"127.0.1.{place}:{peer}\""));
        Unit::start("controller", folder, &format!("c{id}"), &config)
    }

    /// Sets the address of each controller, in the order of their ids.
    fn place(&self, places: [usize; 3]) {
        let line = |(id, place): (usize, usize)| format!("127.0.1.{place} c{id}.test\n");
        let lines: String = (1..).zip(places).map(line).collect();
        fs::write(self.folder.join("hosts"), lines).unwrap();
    }

    async fn all_take_part(&self) {
        let endpoints = self.admins.map(|port| format!("http://127.0.0.1:{port}")).join(",");
        eventually("all three take part", SOON, async || {
            let answer = cli(&["cluster", "status", "-o", "json"], &endpoints).await;
            let status: serde_json::Value = serde_json::from_str(&answer.out).unwrap_or_default();
            let members = status["members"].as_array().cloned().unwrap_or_default();
            let up = members.iter().filter(|member| member["state"] == "up").count();
            expect(up == 3 && status["failure_tolerance"] == 1, || format!("{answer:?}"))
        })
        .await;
    }
}

#[test]
fn members_with_swapped_addresses_return_once_names_are_updated() {
    on_its_own_host(
        "members_with_swapped_addresses_return_once_names_are_updated",
        async |folder| {
            let named = Named {
                folder: folder.to_owned(),
                peer: free_port(),
                admins: [(); 3].map(|()| free_port()),
            };
            named.place([1, 2, 3]);
            let [first, mut second, mut third] = [1, 2, 3].map(|id| named.start(id, id));
            named.all_take_part().await;
            second.kill().await;
            third.kill().await;
            let swapped = [named.start(2, 3), named.start(3, 2)];
            // Its open connections lead to the wrong members.
            first.says("two members have the same peer address").await;
            named.place([1, 3, 2]);
            named.all_take_part().await;
            drop(swapped);
        },
    );
}

/// In a static binary `getaddrinfo` loads the modules of the host's `nsswitch.conf`, and with them a second libc.
#[test]
fn binary_does_not_resolve_names_through_libc() {
    let symbols = Command::new("readelf")
        .args(["--dyn-syms", "--wide", binary()])
        .output()
        .unwrap();
    let symbols = String::from_utf8(symbols.stdout).unwrap();
    assert!(
        symbols.contains(" getsockopt"),
        "it is a dynamic binary with symbols: {symbols}"
    );
    let resolving: Vec<_> = symbols.lines().filter(|line| line.contains("getaddrinfo")).collect();
    assert!(resolving.is_empty(), "use pilothouse::net: {resolving:?}");
}

#[test]
fn plain_text_off_loopback_needs_its_setting_on_both_sides() {
    on_its_own_host("plain_text_off_loopback_needs_its_setting_on_both_sides", async |_| {
        let listener = TcpListener::bind(("198.51.100.1", 0)).await.unwrap();
        let to: Endpoint = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
        let here = Security::default();
        let anywhere = Security::Plain { off_loopback: true };
        let (refused, taken) = tokio::join!(here.dial(&to), listener.accept());
        assert!(
            refused
                .unwrap_err()
                .to_string()
                .contains("plain text to another host is refused")
        );
        drop(taken);
        for (server, let_in) in [(&here, false), (&anywhere, true)] {
            let (dialed, taken) = tokio::join!(anywhere.dial(&to), listener.accept());
            assert!(dialed.is_ok());
            assert_eq!(
                server.accept(ListenerKind::Router, taken.unwrap().0).await.is_ok(),
                let_in
            );
        }
    });
}
