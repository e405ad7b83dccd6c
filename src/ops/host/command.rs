//! Runs a shell command that an operator configured, with a deadline. The command inherits the daemon's environment,
//! except for the variables through which a process notifies systemd.

use std::ffi::OsStr;
use std::io::PipeWriter;
use std::os::fd::OwnedFd;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::sys::wait::waitpid;
use nix::unistd::Pid;
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;
use tokio::process::Command;
use tokio::sync::watch;

/// Bytes at the end of a command's output that are kept.
const OUTPUT_BYTES_MAX: usize = 1024;
/// Longest wait for the rest of the output. A daemon that the command has started may keep the pipe open.
const OUTPUT_TIMEOUT: Duration = Duration::from_millis(200);

#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    #[error("/bin/sh could not be run: {0}")]
    Io(#[from] std::io::Error),
    #[error("the command ended with {0}")]
    Failed(ExitStatus),
    #[error("the command did not end within {} s and was killed", .0.as_secs())]
    TooSlow(Duration),
}

/// Runs a command line with additional environment variables, for at most `within`. The end of its stderr is logged
/// as one field, so that it cannot forge or break lines of the log.
pub async fn run(line: &str, within: Duration, variables: &[(&str, &OsStr)]) -> Result<(), CommandError> {
    let (ended, stderr) = capture(line, within, variables, |_| Ok(Stdio::null()), Leftovers::Stay).await;
    match (&ended, stderr.trim_end()) {
        (_, "") => {}
        (Ok(()), stderr) => tracing::info!(?stderr, "a command wrote to stderr"),
        (Err(_), stderr) => tracing::warn!(?stderr, "a command failed"),
    }
    ended
}

/// Like [`run`], but an error comes with the end of what the command wrote to stdout and stderr.
pub async fn run_captured(
    line: &str,
    within: Duration,
    variables: &[(&str, &OsStr)],
) -> Result<(), (CommandError, String)> {
    capture_both(line, within, variables, Leftovers::Stay).await
}

/// Like [`run_captured`], for a command that runs often: the processes that it leaves behind are killed.
pub async fn run_contained(
    line: &str,
    within: Duration,
    variables: &[(&str, &OsStr)],
) -> Result<(), (CommandError, String)> {
    capture_both(line, within, variables, Leftovers::End).await
}

async fn capture_both(
    line: &str,
    within: Duration,
    variables: &[(&str, &OsStr)],
    leftovers: Leftovers,
) -> Result<(), (CommandError, String)> {
    let (ended, output) = capture(line, within, variables, |pipe| Ok(pipe.try_clone()?.into()), leftovers).await;
    ended.map_err(|error| (error, output))
}

/// What happens to the processes that a command leaves running.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Leftovers {
    Stay,
    End,
}

/// Runs a command, and also returns the end of what it wrote to a pipe. Its stderr always goes to that pipe. `stdout`
/// decides where its stdout goes.
async fn capture(
    line: &str,
    within: Duration,
    variables: &[(&str, &OsStr)],
    stdout: fn(&PipeWriter) -> std::io::Result<Stdio>,
    leftovers: Leftovers,
) -> (Result<(), CommandError>, String) {
    let (mut reader, outputs) = match open_pipe(stdout) {
        Ok(opened) => opened,
        Err(error) => return (Err(CommandError::Io(error)), String::new()),
    };
    let (tail_sender, tail) = watch::channel(Vec::new());
    // The task reads for as long as any process writes, because that process would otherwise get SIGPIPE.
    let reading = tokio::spawn(async move {
        let mut piece = vec![0; 8 * OUTPUT_BYTES_MAX];
        while let Ok(length @ 1..) = reader.read(&mut piece).await {
            tail_sender.send_modify(|tail| {
                tail.extend_from_slice(&piece[..length]);
                tail.drain(..tail.len().saturating_sub(OUTPUT_BYTES_MAX));
            });
        }
    });
    let ended = run_with(line, within, variables, outputs, leftovers).await;
    let _ = tokio::time::timeout(OUTPUT_TIMEOUT, reading).await;
    (ended, String::from_utf8_lossy(&tail.borrow()).into_owned())
}

/// Returns the reading end of a new pipe, and the stdout and stderr for a command.
fn open_pipe(stdout: fn(&PipeWriter) -> std::io::Result<Stdio>) -> std::io::Result<(pipe::Receiver, [Stdio; 2])> {
    let (reader, writer) = std::io::pipe()?;
    let outputs = [stdout(&writer)?, writer.into()];
    Ok((pipe::Receiver::from_owned_fd(OwnedFd::from(reader))?, outputs))
}

