//! A peer port in the place of a member that gives wrong answers: a damaged controller, or a copy of it.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::{Stream, StreamExt};
use pilothouse_proto::peer::append_response::Kind;
use pilothouse_proto::peer::raft_peer_server::{RaftPeer, RaftPeerServer};
use pilothouse_proto::peer::{
    AppendRequest, AppendResponse, EnlistRequest, EnlistResponse, IdentifyRequest, IdentifyResponse, Party,
    SnapshotPieceRequest, SnapshotPieceResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use pilothouse_proto::store::Vote;
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};

/// Number of received requests of one kind.
#[derive(Debug, Clone, Default)]
pub(super) struct Counter(Arc<AtomicUsize>);

impl Counter {
    pub(super) fn count(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    fn add(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// The server. It ends with the test's runtime.
#[derive(Debug, Clone)]
pub(super) struct Liar {
    pub(super) port: u16,
    pub(super) appends: Counter,
    pub(super) votes: Counter,
    lie: Lie,
}

/// The wrong answer.
#[derive(Debug, Clone)]
pub(super) enum Lie {
    /// A vote of this term.
    Vote(u64),
    /// This response to every vote request.
    Votes(VoteResponse),
    /// Claims to have all entries, as this party.
    Matches(Party),
    /// Claims to lack the entry before those that it receives.
    Lacks,
}

impl Liar {
    pub(super) async fn start(lie: Lie) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let liar = Self {
            port,
            appends: Counter::default(),
            votes: Counter::default(),
            lie,
        };
        let service = RaftPeerServer::new(liar.clone());
        tokio::spawn(
            Server::builder()
                .add_service(service)
                .serve_with_incoming(TcpListenerStream::new(listener)),
        );
        liar
    }

    fn vote(&self) -> Option<Vote> {
        let Lie::Vote(term) = self.lie else { return None };
        Some(Vote {
            term,
            voted_for: 1,
            committed: false,
        })
    }

    fn judge(&self) -> Response<VoteResponse> {
        self.votes.add();
        Response::new(match &self.lie {
            Lie::Votes(response) => response.clone(),
            _ => VoteResponse {
                vote: self.vote(),
                ..VoteResponse::default()
            },
        })
    }

    fn append(&self, message: &AppendRequest) -> AppendResponse {
        self.appends.add();
        let prev = message.prev.unwrap_or_default();
        let (kind, from) = match &self.lie {
            Lie::Vote(_) | Lie::Votes(_) => (self.vote().map(Kind::HigherVote), None),
            Lie::Matches(party) => (Some(Kind::Matched(prev)), Some(party.clone())),
            Lie::Lacks => (Some(Kind::Conflict(prev)), None),
        };
        AppendResponse {
            kind,
            from,
            ..AppendResponse::default()
        }
    }
}

#[tonic::async_trait]
impl RaftPeer for Liar {
    type AppendStream = Pin<Box<dyn Stream<Item = Result<AppendResponse, Status>> + Send>>;

    async fn identify(&self, _: Request<IdentifyRequest>) -> Result<Response<IdentifyResponse>, Status> {
        Err(Status::unavailable("it does not say who it is"))
    }

    async fn enlist(&self, _: Request<EnlistRequest>) -> Result<Response<EnlistResponse>, Status> {
        Err(Status::unavailable("it joins nothing"))
    }

    async fn append(&self, request: Request<Streaming<AppendRequest>>) -> Result<Response<Self::AppendStream>, Status> {
        let liar = self.clone();
        let answers = request
            .into_inner()
            .map(move |message| message.map(|message| liar.append(&message)));
        Ok(Response::new(Box::pin(answers)))
    }

    async fn vote(&self, _: Request<VoteRequest>) -> Result<Response<VoteResponse>, Status> {
        Ok(self.judge())
    }

    async fn pre_vote(&self, _: Request<VoteRequest>) -> Result<Response<VoteResponse>, Status> {
        Ok(self.judge())
    }

    async fn snapshot_piece(
        &self,
        _: Request<SnapshotPieceRequest>,
    ) -> Result<Response<SnapshotPieceResponse>, Status> {
        Ok(Response::new(SnapshotPieceResponse {
            vote: self.vote(),
            received: 0,
        }))
    }

    async fn transfer_leader(
        &self,
        _: Request<TransferLeaderRequest>,
    ) -> Result<Response<TransferLeaderResponse>, Status> {
        Ok(Response::new(TransferLeaderResponse {
            vote: self.vote(),
            ..TransferLeaderResponse::default()
        }))
    }
}
