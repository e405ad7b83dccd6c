//! The floor of a fan-out: a server that writes a value to TCP sockets, without any protocol.

use std::io;
use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::call::VALUE_BYTES;

/// Serves until the process is killed. Each connection to `admin` is a change.
pub(crate) async fn serve(followers: SocketAddr, admin: SocketAddr) -> io::Result<()> {
    let (followers, admin) = (TcpListener::bind(followers).await?, TcpListener::bind(admin).await?);
    let version = watch::Sender::new(1);
    loop {
        tokio::select! {
            accepted = followers.accept() => drop(tokio::spawn(send(accepted?.0, version.subscribe()))),
            accepted = admin.accept() => accepted.map(|_| version.send_modify(|version| *version += 1))?,
        }
    }
}

pub(crate) async fn change(admin: SocketAddr) -> io::Result<Instant> {
    let began = Instant::now();
    TcpSocket::new_v4()?.connect(admin).await.map(|_| began)
}

/// Waits for the next value and returns its version.
pub(crate) async fn receive(socket: &mut TcpStream) -> io::Result<u64> {
    let mut value = [0; VALUE_BYTES];
    socket.read_exact(&mut value).await?;
    Ok(value[0].into())
}

async fn send(mut socket: TcpStream, mut version: watch::Receiver<u8>) -> io::Result<()> {
    socket.set_nodelay(true)?;
    loop {
        let value = [*version.borrow_and_update(); VALUE_BYTES];
        socket.write_all(&value).await?;
        version.changed().await.map_err(io::Error::other)?;
    }
}
