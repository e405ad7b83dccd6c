//! Arguments of `snapshot …`, `controller recover` and `controller restore`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::{ControllerFlags, OutputFlag, Reach};

/// `snapshot …`
#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Save the state of the cluster to a file: members, routers, bans and tokens
    ///
    /// Any controller can send it. Keep the file on another host, together with what a snapshot does not contain: the
    /// certificate authority, the issuer of routers, and the configurations.
    Save(Box<SnapshotSave>),
    /// Check snapshot files completely, and print one line for each; exit code 1 if one cannot be restored
    Verify {
        /// Snapshot files
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
    /// Check a snapshot file completely, and show its content
    Inspect {
        /// Snapshot file
        file: PathBuf,
        /// Output format.
        #[command(flatten)]
        output: OutputFlag,
    },
}

/// Flags of `snapshot save`.
#[derive(Debug, Args)]
pub struct SnapshotSave {
    /// Output file, or - for stdout; an existing file is replaced only after the new snapshot is complete and checked
    pub file: PathBuf,
    /// Accept the state of a controller that has no leader, which may be outdated
    #[arg(long)]
    pub stale: bool,
    /// How to reach the cluster.
    #[command(flatten)]
    pub reach: Reach,
}

/// Flags of `controller recover`.
#[derive(Debug, Args)]
pub struct ControllerRecover {
    /// Only compare these data directories, and list the most advanced first; their controllers must be stopped
    #[arg(long, value_name = "DIR", num_args = 1..)]
    pub survey: Vec<PathBuf>,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    /// Use a damaged log up to the damage; all later writes are lost
    #[arg(long)]
    pub accept_loss: bool,
    /// Recover even if other members still respond; what only they have is lost
    #[arg(long)]
    pub despite_answers: bool,
    /// Flags of the controller.
    #[command(flatten)]
    pub flags: ControllerFlags,
}

/// Flags of `controller restore`.
#[derive(Debug, Args)]
pub struct ControllerRestore {
    /// Snapshot file, as written by `pilothouse snapshot save`; `-` is the standard input
    #[arg(long, value_name = "FILE")]
    pub from: PathBuf,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    /// Restore even if former members still respond; routers then leave them
    #[arg(long)]
    pub despite_answers: bool,
    /// Flags of the controller.
    #[command(flatten)]
    pub flags: ControllerFlags,
}
