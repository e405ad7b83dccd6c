//! `reload` and `upgrade`: the commands, and the daemon's side of them.
//!
//! A reload makes a running daemon apply its changed configuration. An upgrade makes a running router start its binary
//! again, and hand its connections to the new process. This file is the command, which reaches the daemon through
//! `socket`. The daemon's side is in `listening`.

pub(super) mod listening;
mod shared_file;
pub(super) mod socket;
mod supervisor;

use std::path::PathBuf;

use clap::Args;

use pilothouse_console::flags::{Output, OutputFlag};
use pilothouse_console::host::homes;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::text::json;
use pilothouse_console::process::runtime::wait_for;

pub(super) const RELOAD: &str = "reload";
pub(super) const UPGRADE: &str = "upgrade";

/// Which daemon of this host a command is for. It needs no flag if only one runs.
#[derive(Debug, Args)]
pub struct RunningDaemon {
    /// The configuration file that it was started with
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// The directory that it was started with
    #[arg(long, value_name = "DIR", conflicts_with = "config")]
    pub home: Option<PathBuf>,
    /// Its process id
    #[arg(long)]
    pub pid: Option<u32>,
    /// Output format.
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Sends a request to the running daemon of this host that has `role`, and prints its reply.
pub(super) fn ask(role: &str, request: &str, asked: RunningDaemon, console: Console) -> Result<ExitStatus, Failure> {
    let file = asked.config.or(asked.home.map(|home| homes::config_in(&home, role)));
    wait_for(async {
        let reply = socket::ask(role, asked.pid, file.as_deref(), request).await?;
        if let Some(error) = reply.error {
            let hint = format!("nothing has changed; {}", reply.hint);
            return Err(Failure::new(error).hint(hint.trim_end_matches("; ")));
        }
        for warning in &reply.warnings {
            console.note(&format!("warning: {warning}"));
        }
        if !reply.needs_restart.is_empty() {
            console.note(&format!(
                "warning: only a restart applies {}",
                reply.needs_restart.join(", ")
            ));
        }
        console.data(&match (asked.output.output, request) {
            (Output::Json, _) => json(&serde_json::json!({
                "pid": reply.pid,
                "version": reply.version,
                "needs_restart": reply.needs_restart,
                "warnings": reply.warnings,
                "files": reply.files,
                "changed": reply.changed,
            })),
            (_, RELOAD) => reloaded(role, &reply),
            _ => format!("process {} has taken over, with version {}\n", reply.pid, reply.version),
        })?;
        Ok(ExitStatus::Done)
    })
}

fn reloaded(role: &str, reply: &socket::Reply) -> String {
    let files: String = reply.files.iter().map(|file| format!("read {file}\n")).collect();
    let outcome = match reply.changed.as_deref() {
        None => String::new(),
        Some([]) => ": unchanged".to_owned(),
        Some(keys) => format!(": changed {}", keys.join(", ")),
    };
    format!("{files}the {role} has reloaded its configuration{outcome}\n")
}
