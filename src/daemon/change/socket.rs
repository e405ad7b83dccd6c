//! How a command reaches a daemon of this host: a socket in the abstract namespace, one line in and one line out.
//!
//! The socket is named `pilothouse/ROLE/PID/FILE/RANDOM/IDENTITY`. `FILE` is a hash of the configuration's path, so a
//! command finds the daemon without reading a file that may be broken. `RANDOM` keeps other users from taking the name
//! first. `IDENTITY` is a hash of the identity in a router's certificate.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::path::PathBuf;
use std::time::Duration;

use nix::unistd::geteuid;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;

use pilothouse_console::output::failure::Failure;

const SOCKETS: &str = "/proc/self/net/unix";
/// The flags of a listener in that table. Its accepted sockets have the same name.
const LISTENING: &str = "00010000";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// A command waits longer than all steps of an upgrade.
const REPLY_TIMEOUT: Duration = Duration::from_secs(180);
const LINE_BYTES_MAX: u64 = 64 * 1024;

/// The daemon's response to a request, which is sent as one line of JSON.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Reply {
    /// Why the request has failed; `None` if it has succeeded.
    pub(super) error: Option<String>,
    /// The process that runs now, and its version.
    pub(super) pid: u32,
    pub(super) version: String,
    /// The changed configuration keys that only a restart applies.
    pub(super) needs_restart: Vec<String>,
    pub(super) warnings: Vec<String>,
    /// What to do about `error`; it may be empty.
    pub(super) hint: String,
    /// The configuration files that a reload has read.
    pub(super) files: Vec<String>,
    /// The keys that a reload has changed; `None` in other replies, and from a daemon of release 0.7.
    pub(super) changed: Option<Vec<String>>,
}

fn hash_of_path(file: Option<&Path>) -> String {
    digest(
        file.and_then(resolve_directory)
            .unwrap_or_default()
            .as_os_str()
            .as_bytes(),
    )
}

/// Resolves the links in the path of a file's directory. The file itself may be a link that the operator moves.
fn resolve_directory(file: &Path) -> Option<PathBuf> {
    let file = std::path::absolute(file).ok()?;
    Some(file.parent()?.canonicalize().ok()?.join(file.file_name()?))
}

fn digest(bytes: &[u8]) -> String {
    format!("{:x}", u64::from_be_bytes(Sha256::digest(bytes).as_chunks().0[0]))
}

pub(super) fn listen(role: &str, file: Option<&Path>, identity: &str) -> io::Result<UnixListener> {
    let pid = std::process::id();
    let random: u64 = rand::random();
    let identity = digest(identity.as_bytes());
    UnixListener::bind(format!(
        "\0pilothouse/{role}/{pid}/{}/{random:x}/{identity}",
        hash_of_path(file)
    ))
}

/// The socket names of the daemons that have this role, each from its `PID` on.
fn names(role: &str) -> Result<BTreeSet<String>, Failure> {
    let table = std::fs::read(SOCKETS).map_err(|why| Failure::new(format!("cannot read {SOCKETS}: {why}")))?;
    let prefix = format!(" @pilothouse/{role}/");
    let table = String::from_utf8_lossy(&table);
    let listeners = table
        .lines()
        .filter(|row| row.split_whitespace().nth(3) == Some(LISTENING));
    Ok(listeners
        .filter_map(|row| Some(row.split_once(&prefix)?.1.to_owned()))
        .collect())
}

/// The process ids of this host's daemons that have a certificate with this identity.
pub(crate) fn processes_of(role: &str, identity: &str) -> Vec<u32> {
    let ending = format!("/{}", digest(identity.as_bytes()));
    let names = names(role).unwrap_or_default();
    let matching = names.iter().filter(|name| name.ends_with(&ending));
    matching.filter_map(|name| process_in(name)).collect()
}

/// The process id of this host's daemon that was started with this configuration.
pub(crate) fn process_with(role: &str, file: &Path) -> Option<u32> {
    let wanted = hash_of_path(Some(file));
    let names = names(role).ok()?;
    process_in(names.iter().find(|name| name.split('/').nth(1) == Some(&wanted))?)
}

fn process_in(name: &str) -> Option<u32> {
    name.split('/').next()?.parse().ok()
}

async fn read_line_within(stream: &mut UnixStream, within: Duration) -> io::Result<String> {
    let mut line = String::new();
    timeout(within, BufReader::new(stream.take(LINE_BYTES_MAX)).read_line(&mut line)).await??;
    Ok(line.trim().to_owned())
}

/// Returns the next request of root or of this process's user. Other users get a refusal, because an abstract socket
/// has no file permissions.
pub(super) async fn accept(listener: &UnixListener) -> io::Result<(String, UnixStream)> {
    loop {
        let (mut stream, _) = listener.accept().await?;
        if !stream
            .peer_cred()
            .is_ok_and(|peer| [0, geteuid().as_raw()].contains(&peer.uid()))
        {
            let refusal = Reply {
                error: Some("only root and the daemon's own user may change it".to_owned()),
                hint: "repeat the command with `sudo`".to_owned(),
                ..Reply::default()
            };
            reply(&mut stream, &refusal).await;
        } else if let Ok(request) = read_line_within(&mut stream, REQUEST_TIMEOUT).await {
            return Ok((request, stream));
        }
    }
}

/// Sends the reply, unless the command is gone.
pub(super) async fn reply(stream: &mut UnixStream, reply: &Reply) {
    let line = serde_json::to_string(reply).unwrap_or_default() + "\n";
    let _ = timeout(REQUEST_TIMEOUT, stream.write_all(line.as_bytes())).await;
}

/// Asks the one daemon that has this role, and this process id and file if they are given.
pub(super) async fn ask(role: &str, pid: Option<u32>, file: Option<&Path>, request: &str) -> Result<Reply, Failure> {
    let is_wanted = |name: &&str| {
        let own_hash = name.split('/').nth(1);
        (pid.is_none() || process_in(name) == pid) && (file.is_none() || own_hash == Some(&hash_of_path(file)))
    };
    let names = names(role)?;
    let name = match Vec::from_iter(names.iter().map(String::as_str).filter(is_wanted))[..] {
        [name] => name,
        [] => {
            let such = if pid.is_some() || file.is_some() { "such " } else { "" };
            let hint = "run this on its host, and in its container; a release before 0.7 needs a restart instead";
            return Err(Failure::new(format!("no {such}{role} runs here")).hint(hint));
        }
        ref several => {
            let ids = Vec::from_iter(several.iter().filter_map(|name| name.split('/').next())).join(", ");
            let message = format!("several {role}s run here: processes {ids}");
            return Err(Failure::new(message).hint("choose one with --config, --home or --pid"));
        }
    };
    let exchange = async {
        let mut stream = UnixStream::connect(format!("\0pilothouse/{role}/{name}")).await?;
        // An error is ignored, because the daemon may have sent a refusal and closed the socket first.
        let _ = stream.write_all(format!("{request}\n").as_bytes()).await;
        io::Result::Ok(serde_json::from_str(
            &read_line_within(&mut stream, REPLY_TIMEOUT).await?,
        )?)
    };
    exchange.await.map_err(|error| {
        Failure::new(format!("the {role} has not responded: {error}"))
            .hint("another command may have upgraded it meanwhile: try again")
    })
}
