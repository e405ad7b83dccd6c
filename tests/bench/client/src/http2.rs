//! gRPC over HTTP/2, framed by hand: an ordinary client would take more processor time from the servers, which
//! share the machine.
//!
//! The windows of the server are never full, because requests are small and wait for their responses. So the client
//! does not count what it sends.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

/// The window that the client announces. No connection receives more than this, so it is never renewed.
const WINDOW_BYTES: u32 = 1 << 30;
const FRAME_HEADER_BYTES: usize = 9;
const MESSAGE_HEADER_BYTES: usize = 5;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;

const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

/// What the server sent on a stream.
pub(crate) enum Event {
    Message(u32, Vec<u8>),
    End(u32),
}

/// Takes a stream and one of its messages, or none at its end.
pub(crate) trait Receive: FnMut(u32, Option<&[u8]>) -> io::Result<()> {}

impl<F: FnMut(u32, Option<&[u8]>) -> io::Result<()>> Receive for F {}

/// A connection for calls of one method.
pub(crate) struct Connection<S = TcpStream> {
    socket: S,
    /// The header block of the next calls. It uses no dynamic table, so it can be reused.
    pub(crate) headers: Vec<u8>,
    next_stream: u32,
    input: Vec<u8>,
    output: Vec<u8>,
    /// Received parts of messages, by stream.
    partial: HashMap<u32, Vec<u8>>,
}

impl Connection {
    pub(crate) async fn open(server: SocketAddr, path: &str) -> io::Result<Self> {
        let socket = TcpSocket::new_v4()?.connect(server).await?;
        socket.set_nodelay(true)?;
        Ok(Self::over(socket, &server.to_string(), path))
    }
}

impl<S: AsyncReadExt + AsyncWriteExt + Unpin> Connection<S> {
    pub(crate) fn over(socket: S, authority: &str, path: &str) -> Self {
        let mut output = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        let initial_window_size = [&[0, 4], &WINDOW_BYTES.to_be_bytes()[..]].concat();
        frame(&mut output, SETTINGS, 0, 0, &initial_window_size);
        frame(&mut output, WINDOW_UPDATE, 0, 0, &WINDOW_BYTES.to_be_bytes());
        Self {
            socket,
            headers: headers(authority, path),
            next_stream: 1,
            input: Vec::new(),
            output,
            partial: HashMap::new(),
        }
    }

    /// Queues a call with its first message, and returns its stream. `is_last`: the client sends no other message.
    pub(crate) fn call(&mut self, message: &[u8], is_last: bool) -> u32 {
        let stream = self.next_stream;
        self.next_stream += 2;
        frame(&mut self.output, HEADERS, END_HEADERS, stream, &self.headers);
        self.message(stream, message, is_last);
        stream
    }

    /// Queues a message of a call.
    pub(crate) fn message(&mut self, stream: u32, message: &[u8], is_last: bool) {
        let length = u32::try_from(message.len()).expect("messages are small");
        let data = [&[0], &length.to_be_bytes()[..], message].concat();
        frame(
            &mut self.output,
            DATA,
            if is_last { END_STREAM } else { 0 },
            stream,
            &data,
        );
    }

    /// Queues the cancellation of a call.
    pub(crate) fn cancel(&mut self, stream: u32) {
        const CANCEL: u32 = 8;
        frame(&mut self.output, RST_STREAM, 0, stream, &CANCEL.to_be_bytes());
    }

    /// Queues a keepalive probe.
    pub(crate) fn ping(&mut self) {
        frame(&mut self.output, PING, 0, 0, &[0; 8]);
    }

    /// Sends what is queued.
    pub(crate) async fn flush(&mut self) -> io::Result<()> {
        self.socket.write_all(&self.output).await?;
        self.output.clear();
        self.socket.flush().await
    }

    /// Lets one read take this many bytes. Otherwise, the buffer only grows to the size of a frame.
    pub(crate) fn reserve(&mut self, bytes: usize) {
        self.input.reserve(bytes);
    }

    /// Waits for bytes and returns what they complete, which may be nothing. May be cancelled.
    pub(crate) async fn read(&mut self) -> io::Result<Vec<Event>> {
        let mut events = Vec::new();
        self.read_each(|stream, message| {
            events.push(message.map_or(Event::End(stream), |bytes| Event::Message(stream, bytes.to_vec())));
            Ok(())
        })
        .await?;
        Ok(events)
    }

