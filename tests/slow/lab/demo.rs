//! `pilothouse demo` as a shell sees it: its start, its output, and that it leaves nothing behind, however it ends.

use std::io::{BufRead as _, BufReader};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use support::cli::pilothouse;
use support::process::{binary, command};
use support::{POLL, POLL_MAX};

/// From the first process to routers that hold the list, on a machine that is also busy with other work.
const BEGIN_DEADLINE: Duration = Duration::from_secs(120);
/// From the signal to the exit: a controller may take 8 s. Before that, a step of the tour takes 20 s to fail.
const END_DEADLINE: Duration = Duration::from_secs(60);
/// Lines of a demo that are kept until they are read.
const LINES_MAX: usize = 10_000;

/// A running demo.
struct Demo {
    process: Child,
    lines: Receiver<String>,
}

impl Demo {
    fn start(arguments: &[&str], temporary: &Path) -> Self {
        support::turns::take_cpu();
        let (reader, writer) = std::io::pipe().unwrap();
        let process = command(binary().as_ref())
            .arg("demo")
            .args(arguments)
            .env("TMPDIR", temporary)
            .stdout(writer.try_clone().unwrap())
            .stderr(writer)
            .spawn()
            .unwrap();
        let out = BufReader::new(reader);
        let (sender, lines) = sync_channel(LINES_MAX);
        std::thread::spawn(move || out.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Self { process, lines }
    }

    /// A demo in this folder, with a router that already holds a list.
    fn under_way(arguments: &[&str], base: u16, folder: &Path) -> Self {
        let (base, data) = (base.to_string(), folder.join("data"));
        let few = [
            "--controllers",
            "1",
            "--routers",
            "1",
            "--base-port",
            &base,
            "--data-dir",
            data.to_str().unwrap(),
        ];
        let demo = Self::start(&[&few[..], arguments].concat(), folder);
        demo.await_lines(vec!["router-1 holds list"]);
        demo
    }

    /// Reads until all of these lines were printed.
    fn await_lines(&self, mut expected: Vec<&str>) {
        let end = Instant::now() + BEGIN_DEADLINE;
        let mut said = Vec::new();
        while !expected.is_empty() {
            let left = end.saturating_duration_since(Instant::now());
            let line = self.lines.recv_timeout(left).unwrap_or_else(|why| {
                // The summary of a failed run shows only the beginning of this message, so the demo's error comes first.
                let error = said.iter().find(|line: &&String| line.starts_with("error:"));
                panic!(
                    "{error:?}; {why}: {expected:?} were not said, but:\n{}",
                    said.join("\n")
                );
            });
            expected.retain(|text| !line.contains(text));
            said.push(line);
        }
    }

    fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(i32::try_from(self.process.id()).unwrap()), signal).unwrap();
    }

    fn exit_code(&mut self) -> Option<i32> {
        wait_for("the demo ends", END_DEADLINE, || self.process.try_wait().unwrap()).code()
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        // The process has already ended, unless the test failed. The children end with it.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn wait_for<T>(what: &str, deadline: Duration, mut look: impl FnMut() -> Option<T>) -> T {
    let end = Instant::now() + deadline;
    let mut pause = POLL;
    loop {
        if let Some(seen) = look() {
            return seen;
        }
        assert!(Instant::now() < end, "{what}: not within {deadline:?}");
        std::thread::sleep(pause);
        pause = POLL_MAX.min(2 * pause);
    }
}

/// The process ids in the folders of a demo.
fn pids(folder: &Path) -> Vec<Pid> {
    let children = std::fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path().join("pid"));
    let texts = children.filter_map(|pid| std::fs::read_to_string(pid).ok());
    // A file is empty for a moment while it is written.
    texts
        .filter(|pid| !pid.is_empty())
        .map(|pid| Pid::from_raw(pid.trim().parse().unwrap()))
        .collect()
}

fn await_gone(pids: &[Pid]) {
    for pid in pids {
        wait_for(&format!("process {pid} is gone"), END_DEADLINE, || {
            kill(*pid, None).is_err().then_some(())
        });
    }
}

