//! Arguments of `snapshot …`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use pilothouse_console::flags::{OutputFlag, Reach};

/// `snapshot …`
#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Save the state of the cluster to a file: members, stored services, routers, bans and tokens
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
    /// Output file, or - for stdout; it replaces an earlier snapshot of this cluster, and moves any other snapshot aside
    pub file: PathBuf,
    /// Accept the state of a controller that has no leader, which may be outdated
    #[arg(long)]
    pub stale: bool,
    /// How to reach the cluster.
    #[command(flatten)]
    pub reach: Reach,
}
