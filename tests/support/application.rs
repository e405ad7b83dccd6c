//! A small application behind a forwarder, and its clients.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};

use pilothouse_net::connect_to;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::{SOON, eventually, expect};

pub fn listen(number: u8, port: u16, backlog: u32) -> TcpListener {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(([127, 0, 0, number], port).into()).unwrap();
    socket.listen(backlog).unwrap()
}

/// An application that sends its number, echoes all bytes, and says `bye` after the client's half-close.
pub fn application(number: u8, port: u16) -> AbortOnDropHandle<()> {
    serve(number, listen(number, port, 128))
}

pub fn serve(number: u8, listener: TcpListener) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            tokio::spawn(async move {
                stream.write_u8(number).await?;
                let (mut from, mut to) = stream.split();
                tokio::io::copy(&mut from, &mut to).await?;
                to.write_all(b"bye").await
            });
        }
    }))
}

/// Connects through the forwarder, and returns which application answers.
pub async fn connect(port: u16) -> io::Result<(u8, TcpStream)> {
    let mut stream = connect_to(([127, 0, 0, 1], port).into()).await?;
    Ok((timeout(SOON, stream.read_u8()).await??, stream))
}

/// The applications that answer six connections, none of which may fail.
pub async fn answering(port: u16) -> Vec<u8> {
    let mut numbers = BTreeSet::new();
    for _ in 0..6 {
        numbers.insert(connect(port).await.unwrap().0);
    }
    numbers.into_iter().collect()
}

pub async fn until_answering(port: u16, numbers: &[u8]) {
    eventually("the applications that answer", SOON, || async {
        let seen = answering(port).await;
        expect(seen == numbers, || format!("{seen:?}"))
    })
    .await;
}

pub async fn connected_to(number: u8, port: u16) -> TcpStream {
    eventually("a connection to the application", SOON, || async {
        let (answered, stream) = connect(port).await.unwrap();
        expect(answered == number, || answered.to_string()).map(|()| stream)
    })
    .await
}

pub async fn echoes(stream: &mut TcpStream) -> bool {
    stream.write_u8(7).await.is_ok() && stream.read_u8().await.is_ok()
}

pub async fn is_reset(stream: &mut TcpStream) -> bool {
    let read = timeout(SOON, stream.read(&mut [0])).await.unwrap();
    read.is_err_and(|error| error.kind() == ErrorKind::ConnectionReset)
}