/// A base port whose ports are free now. Each test has a range of its own, apart from the ports of other tests.
fn base_port(range: std::ops::Range<u16>) -> u16 {
    let free = |port: u16| std::net::TcpListener::bind(("127.0.0.1", port)).is_ok();
    range.step_by(700).find(|base| (*base..base + 650).all(free)).unwrap()
}

#[test]
fn demo_uses_the_given_folder_and_ports_and_exits_cleanly() {
    let folder = tempfile::tempdir().unwrap();
    let (data, base) = (folder.path().join("data"), base_port(2_000..4_500));
    let arguments = [
        "--base-port",
        &base.to_string(),
        "--data-dir",
        data.to_str().unwrap(),
        "--insecure",
    ];
    let mut demo = Demo::start(&arguments, folder.path());
    demo.await_lines(vec!["is the leader", "router-1 holds list", "router-2 holds list"]);
    let running = pids(&data);
    assert_eq!(running.len(), 5);
    for port in [10, 11, 12, 13, 20, 21, 22, 23, 30, 31, 32, 33, 501, 502] {
        TcpStream::connect_timeout(&([127, 0, 0, 1], base + port).into(), Duration::from_secs(1)).unwrap();
    }
    for (child, files) in [
        ("controller-3", ["config.toml", "data", "log", "pid"]),
        ("router-2", ["config.toml", "data", "log", "pid"]),
    ] {
        let missing: Vec<&str> = files
            .into_iter()
            .filter(|file| !data.join(child).join(file).exists())
            .collect();
        assert!(missing.is_empty(), "{child} lacks {missing:?}");
    }

    let client = data.join("admin").join("client.toml");
    // With the default timeouts, a stall of the machine causes an election.
    let status = wait_for("the cluster has a leader", BEGIN_DEADLINE, || {
        let status = pilothouse(&["cluster", "status", "--config", client.to_str().unwrap()]);
        (status.code == 0).then_some(status)
    });
    assert!(status.out.contains("controller-3"), "{status:?}");
    assert!(std::fs::read_to_string(&client).unwrap().contains("insecure = true"));
    assert!(
        !data.join("ca").exists() && !data.join("controller-1").join("tls").exists(),
        "plain text needs no keys"
    );

    demo.signal(Signal::SIGTERM);
    assert_eq!(demo.exit_code(), Some(0));
    await_gone(&running);
    assert_eq!(pids(&data), [], "a process id outlived its process");
    assert!(
        data.join("controller-1").join("data").is_dir(),
        "a folder given by the user stays"
    );
}

#[test]
fn demo_accepts_only_its_own_admin() {
    let folder = tempfile::tempdir().unwrap();
    let (data, base) = (folder.path().join("data"), base_port(12_300..13_700));
    let mut demo = Demo::under_way(&[], base, folder.path());
    let client = data.join("admin").join("client.toml");
    let status = pilothouse(&["cluster", "status", "--config", client.to_str().unwrap()]);
    assert!(status.code == 0 && status.out.contains("controller-1"), "{status:?}");
    for key in [
        "ca/issuer-controllers-key.pem",
        "controller-1/tls/key.pem",
        "router-1/tls/key.pem",
        "admin/tls/key.pem",
    ] {
        assert_eq!(
            std::fs::metadata(data.join(key)).unwrap().permissions().mode() & 0o777,
            0o600,
            "{key}"
        );
    }

    // A client with another authority of the same name.
    let (other, stranger) = (folder.path().join("other"), folder.path().join("stranger"));
    let (other, stranger) = (other.to_str().unwrap(), stranger.to_str().unwrap());
    assert_eq!(
        pilothouse(&["pki", "init", "--dir", other, "--trust-domain", "demo.pilothouse"]).code,
        0
    );
    assert_eq!(
        pilothouse(&["pki", "issue", "--dir", other, "admin", "demo", "--out", stranger]).code,
        0
    );
    let ask = |scheme: &str, with: &[&str]| {
        let endpoint = format!("{scheme}://127.0.0.1:{}", base + 12);
        pilothouse(&[&["cluster", "status", "--endpoint", &endpoint][..], with].concat())
    };
    let own = data.join("admin").join("tls");
    let own_tls = ["--tls-dir", own.to_str().unwrap()];
    assert_eq!(ask("https", &own_tls).code, 0);
    let refused = ask("https", &["--tls-dir", stranger]);
    assert!(
        refused.err.contains("no controller responded"),
        "the client does not trust the controller: {refused:?}"
    );
    std::fs::copy(
        own.join("ca-controllers.pem"),
        Path::new(stranger).join("ca-controllers.pem"),
    )
    .unwrap();
    assert_eq!(
        ask("https", &["--tls-dir", stranger]).code,
        1,
        "a foreign certificate is rejected"
    );
    assert_eq!(ask("http", &["--insecure"]).code, 1, "plain text is rejected");
    let refused = ask("https", &[]);
    assert!(refused.err.contains("no certificate to show"), "{refused:?}");
    demo.signal(Signal::SIGTERM);
    assert_eq!(demo.exit_code(), Some(0));

    // The folder can be used again, and its certificates stay valid.
    let mut again = Demo::under_way(&[], base, folder.path());
    assert_eq!(ask("https", &own_tls).code, 0);
    again.signal(Signal::SIGTERM);
    assert_eq!(again.exit_code(), Some(0));
}

