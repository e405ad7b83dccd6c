//! The client side of log replication: one long-lived stream that serves many sessions of openraft.
//!
//! A session is one call of openraft's `stream_append`, and has nothing to do with the sessions of routers. openraft
//! opens a session for each heartbeat, and for each change of what it replicates. Opening a gRPC stream can take longer
//! than a heartbeat, so the stream outlives the sessions. openraft enforces no deadline on streams, so this module
//! does.

use std::collections::VecDeque;
use std::time::Duration;

use futures::future::OptionFuture;
use futures::{Stream, StreamExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, Timeout};
use openraft::raft::{AppendEntriesRequest, AppendResult};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::convert;
use super::peer_channel::{ChannelPool, PeerChannel};
use crate::types::TypeConfig;
use pilothouse_domain::timing::millis;
use pilothouse_domain::window::{WINDOW_BYTES_MIN, Window};
use pilothouse_proto::peer::{AppendRequest, AppendResponse};

/// Largest number of messages that wait for the connection.
const APPENDS_QUEUED_MAX: usize = 16;
/// Largest number of messages without a response. The receiving side of openraft holds 64.
const APPENDS_UNANSWERED_MAX: usize = 64;
/// Longest time for a response, which the follower sends after an fsync. For the first message it includes connecting,
/// and the fsync of the leader's vote.
const APPEND_RESPONSE_MS_MAX: u64 = 8_000;

pub(super) type SessionResult = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// An append stream that is open or being opened.
pub(super) struct AppendStream {
    requests: mpsc::Sender<AppendRequest>,
    responses: Responses,
    /// Requests without a response, oldest first.
    pending: VecDeque<PendingRequest>,
    /// How many bytes of entries may be in flight. It adapts to the speed of the link.
    window: Window,
    /// Whether the first message was sent, which has the full header.
    introduced: bool,
}

struct PendingRequest {
    sent: Instant,
    deadline: Instant,
    /// Size of its entries.
    bytes: u64,
    /// Size of all entries in flight when it was sent, including its own.
    in_flight_bytes: u64,
    /// Whether the response measures only the round trip: the request had no entries, and no other one was pending.
    is_probe: bool,
}

enum Responses {
    /// The mutex is never locked; it only makes the future `Sync`.
    Opening(Mutex<BoxFuture<'static, Result<Streaming<AppendResponse>, Status>>>),
    Open(Box<Streaming<AppendResponse>>),
}

impl Responses {
    /// Returns the next response. Cancel safe.
    async fn next(&mut self) -> Result<Option<AppendResponse>, Status> {
        loop {
            match self {
                Self::Opening(opening) => {
                    let responses = opening.get_mut().await?;
                    *self = Self::Open(Box::new(responses));
                }
                Self::Open(responses) => return responses.message().await,
            }
        }
    }
}

impl AppendStream {
    fn open(channel: &PeerChannel) -> Self {
        let (requests, queue) = mpsc::channel(APPENDS_QUEUED_MAX);
        let mut client = channel.client();
        let opening = async move { Ok(client.append(ReceiverStream::new(queue)).await?.into_inner()) };
        let responses = Responses::Opening(Mutex::new(Box::pin(opening)));
        Self {
            requests,
            responses,
            pending: VecDeque::new(),
            window: Window::FIRST,
            introduced: false,
        }
    }
}

impl PendingRequest {
    /// `earlier` are the requests that still wait for a response. `is_open` is `false` while the stream is being
    /// opened, which would distort a measurement of the round trip.
    fn new(message: &AppendRequest, earlier: &VecDeque<Self>, is_open: bool) -> Self {
        let bytes = entry_bytes(message);
        let sent = Instant::now();
        let in_flight_bytes = bytes + in_flight_bytes(earlier);
        // The deadline allows enough time for the slowest supported link: `WINDOW_BYTES_MIN` per second.
        let transfer = Duration::from_secs(in_flight_bytes / WINDOW_BYTES_MIN);
        let deadline = sent + Duration::from_millis(APPEND_RESPONSE_MS_MAX) + transfer;
        let is_probe = is_open && message.entries.is_empty() && earlier.is_empty();
        Self {
            sent,
            deadline,
            bytes,
            in_flight_bytes,
            is_probe,
        }
    }
}

fn entry_bytes(message: &AppendRequest) -> u64 {
    message.entries.iter().map(|entry| entry.len() as u64).sum()
}

fn in_flight_bytes(pending: &VecDeque<PendingRequest>) -> u64 {
    pending.iter().map(|request| request.bytes).sum()
}

/// One of openraft's sessions. It takes requests from `input`, sends them on the stream, and yields their results.
pub(super) struct AppendSession<'s, S> {
    pool: &'s ChannelPool,
    channel: &'s PeerChannel,
    stream: &'s mut Option<AppendStream>,
    input: S,
    input_ended: bool,
    /// Messages that were taken from `input`, and wait for room in the window.
    unsent: VecDeque<AppendRequest>,
}

