//! Starts and stops the child processes of a demo, and writes their logs.
//!
//! Each child has its own process group, so that Ctrl-C reaches only the demo, which then stops the children in order.
//! Children also stop if the demo is killed (see [`pilothouse_console::process::parent`]).
//!
//! A `Unit` names one child: a controller or a router, with its number.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::Context as _;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, ChildStderr, ChildStdin, Command};
use tokio::task::JoinHandle;

use super::layout::{Layout, Unit};
use super::log::BoundedLog;
use pilothouse_console::process::parent;

/// Time to stop after SIGTERM. A controller needs at most 8 s.
const STOP_DEADLINE: Duration = Duration::from_secs(10);
/// Time to end after SIGKILL.
const KILL_DEADLINE: Duration = Duration::from_secs(5);
/// Time limit of commands that change the files of a stopped child.
const COMMAND_DEADLINE: Duration = Duration::from_secs(20);
/// Time to read the remaining output of a child that ended.
const LAST_WORDS_DEADLINE: Duration = Duration::from_secs(1);
/// Size of the buffer for the output of a child.
const READ_BYTES: usize = 8 * 1024;

#[derive(Debug)]
struct ChildProcess {
    process: Child,
    /// Pipe whose end tells the child that the demo has ended. It is kept here because `Child::wait` closes the stdin
    /// that it owns, and the child would read that as a second request to stop.
    stdin: Option<ChildStdin>,
    pid: Pid,
    pid_file: PathBuf,
    /// The task that copies the child's stderr to its log file.
    log: JoinHandle<()>,
}

#[derive(Debug)]
pub(crate) struct Children {
    /// The default program of the children.
    program: PathBuf,
    /// Programs of children that do not run the default one.
    others: BTreeMap<Unit, PathBuf>,
    running: BTreeMap<Unit, ChildProcess>,
}

impl Children {
    /// Creates an empty set of children. They run `program`.
    pub(crate) const fn new(program: PathBuf) -> Self {
        Self {
            program,
            others: BTreeMap::new(),
            running: BTreeMap::new(),
        }
    }

    /// Makes a child run another program from its next start.
    pub(crate) fn will_run(&mut self, unit: Unit, program: PathBuf) {
        self.others.insert(unit, program);
    }

    /// Makes a child run the default program from its next start.
    pub(crate) fn will_run_the_usual(&mut self, unit: Unit) {
        self.others.remove(&unit);
    }

    /// Creates the folder of a child, and writes its configuration file.
    pub(crate) fn configure(layout: &Layout, unit: Unit, config: &str) -> anyhow::Result<()> {
        let folder = layout.folder_of(unit);
        let path = layout.config_of(unit);
        std::fs::create_dir_all(&folder).with_context(|| format!("create {}", folder.display()))?;
        std::fs::write(&path, config).with_context(|| format!("write {}", path.display()))
    }

    /// Starts a child. Its configuration must exist.
    pub(crate) fn start(&mut self, layout: &Layout, unit: Unit) -> anyhow::Result<()> {
        anyhow::ensure!(!self.running.contains_key(&unit), "{unit} is already running");
        let mut command = self.command(layout, unit, &["run", parent::FLAG]);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        let mut process = command
            .spawn()
            .with_context(|| format!("start {unit} ({})", self.program_of(unit).display()))?;
        let pid = process.id().and_then(|pid| i32::try_from(pid).ok()).map(Pid::from_raw);
        let pid = pid.with_context(|| format!("{unit} ended at once"))?;
        let stdin = process.stdin.take();
        let stderr = process.stderr.take().context("the output is piped")?;
        let log = tokio::spawn(copy_to_log(stderr, BoundedLog::open(layout.log_of(unit))?));
        let pid_file = layout.pid_file_of(unit);
        self.running.insert(
            unit,
            ChildProcess {
                process,
                stdin,
                pid,
                pid_file: pid_file.clone(),
                log,
            },
        );
        // Rename the complete file, so that readers never see an empty one.
        let new = pid_file.with_extension("new");
        std::fs::write(&new, format!("{pid}\n"))
            .and_then(|()| std::fs::rename(&new, &pid_file))
            .with_context(|| format!("write {}", pid_file.display()))
    }

    /// Runs another command with the configuration of a stopped child, as an operator would. Returns its output.
    pub(crate) async fn run_command(&self, layout: &Layout, unit: Unit, arguments: &[&str]) -> anyhow::Result<String> {
        anyhow::ensure!(!self.running.contains_key(&unit), "{unit} is running");
        let name = format!("pilothouse {} {}", unit.command(), arguments.join(" "));
        let output = self.command(layout, unit, arguments).stdin(Stdio::null()).output();
        let output = tokio::time::timeout(COMMAND_DEADLINE, output).await;
        let output = output.with_context(|| format!("{name}: no result within {COMMAND_DEADLINE:?}"))?;
        let output = output.with_context(|| format!("start {name}"))?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        anyhow::ensure!(
            output.status.success(),
            "{name} ({}): {}",
            output.status,
            text(&output.stderr)
        );
        Ok(text(&output.stdout))
    }

