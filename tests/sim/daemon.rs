//! The process of a controller or router. Several faults can keep it down at the same time.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::host::Host;
use crate::invariants::keeps_running;

pub(crate) struct Daemon {
    /// `controller` or `router`.
    pub(crate) kind: &'static str,
    pub(crate) number: u8,
    /// Also the name of its data directory.
    pub(crate) name: String,
    pub(crate) host: Cell<Host>,
    pub(crate) binary: Cell<&'static Path>,
    /// Number of faults that allow it to end by itself.
    pub(crate) excuses: Cell<u32>,
    /// Whether the operator has given it up. It may still run.
    pub(crate) abandoned: Cell<bool>,
    /// The binary that knows services.
    newest: &'static Path,
    starts: Cell<u8>,
    asked_to_stop: Cell<bool>,
    holds: Cell<u32>,
    process: RefCell<Option<Child>>,
}

impl Daemon {
    /// It is down until [`Daemon::release`].
    pub(crate) fn new(kind: &'static str, number: u8, host: Host, binary: &'static Path) -> &'static Self {
        Box::leak(Box::new(Self {
            kind,
            number,
            name: format!("{kind}-{number}"),
            host: host.into(),
            binary: binary.into(),
            excuses: 0.into(),
            abandoned: false.into(),
            newest: binary,
            starts: 0.into(),
            asked_to_stop: false.into(),
            holds: 1.into(),
            process: None.into(),
        }))
    }

    pub(crate) fn data(&self) -> PathBuf {
        std::path::absolute(&self.name).unwrap()
    }

    pub(crate) fn process_id(&self) -> Option<u32> {
        self.process.borrow().as_ref().map(Child::id)
    }

    pub(crate) fn signal(&self, signal: Signal) {
        if let Some(id) = self.process_id() {
            eprintln!("{signal} to {}", self.name);
            self.asked_to_stop.update(|asked| asked || signal == Signal::SIGTERM);
            kill(Pid::from_raw(id.cast_signed()), signal).unwrap();
        }
    }

    /// Kills it, and keeps it down until [`Daemon::release`].
    pub(crate) fn hold(&self) {
        self.holds.update(|holds| holds + 1);
        self.reap();
        self.signal(Signal::SIGKILL);
        if let Some(mut process) = self.process.take() {
            process.wait().unwrap();
        }
    }

    /// Asks it to stop, and keeps it down until [`Daemon::release`].
    pub(crate) fn stop(&self) {
        self.holds.update(|holds| holds + 1);
        self.signal(Signal::SIGTERM);
    }

    pub(crate) fn release(&self) {
        self.holds.update(|holds| holds - 1);
        self.start();
    }

    /// Starts it, unless it runs or is held.
    pub(crate) fn start(&self) {
        self.reap();
        if self.holds.get() == 0 && self.process_id().is_none() {
            let mut line = format!("{} run --config {}.toml", self.kind, self.name);
            // Every other start has lost its `[services]`.
            let start = self.starts.replace(self.starts.get().wrapping_add(1));
            if self.kind == "controller" && self.binary.get() == self.newest && start % 2 != self.number % 2 {
                line += &format!(" --set services.api=['{}']", self.host.get().port(443));
            }
            self.process
                .replace(Some(spawn(self.binary.get(), self.host.get(), &line)));
        }
    }

    /// Notices if it has ended by itself.
    fn reap(&self) {
        let status = self
            .process
            .borrow_mut()
            .as_mut()
            .and_then(|process| process.try_wait().unwrap());
        if let Some(status) = status {
            self.process.take();
            keeps_running::check(&self.name, status, self.asked_to_stop.take(), self.excuses.get() > 0);
        }
    }
}

pub(crate) fn spawn(binary: &Path, host: Host, line: &str) -> Child {
    eprintln!("on host {}: pilothouse {line}", host.0);
    let mut command = Command::new(binary);
    command
        .args(line.split_whitespace())
        .env("SIM_HOST", host.0.to_string());
    command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap()
}