#[test]
fn demo_restarts_killed_processes_and_removes_its_temporary_folder() {
    let temporary = tempfile::tempdir().unwrap();
    let base = base_port(4_500..7_000).to_string();
    let mut demo = Demo::start(
        &["--controllers", "1", "--routers", "1", "--base-port", &base],
        temporary.path(),
    );
    demo.await_lines(vec!["router-1 holds list"]);
    let running = pids(&only_folder(temporary.path()));
    assert_eq!(running.len(), 2);
    kill(running[0], Signal::SIGKILL).unwrap();
    demo.await_lines(vec!["ended (signal: 9", "restarting "]);
    wait_for("it runs again", END_DEADLINE, || {
        (pids(&only_folder(temporary.path())).len() == 2).then_some(())
    });
    let running = pids(&only_folder(temporary.path()));
    demo.signal(Signal::SIGINT);
    assert_eq!(demo.exit_code(), Some(0));
    await_gone(&running);
    assert_eq!(std::fs::read_dir(temporary.path()).unwrap().count(), 0);
}

#[test]
fn children_end_with_a_demo_that_was_killed() {
    let temporary = tempfile::tempdir().unwrap();
    let base = base_port(7_100..8_800).to_string();
    let mut demo = Demo::start(
        &["--controllers", "1", "--routers", "1", "--base-port", &base],
        temporary.path(),
    );
    demo.await_lines(vec!["router-1 holds list"]);
    let running = pids(&only_folder(temporary.path()));
    assert_eq!(running.len(), 2);
    demo.signal(Signal::SIGKILL);
    assert_eq!(demo.exit_code(), None);
    await_gone(&running);
}

#[test]
fn failed_step_of_a_tour_exits_with_1() {
    let folder = tempfile::tempdir().unwrap();
    let (data, base) = (folder.path().join("data"), base_port(9_500..11_000));
    let arguments = [
        "--tour",
        "--base-port",
        &base.to_string(),
        "--data-dir",
        data.to_str().unwrap(),
    ];
    let mut demo = Demo::start(&arguments, folder.path());
    let router = wait_for("router-2 runs", BEGIN_DEADLINE, || {
        std::fs::read_to_string(data.join("router-2").join("pid"))
            .ok()?
            .trim()
            .parse()
            .ok()
    });
    // The stopped process cannot do anything, and the tour has to notice.
    kill(Pid::from_raw(router), Signal::SIGSTOP).unwrap();
    demo.await_lines(vec![" 2/13 "]);
    assert_eq!(demo.exit_code(), Some(1));
    await_gone(&[Pid::from_raw(router)]);
}

