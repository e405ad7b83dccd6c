//! Forwards registrations to the leader. Waiting registrations share a call, unless they are large, because a call
//! costs the leader more than a registration does.
//!
//! Dropping a `RegistrationToForward` closes its `answer`. `Registrar::register` takes that as no decision, and repeats
//! the registration until its deadline.

use std::sync::Arc;

use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

use super::{Decision, FORWARDED_MAX, REGISTRATION_WITHIN, decision};
use crate::cluster::leader::{Leader, Location};
use crate::transport::peers;
use pilothouse_domain::command::{Registration, RegistrationEffect};
use pilothouse_domain::ids::ControllerId;
use pilothouse_raft::Node;

/// Largest registration that shares a call, so that a full call has half the size of the largest message.
const SHARED_BYTES_MAX: usize = peers::RELAY_MESSAGE_BYTES_MAX / 2 / FORWARDED_MAX;
/// Most batches in flight at the same time. While they run, the next one fills.
const CALLS_MAX: usize = 2;

/// A registration whose router called this controller, and waits for the leader's decision.
pub(super) struct RegistrationToForward {
    pub(super) registration: Arc<Registration>,
    pub(super) answer: oneshot::Sender<Decision>,
    /// An upper bound of its encoded size.
    pub(super) bytes: usize,
    /// Reserves those bytes in the registrar's queues until it is dropped.
    pub(super) _place: OwnedSemaphorePermit,
}

/// Forwards registrations until the queue is closed.
pub(super) async fn run(locator: Leader, mut queue: mpsc::Receiver<RegistrationToForward>) {
    let mut batch = Vec::<RegistrationToForward>::new();
    let mut calls = FuturesUnordered::new();
    // The leader to which the running `calls` go.
    let mut leader = None;
    loop {
        tokio::select! {
            received = queue.recv_many(&mut batch, FORWARDED_MAX), if calls.len() < CALLS_MAX => {
                if received == 0 {
                    return;
                }
                // Lets ready tasks queue their registrations.
                tokio::task::yield_now().await;
                batch.extend(std::iter::from_fn(|| queue.try_recv().ok()).take(FORWARDED_MAX - received));
                // Registrations whose clients have given up are not forwarded.
                batch.retain(|waiting| !waiting.answer.is_closed());
                let (large, shared) = batch.drain(..).partition::<Vec<_>, _>(|waiting| waiting.bytes > SHARED_BYTES_MAX);
                // If no other controller leads, the registrations are dropped, and their callers repeat them.
                if let Location::At(current) = locator.locate() {
                    // The calls to a former leader are cancelled, and their registrations are repeated.
                    if leader != Some(current) {
                        leader = Some(current);
                        calls.clear();
                    }
                    let batches = large.into_iter().map(|waiting| vec![waiting]).chain([shared]);
                    calls.push(join_all(batches.map(|batch| forward(locator.node(), current, batch))));
                }
            }
            Some(_) = calls.next() => {}
            // The old leader may hang. Its registrations are repeated at once, which is safe.
            () = locator.moved_from(leader), if !calls.is_empty() => calls.clear(),
        }
    }
}

/// Forwards registrations to this leader. Those that get no answer are repeated by their callers.
async fn forward(node: &Node, leader: ControllerId, batch: Vec<RegistrationToForward>) {
    // A registration whose answer is `None` here gets a call of its own below.
    let answers = match batch.as_slice() {
        [] => return,
        [_] => Ok(vec![None]),
        _ => {
            let registrations = batch.iter().map(|waiting| &*waiting.registration);
            peers::register_many(node, leader, registrations, REGISTRATION_WITHIN).await
        }
    };
    let Some(answers) = answers.ok().filter(|answers| answers.len() == batch.len()) else {
        return;
    };
    let registrations = batch.into_iter().zip(answers);
    join_all(registrations.map(|(waiting, effect)| settle(node, leader, waiting, effect))).await;
}

/// Answers a registration. If the shared call gave it no `effect`, it is forwarded alone, because only then does the
/// leader explain a rejection.
async fn settle(node: &Node, leader: ControllerId, waiting: RegistrationToForward, effect: Option<RegistrationEffect>) {
    let RegistrationToForward {
        registration,
        answer,
        _place: place,
        ..
    } = waiting;
    // The registration has left the queue.
    drop(place);
    let decided = match effect {
        Some(effect) => Some(Ok(effect)),
        None => {
            // The 1 is the number of hops: this is the registration's first.
            let alone = Box::pin(peers::register(node, leader, &registration, 1, REGISTRATION_WITHIN));
            decision(alone.await)
        }
    };
    // The receiver is gone if the client has given up.
    let _ = answer.send(decided);
}
