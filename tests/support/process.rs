//! A real process of the built binary, which never outlives its test.

use std::fs::{File, OpenOptions};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::LazyLock;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{SOON, eventually};

/// Number of log lines that a failed test prints.
const TAIL_LINES: usize = 25;

/// The path of the binary that was built with these tests.
pub fn binary() -> &'static str {
    static PATH: LazyLock<String> = LazyLock::new(|| {
        // A test binary also runs without cargo, from its folder `deps`.
        let test = std::env::current_exe().unwrap();
        let beside = test.parent().unwrap().with_file_name("pilothouse");
        std::env::var("CARGO_BIN_EXE_pilothouse").unwrap_or(beside.display().to_string())
    });
    &PATH
}

/// A command without input, and without any of our variables from the tests' own environment.
pub fn command(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("PILOTHOUSE_")) {
        command.env_remove(name);
    }
    // Not the cluster of the user who runs the tests, and a place that not even root can create.
    command.envs(["XDG_CONFIG_HOME", "XDG_STATE_HOME"].map(|name| (name, "/proc/nonexistent")));
    command.stdin(Stdio::null());
    command
}

/// Creates a program that runs `script` in a shell.
///
/// Another process writes it. A child that another test starts meanwhile would inherit the open file from this one, and
/// Linux runs no file that is open for writing.
pub fn write_script(path: &Path, script: &str) {
    let write = r#"printf '#!/bin/sh\n%s\n' "$1" > "$0" && chmod 700 "$0""#;
    let written = Command::new("sh").args(["-c", write]).arg(path).arg(script).status();
    assert!(written.unwrap().success(), "cannot write {}", path.display());
}

/// A process whose log goes to a file. It may be running, paused or ended.
#[derive(Debug)]
pub struct Process {
    name: String,
    child: Child,
    log: PathBuf,
}

impl Process {
    /// Runs `pilothouse KIND run --config CONFIG`, and appends its stderr to `log`.
    pub fn run(kind: &str, config: &Path, log: &Path) -> Self {
        Self::run_by(Path::new(binary()), kind, config, log, &[])
    }

    /// The same, with another build of `pilothouse` and environment variables.
    pub fn run_by(program: &Path, kind: &str, config: &Path, log: &Path, variables: &[(&'static str, String)]) -> Self {
        let mut command = command(program);
        command.args([kind, "run", "--config"]).arg(config);
        Self::of(command.envs(variables.iter().map(|(name, value)| (name, value))), log)
    }

    /// Starts any command.
    pub fn of(command: &mut Command, log: &Path) -> Self {
        let stderr: File = OpenOptions::new().create(true).append(true).open(log).unwrap();
        let child = command.stdout(Stdio::null()).stderr(stderr).spawn();
        let child = child.unwrap_or_else(|error| panic!("start {command:?}: {error}"));
        Self {
            name: log.display().to_string(),
            child,
            log: log.to_owned(),
        }
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    fn pid(&self) -> Pid {
        Pid::from_raw(i32::try_from(self.child.id()).unwrap())
    }

    /// Sends a signal. The process must not have ended, because another process could have its id.
    pub fn signal(&mut self, signal: Signal) {
        assert!(
            self.is_running(),
            "{} has ended before {signal}\n{}",
            self.name,
            self.tail()
        );
        kill(self.pid(), signal).unwrap();
    }

    /// Sends SIGKILL and waits for the end.
    pub async fn kill(&mut self) {
        self.signal(Signal::SIGKILL);
        self.exited().await;
    }

    /// Whether it is still running.
    pub fn is_running(&mut self) -> bool {
        self.child.try_wait().unwrap().is_none()
    }

    /// Waits until the process ends.
    pub async fn exited(&mut self) -> ExitStatus {
        let what = format!("{} ends", self.name);
        eventually(&what, SOON, || {
            let ended = self
                .child
                .try_wait()
                .unwrap()
                .ok_or_else(|| format!("it runs\n{}", tail(&self.log)));
            async { ended }
        })
        .await
    }

    /// The last lines of the log.
    pub fn tail(&self) -> String {
        tail(&self.log)
    }
}

impl Drop for Process {
    #[allow(
        clippy::print_stdout,
        reason = "what a failed test left behind is shown with its failure"
    )]
    fn drop(&mut self) {
        // Both fail only if the process has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            println!("--- {}\n{}", self.name, self.tail());
        }
    }
}

/// The process that took over at a `router upgrade`. It is no child of the test, and is killed with this value.
pub struct Successor(Pid);

impl Successor {
    /// `upgraded` is the JSON of that command.
    pub fn of(upgraded: &serde_json::Value) -> Self {
        Self(Pid::from_raw(upgraded["pid"].as_i64().unwrap().try_into().unwrap()))
    }
}

impl Drop for Successor {
    fn drop(&mut self) {
        let _ = kill(self.0, Signal::SIGKILL);
    }
}

fn read(log: &Path) -> String {
    String::from_utf8_lossy(&std::fs::read(log).unwrap_or_default()).into_owned()
}

fn tail(log: &Path) -> String {
    let text = read(log);
    let lines: Vec<_> = text.lines().collect();
    lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
}
