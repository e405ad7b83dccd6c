//! Batches registrations on the leader: many share one log entry, and those that change nothing need none.
//!
//! Only one batch is written at a time, while the next one fills. So batches grow with the load, a single registration
//! waits for no others, and nothing is in flight when a registration is judged. A second batch in flight only makes them
//! smaller, which is slower.
//!
//! To *judge* a registration is to ask the replicated state, without changing it, whether the registration is new, an
//! update, unchanged or refused. Only the first two need a log entry.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

use crate::health::findings::Arrivals;
use crate::metrics::Metrics;
use crate::routers::traces::Span;
use pilothouse_domain::command::{
    Change, Outcome, REGISTRATIONS_PER_ENTRY_MAX, Registration, RegistrationEffect, RegistrationRefusal,
};
use pilothouse_domain::disk_space::Shortage;
use pilothouse_raft::Node;

/// Most registrations that wait for their batch.
pub(super) const QUEUE_MAX: usize = 16 * 1024;
/// Most bytes of registrations that wait for their batch.
pub(super) const QUEUE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Most bytes of registrations in one log entry: a quarter of the largest entry, so that an append stays fast.
pub(super) const REGISTRATION_BYTES_PER_ENTRY_MAX: usize = 256 * 1024;
/// Most bytes that a registration's fields take, apart from the content of its texts, labels and keys.
const FIXED_BYTES_MAX: usize = 72;
/// Most bytes of the tags, lengths and numbers of a label or key.
const PART_BYTES_MAX: usize = 24;
/// After a batch of this many registrations, the next one first waits for the calls that have already arrived, unless
/// it is full.
const BUSY_BATCH_MIN: usize = 8;
/// Longest wait for those calls to be read.
const CALLS_READ_WITHIN: Duration = Duration::from_millis(5);
/// Longest wait for the confirmation that this controller still leads.
const BARRIER_WITHIN: Duration = Duration::from_secs(2);

/// A registration whose router waits for the outcome.
pub(super) struct QueuedRegistration {
    pub(super) registration: Arc<Registration>,
    pub(super) answer: oneshot::Sender<BatchOutcome>,
    /// An upper bound of its size as a message, which counts against the bytes of the queue.
    pub(super) bytes: usize,
    /// The span of its time on the leader; `None` unless the router's start is traced.
    pub(super) span: Option<Span>,
    /// Reserves its bytes in the registrar's queues until it is dropped.
    pub(super) _place: OwnedSemaphorePermit,
}

/// The outcome of a registration in a batch.
#[derive(Clone)]
pub(super) enum BatchOutcome {
    Judged(Result<RegistrationEffect, RegistrationRefusal>),
    /// Leadership was lost, or there is no majority. It may have been written all the same.
    NotWritten,
    /// The disk of a member is nearly full.
    NoRoom(Shortage),
}

type Judgement = Result<RegistrationEffect, RegistrationRefusal>;

/// Writes batches until the queue is closed. `calls` is the runtime that reads the calls of routers.
pub(super) async fn run(
    calls: Handle,
    node: Node,
    metrics: Metrics,
    arrivals: Arrivals,
    mut queue: mpsc::Receiver<QueuedRegistration>,
) {
    // A registration that did not fit into the last batch, and begins the next one.
    let mut left_over = None;
    let mut may_grow = false;
    let mut was_alone = true;
    while let Some(first) = next(&mut left_over, &mut queue).await {
        // Yielding lets ready tasks queue their registrations, because an entry costs the cluster far more than a
        // registration. A single client would only wait for it.
        if !was_alone {
            tokio::task::yield_now().await;
        }
        if may_grow && queue.len() + 1 < REGISTRATIONS_PER_ENTRY_MAX {
            // This task runs on Raft's runtime, where yielding does not let the calls run. So it waits for a task that
            // only yields on the runtime of the calls, which gives them a turn to queue their registrations.
            let _ = tokio::time::timeout(CALLS_READ_WITHIN, calls.spawn(tokio::task::yield_now())).await;
        }
        let mut batch = vec![first];
        let mut bytes = batch[0].bytes;
        while batch.len() < REGISTRATIONS_PER_ENTRY_MAX {
            let Ok(waiting) = queue.try_recv() else { break };
            bytes += waiting.bytes;
            if bytes > REGISTRATION_BYTES_PER_ENTRY_MAX {
                left_over = Some(waiting);
                break;
            }
            batch.push(waiting);
        }
        was_alone = batch.len() == 1;
        may_grow = batch.len() >= BUSY_BATCH_MIN && left_over.is_none();
        settle(&node, &metrics, &arrivals, batch).await;
    }
}

async fn next(
    left_over: &mut Option<QueuedRegistration>,
    queue: &mut mpsc::Receiver<QueuedRegistration>,
) -> Option<QueuedRegistration> {
    match left_over.take() {
        Some(waiting) => Some(waiting),
        None => queue.recv().await,
    }
}

