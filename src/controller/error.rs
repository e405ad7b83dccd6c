//! Why a controller does not start, or stops.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::principal::Role;
use pilothouse_raft::{Fatal, StartError};
use pilothouse_storage::OpenError;
use pilothouse_tls::CredentialsError;

#[derive(Debug, thiserror::Error)]
pub enum ControllerError {
    #[error(transparent)]
    Tls(#[from] CredentialsError),
    #[error("the certificate is {certificate}'s, this is controller {id} (id): give it the certificate of its own id")]
    OtherCertificate { certificate: Role, id: ControllerId },
    #[error(transparent)]
    Directory(#[from] OpenError),
    #[error(transparent)]
    OlderData(#[from] OlderData),
    #[error("cannot listen on {address} ({key}): {source}; stop the process that uses it, or choose another port")]
    Bind {
        key: &'static str,
        address: SocketAddr,
        source: io::Error,
    },
    #[error("cannot create the socket {} (admin_socket): {source}; choose another path", path.display())]
    Socket { path: PathBuf, source: io::Error },
    #[error("cannot read the address of a bound port: {0}; set advertise.peer, advertise.router and advertise.admin")]
    Address(#[source] io::Error),
    #[error(transparent)]
    Raft(#[from] StartError),
    #[error(transparent)]
    Fatal(#[from] Fatal),
    #[error("the task {task} panicked; the process ends, start it again; if it repeats, report it with the log")]
    Panicked { task: &'static str },
}

/// The log lacks entries that this controller had stored, and perhaps confirmed.
#[derive(Debug, thiserror::Error)]
#[error(
    "{} is an older copy of this controller's data: its log ends at index {log_end}, but the backup {} has index {saved}",
    data_dir.display(),
    backup.display()
)]
pub struct OlderData {
    pub(crate) data_dir: PathBuf,
    pub(crate) log_end: u64,
    pub(crate) backup: PathBuf,
    pub(crate) saved: u64,
}
