//! `pilothouse conformance router`: our own router passes every case, a router without guards does not.

mod failures;
mod faulty_router;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use pilothouse_conformance::client::FakeRouter;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::router_control_client::RouterControlClient;
use pilothouse_proto::router::router_message::Kind as FromRouter;
use pilothouse_proto::router::{Ack, FlatList, Hello, ListUpdate, Nack, WatchRequest};
use pilothouse_tls::Security;
use prost::Message as _;
use tempfile::TempDir;
use tokio::time::{interval, timeout};
use tonic::transport::Channel;

use self::faulty_router::{Fault, FaultyRouter};
use support::fleet::{self, Answer};
use support::pki::Pki;
use support::process::binary;
use support::{POLL, ports};

/// A run that takes longer hangs. On a busy disk, the router needs minutes to store all the lists of a run.
const RUN_MAX: Duration = Duration::from_secs(400);

/// Our own router as a process that a script starts and restarts; dropping this value kills it.
struct Routed {
    folder: TempDir,
    script: PathBuf,
}

impl Routed {
    fn start(port: u16, scheme: &str, tls: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let at = folder.path().display().to_string();
        let config = format!(
            "id = \"edge-1\"\ndata_dir = \"{at}/data\"\nseeds = [\"{scheme}://127.0.0.1:{port}\"]\nsessions = 4\n\
             output.json_file = \"{at}/list.json\"\n[tls]\n{tls}\n"
        );
        std::fs::write(folder.path().join("router.toml"), config).unwrap();
        let script = folder.path().join("restart.sh");
        let program = binary();
        let lines = format!(
            "if [ -f {at}/pid ]; then kill -9 \"$(cat {at}/pid)\"; fi\n{program} router run --config {at}/router.toml </dev/null >/dev/null 2>>{at}/log &\necho $! >{at}/pid\n"
        );
        std::fs::write(&script, lines).unwrap();
        assert!(
            Command::new("sh")
                .arg(&script)
                .stdin(Stdio::null())
                .status()
                .unwrap()
                .success()
        );
        Self { folder, script }
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.folder.path().join("log")).unwrap_or_default()
    }
}

impl Drop for Routed {
    fn drop(&mut self) {
        let pid = std::fs::read_to_string(self.folder.path().join("pid")).unwrap_or_default();
        if let Ok(pid) = pid.trim().parse() {
            // Fails only if the process has already ended.
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }
}

async fn run(port: u16, arguments: &[&str]) -> Answer {
    let listen = format!("127.0.0.1:{port}");
    let arguments = [&["conformance", "router", "--listen", &listen][..], arguments].concat();
    timeout(RUN_MAX, fleet::run(&arguments, &[])).await.expect("it ends")
}

#[tokio::test]
async fn our_own_router_passes_every_case() {
    let port = ports::free_port();
    let router = Routed::start(port, "http", "insecure = true");
    let restart = format!("sh {}", router.script.display());
    let Answer { code, out, err } = run(port, &["--insecure", "--case", "all", "--restart-command", &restart]).await;
    assert_eq!(code, 0, "{out}\n{err}\n{}", router.log());
    assert!(
        out.contains("28 pass, 0 fail, 0 skipped, 6 not applicable") && out.contains("kept the service until"),
        "{out}\n{err}"
    );
}

#[tokio::test]
async fn our_own_router_passes_every_case_over_tls() {
    let (port, pki) = (ports::free_port(), Pki::new());
    let router = Routed::start(port, "https", &format!("dir = {:?}", pki.directory("router/edge-1")));
    let restart = format!("sh {}", router.script.display());
    let (dir, authority) = (pki.directory("controller/7"), pki.authority());
    let arguments = [
        "--tls-dir",
        path(&dir),
        "--authority",
        path(&authority),
        "--strict",
        "--restart-command",
        &restart,
    ];
    let Answer { code, out, err } = run(port, &arguments).await;
    assert_eq!(code, 0, "{out}\n{err}\n{}", router.log());
    assert!(
        out.contains("34 pass, 0 fail, 0 skipped, 0 not applicable"),
        "{out}\n{err}"
    );
}

#[tokio::test]
async fn rejects_an_authority_that_the_certificate_does_not_trust() {
    let (pki, other) = (Pki::new(), Pki::new());
    let (dir, authority) = (pki.directory("controller/7"), other.authority());
    let arguments = ["--tls-dir", path(&dir), "--authority", path(&authority)];
    let Answer { code, err, .. } = run(ports::free_port(), &arguments).await;
    assert_eq!(code, 1, "{err}");
    assert!(
        err.contains("does not trust the controllers of this authority"),
        "{err}"
    );
}

#[tokio::test]
async fn strict_run_fails_when_cases_are_skipped() {
    let (port, pki) = (ports::free_port(), Pki::new());
    let dir = pki.directory("controller/7").display().to_string();
    let router = Routed::start(port, "https", &format!("dir = {:?}", pki.directory("router/edge-1")));
    let cases = [
        "--case",
        "empty-list",
        "--case",
        "older-after-restart",
        "--case",
        "one-signature",
    ];
    for (strict, expected) in [(&[][..], 0), (&["--strict"], 1)] {
        let Answer { code, out, err } = run(port, &[&["--tls-dir", &dir][..], &cases, strict].concat()).await;
        assert_eq!(code, expected, "{out}\n{err}\n{}", router.log());
        assert!(out.contains("2 pass, 0 fail, 2 skipped, 0 not applicable"), "{out}");
        assert!(
            out.contains("give --restart-command") && out.contains("give --authority"),
            "{out}"
        );
    }
}

#[tokio::test]
async fn router_without_guards_fails_and_the_report_files_show_it() {
    let (port, folder) = (ports::free_port(), tempfile::tempdir().unwrap());
    let credulous = FaultyRouter::with(Fault::AcksAll, folder.path().join("restart"), Security::default());
    let credulous = tokio::spawn(credulous.run(format!("http://127.0.0.1:{port}")));
    let file = folder.path().join("junit.xml");
    let cases = ["--case", "empty-list", "--case", "older-version", "--timeout", "10"];
    let written = ["--insecure", "--report", "junit", "--out", path(&file)];
    let Answer { code, out, err } = run(port, &[&cases[..], &written].concat()).await;
    credulous.abort();
    assert_eq!(code, 1, "{out}\n{err}");
    assert!(out.contains("1 pass, 2 fail, 0 skipped"), "{out}");
    let xml = std::fs::read_to_string(file).unwrap();
    assert!(xml.contains("tests=\"3\" failures=\"2\""), "{xml}");
    for case in ["empty-list", "older-version"] {
        let line = xml
            .lines()
            .find(|line| line.contains(&format!("name=\"{case}\"")))
            .unwrap_or_default();
        assert!(line.contains("<failure message=\""), "{xml}");
    }
}

/// How a router of protocol 1 behaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OldRouter {
    /// Holds a session and rejects unusable lists.
    Session,
    /// Watches and ignores unusable lists.
    Watch,
    /// Watches and obeys an empty list, which leaves it without any controller.
    Stranded,
}

