//! A voter calls a candidate back before it votes for a start that it has not seen at the member's address.

use std::net::Ipv4Addr;

use pilothouse_proto::peer::VoteRequest;
use pilothouse_proto::store::Vote;
use pilothouse_raft::RejectedMember;
use tonic::{Code, Status};

use support::raft::nodes::{Nodes, endpoint};
use support::{SOON, eventually, expect};

/// Two followers. The first is the candidate, and the second is the voter.
struct Election {
    nodes: Nodes,
    candidate: usize,
    voter: usize,
}

impl Election {
    async fn new() -> Self {
        let nodes = Nodes::found(3).await;
        nodes.starts_known().await;
        let followers = nodes.followers().await;
        Self {
            candidate: followers[0],
            voter: followers[1],
            nodes,
        }
    }

    fn of_the_original(&self) -> VoteRequest {
        let candidate = &self.nodes.controllers[self.candidate];
        VoteRequest {
            header: Some(self.nodes.header(self.candidate, self.voter)),
            vote: Some(Vote {
                term: 0,
                voted_for: candidate.id().get(),
                committed: false,
            }),
            advertised: vec![endpoint(candidate.peer).to_string()],
            ..VoteRequest::default()
        }
    }

    /// The request of a copy that was made while the original ran.
    fn of_a_copy(&self) -> VoteRequest {
        let mut request = self.of_the_original();
        let sender = request.header.as_mut().unwrap().sender.as_mut().unwrap();
        sender.start += 1;
        let earlier = std::mem::replace(&mut sender.boot, vec![9; 16]);
        sender.earlier_boots.push(earlier);
        request
    }

    /// Asks for a pre-vote and for a vote. Returns the code with which both are rejected, or `Ok` if Raft got both.
    async fn ask(&self, request: VoteRequest) -> Code {
        let mut client = self.nodes.controllers[self.voter].peer_client().await;
        let code = |response: Result<_, Status>| response.map_or_else(|status| status.code(), |_| Code::Ok);
        let pre_vote = code(client.pre_vote(request.clone()).await);
        assert_eq!(code(client.vote(request).await), pre_vote);
        pre_vote
    }

    async fn reports_a_copy(&self, request: VoteRequest) {
        let expected = [RejectedMember {
            controller: self.nodes.controllers[self.candidate].id(),
            beside_original: true,
            host: Some(Ipv4Addr::LOCALHOST.into()),
        }];
        let voter = self.nodes.controllers[self.voter].node();
        let client = self.nodes.controllers[self.voter].peer_client().await;
        eventually("the copy is reported", SOON, async || {
            let _ = client.clone().pre_vote(request.clone()).await;
            let rejected = voter.rejected_members();
            expect(rejected == expected, || format!("{rejected:?}"))
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_gets_no_vote_even_after_its_original_has_gone() {
    let election = Election::new().await;
    assert_eq!(election.ask(election.of_a_copy()).await, Code::PermissionDenied);
    election.reports_a_copy(election.of_a_copy()).await;
    election.nodes.cut(election.candidate);
    assert_eq!(election.ask(election.of_a_copy()).await, Code::PermissionDenied);
    assert_eq!(election.ask(election.of_the_original()).await, Code::Ok);
}

#[tokio::test(flavor = "multi_thread")]
async fn silence_refuses_a_new_start_even_if_it_names_no_address() {
    let election = Election::new().await;
    election.nodes.cut(election.candidate);
    assert_eq!(election.ask(election.of_a_copy()).await, Code::Unavailable);
    let mut without_address = election.of_a_copy();
    without_address.advertised.clear();
    assert_eq!(election.ask(without_address).await, Code::Unavailable);
    assert_eq!(election.ask(election.of_the_original()).await, Code::Ok);
}

#[tokio::test(flavor = "multi_thread")]
async fn clone_with_memory_is_told_apart_by_its_count_of_requests() {
    let election = Election::new().await;
    let clone = VoteRequest {
        vote_requests: 1_000,
        ..election.of_the_original()
    };
    election.reports_a_copy(clone.clone()).await;
    assert_eq!(election.ask(clone.clone()).await, Code::PermissionDenied);
    assert_eq!(election.ask(election.of_the_original()).await, Code::Ok);
    election.nodes.cut(election.candidate);
    assert_eq!(election.ask(clone).await, Code::Unavailable);
}
