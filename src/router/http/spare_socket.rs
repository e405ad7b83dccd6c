//! A spare socket for the HTTP API, for the time in which the file of its usual socket cannot be created, as on a
//! read-only disk.
//!
//! It is in the abstract namespace, which needs no disk and has no permissions. So each side checks the other's user.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use futures::{TryStreamExt as _, future};
use nix::unistd::{getegid, geteuid};
use tokio::net::{UnixListener, UnixStream};
use tokio_stream::wrappers::UnixListenerStream;

use pilothouse_ops::Incoming;
use pilothouse_ops::http::ByteStream;

const ROOT: u32 = 0;

/// The folder's device and inode tell apart routers that have the same path in different containers.
fn name(path: &Path) -> io::Result<String> {
    let folder = path.parent().unwrap_or(path).metadata()?;
    let file = path.file_name().unwrap_or_default().display();
    Ok(format!("\0pilothouse/http/{}/{}/{file}", folder.dev(), folder.ino()))
}

/// Admits root, and the user and the group of the router, as the socket at `path` would.
pub(super) fn listen(path: &Path) -> io::Result<Incoming> {
    let is_allowed = |stream: &UnixStream| {
        let peer = stream.peer_cred();
        let is_allowed = peer.is_ok_and(|peer| is_own_or_root(peer.uid()) || peer.gid() == getegid().as_raw());
        future::ready(is_allowed)
    };
    let allowed = UnixListenerStream::new(UnixListener::bind(name(path)?)?).try_filter(is_allowed);
    Ok(Box::pin(
        allowed.map_ok(|stream| Box::new(stream) as Box<dyn ByteStream>),
    ))
}

/// Connects to the router's socket at `path`, or else to its spare one. The error is that of the first.
pub async fn connect_to_socket(path: &Path) -> io::Result<UnixStream> {
    match UnixStream::connect(path).await {
        Ok(stream) => Ok(stream),
        Err(why) => connect_to_spare(path).await.ok_or(why),
    }
}

/// Connects to the spare socket. Any user can take its name, so the listener must be a user who could have created the
/// file.
async fn connect_to_spare(path: &Path) -> Option<UnixStream> {
    let stream = UnixStream::connect(name(path).ok()?).await.ok()?;
    let listener = stream.peer_cred().ok()?.uid();
    let owner = path.parent()?.metadata().ok()?.uid();
    (listener == owner || is_own_or_root(listener)).then_some(stream)
}

fn is_own_or_root(user: u32) -> bool {
    user == ROOT || user == geteuid().as_raw()
}
