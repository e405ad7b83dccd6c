//! Arguments of `controller reset` and `router reset`.

use std::path::PathBuf;

use clap::Args;

/// Flags of `controller reset` and `router reset`.
#[derive(Debug, Args)]
pub struct ResetFlags {
    /// Directory of the daemon [default: below /var/lib/pilothouse; for users in ~/.local/state]
    #[arg(long, value_name = "DIR", conflicts_with = "config")]
    pub(crate) home: Option<PathBuf>,
    /// Configuration file of the daemon
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Do not ask for confirmation
    #[arg(long, short = 'y')]
    pub(crate) yes: bool,
}
