//! The two sides of an upgrade: the old process and the new one. The channel between them is the new one's standard
//! input.
//!
//! `Successor` is used in the old process, which calls `spawn`, `ready`, `release_and_await_start` and `give` in this
//! order. `Predecessor` is used in the new process, which calls `send_ready_and_await_release`, `take` and `ended`.
//! *Parked* sockets are the listeners and connections that the old forwarders have stopped using, but have left open.

use std::io::{self, ErrorKind};
use std::net::Shutdown;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use tokio::process::{Child, Command};

use super::channel::{Channel, Frame, Step};
use pilothouse_balancer_forwarder::parked::Parked;

/// The format of a handover. It rises when an older release would harm the connections that this one hands over.
const FORMAT: u32 = 1;
/// Longest wait for each step while the connections run.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest wait of a successor, whose predecessor first lets its outputs finish.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(90);
/// Longest silence of the successor while the connections are paused.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);
/// Descriptors that a successor may need beside those that it receives.
const SPARE_DESCRIPTORS: u32 = 1_024;

async fn blocking<T: Send + 'static>(channel: &Arc<Channel>, work: impl FnOnce(&Channel) -> T + Send + 'static) -> T {
    let channel = channel.clone();
    pilothouse_ops::blocking(move || work(&channel)).await
}

/// The new process, as the old one sees it.
pub(super) struct Successor {
    process: Child,
    channel: Arc<Channel>,
    version: String,
}

impl Successor {
    pub(super) fn spawn(command: std::process::Command) -> Result<Self, String> {
        let program = command.get_program().display().to_string();
        let spawn = || {
            let (near, far) = UnixStream::pair()?;
            let process = Command::from(command).stdin(OwnedFd::from(far)).spawn()?;
            io::Result::Ok(Self {
                process,
                channel: Arc::new(Channel(near)),
                version: String::new(),
            })
        };
        spawn().map_err(|error| format!("cannot start {program}: {error}"))
    }

    /// Waits until the successor has accepted its configuration, and checks that it can take over. `id_and_directory`
    /// is the router id and the data directory of this process, which the successor must share.
    pub(super) async fn ready(&mut self, id_and_directory: &str) -> io::Result<()> {
        let ready = blocking(&self.channel, |channel| {
            channel.within(STEP_TIMEOUT)?.expect(Step::Ready)
        })
        .await?;
        self.version = ready.version;
        if ready.format < FORMAT {
            Err(io::Error::other("it is too old to take connections from this release"))
        } else if ready.text != id_and_directory {
            Err(io::Error::other("id or data_dir has changed, which needs a restart"))
        } else if Some(ready.pid) != self.process.id() {
            Err(io::Error::other("a script has started it, which has to use exec"))
        } else {
            Ok(())
        }
    }

    /// Tells the successor that the data directory is free, and waits until its agent runs. The caller must have
    /// stopped its own agent. `connections` is the number of open connections, for whose descriptors the successor
    /// makes room.
    pub(super) async fn release_and_await_start(&self, connections: usize) -> io::Result<()> {
        let released = Frame {
            descriptors: u32::try_from(2 * connections).unwrap_or(u32::MAX),
            ..Step::Released.into()
        };
        let exchange = move |channel: &Channel| {
            channel.send(&released, &[])?;
            channel.expect(Step::Started).map(drop)
        };
        blocking(&self.channel, exchange).await
    }

    /// Sends the sockets, and waits until the successor has taken them. An error gives them back to the caller: the
    /// successor has not touched them, and never will.
    pub(super) async fn give(&self, parked: Parked) -> Result<(), (Parked, io::Error)> {
        let exchange = |channel: &Channel| {
            let sent = channel
                .within(HANDOVER_TIMEOUT)
                .and_then(|_| channel.send_sockets(&parked));
            let Err(error) = sent.and_then(|()| channel.expect(Step::Taken)) else {
                return Ok(());
            };
            // The successor may be taking the sockets at this moment. The shutdown decides that race: either its answer
            // is in the buffer now, or its write fails.
            let _ = channel.0.shutdown(Shutdown::Both);
            match channel.expect(Step::Taken) {
                Ok(_) => Ok(()),
                // The successor has sent its own reason, which says more than the first error.
                Err(reported) if reported.kind() == ErrorKind::Other => Err((parked, reported)),
                Err(_) => Err((parked, error)),
            }
        };
        blocking(&self.channel, exchange).await
    }

