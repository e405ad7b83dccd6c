//! The two directions of a call's stream, with flow control.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{BufMut as _, Bytes};
use h2::{Reason, RecvStream, SendStream};
use http::{HeaderMap, HeaderValue};
use hyper::body::{Body, Frame};
use prost::Message;
use tokio::time::Instant;
use tonic::Status;

/// A flag for compression and a length precede each message ("gRPC over HTTP2").
const PREFIX_BYTES: usize = 5;

/// The client is gone, or does not read.
#[derive(Debug)]
pub(crate) struct StreamEnded;

impl From<h2::Error> for StreamEnded {
    fn from(_: h2::Error) -> Self {
        Self
    }
}

/// The body of a request. Reading it lets the client send more.
pub(super) struct RequestBody {
    stream: RecvStream,
    /// Set by `expect_one_message`; `None` does not limit the number of messages.
    only: Option<OnlyMessage>,
}

/// Follows the bytes of a request that must be exactly one message. tonic would ignore a second one.
#[derive(Default)]
struct OnlyMessage {
    prefix: [u8; PREFIX_BYTES],
    received: usize,
}

impl OnlyMessage {
    /// Takes the next bytes of the request, or `None` at its end. Returns whether the bytes so far can be exactly one
    /// message. A partial message is left for the decoder to reject.
    fn fits(&mut self, data: Option<&Bytes>) -> bool {
        let Some(data) = data else { return self.received > 0 };
        let missing = self.prefix.iter_mut().skip(self.received);
        for (place, byte) in missing.zip(data) {
            *place = *byte;
        }
        self.received += data.len();
        // The length is wrong until the prefix is complete, but so few bytes fit any length.
        let [_, length @ ..] = self.prefix;
        self.received <= PREFIX_BYTES + u32::from_be_bytes(length) as usize
    }
}

impl RequestBody {
    pub(super) const fn new(stream: RecvStream) -> Self {
        Self { stream, only: None }
    }

    pub(super) fn expect_one_message(&mut self) {
        self.only = Some(OnlyMessage::default());
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let data = ready!(self.stream.poll_data(cx)?);
        if self.only.as_mut().is_some_and(|only| !only.fits(data.as_ref())) {
            return Poll::Ready(Some(Err(not_one_message())));
        }
        let Some(data) = data else { return Poll::Ready(None) };
        self.stream.flow_control().release_capacity(data.len())?;
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.only.is_none() && self.stream.is_end_stream()
    }
}

/// The messages of a response. Dropping it ends the call, by sending the trailers with the status.
pub(crate) struct Replies {
    stream: SendStream<Bytes>,
    /// The status with which the call ends; `None` means success.
    error: Option<Status>,
    deadline: Option<Instant>,
}

impl Replies {
    pub(super) const fn new(stream: SendStream<Bytes>, deadline: Option<Instant>) -> Self {
        Self {
            stream,
            error: None,
            deadline,
        }
    }

    /// Sends a message as soon as the client's window has room. So at most one waits in this process beyond that window.
    /// Resets the stream if that takes longer than `within`.
    pub(crate) fn send<'a, M: Message>(
        &'a mut self,
        message: &M,
        within: Duration,
    ) -> impl Future<Output = Result<(), StreamEnded>> + use<'a, M> {
        let bytes = framed(message);
        async move {
            self.stream.reserve_capacity(1);
            if self.stream.capacity() == 0 {
                // Boxed, so that a session does not reserve the memory of this timer.
                let waited = Box::pin(tokio::time::timeout(within, until_room(&mut self.stream))).await;
                match waited {
                    Ok(room) => room?,
                    Err(_late) => {
                        // The stream is reset, because trailers would wait behind the unread bytes, and keep them in
                        // memory.
                        self.stream.send_reset(Reason::CANCEL);
                        return Err(StreamEnded);
                    }
                }
            }
            Ok(self.stream.send_data(bytes, false)?)
        }
    }

    /// Sends the only message. It need not wait for room, because the number of calls is limited.
    pub(super) fn finish_with(mut self, message: &impl Message) {
        let _ = self.stream.send_data(framed(message), false);
    }

    /// Ends the call with this error, which `drop` sends.
    pub(crate) fn fail(mut self, error: Status) {
        self.error = Some(error);
    }

    /// Returns when the client has cancelled the call, its deadline has passed, or its connection has ended. After the
    /// deadline, the call ends with `DeadlineExceeded`.
    pub(crate) async fn cancelled(&mut self) {
        tokio::select! {
            _ = poll_fn(|cx| self.stream.poll_reset(cx)) => {}
            () = until_deadline(self.deadline) => self.error = Some(too_late()),
        }
    }
}

impl Drop for Replies {
    fn drop(&mut self) {
        let mut trailers = HeaderMap::with_capacity(1);
        trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
        if let Some(error) = &self.error {
            // It cannot fail, because tonic encodes the message and the details.
            let _ = error.add_header(&mut trailers);
        }
        // It fails if the client is gone.
        let _ = self.stream.send_trailers(trailers);
    }
}

pub(super) fn not_one_message() -> Status {
    Status::unimplemented("this call takes exactly one message")
}

pub(super) fn too_late() -> Status {
    Status::deadline_exceeded("the deadline of the call has passed")
}

async fn until_deadline(deadline: Option<Instant>) {
    match deadline {
        // Boxed, so that a session does not reserve the memory of this timer.
        Some(deadline) => Box::pin(tokio::time::sleep_until(deadline)).await,
        None => std::future::pending().await,
    }
}

fn framed(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + length);
    // The flag 0 says that the message is not compressed.
    bytes.put_u8(0);
    bytes.put_u32(u32::try_from(length).expect("messages to routers have less than a megabyte"));
    message.encode_raw(&mut bytes);
    bytes.into()
}

/// Waits until the client's window has room for a byte.
async fn until_room(stream: &mut SendStream<Bytes>) -> Result<(), StreamEnded> {
    stream.reserve_capacity(1);
    while stream.capacity() == 0 {
        poll_fn(|cx| stream.poll_capacity(cx)).await.ok_or(StreamEnded)??;
    }
    Ok(())
}

/// Sends the response of a generated service, as fast as the client reads it.
pub(super) async fn copy(
    mut body: tonic::body::Body,
    mut stream: SendStream<Bytes>,
    deadline: Option<Instant>,
) -> Result<(), StreamEnded> {
    loop {
        let frame_or_reset = poll_fn(|cx| match stream.poll_reset(cx) {
            Poll::Ready(_) => Poll::Ready(Some(Err(StreamEnded))),
            Poll::Pending => Pin::new(&mut body).poll_frame(cx).map_err(|_| StreamEnded),
        });
        let next = tokio::select! {
            next = frame_or_reset => next,
            () = until_deadline(deadline) => {
                let mut trailers = HeaderMap::new();
                _ = too_late().add_header(&mut trailers);
                Some(Ok(Frame::trailers(trailers)))
            }
        };
        match next.transpose()?.map(Frame::into_data) {
            Some(Ok(data)) => {
                until_room(&mut stream).await?;
                stream.send_data(data, false)?;
            }
            // A frame without data holds the trailers, which end the response.
            Some(Err(frame)) => return Ok(stream.send_trailers(frame.into_trailers().unwrap_or_default())?),
            None => return Ok(stream.send_data(Bytes::new(), true)?),
        }
    }
}