async fn run_with(
    line: &str,
    within: Duration,
    variables: &[(&str, &OsStr)],
    [stdout, stderr]: [Stdio; 2],
    leftovers: Leftovers,
) -> Result<(), CommandError> {
    let mut command = Command::new("/bin/sh");
    // TOML keeps the line ends of a file in its strings, and the shell would take a CR for part of a word.
    let line = line.replace("\r\n", "\n");
    command.args(["-c", &line]).envs(variables.iter().copied());
    // Only the daemon itself may notify the service manager.
    for name in ["NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID"] {
        command.env_remove(name);
    }
    // The command gets its own process group, so that a signal to the daemon does not interrupt it.
    command
        .stdin(Stdio::null())
        .stdout(stdout)
        .stderr(stderr)
        .process_group(0)
        .kill_on_drop(true);
    // Spawning blocks until the program is loaded.
    let starting = tokio::task::spawn_blocking(move || command.spawn().map(|child| (Group(child.id()), child)));
    let (mut group, mut child) = starting.await.map_err(std::io::Error::from)??;
    match tokio::time::timeout(within, child.wait()).await {
        Ok(ended) => {
            if leftovers == Leftovers::Stay {
                // Without its id, the group is not killed when it is dropped.
                group.0 = None;
            }
            match ended? {
                status if status.success() => Ok(()),
                status => Err(CommandError::Failed(status)),
            }
        }
        Err(_) => {
            // This kills the shell and the other processes of its group.
            drop(group);
            // This fails if dropping the group has already reaped the child.
            let _ = child.kill().await;
            Err(CommandError::TooSlow(within))
        }
    }
}

/// The process group of a command, by the id of its leader. Dropping it kills the group, unless the id is `None`.
struct Group(Option<u32>);

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(leader) = self.0.take().and_then(|leader| i32::try_from(leader).ok()) {
            // The group may already have ended.
            let _ = killpg(Pid::from_raw(leader), Signal::SIGKILL);
            // The orphans of a pipeline pass to process 1, and stay zombies until it waits for them.
            if std::process::id() == 1 {
                let _ =
                    std::thread::Builder::new().spawn(move || while waitpid(Pid::from_raw(-leader), None).is_ok() {});
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WITHIN: Duration = Duration::from_secs(30);

    #[tokio::test]
    async fn a_command_gets_its_variables() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("seen");
        let variables = [("SAID", OsStr::new("1.7")), ("TO", file.as_os_str())];
        run("printf %s \"$SAID\" > \"$TO\"", WITHIN, &variables).await.unwrap();
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "1.7");
    }

    #[tokio::test]
    async fn a_timeout_kills_the_command_and_its_children() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("child");
        // The shell waits for this child. Killing only the shell would leave it running.
        let line = "sleep 1000 & echo $! > \"$TO\"; wait";
        let variables = [("TO", file.as_os_str())];
        // The time is up only once the child runs, however slowly the shell starts.
        let expire = async {
            while !std::fs::read_to_string(&file).is_ok_and(|pid| pid.ends_with('\n')) {
                tokio::task::yield_now().await;
            }
            // The child may run before `run` has set its deadline, so one step of the clock can come too early.
            loop {
                tokio::time::pause();
                tokio::time::advance(WITHIN).await;
                tokio::time::resume();
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let ended = tokio::select! {
            ended = run(line, WITHIN, &variables) => ended,
            () = expire => unreachable!("it never ends"),
        };
        assert!(matches!(ended, Err(CommandError::TooSlow(_))), "{ended:?}");
        let child = Pid::from_raw(std::fs::read_to_string(&file).unwrap().trim().parse().unwrap());
        // The child is gone, or a zombie that its new parent has not reaped yet.
        let alive = || match std::fs::read_to_string(format!("/proc/{child}/stat")) {
            Ok(stat) => !stat.contains(") Z "),
            Err(_) => false,
        };
        tokio::time::timeout(WITHIN, async {
            while alive() {
                tokio::task::yield_now().await;
            }
        })
        .await
        .expect("the child is killed too");
    }

    #[tokio::test]
    async fn a_failure_comes_with_the_end_of_the_output() {
        let (_, end) = run_captured("seq 100000; echo broken >&2; exit 3", WITHIN, &[])
            .await
            .unwrap_err();
        assert!(
            end.ends_with("100000\nbroken\n") && end.len() == OUTPUT_BYTES_MAX,
            "{end}"
        );
    }

    #[tokio::test]
    async fn reports_the_exit_status_of_a_failed_command() {
        let ended = run("exit 3", WITHIN, &[]).await;
        assert!(matches!(ended, Err(CommandError::Failed(status)) if status.code() == Some(3)));
    }
}
