//! openraft's network interface: the requests of this controller to its peers.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt as _, stream};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Timeout};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::{RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use tonic::Status;

use super::append::{AppendSession, AppendStream};
use super::convert::{self, MalformedMessage};
use super::peer_channel::{ChannelKind, ChannelPool, PeerChannel};
use super::{commit_delay, snapshot_pieces};
use crate::elections::limits::VOTE_TIMEOUT;
use crate::state::snapshot::RaftSnapshot;
use crate::types::{NodeRecord, TypeConfig, Vote};
use pilothouse_domain::membership::Member;
use pilothouse_domain::retry;
use pilothouse_storage::SnapshotFile;

/// Creates a [`Client`] for each of openraft's tasks.
#[derive(Clone)]
pub(crate) struct Network {
    pool: Arc<ChannelPool>,
}

impl Network {
    pub(crate) fn new(pool: Arc<ChannelPool>) -> Self {
        Self { pool }
    }

    fn client(&self, node: &Member, traffic: ChannelKind) -> Client {
        Client {
            pool: Arc::clone(&self.pool),
            node: node.clone(),
            traffic,
            channel: None,
            stream: None,
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Client;

    async fn new_client(&mut self, _target: u64, node: &NodeRecord) -> Client {
        self.client(node, ChannelKind::Replication)
    }

    async fn new_heartbeat_client(&mut self, _target: u64, node: &NodeRecord) -> Client {
        self.client(node, ChannelKind::Heartbeat)
    }

    async fn new_snapshot_client(&mut self, _target: u64, node: &NodeRecord) -> Client {
        self.client(node, ChannelKind::Snapshot)
    }
}

/// The connection of one of openraft's tasks to one member.
pub(crate) struct Client {
    pool: Arc<ChannelPool>,
    node: Member,
    /// The kind of traffic that the append stream carries.
    traffic: ChannelKind,
    /// The channel of the append stream; `None` until the first append.
    channel: Option<Arc<PeerChannel>>,
    /// The append stream, which outlives openraft's sessions.
    stream: Option<AppendStream>,
}

impl Client {
    fn control_channel(&self) -> Arc<PeerChannel> {
        self.pool.channel(&self.node, ChannelKind::Control)
    }

    /// Sends one request, and waits for the response for at most `within`. It skips the backoff, because votes and
    /// transfers have their own pace, and writes wait for them.
    async fn request<T>(
        &self,
        action: RPCTypes,
        within: Duration,
        channel: &PeerChannel,
        call: impl Future<Output = Result<T, Status>> + Send,
    ) -> Result<T, RPCError<TypeConfig>> {
        channel.backoff.reset();
        let response = async {
            let attempt = channel.backoff.wait().await;
            // If the timeout below drops `attempt`, the backoff counts that as a failure.
            match call.await {
                Ok(answer) => {
                    attempt.succeeded();
                    Ok(answer)
                }
                Err(status) => {
                    let reason = channel.describe_and_maybe_reconnect(&status);
                    attempt.failed(&reason);
                    Err(convert::unreachable(reason).into())
                }
            }
        };
        match tokio::time::timeout(within, response).await {
            Ok(response) => response,
            Err(_) => Err(self.timeout(action, within).into()),
        }
    }

    fn timeout(&self, action: RPCTypes, timeout: Duration) -> Timeout<TypeConfig> {
        Timeout {
            action,
            id: self.pool.own_id(),
            target: self.node.id.get(),
            timeout,
        }
    }
}

impl RaftNetworkV2<TypeConfig> for Client {
    type SnapshotData = SnapshotFile;

    /// Sends one request as a session of its own. The request may be split into several messages, and the result is
    /// that of the last one that was answered.
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let prev = rpc.prev_log_id;
        let input = Box::pin(stream::once(async { rpc }));
        let mut answers = self.stream_append(input, option).await?;
        let mut last = Ok(prev);
        while let Some(answer) = answers.next().await {
            last = answer?;
        }
        Ok(last)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>, RPCError<TypeConfig>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let Self {
            pool,
            node,
            traffic,
            channel,
            stream,
        } = self;
        let channel = &**channel.get_or_insert_with(|| pool.channel(node, *traffic));
        let input = Box::pin(commit_delay::delayed(input, pool.log().appended()).fuse());
        Box::pin(std::future::ready(Ok(AppendSession::start(
            pool, channel, stream, input,
        ))))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let channel = self.control_channel();
        let message = self.pool.as_candidate(convert::vote_request(&rpc, channel.header()));
        let call = async {
            let answer = channel.client().vote(message).await?.into_inner();
            channel.check_voter(answer.from.as_ref())?;
            well_formed(convert::parse_vote_response(&answer, &channel.bounds())).map(|vote| channel.vote_result(vote))
        };
        self.request(RPCTypes::Vote, VOTE_TIMEOUT, &channel, call).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let channel = self.control_channel();
        let message = self.pool.as_candidate(convert::vote_request(&rpc, channel.header()));
        let call = async {
            let answer = channel.client().pre_vote(message).await?.into_inner();
            channel.check_voter(answer.from.as_ref())?;
            well_formed(convert::parse_vote_response(&answer, &channel.bounds())).map(|vote| channel.vote_result(vote))
        };
        self.request(RPCTypes::Vote, option.hard_ttl(), &channel, call).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let channel = self.pool.channel(&self.node, ChannelKind::Snapshot);
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            sent = send_snapshot(&self.pool, &channel, &vote, &snapshot.snapshot) => sent,
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let channel = self.control_channel();
        let message = convert::transfer(&req, channel.header());
        let call = async {
            let answer = channel.client().transfer_leader(message).await?.into_inner();
            channel.check_answer(answer.from.as_ref())?;
            well_formed(convert::parse_transfer_response(&answer, &req, &channel.bounds()))
        };
        self.request(RPCTypes::TransferLeader, option.hard_ttl(), &channel, call)
            .await
    }

    /// This backoff is short, because each channel has its own backoff, which grows with every failure.
    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(retry::Backoff::PEER.base)))
    }
}

/// Sends a snapshot and waits until it is installed.
async fn send_snapshot(
    pool: &ChannelPool,
    channel: &PeerChannel,
    vote: &Vote,
    file: &SnapshotFile,
) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
    channel.snapshot_refusals.wait().await;
    let attempt = channel.backoff.wait().await;
    match snapshot_pieces::send(pool, channel, vote, file).await {
        Ok(mut response) => {
            attempt.succeeded();
            channel.snapshot_refusals.installed(channel.member());
            // Another vote in the response means that the member rejects this leader.
            if response.vote != *vote {
                response.vote = channel.deposing_vote(response.vote);
            }
            Ok(response)
        }
        Err(status) => {
            let reason = channel.describe_and_maybe_reconnect(&status);
            if snapshot_pieces::is_transient(&status) {
                attempt.failed(&reason);
            } else {
                attempt.succeeded();
                let random = (channel.backoff.random)();
                channel.snapshot_refusals.refused(channel.member(), &reason, random);
            }
            Err(convert::unreachable(format!("the snapshot was not installed: {reason}")).into())
        }
    }
}

fn well_formed<T>(parsed: Result<T, MalformedMessage>) -> Result<T, Status> {
    parsed.map_err(|malformed| Status::unknown(malformed.to_string()))
}