#[tokio::test]
async fn routers_of_protocol_1_run_only_applicable_cases() {
    let cases = [
        "empty-list",
        "older-version",
        "truncated",
        "endless-updates",
        "dead-controllers",
    ];
    let cases: Vec<_> = cases.iter().flat_map(|case| ["--case", case]).collect();
    for (kind, speaks) in [
        (OldRouter::Session, "protocol 1\n"),
        (OldRouter::Watch, "protocol 1, by Watch\n"),
    ] {
        let port = ports::free_port();
        let router = tokio::spawn(old_router(format!("http://127.0.0.1:{port}"), kind));
        let Answer { code, out, err } = run(port, &[&["--insecure"][..], &cases].concat()).await;
        router.abort();
        assert_eq!(code, 0, "{kind:?}: {out}\n{err}");
        assert!(
            out.contains("5 pass, 0 fail, 0 skipped, 1 not applicable") && out.contains(speaks),
            "{out}"
        );
    }
    let port = ports::free_port();
    let router = tokio::spawn(old_router(format!("http://127.0.0.1:{port}"), OldRouter::Stranded));
    let Answer { code, out, .. } = run(port, &["--insecure", "--case", "empty-list", "--timeout", "3"]).await;
    router.abort();
    assert_eq!(code, 1, "{out}");
    assert!(out.contains("it did not come back within 3 s"), "{out}");
}

#[tokio::test]
async fn wrong_usage_exits_with_2_and_a_missing_router_with_1() {
    let port = ports::free_port();
    for arguments in [
        &["--insecure", "--case", "nonsense"][..],
        &[],
        &["--insecure", "--tls-dir", "x"],
    ] {
        assert_eq!(run(port, arguments).await.code, 2, "{arguments:?}");
    }
    let Answer { code, err, .. } = run(port, &["--insecure", "--appear", "1"]).await;
    assert_eq!(code, 1);
    assert!(err.contains("as its only seed"), "{err}");
}

fn path(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// A router of protocol 1. An empty list ends a stranded one.
async fn old_router(controller: String, kind: OldRouter) {
    let mut again = interval(POLL);
    loop {
        again.tick().await;
        let Ok(channel) = Channel::from_shared(controller.clone()).unwrap().connect().await else {
            continue;
        };
        if kind == OldRouter::Session {
            follow(channel).await;
            continue;
        }
        let request = WatchRequest {
            router_id: "old".into(),
            ..WatchRequest::default()
        };
        let Ok(lists) = RouterControlClient::new(channel).watch(request).await else {
            continue;
        };
        let mut lists = lists.into_inner();
        while let Ok(Some(update)) = lists.message().await {
            if kind == OldRouter::Stranded && !is_usable(update) {
                return;
            }
        }
    }
}

/// Answers the lists in a session of protocol 1.
async fn follow(channel: Channel) {
    let hello = Hello {
        router_id: "old".into(),
        ..Hello::default()
    };
    let Ok(mut router) = FakeRouter::open(channel, Some(hello)).await else {
        return;
    };
    while let Ok(Some(message)) = router.next().await {
        let Kind::Update(update) = message else {
            continue;
        };
        let nonce = update.nonce;
        let answer = if is_usable(update) {
            FromRouter::Ack(Ack {
                nonce,
                ..Ack::default()
            })
        } else {
            FromRouter::Nack(Nack {
                nonce,
                reason: "unusable".into(),
                ..Nack::default()
            })
        };
        if !router.outgoing().send(answer) {
            return;
        }
    }
}

fn is_usable(update: ListUpdate) -> bool {
    FlatList::decode(update.list).is_ok_and(|list| !list.addresses.is_empty())
}