    fn program_of(&self, unit: Unit) -> &Path {
        self.others.get(&unit).unwrap_or(&self.program)
    }

    /// Creates a command with the configuration of a child. It does not inherit `PILOTHOUSE_…` variables of the demo.
    fn command(&self, layout: &Layout, unit: Unit, arguments: &[&str]) -> Command {
        let mut command = Command::new(self.program_of(unit));
        command
            .arg(unit.command())
            .args(arguments)
            .arg("--config")
            .arg(layout.config_of(unit));
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("PILOTHOUSE_")) {
            command.env_remove(name);
        }
        command.process_group(0).kill_on_drop(true);
        command
    }

    /// The running children. A child that just ended may still be included.
    pub(crate) fn units(&self) -> Vec<Unit> {
        self.running.keys().copied().collect()
    }

    /// Removes the children that have ended unexpectedly, and returns them with their exit status. It first waits up to
    /// `LAST_WORDS_DEADLINE` for each child's last output to reach its log.
    pub(crate) async fn take_ended(&mut self) -> Vec<(Unit, ExitStatus)> {
        let mut ended = Vec::new();
        for (unit, running) in &mut self.running {
            if let Ok(Some(status)) = running.process.try_wait() {
                ended.push((*unit, status));
            }
        }
        for (unit, _) in &ended {
            if let Some(running) = self.running.get_mut(unit) {
                // This takes longer only if a grandchild keeps the pipe open, and then the rest is not the child's
                // output.
                let _ = tokio::time::timeout(LAST_WORDS_DEADLINE, &mut running.log).await;
            }
            self.forget(*unit);
        }
        ended
    }

    /// Kills a child with SIGKILL.
    pub(crate) async fn kill(&mut self, unit: Unit) -> anyhow::Result<()> {
        let running = self
            .running
            .get_mut(&unit)
            .with_context(|| format!("{unit} is not running"))?;
        let killed = tokio::time::timeout(KILL_DEADLINE, running.process.kill()).await;
        killed.with_context(|| format!("{unit} survived SIGKILL for {KILL_DEADLINE:?}"))??;
        self.forget(unit);
        Ok(())
    }

    /// Pauses or resumes a child. The kernel still accepts connections for a paused one.
    pub(crate) fn pause(&self, unit: Unit, is_paused: bool) -> anyhow::Result<()> {
        let id = self.running.get(&unit).and_then(|running| running.process.id());
        let id = Pid::from_raw(id.with_context(|| format!("{unit} is not running"))?.cast_signed());
        Ok(kill(id, if is_paused { Signal::SIGSTOP } else { Signal::SIGCONT })?)
    }

    /// Stops a child with SIGTERM, or with SIGKILL after the deadline. Returns false if it had to be killed.
    pub(crate) async fn stop(&mut self, unit: Unit) -> anyhow::Result<bool> {
        let running = self
            .running
            .get_mut(&unit)
            .with_context(|| format!("{unit} is not running"))?;
        let stopped_in_time = terminate(running).await;
        self.forget(unit);
        stopped_in_time
    }

    /// Stops all children, routers first, because they would otherwise try to reconnect. Returns those that had to be
    /// killed.
    pub(crate) async fn stop_all(&mut self) -> Vec<Unit> {
        let mut killed = Vec::new();
        for routers in [true, false] {
            let of_kind = |unit: &Unit| matches!(unit, Unit::Router(_)) == routers;
            let stops = self
                .running
                .iter_mut()
                .filter(|(unit, _)| of_kind(unit))
                .map(|(unit, running)| async move { (*unit, terminate(running).await.unwrap_or(false)) });
            let stopped = futures::future::join_all(stops).await;
            for (unit, stopped_in_time) in stopped {
                self.forget(unit);
                if !stopped_in_time {
                    killed.push(unit);
                }
            }
        }
        killed
    }

    pub(crate) async fn kill_all(&mut self) {
        for unit in self.units() {
            // Ignore failures: the child ends with this process.
            let _ = self.kill(unit).await;
        }
    }

    /// Removes a child that has ended, and its pid file, because the system may reuse the process id.
    fn forget(&mut self, unit: Unit) {
        if let Some(running) = self.running.remove(&unit) {
            let _ = std::fs::remove_file(&running.pid_file);
            drop(running.stdin);
            // The log task ends when the pipe is closed.
            drop(running.log);
        }
    }
}

/// Sends SIGTERM, and SIGKILL after the deadline. Returns false if the child had to be killed.
async fn terminate(running: &mut ChildProcess) -> anyhow::Result<bool> {
    // SIGCONT lets a paused process (SIGSTOP) handle SIGTERM. Both fail only if the process has ended.
    for signal in [Signal::SIGTERM, Signal::SIGCONT] {
        let _ = kill(running.pid, signal);
    }
    if let Ok(ended) = tokio::time::timeout(STOP_DEADLINE, running.process.wait()).await {
        ended?;
        return Ok(true);
    }
    tokio::time::timeout(KILL_DEADLINE, running.process.kill()).await??;
    Ok(false)
}