/// An upper bound of the size of an encoded registration, in bytes. It is estimated, because encoding a registration
/// only for its size would take as long as writing it.
pub(super) fn size(registration: &Registration) -> usize {
    let labels = registration
        .labels
        .iter()
        .map(|(name, value)| name.len() + value.len() + PART_BYTES_MAX);
    let keys = registration.keys.iter().map(|key| key.bytes.len() + PART_BYTES_MAX);
    let texts = registration.router.as_str().len() + registration.software_version.len();
    FIXED_BYTES_MAX + texts + labels.sum::<usize>() + keys.sum::<usize>()
}

/// Writes the registrations that need a log entry, and answers the others.
async fn settle(node: &Node, metrics: &Metrics, arrivals: &Arrivals, batch: Vec<QueuedRegistration>) {
    let (changing, others) = judge(node, batch);
    let committed = write(node, metrics, arrivals, changing).await;
    if others.is_empty() {
        return;
    }
    let others = others.into_iter().map(|(waiting, _)| waiting).collect();
    // The answer that a registration is known or refused is right only if this controller still leads and has the
    // newest state. An entry that it has just committed proves both.
    if !committed && node.read_barrier(BARRIER_WITHIN).await.is_err() {
        answer_all(others, BatchOutcome::NotWritten);
        return;
    }
    // The state may have changed since the first judgement.
    let (changing, settled) = judge(node, others);
    for (waiting, judgement) in settled {
        metrics.registration(&judgement);
        answer(waiting, BatchOutcome::Judged(judgement));
    }
    write(node, metrics, arrivals, changing).await;
}

/// Separates the registrations that need a log entry from the others, and drops those whose clients have given up.
fn judge(
    node: &Node,
    batch: Vec<QueuedRegistration>,
) -> (Vec<QueuedRegistration>, Vec<(QueuedRegistration, Judgement)>) {
    let mut changing = Vec::with_capacity(batch.len());
    let mut others = Vec::new();
    node.read(|state| {
        for waiting in batch.into_iter().filter(|waiting| !waiting.answer.is_closed()) {
            match state.judge(&waiting.registration) {
                Ok(RegistrationEffect::New | RegistrationEffect::Updated) => changing.push(waiting),
                judgement => others.push((waiting, judgement)),
            }
        }
    });
    (changing, others)
}

/// Writes the registrations as one entry, and answers all of them. Returns whether an entry was committed and applied,
/// which is `false` for an empty batch.
async fn write(node: &Node, metrics: &Metrics, arrivals: &Arrivals, batch: Vec<QueuedRegistration>) -> bool {
    if batch.is_empty() {
        return false;
    }
    if let Some(short) = node.majority_disk_shortage() {
        answer_all(batch, BatchOutcome::NoRoom(short));
        return false;
    }
    let registrations = batch.iter().map(|waiting| waiting.registration.clone()).collect();
    metrics.registration_entry();
    let spans: Vec<_> = batch
        .iter()
        .flat_map(|waiting| &waiting.span)
        .map(|span| span.place.child("commit to the log"))
        .collect();
    let written = node.propose(Change::Register(registrations)).await;
    drop(spans);
    match written {
        Ok((_, Outcome::Registered(outcomes))) if outcomes.len() == batch.len() => {
            for (waiting, outcome) in batch.into_iter().zip(outcomes) {
                metrics.registration(&outcome);
                if outcome == Ok(RegistrationEffect::New) {
                    arrivals.add(&waiting.registration.router);
                }
                answer(waiting, BatchOutcome::Judged(outcome));
            }
            return true;
        }
        Ok((at, outcome)) => {
            tracing::error!(?at, %outcome, "registrations returned the outcome of another command; report this");
        }
        Err(error) => {
            tracing::debug!(%error, registrations = batch.len(), "could not write registrations; clients will retry");
        }
    }
    answer_all(batch, BatchOutcome::NotWritten);
    false
}

fn answer_all(batch: Vec<QueuedRegistration>, outcome: BatchOutcome) {
    batch.into_iter().for_each(|waiting| answer(waiting, outcome.clone()));
}

fn answer(waiting: QueuedRegistration, outcome: BatchOutcome) {
    // The receiver is gone if the client has given up.
    let _ = waiting.answer.send(outcome);
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use pilothouse_domain::ids::{BootId, RouterId};
    use pilothouse_domain::membership::PublicKey;
    use pilothouse_domain::negotiation::ProtocolRange;
    use pilothouse_rpc::convert::registration::to_wire;

    #[test]
    fn a_registration_is_never_larger_than_counted() {
        for (labels, length) in [(0, 0), (1, 1), (64, 1), (64, 60), (1, 4_000)] {
            let label = |number: usize| (format!("{number:02}"), "x".repeat(length));
            let registration = Registration {
                router: RouterId::new("r".repeat(63)).unwrap(),
                boot: BootId::from_u128(u128::MAX),
                sequence: u64::MAX,
                software_version: "v".repeat(length.min(200)),
                protocols: ProtocolRange::SUPPORTED,
                labels: (0..labels).map(label).collect(),
                keys: vec![
                    PublicKey {
                        scheme: u32::MAX,
                        bytes: vec![1; length]
                    };
                    labels.min(4)
                ],
            };
            let encoded = to_wire(&registration).encoded_len();
            assert!(
                encoded <= size(&registration),
                "{labels} labels of {length} bytes: {encoded}"
            );
        }
    }
}