    /// The successor's process id and version.
    pub(super) fn identity(&self) -> (u32, String) {
        (self.process.id().unwrap_or_default(), self.version.clone())
    }

    /// Kills the successor, and returns the reason for the operator.
    pub(super) async fn dismiss(mut self, error: &io::Error) -> String {
        let _ = self.process.start_kill();
        let status = tokio::time::timeout(HANDOVER_TIMEOUT, self.process.wait()).await;
        let reason = match (error.kind(), status) {
            (ErrorKind::WouldBlock, _) => "it did not respond in time".to_owned(),
            (ErrorKind::UnexpectedEof | ErrorKind::BrokenPipe | ErrorKind::ConnectionReset, Ok(Ok(status))) => {
                format!("it ended ({status}); the log may say why, and a release before 0.7 cannot take over")
            }
            _ => error.to_string(),
        };
        format!("the new process has not taken over: {reason}")
    }
}

/// The old process, as the new one sees it.
#[derive(Debug)]
pub struct Predecessor(Arc<Channel>);

impl Predecessor {
    /// Takes standard input as the channel.
    ///
    /// # Errors
    /// If standard input is not a socket.
    pub fn at_standard_input() -> io::Result<Self> {
        let channel = Channel(io::stdin().as_fd().try_clone_to_owned()?.into());
        channel.within(RELEASE_TIMEOUT)?;
        Ok(Self(Arc::new(channel)))
    }

    /// Tells the predecessor, if it still runs, why this process cannot take over.
    pub fn report(&self, reason: String) {
        let failed = Frame {
            text: reason,
            ..Step::Failed.into()
        };
        let _ = self.0.send(&failed, &[]);
    }

    /// Tells the predecessor that this process is ready, and waits until the data directory is free.
    pub(super) async fn send_ready_and_await_release(&self, id_and_directory: String) -> io::Result<()> {
        let ready = Frame {
            text: id_and_directory,
            pid: std::process::id(),
            format: FORMAT,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            ..Step::Ready.into()
        };
        let exchange = move |channel: &Channel| {
            channel.send(&ready, &[])?;
            let wanted = channel
                .expect(Step::Released)?
                .descriptors
                .saturating_add(SPARE_DESCRIPTORS);
            // Duplicating a descriptor to a high number grows the kernel's table of descriptors; the copy is closed at
            // once. Each growth takes milliseconds, so it must happen before the connections stand still.
            let highest = u64::from(wanted).min(pilothouse_ops::host::descriptors::limit() - 1);
            let _ = rustix::io::fcntl_dupfd_cloexec(&channel.0, i32::try_from(highest).unwrap_or_default());
            Ok(())
        };
        blocking(&self.0, exchange).await
    }

    /// Tells the predecessor that this process runs, and receives the sockets.
    pub(super) async fn take(&self) -> io::Result<Parked> {
        let exchange = |channel: &Channel| {
            channel.send(&Step::Started.into(), &[])?;
            let parked = channel.receive_sockets()?;
            channel.send(&Step::Taken.into(), &[]).map(|()| parked)
        };
        blocking(&self.0, exchange).await
    }

    /// Waits until the predecessor has named this process to the service manager and exited, for at most
    /// `HANDOVER_TIMEOUT`.
    pub(super) async fn ended(self) {
        // No frame is due. The read ends when the predecessor exits, which closes the channel.
        let wait = |channel: &Channel| channel.within(HANDOVER_TIMEOUT)?.expect(Step::Failed);
        let _ = blocking(&self.0, wait).await;
    }
}