/// Copies the output of a child to its log until the output ends.
async fn copy_to_log(mut output: ChildStderr, mut log: BoundedLog) {
    let mut buffer = vec![0; READ_BYTES];
    while let Ok(length @ 1..) = output.read(&mut buffer).await {
        // If the log cannot be written, keep reading and drop the output, because a full pipe would block the child.
        let _ = log.append(&buffer[..length]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNIT: Unit = Unit::Router(1);

    /// Children that run a shell script, with a layout for them.
    fn children(folder: &Path, script: &str) -> (Children, Layout) {
        let program = folder.join("program");
        // Another process writes it. A child that another test starts meanwhile would inherit the open file from this
        // one, and Linux runs no file that is open for writing.
        let write = r#"printf '#!/bin/sh\n%s\n' "$1" > "$0" && chmod 700 "$0""#;
        let mut shell = std::process::Command::new("sh");
        assert!(
            shell
                .args(["-c", write])
                .arg(&program)
                .arg(script)
                .status()
                .unwrap()
                .success()
        );
        let layout = Layout {
            folder: folder.to_owned(),
            base_port: 20_000,
            controllers: 0,
            places: 1,
            routers: 1,
            secure: false,
        };
        Children::configure(&layout, UNIT, "").unwrap();
        (Children::new(program), layout)
    }

    fn pid_of(layout: &Layout) -> Pid {
        Pid::from_raw(
            std::fs::read_to_string(layout.pid_file_of(UNIT))
                .unwrap()
                .trim()
                .parse()
                .unwrap(),
        )
    }

    #[tokio::test]
    async fn stops_a_paused_child_and_removes_its_pid_file() {
        let folder = tempfile::tempdir().unwrap();
        let (mut children, layout) = children(folder.path(), "exec sleep 60");
        for pause in [false, true] {
            children.start(&layout, UNIT).unwrap();
            let pid = pid_of(&layout);
            kill(pid, pause.then_some(Signal::SIGSTOP)).unwrap();
            assert!(children.stop(UNIT).await.unwrap(), "it had to be killed");
            assert!(kill(pid, None).is_err() && !layout.pid_file_of(UNIT).exists());
        }
    }

    #[tokio::test]
    async fn stdin_of_a_child_stays_open_while_it_stops() {
        let folder = tempfile::tempdir().unwrap();
        let slow = "trap 'timeout 0.3 cat; echo $? >&2; exit 0' TERM; echo ready >&2; while :; do sleep 0.02; done";
        let (mut children, layout) = children(folder.path(), slow);
        children.start(&layout, UNIT).unwrap();
        let log = || std::fs::read_to_string(layout.log_of(UNIT)).unwrap_or_default();
        let ready = crate::demo::wait::until(async || {
            anyhow::ensure!(log().contains("ready"), "not ready");
            Ok(())
        });
        ready.await.unwrap();
        let running = children.running.get_mut(&UNIT).unwrap();
        assert!(terminate(running).await.unwrap());
        (&mut running.log).await.unwrap();
        // 124 means that `cat` was still waiting for input at its timeout.
        assert!(log().ends_with("124\n"), "{}", log());
    }

    #[tokio::test]
    async fn a_command_returns_its_output_or_its_error() {
        let folder = tempfile::tempdir().unwrap();
        let (children, layout) = children(
            folder.path(),
            "[ $2 = check ] && echo fine && exit; echo $2 is bad >&2; exit 1",
        );
        assert_eq!(children.run_command(&layout, UNIT, &["check"]).await.unwrap(), "fine");
        let failed = children
            .run_command(&layout, UNIT, &["list", "--all"])
            .await
            .unwrap_err()
            .to_string();
        assert!(
            failed.starts_with("pilothouse router list --all") && failed.ends_with("list is bad"),
            "{failed}"
        );
    }

    #[tokio::test]
    async fn reports_an_ended_child_once_and_keeps_its_log() {
        let folder = tempfile::tempdir().unwrap();
        let (mut children, layout) = children(folder.path(), "echo $1 $2 >&2; read nothing; exit 3");
        children.start(&layout, UNIT).unwrap();
        assert!(children.start(&layout, UNIT).is_err(), "it is already running");
        // The end of standard input tells a child that its parent has ended.
        drop(children.running.get_mut(&UNIT).unwrap().stdin.take());
        let running = children.running.get_mut(&UNIT).unwrap();
        running.process.wait().await.unwrap();
        let ended = children.take_ended().await;
        assert!(
            matches!(ended.as_slice(), [(UNIT, status)] if status.code() == Some(3)),
            "{ended:?}"
        );
        assert_eq!(std::fs::read_to_string(layout.log_of(UNIT)).unwrap(), "router run\n");
        assert!(children.take_ended().await.is_empty() && children.units().is_empty());
        assert!(!layout.pid_file_of(UNIT).exists());
    }
}