#[test]
fn unusable_options_of_a_demo_are_wrong_usage() {
    let temporary = tempfile::tempdir().unwrap();
    for arguments in [
        &["--tour", "--controllers", "2"][..],
        &["--tour", "--routers", "0"],
        &["--base-port", "32000"],
        &["--scenario", "incident", "--controllers", "4"],
        &["--scenario", "incident", "--routers", "0"],
        &["--scenario", "incident", "--tour"],
        &["--scenario", "disaster", "--insecure"],
        &["--scenario", "disaster", "--older", "/bin/true"],
        &["--scenario", "nonsense"],
    ] {
        let mut demo = Demo::start(arguments, temporary.path());
        assert_eq!(demo.exit_code(), Some(2), "{arguments:?}");
    }
    assert_eq!(std::fs::read_dir(temporary.path()).unwrap().count(), 0);
}

#[test]
fn incident_strands_only_the_router_without_guards() {
    let folder = tempfile::tempdir().unwrap();
    let (data, base) = (folder.path().join("data"), base_port(15_300..15_400));
    let arguments = [
        "--scenario",
        "incident",
        "--base-port",
        &base.to_string(),
        "--data-dir",
        data.to_str().unwrap(),
    ];
    let mut demo = Demo::start(&arguments, folder.path());
    demo.await_lines(vec![
        "is connected to 3 controllers",
        "adopted a newer list with 0 controllers",
        "responded with NACK (empty)",
        "refuses to start",
        "starts with its saved list 1.1",
        "controller-4 joins",
        "verdict: the router of 1.3.1 is disconnected",
        "ours kept its list, is connected",
    ]);
    assert_eq!(demo.exit_code(), Some(0));
    assert_eq!(
        std::fs::read(data.join("router-1.3.1").join("controllers")).unwrap(),
        b"",
        "its saved list is empty"
    );
    assert!(
        std::fs::metadata(data.join("router-1").join("data").join("list.current"))
            .unwrap()
            .len()
            > 0
    );
    assert_eq!(pids(&data), []);
}

#[test]
fn unexpected_outcome_of_the_incident_exits_with_1() {
    let folder = tempfile::tempdir().unwrap();
    let (data, base) = (folder.path().join("data"), base_port(1_100..1_200));
    // The other router has already lost its list, so the scenario cannot work.
    std::fs::create_dir_all(data.join("router-1.3.1")).unwrap();
    std::fs::write(data.join("router-1.3.1").join("controllers"), "").unwrap();
    let arguments = [
        "--scenario",
        "incident",
        "--base-port",
        &base.to_string(),
        "--data-dir",
        data.to_str().unwrap(),
    ];
    let mut demo = Demo::start(&arguments, folder.path());
    demo.await_lines(vec!["1/4", "all have stopped"]);
    assert_eq!(demo.exit_code(), Some(1));
    assert_eq!(pids(&data), []);
}

#[test]
fn routers_keep_their_lists_through_two_disasters() {
    let folder = tempfile::tempdir().unwrap();
    let (data, base) = (folder.path().join("data"), base_port(11_600..11_700));
    let arguments = [
        "--scenario",
        "disaster",
        "--base-port",
        &base.to_string(),
        "--data-dir",
        data.to_str().unwrap(),
    ];
    let mut demo = Demo::start(&arguments, folder.path());
    demo.await_lines(vec![
        "there is no leader; all routers still hold list 1.1",
        "controller 3 continues alone in epoch",
        "saved the backup",
    ]);
    demo.await_lines(vec![
        "controller 6 continues alone in epoch",
        "verdict: all routers always had a list",
        "two of three controllers lost: ",
        "all controllers lost: ",
    ]);
    assert_eq!(demo.exit_code(), Some(0));
    let there = |number: &u16| data.join(format!("controller-{number}")).exists();
    assert_eq!(
        (1..=7).filter(there).collect::<Vec<_>>(),
        [6, 7],
        "lost controllers left something behind"
    );
    assert_eq!(pids(&data), []);
}

fn only_folder(parent: &Path) -> PathBuf {
    let mut folders = std::fs::read_dir(parent).unwrap().map(|entry| entry.unwrap().path());
    let folder = folders.next().unwrap();
    assert!(folders.next().is_none());
    folder
}
