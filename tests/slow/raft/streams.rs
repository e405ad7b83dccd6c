//! Streams between controllers: they end at an unreadable message, and dials to an unreachable member are rate
//! limited.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use pilothouse_proto::peer::AppendRequest;
use pilothouse_proto::store::{Blank, Entry, LogId, Vote, entry};
use pilothouse_storage::log::ENTRY_BYTES_MAX;
use prost::Message as _;
use tonic::Code;

use support::raft::nodes::{Nodes, registrations};
use support::{SOON, eventually, expect};

/// How long dials to a member that is down are counted.
const WATCHED: Duration = Duration::from_secs(3);
/// Most dials in that time: 11 to 19 with pauses, over the few channels of a leader; without pauses, four times as
/// many.
const DIALS_MAX: usize = 40;

#[tokio::test(flavor = "multi_thread")]
async fn stream_ends_at_the_first_unreadable_message() {
    let nodes = Nodes::found(3).await;
    let (leader, follower) = (nodes.leader().await, nodes.followers().await[0]);
    let (leads, follows) = (&nodes.controllers[leader], &nodes.controllers[follower]);
    nodes.caught_up(follower, leader).await;
    let status = follows.status();
    let last = status.last_log.unwrap();
    let term = status.term;
    let message = |entries| AppendRequest {
        header: Some(nodes.header(leader, follower)),
        vote: Some(Vote {
            term,
            voted_for: leads.id().get(),
            committed: true,
        }),
        prev: Some(LogId { term, index: last }),
        entries,
        ..AppendRequest::default()
    };
    let mut client = follows.peer_client().await;
    for (entry, reason) in [
        (vec![0xff; 40], "cannot be read"),
        (vec![0; ENTRY_BYTES_MAX + 1], "the limit is"),
    ] {
        let messages = [message(Vec::new()), message(vec![entry.into()]), message(Vec::new())];
        let mut answers = client.append(tokio_stream::iter(messages)).await.unwrap().into_inner();
        assert!(
            answers.message().await.unwrap().is_some(),
            "what came before it is answered"
        );
        let refused = answers.message().await.unwrap_err();
        assert_eq!(refused.code(), Code::InvalidArgument);
        assert!(refused.message().contains(reason), "{refused}");
        assert!(
            matches!(answers.message().await, Ok(None)),
            "later messages are not processed"
        );
    }
    // The cluster continues with its own streams.
    leads.node().propose(registrations("edge", 1, 0)).await.unwrap();
    nodes.caught_up(follower, leader).await;
}

/// An entry with a feature level that no present build can read.
fn entry_of_the_future(term: u64, index: u64) -> Vec<u8> {
    let payload = Some(entry::Payload::Blank(Blank {}));
    Entry {
        log_id: Some(LogId { term, index }),
        level: u32::MAX,
        payload,
    }
    .encode_to_vec()
}

