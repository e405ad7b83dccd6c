//! Delays the message that tells a follower that registrations of routers are committed, so that the new commit index
//! can travel with the next entry.
//!
//! openraft announces each commit in a message of its own, unless another entry is waiting. That doubles the messages
//! for a client that writes one registration after the other. A registration after a quiet moment is announced at
//! once, because consumers of `WatchRouters` wait until a follower applies it.

use std::time::Duration;

use futures::{Stream, StreamExt as _, stream};
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::types::{Entry, LogId, TypeConfig};
use pilothouse_domain::command::Change;

/// Longest wait for the next entry.
const COMMIT_DELAY: Duration = Duration::from_millis(5);

/// Pauses after each request that has only registrations, until the log has grown. openraft builds a request only when
/// it is polled, so no request is changed or dropped.
pub(super) fn delayed(
    requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
    appended: watch::Receiver<Option<LogId>>,
) -> impl Stream<Item = AppendEntriesRequest<TypeConfig>> {
    stream::unfold(
        (requests, appended, Pace::default()),
        async |(mut requests, mut appended, mut pace)| {
            if let Some(sent) = pace.pause_at {
                let _ = tokio::time::timeout(COMMIT_DELAY, appended.wait_for(|last| *last != Some(sent))).await;
            }
            let request = requests.next().await?;
            pace.note(&request.entries, Instant::now());
            Some((request, (requests, appended, pace)))
        },
    )
}

#[derive(Default)]
struct Pace {
    /// When the last request with entries was sent.
    written: Option<Instant>,
    /// The last entry of the previous request, if a pause follows it.
    pause_at: Option<LogId>,
}

impl Pace {
    fn note(&mut self, entries: &[Entry], now: Instant) {
        self.pause_at = None;
        let Some(last) = entries.last() else { return };
        let previous = self.written.replace(now);
        let is_busy = previous.is_some_and(|previous| now - previous < COMMIT_DELAY);
        if is_busy && entries.iter().all(is_registration) {
            self.pause_at = Some(last.log_id);
        }
    }
}

fn is_registration(entry: &Entry) -> bool {
    matches!(&entry.payload, EntryPayload::Normal(command) if matches!(command.change, Change::Register(_)))
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt as _;

    use super::*;
    use crate::types::Vote;
    use pilothouse_domain::command::Command;

    #[tokio::test(start_paused = true)]
    async fn pauses_only_in_a_series_of_registrations_and_until_the_log_grows() {
        let log_id = LogId::new_term_index(1, 1);
        let request = |change| AppendEntriesRequest {
            vote: Vote::new(1, 1),
            prev_log_id: None,
            leader_commit: None,
            entries: vec![Entry {
                log_id,
                payload: EntryPayload::Normal(Command { time_ms: 0, change }.into()),
            }],
        };
        let changes = stream::iter([Change::ResetTime { time_ms: 0 }]).chain(stream::repeat(Change::Register(vec![])));
        let log = watch::Sender::new(Some(log_id));
        let mut requests = pin!(delayed(changes.map(request), log.subscribe()));
        assert_eq!(
            [(); 3].map(|()| requests.next().now_or_never().is_some()),
            [true, true, false]
        );
        assert!(requests.next().await.is_some(), "the pause ends by itself");
        assert!(requests.next().now_or_never().is_some(), "it was quiet before");
        log.send_replace(Some(LogId::new_term_index(1, 2)));
        assert!(requests.next().now_or_never().is_some());
    }
}