/// What a session has waited for.
enum Event {
    Request(Option<AppendEntriesRequest<TypeConfig>>),
    Response(Result<Option<AppendResponse>, Status>),
    Sent,
    Timeout,
    /// There is a message to send, but no stream.
    NotConnected,
}

impl<'s, S> AppendSession<'s, S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
{
    /// Starts a session on the stream of the previous one, if any. A new stream is opened only for the first request,
    /// because openraft delays its requests after an error.
    pub(super) fn start(
        pool: &'s ChannelPool,
        channel: &'s PeerChannel,
        stream: &'s mut Option<AppendStream>,
        input: S,
    ) -> BoxStream<'s, SessionResult> {
        // openraft reads each session to its end. If it ever did not, a late response must not confirm a newer request.
        stream.take_if(|stream| !stream.pending.is_empty());
        let session = Self {
            pool,
            channel,
            stream,
            input,
            input_ended: false,
            unsent: VecDeque::new(),
        };
        Box::pin(futures::stream::unfold(Some(session), |session| async {
            session?.step().await
        }))
    }

    /// Returns the next result for openraft, and the session unless it has ended.
    async fn step(mut self) -> Option<(SessionResult, Option<Self>)> {
        loop {
            if self.input_ended && self.unsent.is_empty() && self.pending_count() == 0 {
                return None;
            }
            if self.has_outlived_its_term() {
                *self.stream = None;
                let reason = "this controller no longer leads".to_owned();
                return Some((Err(convert::unreachable(reason).into()), None));
            }
            match self.next_event().await {
                Event::Request(Some(request)) => {
                    let window = self.stream.as_ref().map_or(Window::FIRST, |stream| stream.window);
                    let bytes_max = usize::try_from(window.bytes()).unwrap_or(usize::MAX);
                    let header = self.channel.brief_header();
                    let time_ms = self.pool.time_ms();
                    self.unsent
                        .extend(convert::append(&request, &header, time_ms, bytes_max));
                }
                Event::Request(None) => self.input_ended = true,
                Event::Sent => {}
                Event::NotConnected => {
                    // This sleeps after an earlier failure. The arms below report the new outcome to the backoff.
                    self.channel.backoff.wait().await.defer();
                    *self.stream = Some(AppendStream::open(self.channel));
                }
                // The member has closed an idle stream. The next request opens another one.
                Event::Response(Ok(None)) if self.pending_count() == 0 => *self.stream = None,
                Event::Response(response) => match self.receive(response) {
                    Ok(result) => {
                        let session = if result.is_ok() { Some(self) } else { None };
                        return Some((Ok(result), session));
                    }
                    Err(status) => {
                        let reason = self.channel.describe_and_maybe_reconnect(&status);
                        self.channel.backoff.failed(&reason);
                        *self.stream = None;
                        return Some((Err(convert::unreachable(reason).into()), None));
                    }
                },
                Event::Timeout => {
                    self.channel.backoff.failed("it does not answer in time");
                    *self.stream = None;
                    return Some((Err(self.timeout()), None));
                }
            }
        }
    }

    /// Waits for the next event. If the window has room for the oldest unsent message, this also sends that message,
    /// and returns `Event::Sent`.
    async fn next_event(&mut self) -> Event {
        let Self {
            channel,
            stream,
            input,
            input_ended,
            unsent,
            ..
        } = self;
        let Some(AppendStream {
            requests,
            responses,
            pending,
            window,
            introduced,
        }) = stream.as_mut()
        else {
            return if unsent.is_empty() {
                Event::Request(input.next().await)
            } else {
                Event::NotConnected
            };
        };
        let in_flight = in_flight_bytes(pending);
        // A message larger than the window is sent alone.
        let next_fits = unsent
            .front()
            .is_some_and(|next| in_flight == 0 || in_flight + entry_bytes(next) <= window.bytes());
        let may_send = pending.len() < APPENDS_UNANSWERED_MAX && next_fits;
        let deadline = pending.front().map(|request| request.deadline);
        let is_open = matches!(responses, Responses::Open(_));
        tokio::select! {
            biased;
            response = responses.next() => Event::Response(response),
            // If this fails, the server has ended the stream; the next response has the reason.
            Ok(permit) = requests.reserve(), if may_send => {
                if let Some(mut request) = unsent.pop_front() {
                    if !*introduced {
                        *introduced = true;
                        request.header = Some(channel.header());
                    }
                    let sent = PendingRequest::new(&request, pending, is_open);
                    pending.push_back(sent);
                    permit.send(request);
                }
                Event::Sent
            }
            request = input.next(), if unsent.is_empty() && !*input_ended => Event::Request(request),
            Some(()) = OptionFuture::from(deadline.map(sleep_until)) => Event::Timeout,
        }
    }

    /// Whether the next unsent message belongs to an earlier term than this controller's vote.
    ///
    /// On a slow link, the parts of one request take many seconds. The follower takes each part as a sign of a live
    /// leader, and withholds its vote meanwhile. So a leader that has stepped down must drop the rest.
    fn has_outlived_its_term(&self) -> bool {
        let vote = self.unsent.front().and_then(|next| next.vote);
        vote.is_some_and(|vote| vote.term < self.pool.term())
    }

    fn pending_count(&self) -> usize {
        self.stream.as_ref().map_or(0, |stream| stream.pending.len())
    }

    /// Checks a response, and converts it for openraft. A result that ends the session also closes the stream, because
    /// the server has ended the stream, or its state is unknown.
    fn receive(
        &mut self,
        response: Result<Option<AppendResponse>, Status>,
    ) -> Result<AppendResult<TypeConfig>, Status> {
        let response = response?.ok_or_else(|| Status::unavailable("it ended the stream"))?;
        let result = self.channel.append_result(&response)?;
        self.channel.backoff.succeeded();
        self.measure(&response);
        if result.is_err() {
            *self.stream = None;
        } else {
            self.pool.context.links.record_answer(self.channel.member());
        }
        Ok(result)
    }

    /// Removes the answered request from `pending`, adapts the window, and updates the measurements of the link and of
    /// the member's clock.
    fn measure(&mut self, response: &AppendResponse) {
        let Some(stream) = self.stream.as_mut() else { return };
        let Some(request) = stream.pending.pop_front() else {
            return;
        };
        let took = request.sent.elapsed();
        self.pool
            .context
            .clocks
            .record_response(self.channel.member(), response.time_ms, request.sent);
        if request.bytes > 0 {
            stream.window = stream.window.after(request.in_flight_bytes, millis(took));
        }
        if request.is_probe {
            self.pool.context.links.record_round_trip(self.channel.member(), took);
        }
    }

    fn timeout(&self) -> RPCError<TypeConfig> {
        let target = self.channel.member().get();
        let timeout = Duration::from_millis(APPEND_RESPONSE_MS_MAX);
        Timeout {
            action: openraft::RPCTypes::AppendEntries,
            id: self.pool.own_id(),
            target,
            timeout,
        }
        .into()
    }
}
