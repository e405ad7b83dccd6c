//! Terms and indexes that an identified member claims: impossible ones are rejected, forged ones do no lasting harm.

use pilothouse_proto::peer::{AppendRequest, TransferLeaderRequest, VoteRequest, VoteResponse};
use pilothouse_proto::store::{LogId, Vote};
use tonic::Code;

use super::liar::{Liar, Lie};
use support::raft::nodes::{Nodes, registrations};
use support::{SOON, eventually, expect};

/// Terms that pass if other members elect a leader every second for a year.
const YEAR: u64 = 31_536_000;

#[tokio::test(flavor = "multi_thread")]
async fn rejects_terms_and_indexes_above_their_bounds() {
    let nodes = Nodes::found(3).await;
    let (leader, follower) = (nodes.leader().await, nodes.followers().await[0]);
    let header = Some(nodes.header(leader, follower));
    let candidate = nodes.controllers[leader].id().get();
    let mut client = nodes.controllers[follower].peer_client().await;
    let before = nodes.controllers[follower].status().term;
    let vote = |term| Vote {
        term,
        voted_for: candidate,
        committed: true,
    };
    let high = |term| (Some(vote(term)), Some(LogId { term, index: 1 << 40 }));
    let far = |index| (Some(vote(before)), Some(LogId { term: before, index }));
    for (vote, last) in [
        high(u64::MAX),
        high(1 << 62),
        high(before + 300 * YEAR),
        far(u64::MAX),
        far(1 << 62),
    ] {
        let header = || header.clone();
        // Like a leadership transfer, which the lease does not prevent.
        let request = VoteRequest {
            header: header(),
            vote,
            last_log_id: last,
            leadership_transfer: true,
            ..VoteRequest::default()
        };
        let append = AppendRequest {
            header: header(),
            vote,
            prev: last,
            ..AppendRequest::default()
        };
        let transfer = TransferLeaderRequest {
            header: header(),
            from: vote,
            to: 9,
            last_log_id: last,
        };
        let mut answers = client.append(tokio_stream::once(append)).await.unwrap().into_inner();
        let refused = [
            client.vote(request.clone()).await.unwrap_err(),
            client.pre_vote(request).await.unwrap_err(),
            client.transfer_leader(transfer).await.unwrap_err(),
            answers.message().await.unwrap_err(),
        ];
        for refused in refused {
            assert!(
                refused.code() == Code::InvalidArgument && refused.message().contains("highest"),
                "{refused}"
            );
        }
    }
    nodes.controllers[leader]
        .node()
        .propose(registrations("edge", 1, 0))
        .await
        .unwrap();
    nodes.caught_up(follower, leader).await;
    assert_eq!(nodes.controllers[follower].status().term, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_a_term_above_its_bound_in_a_response() {
    let nodes = Nodes::found(3).await;
    let before = nodes.controllers[nodes.leader().await].status().term;
    let liar = Liar::start(Lie::Vote(u64::MAX)).await;
    for (place, controller) in nodes.controllers.iter().enumerate() {
        nodes.network.redirect(controller.port(), liar.port);
        nodes.cut(place);
        nodes.heal(place);
    }
    // The leader receives it in responses to its entries, the others in responses to their vote requests.
    for asked in [&liar.appends, &liar.votes] {
        eventually("the liar answers", SOON, async || {
            expect(asked.count() >= 3, || asked.count().to_string())
        })
        .await;
    }
    nodes.network.correct_redirects();
    eventually("a leader writes", SOON, async || {
        let leader = nodes.leader().await;
        nodes.controllers[leader]
            .node()
            .propose(registrations("edge", 1, 0))
            .await
    })
    .await;
    let after = nodes.controllers[nodes.leader().await].status().term;
    assert!(after < before + 100, "term {after} after {before}");
}

#[tokio::test(flavor = "multi_thread")]
async fn member_returns_after_a_year_of_elections() {
    let nodes = Nodes::found(3).await;
    nodes.starts_known().await;
    let (leader, followers) = (nodes.leader().await, nodes.followers().await);
    let (voter, away) = (followers[0], followers[1]);
    nodes.cut(away);
    let (status, candidate) = (nodes.controllers[leader].status(), nodes.controllers[away].id().get());
    let later = status.term + YEAR;
    let client = nodes.controllers[voter].peer_client().await;
    let request = VoteRequest {
        header: Some(nodes.header(away, voter)),
        vote: Some(Vote {
            term: later,
            voted_for: candidate,
            committed: false,
        }),
        last_log_id: Some(LogId {
            term: status.term,
            index: status.last_log.unwrap() + 1_000,
        }),
        leadership_transfer: true,
        ..VoteRequest::default()
    };
    let granted = async || client.clone().vote(request.clone()).await.unwrap().into_inner().granted;
    assert!(!granted().await, "a transfer ends only the lease of the term before");
    nodes.cut(leader);
    eventually("the lease has ended", SOON, async || {
        expect(granted().await, String::new)
    })
    .await;
    nodes.heal(leader);
    let next = eventually("a later term has a leader", SOON, async || {
        let leads = |place: &usize| {
            nodes.controllers[*place].status().leads() && nodes.controllers[*place].status().term >= later
        };
        [leader, voter].into_iter().find(leads).ok_or("no leader")
    })
    .await;
    nodes.heal(away);
    let write = async || {
        nodes.controllers[next]
            .node()
            .propose(registrations("edge", 1, 0))
            .await
    };
    eventually("it writes", SOON, write).await;
    nodes.caught_up(away, next).await;
    assert!(nodes.controllers[away].status().term >= later);
}

#[tokio::test(flavor = "multi_thread")]
async fn member_rejoins_after_a_forged_vote_for_its_leader() {
    let nodes = Nodes::found(3).await;
    nodes.starts_known().await;
    let (leader, misled) = (nodes.leader().await, nodes.followers().await[0]);
    // With a complete log, it could end this by winning an election.
    nodes.cut(misled);
    let node = nodes.controllers[leader].node();
    eventually("a write", SOON, || node.propose(registrations("edge", 1, 0))).await;
    let (status, voted_for) = (nodes.controllers[leader].status(), nodes.controllers[leader].id().get());
    let request = VoteRequest {
        header: Some(nodes.header(leader, misled)),
        vote: Some(Vote {
            term: status.term + 9,
            voted_for,
            committed: false,
        }),
        last_log_id: Some(LogId {
            term: status.term,
            index: 1_000,
        }),
        leadership_transfer: true,
        ..VoteRequest::default()
    };
    let mut client = nodes.controllers[misled].peer_client().await;
    assert!(client.vote(request).await.unwrap().into_inner().granted);
    nodes.heal(misled);
    // A vote for the misled member would be the next forgery, which that member would repair in the same way.
    let deposed = node.await_status(|now| now.term > status.term);
    tokio::time::timeout(SOON, deposed).await.unwrap();
    let outdated = VoteRequest {
        header: Some(nodes.header(misled, leader)),
        vote: Some(Vote {
            term: status.term,
            voted_for: nodes.controllers[misled].id().get(),
            committed: false,
        }),
        ..VoteRequest::default()
    };
    let response = nodes.controllers[leader].peer_client().await.pre_vote(outdated).await;
    let repair = response.unwrap().into_inner().vote.unwrap();
    assert!(repair.voted_for == 0 || repair.term > status.term + 10, "{repair:?}");
    nodes.caught_up(misled, leader).await;
    // With debug assertions, openraft would end the leader instead of ignoring the vote.
    let term = || nodes.controllers[leader].status().term;
    eventually("it is in a later term", SOON, async || {
        expect(term() > status.term + 9, || term().to_string())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_rejoins_after_a_forged_leader_of_the_same_term() {
    let nodes = Nodes::found(3).await;
    let (leader, followers) = (nodes.leader().await, nodes.followers().await);
    let (leads, misled) = (&nodes.controllers[leader], followers[0]);
    nodes.cut(misled);
    forge_leadership(&nodes, leader, leads.status().term + 1, misled).await;
    leads
        .node()
        .transfer_leadership(nodes.controllers[followers[1]].id())
        .await
        .unwrap();
    nodes.heal(misled);
    follows_again(&nodes, misled).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_takes_no_term_on_the_word_of_one_member() {
    let nodes = Nodes::found(3).await;
    let (leader, misled) = (nodes.leader().await, nodes.followers().await[0]);
    let forged = nodes.controllers[leader].status().term + 9;
    forge_leadership(&nodes, leader, forged, misled).await;
    follows_again(&nodes, misled).await;
    let term = || nodes.controllers[misled].status().term;
    eventually("there was an election", SOON, async || {
        expect(term() > forged, || term().to_string())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn candidate_survives_a_refusal_that_names_it_in_a_later_term() {
    wins_after_a_forged_response(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn candidate_survives_a_grant_that_names_it_in_a_later_term() {
    wins_after_a_forged_response(true).await;
}

/// A candidate first gets a response that names it in a later term, and then the vote that completes its majority.
async fn wins_after_a_forged_response(granted: bool) {
    let nodes = Nodes::found(3).await;
    let (leader, followers) = (nodes.leader().await, nodes.followers().await);
    let (voter, candidate) = (&nodes.controllers[leader], &nodes.controllers[followers[0]]);
    let term = voter.status().term;
    let forged = term + 9;
    let liar = Liar::start(Lie::Votes(VoteResponse {
        vote: Some(Vote {
            term: forged,
            voted_for: candidate.id().get(),
            committed: false,
        }),
        granted,
        ..VoteResponse::default()
    }))
    .await;
    nodes
        .network
        .redirect(nodes.controllers[followers[1]].port(), liar.port);
    nodes.cut(followers[1]);
    nodes.heal(followers[1]);
    nodes.network.hold_responses(voter.port());
    let misled = async {
        let term = || candidate.status().term;
        eventually("it has the forged response", SOON, async || {
            expect(term() >= forged, || term().to_string())
        })
        .await;
        nodes.network.release_responses(voter.port());
    };
    // The leader refuses until it has heard from its successor.
    let transfer = eventually("the candidate stands", SOON, async || {
        let outcome = voter.node().transfer_leadership(candidate.id()).await;
        expect(candidate.status().term > term, || format!("{outcome:?}"))
    });
    tokio::join!(transfer, misled);
    follows_again(&nodes, followers[0]).await;
}

/// Tells one member that `leader` leads in this term.
async fn forge_leadership(nodes: &Nodes, leader: usize, term: u64, misled: usize) {
    let vote = Some(Vote {
        term,
        voted_for: nodes.controllers[leader].id().get(),
        committed: true,
    });
    let append = AppendRequest {
        header: Some(nodes.header(leader, misled)),
        vote,
        ..AppendRequest::default()
    };
    let mut client = nodes.controllers[misled].peer_client().await;
    client
        .append(tokio_stream::once(append))
        .await
        .unwrap()
        .into_inner()
        .message()
        .await
        .unwrap();
}

async fn follows_again(nodes: &Nodes, member: usize) {
    eventually("the member applies a new write", SOON, async || {
        let _ = nodes.controllers[nodes.leader().await]
            .node()
            .propose(registrations("edge", 1, 0))
            .await;
        let member = &nodes.controllers[member];
        expect(member.node().read(|state| state.routers.len() == 1), || {
            format!("{:?}", member.status())
        })
    })
    .await;
}
