//! Delays the message that tells a follower that registrations of routers are committed, so that the new commit index
//! can travel with the next entry.
//!
//! openraft announces each commit in a message of its own, unless another entry is waiting. That doubles the messages
//! for a client that writes one registration after the other. The delay is harmless, because no client waits until a
//! follower applies a registration.

use std::time::Duration;

use futures::{Stream, StreamExt as _, stream};
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use tokio::sync::watch;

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
        (requests, appended, None),
        async |(mut requests, mut appended, pause_at)| {
            // `pause_at` is the last entry of the previous request, if that request had only registrations.
            if let Some(sent) = pause_at {
                let _ = tokio::time::timeout(COMMIT_DELAY, appended.wait_for(|last| *last != Some(sent))).await;
            }
            let request = requests.next().await?;
            let has_only_registrations = request.entries.iter().all(is_registration);
            let last_entry = request.entries.last().map(|last| last.log_id);
            let pause_at = if has_only_registrations { last_entry } else { None };
            Some((request, (requests, appended, pause_at)))
        },
    )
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

    #[tokio::test]
    async fn pauses_only_after_registrations_and_until_the_log_grows() {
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
        log.send_replace(Some(LogId::new_term_index(1, 2)));
        assert!(requests.next().now_or_never().is_some());
    }
}