#[tokio::test(flavor = "multi_thread")]
async fn unreadable_entry_ends_the_controller_and_names_the_build() {
    let nodes = Nodes::found(3).await;
    let (leader, follower) = (nodes.leader().await, nodes.followers().await[0]);
    let (leads, follows) = (&nodes.controllers[leader], &nodes.controllers[follower]);
    nodes.caught_up(follower, leader).await;
    let status = follows.status();
    let (term, last) = (status.term, status.last_log.unwrap());
    let message = |vote, entries| AppendRequest {
        header: Some(nodes.header(leader, follower)),
        vote: Some(vote),
        prev: Some(LogId { term, index: last }),
        entries,
        ..AppendRequest::default()
    };
    let leading = Vote {
        term,
        voted_for: leads.id().get(),
        committed: true,
    };
    let mut client = follows.peer_client().await;
    let entry = || vec![entry_of_the_future(term, last + 1).into()];
    let mut ended = std::pin::pin!(follows.node().fatal());
    for other in [
        Vote {
            committed: false,
            ..leading
        },
        Vote {
            term: term - 1,
            ..leading
        },
    ] {
        let mut answers = client
            .append(tokio_stream::iter([message(other, entry())]))
            .await
            .unwrap()
            .into_inner();
        assert_eq!(answers.message().await.unwrap_err().code(), Code::InvalidArgument);
        assert!(
            futures::poll!(&mut ended).is_pending(),
            "a sender that does not lead stops nothing: {other:?}"
        );
    }
    let mut answers = client
        .append(tokio_stream::iter([message(leading, entry())]))
        .await
        .unwrap()
        .into_inner();
    assert!(answers.message().await.unwrap_err().message().contains("feature level"));
    // A follower that rejected an entry still answers the next heartbeat, which would keep it ready forever.
    let heartbeat = tokio_stream::iter([message(leading, Vec::new())]);
    let mut answers = client.append(heartbeat).await.unwrap().into_inner();
    assert!(answers.message().await.unwrap().is_some());
    let fatal = tokio::time::timeout(SOON, ended).await.unwrap();
    let (said, first) = (fatal.to_string(), format!("log entry {} cannot be read", last + 1));
    for part in [
        first.as_str(),
        "needs feature level 4294967295",
        "start the newer build again",
    ] {
        assert!(said.contains(part), "it says {part}: {said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_member_is_dialed_with_pauses_and_delays_no_write() {
    let nodes = Nodes::found(3).await;
    let (leader, down) = (nodes.leader().await, nodes.followers().await[0]);
    let (leads, gone) = (&nodes.controllers[leader], &nodes.controllers[down]);
    nodes.cut(down);
    let written = AtomicU64::new(0);
    let write_for = async |time: Duration| {
        let began = Instant::now();
        eventually("writes continue", SOON, async || {
            let prefix = format!("edge-{}", written.fetch_add(1, Ordering::Relaxed));
            leads.node().propose(registrations(&prefix, 1, 0)).await.unwrap();
            expect(began.elapsed() >= time, || "not over".to_owned())
        })
        .await;
    };
    // First let the pauses grow to their full length.
    write_for(Duration::from_secs(1)).await;
    nodes.network.forget_dials();
    write_for(WATCHED).await;
    let dials = nodes.network.dials(leads.port(), gone.port());
    println!("{dials} dials to a member that is down within {WATCHED:?}");
    assert!(dials <= DIALS_MAX, "{dials} dials within {WATCHED:?}");
    nodes.heal(down);
    nodes.caught_up(down, leader).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn followers_connect_to_each_other_before_an_election() {
    let nodes = Nodes::found(3).await;
    let ports: Vec<_> = nodes
        .followers()
        .await
        .iter()
        .map(|at| nodes.controllers[*at].port())
        .collect();
    // Connections of the founding do not count, and a member that was away is connected again.
    nodes.network.cut(ports[1]);
    nodes.network.forget_dials();
    let dialed = async |count| {
        let dials = || nodes.network.dials(ports[0], ports[1]);
        eventually("the follower dials", SOON, async || {
            expect(dials() >= count, || dials().to_string())
        })
        .await;
    };
    dialed(1).await;
    nodes.network.heal(ports[1]);
    nodes.network.forget_dials();
    // To identify it, and for votes, heartbeats and entries.
    dialed(4).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_leader_does_not_search_through_a_matching_log() {
    const ENTRY_BYTES: usize = 4_000;
    let nodes = Nodes::found(3).await;
    for number in 0..256 {
        let change = registrations(&format!("edge-{number}"), 1, ENTRY_BYTES);
        nodes.controllers[nodes.leader().await]
            .node()
            .propose(change)
            .await
            .unwrap();
    }
    let (old, followers) = (nodes.leader().await, nodes.followers().await);
    let [new, other] = followers[..] else { unreachable!() };
    nodes.caught_up(new, old).await;
    nodes.caught_up(other, old).await;
    let carried = || nodes.network.carried(nodes.controllers[other].port());
    let (before, successor) = (carried(), nodes.controllers[new].id());
    nodes.controllers[old]
        .node()
        .transfer_leadership(successor)
        .await
        .unwrap();
    let write = nodes.controllers[new].node().propose(registrations("after", 1, 0));
    write.await.unwrap();
    nodes.caught_up(other, new).await;
    // Each step of the search carries eight entries. There are six steps, and the last two are not skipped.
    let entries = (carried() - before) / ENTRY_BYTES as u64;
    assert!(entries < 28, "{entries} entries were sent again");
}

#[tokio::test(flavor = "multi_thread")]
async fn new_leader_finds_the_end_of_a_log_that_lags() {
    let nodes = Nodes::found(3).await;
    let lagging = nodes.followers().await[0];
    nodes.cut(lagging);
    for number in 0..64 {
        let leader = nodes.controllers[nodes.leader_except(&[lagging]).await].node();
        leader
            .propose(registrations(&format!("edge-{number}"), 1, 0))
            .await
            .unwrap();
    }
    let old = nodes.leader_except(&[lagging]).await;
    let new = (0..3).find(|place| ![old, lagging].contains(place)).unwrap();
    let successor = nodes.controllers[new].id();
    nodes.controllers[old]
        .node()
        .transfer_leadership(successor)
        .await
        .unwrap();
    nodes.heal(lagging);
    nodes.caught_up(lagging, new).await;
    assert_eq!(nodes.controllers[lagging].node().read(|state| state.routers.len()), 64);
}
