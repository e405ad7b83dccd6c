//! The ports of a controller. They are bound before anything else starts, so that a port in use ends the start with
//! nothing touched.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use tokio::net::{TcpListener, TcpSocket, UnixListener};

use crate::config::{Advertise, ControllerConfig};
use crate::error::ControllerError;
use pilothouse_domain::endpoint::{Endpoint, Scheme};
use pilothouse_ops::events::Event;
use pilothouse_ops::host::files::listen_on_socket;

/// Connections that may wait to be accepted: all routers of a controller may connect in the same second. The system
/// caps the number at `net.core.somaxconn`.
pub const BACKLOG: u32 = 4_096;
/// Where Linux reports that cap.
const SOMAXCONN: &str = "/proc/sys/net/core/somaxconn";

/// Returns a finding if the system lets fewer connections wait than [`BACKLOG`]; `None` if its cap is high enough, or
/// cannot be read.
pub fn backlog_shortage() -> Option<Event> {
    shortage(&fs::read_to_string(SOMAXCONN).ok()?)
}

fn shortage(somaxconn: &str) -> Option<Event> {
    let limit = somaxconn.trim().parse().ok()?;
    (limit < BACKLOG).then_some(Event::BacklogShort { limit })
}

/// Only the user that runs the controller may use its socket.
const SOCKET_MODE: u32 = 0o600;

/// Bound ports. In tests they are bound to port 0 beforehand.
#[derive(Debug)]
pub struct Listeners {
    pub peer: TcpListener,
    pub router: TcpListener,
    pub admin: TcpListener,
    pub http: TcpListener,
    pub socket: Option<AdminSocket>,
}

impl Listeners {
    pub async fn bind(config: &ControllerConfig) -> Result<Self, ControllerError> {
        let listen = &config.listen;
        Ok(Self {
            peer: bind("listen.peer", listen.peer)?,
            router: bind("listen.router", listen.router)?,
            admin: bind("listen.admin", listen.admin)?,
            http: bind("listen.http", listen.http)?,
            socket: match &config.admin_socket {
                Some(path) => Some(AdminSocket::bind(path).await?),
                None => None,
            },
        })
    }

    #[cfg(not(test))]
    pub(crate) fn log(&self) {
        let ports = [
            (&self.peer, "other controllers"),
            (&self.router, "routers"),
            (&self.admin, "operators"),
            (&self.http, "probes and metrics"),
        ];
        for (listener, users) in ports {
            tracing::info!(
                address = listener.local_addr().ok().map(display),
                "listening for {users}"
            );
        }
        if let Some(socket) = &self.socket {
            tracing::info!(address = %format_args!("unix:{}", socket.path.display()), "listening for operators on this host");
        }
    }

    /// The addresses to advertise: the configured ones, or the bound address of a port without any.
    ///
    /// # Errors
    /// [`ControllerError::Address`] if the system does not report the address of a bound port.
    pub fn advertise(&self, configured: &Advertise, scheme: Scheme) -> Result<Advertise, ControllerError> {
        Ok(Advertise {
            peer: advertised(&configured.peer, &self.peer, scheme)?,
            router: advertised(&configured.router, &self.router, scheme)?,
            admin: advertised(&configured.admin, &self.admin, scheme)?,
        })
    }
}

/// `key` is the address's key in the configuration file, for the error.
fn bind(key: &'static str, address: SocketAddr) -> Result<TcpListener, ControllerError> {
    let listen = || {
        let socket = if address.is_ipv4() {
            TcpSocket::new_v4()
        } else {
            TcpSocket::new_v6()
        }?;
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        socket.listen(BACKLOG)
    };
    listen().map_err(|source| ControllerError::Bind { key, address, source })
}

fn advertised(configured: &[Endpoint], bound: &TcpListener, scheme: Scheme) -> Result<Vec<Endpoint>, ControllerError> {
    if !configured.is_empty() {
        return Ok(configured.to_vec());
    }
    let address = bound.local_addr().map_err(ControllerError::Address)?;
    let endpoint = format!("{}://{address}", scheme.as_str()).parse();
    let endpoint = endpoint.map_err(|_| ControllerError::Address(io::Error::other("it has no port")))?;
    Ok(vec![endpoint])
}

/// A unix socket that only its owner may use; removed when it is dropped.
#[derive(Debug)]
pub struct AdminSocket {
    path: PathBuf,
    /// Tells this process's socket file from a later one at the same path.
    inode: u64,
    listener: Option<UnixListener>,
}

impl AdminSocket {
    /// Binds the socket. Replaces one that a dead process left behind, but not one that is in use.
    pub async fn bind(path: &Path) -> Result<Self, ControllerError> {
        let failed = |source| ControllerError::Socket {
            path: path.to_path_buf(),
            source,
        };
        let listener = listen_on_socket(path, SOCKET_MODE).await.map_err(failed)?;
        let inode = fs::symlink_metadata(path).map_err(failed)?.ino();
        Ok(Self {
            path: path.to_path_buf(),
            inode,
            listener: Some(listener),
        })
    }

    /// Returns the listener on the first call, and `None` afterwards.
    pub(crate) fn take(&mut self) -> Option<UnixListener> {
        self.listener.take()
    }
}

impl Drop for AdminSocket {
    fn drop(&mut self) {
        // The next controller may have replaced the socket already. One that remains is replaced at the next start.
        if fs::symlink_metadata(&self.path).is_ok_and(|found| found.ino() == self.inode) {
            let _ = fs::remove_file(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn removes_its_socket_unless_another_process_has_replaced_it() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("admin.sock");
        let mut first = AdminSocket::bind(&path).await.unwrap();
        drop(first.take());
        let second = AdminSocket::bind(&path).await.unwrap();
        drop(first);
        assert!(path.exists());
        drop(second);
        assert!(!path.exists());
    }

    #[test]
    fn reports_a_system_that_caps_the_backlog() {
        assert_eq!(
            ["128\n", "4096\n", ""].map(shortage),
            [Some(Event::BacklogShort { limit: 128 }), None, None]
        );
    }
}