    /// Like `read`, but it lends each message to `receive`.
    pub(crate) async fn read_each(&mut self, mut receive: impl Receive) -> io::Result<()> {
        if self.socket.read_buf(&mut self.input).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let mut input = std::mem::take(&mut self.input);
        let mut used = 0;
        while let Some((header, rest)) = input[used..].split_first_chunk::<FRAME_HEADER_BYTES>() {
            let [a, b, c, kind, flags, stream @ ..] = *header;
            let Some(payload) = rest.get(..u32::from_be_bytes([0, a, b, c]) as usize) else {
                break;
            };
            used += FRAME_HEADER_BYTES + payload.len();
            self.accept(kind, flags, u32::from_be_bytes(stream), payload, &mut receive)?;
        }
        input.drain(..used);
        self.input = input;
        Ok(())
    }

    /// Makes one call, and returns the last message of the response.
    pub(crate) async fn call_once(mut self, request: &[u8]) -> io::Result<Vec<u8>> {
        self.call(request, true);
        let mut last = None;
        loop {
            self.flush().await?;
            for event in self.read().await? {
                match event {
                    Event::Message(_, message) => last = Some(message),
                    Event::End(_) => return last.ok_or_else(|| io::Error::other("a call failed")),
                }
            }
        }
    }

    fn accept(
        &mut self,
        kind: u8,
        flags: u8,
        stream: u32,
        payload: &[u8],
        receive: &mut impl Receive,
    ) -> io::Result<()> {
        match kind {
            DATA => {
                let mut bytes = self.partial.remove(&stream).unwrap_or_default();
                if bytes.is_empty() {
                    bytes.extend_from_slice(&payload[deliver(stream, payload, receive)?..]);
                } else {
                    bytes.extend_from_slice(payload);
                    bytes.drain(..deliver(stream, &bytes, receive)?);
                }
                if !bytes.is_empty() {
                    self.partial.insert(stream, bytes);
                }
            }
            HEADERS if flags & END_STREAM != 0 => receive(stream, None)?,
            SETTINGS | PING if flags & ACK == 0 => {
                let echoed = if kind == PING { payload } else { &[] };
                frame(&mut self.output, kind, ACK, 0, echoed);
            }
            // A server that ends a call before the client resets it without an error (RFC 9113, section 8.1).
            RST_STREAM if payload == [0; 4] => {}
            RST_STREAM => return Err(io::Error::other(format!("the server reset a call: {payload:?}"))),
            GOAWAY => {
                let reason = String::from_utf8_lossy(payload.get(8..).unwrap_or_default()).into_owned();
                return Err(io::Error::other(format!("the server closes the connection: {reason}")));
            }
            _ => {}
        }
        Ok(())
    }
}

/// Passes on the complete messages, and returns how many bytes they took.
fn deliver(stream: u32, bytes: &[u8], receive: &mut impl Receive) -> io::Result<usize> {
    let mut used = 0;
    while let Some((header, rest)) = bytes[used..].split_first_chunk::<MESSAGE_HEADER_BYTES>() {
        let length = u32::from_be_bytes([header[1], header[2], header[3], header[4]]) as usize;
        let Some(message) = rest.get(..length) else { break };
        receive(stream, Some(message))?;
        used += MESSAGE_HEADER_BYTES + length;
    }
    Ok(used)
}

fn frame(output: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    let length = u32::try_from(payload.len()).expect("frames are small").to_be_bytes();
    output.extend_from_slice(&[length[1], length[2], length[3], kind, flags]);
    output.extend_from_slice(&stream.to_be_bytes());
    output.extend_from_slice(payload);
}

/// The header block of a call, with indices of HPACK's static table.
pub(crate) fn headers(authority: &str, path: &str) -> Vec<u8> {
    const METHOD_POST: u8 = 0x83;
    const SCHEME_HTTP: u8 = 0x86;
    let mut block = vec![METHOD_POST, SCHEME_HTTP];
    let mut add = |name: &[u8], value: &str| {
        block.extend_from_slice(name);
        block.push(u8::try_from(value.len()).expect("values are short"));
        block.extend_from_slice(value.as_bytes());
    };
    add(&[0x04], path);
    add(&[0x01], authority);
    add(&[0x0f, 0x10], "application/grpc");
    add(b"\x00\x02te", "trailers");
    block
}
