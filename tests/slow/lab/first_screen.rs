//! What a newcomer sees of the demos in a terminal of 80 by 24, and what the README shows of them.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader};
use std::process::Child;
use std::time::Duration;

use tempfile::TempDir;
use tokio::sync::mpsc::{Receiver, channel};

use support::fleet::Answer;
use support::process::{binary, command};
use support::{SOON, eventually, expect};

const COLUMNS: usize = 80;
/// The last of the 24 rows has the cursor.
const ROWS: usize = 23;
/// The demo ends a tour or a scenario after two minutes.
const NEXT_LINE_WITHIN: Duration = Duration::from_secs(150);

struct Terminal {
    demo: Child,
    lines: Receiver<String>,
    _folder: TempDir,
}

impl Terminal {
    fn run(arguments: &[&str]) -> Self {
        support::turns::take_cpu();
        let folder = TempDir::new_in("/tmp").unwrap();
        let (screen, terminal) = support::terminal::open();
        let mut demo = command(binary().as_ref());
        demo.arg("demo").args(arguments).stdout(terminal);
        demo.env("COLUMNS", COLUMNS.to_string()).env("TMPDIR", folder.path());
        let demo = demo.spawn().unwrap();
        let (sender, lines) = channel(1_000);
        std::thread::spawn(move || {
            let mut lines = BufReader::new(screen).lines().map_while(Result::ok);
            lines.try_for_each(|line| sender.blocking_send(line))
        });
        Self {
            demo,
            lines,
            _folder: folder,
        }
    }

    /// Reads up to the line with these words, and expects that no line wraps.
    async fn read_until(&mut self, words: &str) -> Vec<String> {
        let mut lines: Vec<String> = Vec::new();
        while !lines.last().is_some_and(|line| line.contains(words)) {
            let line = tokio::time::timeout(NEXT_LINE_WITHIN, self.lines.recv()).await;
            let line = line
                .ok()
                .flatten()
                .unwrap_or_else(|| panic!("no {words:?} in {lines:#?}"));
            assert!(line.chars().count() <= COLUMNS, "{line}");
            lines.push(line);
        }
        lines
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // Its children end with it.
        let _ = self.demo.kill();
        let _ = self.demo.wait();
    }
}

async fn shell(script: String) -> Answer {
    let mut shell = tokio::process::Command::from(command("sh".as_ref()));
    shell.args(["-ec", &script]).output().await.unwrap().into()
}

/// Repeats a command until it prints these words, because a busy machine may hold an election at any time.
async fn expect_output(script: &str, words: &str) {
    eventually(script, SOON, || async {
        let answer = shell(script.to_owned()).await;
        expect(answer.code == 0 && answer.out.contains(words), || format!("{answer:?}"))
    })
    .await;
}

/// `grpc_by_hand.py` runs the commands that need grpcurl.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ready_screen_fits_and_its_suggestions_survive_its_kill() {
    let mut terminal = Terminal::run(&[]);
    let lines = terminal.read_until("Ctrl-C stops").await;
    let screen = &lines[lines.len().saturating_sub(ROWS)..];
    let line = |start: &str| {
        let found = screen.iter().find(|line| line.trim_start().starts_with(start));
        found.unwrap_or_else(|| panic!("no {start:?} in {screen:#?}"))
    };
    line("leader  ");
    line("committed list  ");
    line("registered routers  ");
    let dashboard = line("dashboard  ").split_whitespace().last().unwrap();
    let trials = [
        (line("./pilothouse cluster status").clone(), "failure tolerance"),
        (line("./request").clone(), "request 3: the server on controller-"),
        (line("./register").clone(), "\"effect\": \"EFFECT_"),
        (
            line("cat negotiation.txt").clone(),
            "  3  controller-3  voter  https://127.0.0.1:",
        ),
        (
            format!("curl --fail --silent {dashboard}api/v1/cluster"),
            "controller-3",
        ),
    ];
    let cd = line("cd ");
    for (trial, words) in &trials {
        expect_output(&format!("{cd}\n{trial}"), words).await;
    }
    shell(format!("{cd}\n{}", line("kill "))).await.is(0, "");
    terminal.read_until("ended (signal: 9").await;
    for (trial, words) in &trials {
        expect_output(&format!("{cd}\n{trial}"), words).await;
    }
    let ports = shell(format!("{cd}\ncat ../ports.txt")).await;
    ports.is(0, "router-2");
}

/// Waits until the three requests of `./request` are answered by exactly these controllers.
async fn expect_servers(cd: &str, expected: &[&str]) {
    eventually("these servers answer", SOON, || async {
        let answer = shell(format!("{cd}\nPATH=/nowhere ./request")).await;
        let named = BTreeSet::from_iter(answer.out.split(' ').filter(|word| word.starts_with("controller-")));
        expect(answer.code == 0 && named.iter().eq(expected), || format!("{answer:?}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scripts_show_balancing_and_failover_without_other_programs() {
    for arguments in [&[][..], &["--insecure"]] {
        let mut terminal = Terminal::run(arguments);
        let lines = terminal.read_until("Ctrl-C stops").await;
        let cd = lines.iter().find(|line| line.starts_with("  cd ")).unwrap();
        expect_servers(cd, &["controller-1", "controller-2", "controller-3"]).await;

        // A stopped demo cannot restart the controller, however long the following steps take.
        let kill = format!("kill -STOP {}\nkill -9 $(cat ../controller-1/pid)", terminal.demo.id());
        shell(format!("{cd}\n{kill}")).await.is(0, "");
        expect_servers(cd, &["controller-2", "controller-3"]).await;
        expect_output(&format!("{cd}\nPATH=/nowhere ./register 2>&1"), "\ngrpcurl -").await;
        expect_output(&format!("{cd}\n./pilothouse routers list"), "by-hand").await;
    }
}

/// The times in the first column differ from run to run.
fn without_time(line: &str) -> &str {
    match line.split_once(" s  ") {
        Some((time, rest)) if time.trim().parse::<f64>().is_ok() => rest,
        _ => line.strip_prefix(&" ".repeat(10)).unwrap_or(line),
    }
}

#[tokio::test]
async fn incident_fits_and_prints_the_lines_of_the_readme() {
    let mut terminal = Terminal::run(&["--scenario", "incident"]);
    let printed = terminal.read_until("all have stopped").await;
    let readme = include_str!("../../../README.md");
    let (_, replay) = readme.split_once("<!-- ci: incident -->\n```text\n").unwrap();
    let (replay, _) = replay.split_once("```").unwrap();
    assert!(replay.lines().count() >= 10 && replay.contains("imposter"));
    for line in replay.lines().filter(|line| line.trim() != "…") {
        let is_printed = printed.iter().any(|own| without_time(own) == without_time(line));
        assert!(is_printed, "{line:?} is not in {printed:#?}");
    }
}
