//! Shortens a new leader's search for the last entry that a member shares with it.
//!
//! openraft searches from the middle of the log, with one round trip for each halving, and nothing commits meanwhile:
//! 13 round trips for 50,000 entries. But members nearly always have the whole log. So one request asks for its end, and
//! if that matches, so does every earlier entry (Raft's Log Matching property), and no further step needs the network.
//!
//! A skipped step is answered with the entry *before* those that it carries. openraft takes only an acknowledgement of
//! the carried ones for a sign of life, so no such answer renews a lease or passes a read barrier. That is true only
//! of the pinned version: openraft 0.10.2 counts such an answer, and begins its search at the end by itself. Remove this
//! module with that upgrade.

use futures::{StreamExt as _, stream};
use openraft::raft::{AppendEntriesRequest, StreamAppendError};

use super::append::{AppendSession, AppendStream, SessionResult};
use super::peer_channel::{ChannelPool, PeerChannel};
use crate::types::{LogId, TypeConfig};

/// openraft halves only a range of at least this many entries. It sends a shorter one from its start.
const HALVED_ENTRIES_MIN: u64 = 16;

/// The search for one member.
#[derive(Debug)]
pub(super) struct MatchSearch {
    /// The leader's last entry when it began to replicate to the member; `None` once steps are no longer skipped.
    end: Option<LogId>,
    /// The answer to the last skipped step; `None` until the member has confirmed the end.
    answered: Option<LogId>,
}

impl MatchSearch {
    pub(super) const fn up_to(end: Option<LogId>) -> Self {
        Self { end, answered: None }
    }

    pub(super) const fn is_over(&self) -> bool {
        self.end.is_none()
    }

    /// Answers a step of the search; `None` if the request has to be sent, as all later ones.
    pub(super) async fn skip(
        &mut self,
        request: &AppendEntriesRequest<TypeConfig>,
        (pool, channel, stream): (&ChannelPool, &PeerChannel, &mut Option<AppendStream>),
    ) -> Option<SessionResult> {
        if request.entries.is_empty() {
            // It only announces a commit.
            return None;
        }
        let (end, prev) = (self.end.take()?, request.prev_log_id?);
        if !is_skipped(prev.index, self.answered.map(|answered| answered.index), end.index) {
            return None;
        }
        if self.answered.is_none() {
            let question = AppendEntriesRequest {
                vote: request.vote,
                prev_log_id: Some(end),
                entries: Vec::new(),
                leader_commit: request.leader_commit,
            };
            match AppendSession::start(pool, channel, stream, stream::iter([question]))
                .next()
                .await?
            {
                Ok(Ok(matched)) if matched == Some(end) => {}
                Ok(Ok(_) | Err(StreamAppendError::Conflict(_))) => return None,
                failed @ (Ok(Err(StreamAppendError::HigherVote(_))) | Err(_)) => {
                    self.end = Some(end);
                    return Some(failed);
                }
            }
        }
        (self.end, self.answered) = (Some(end), Some(prev));
        Some(Ok(Ok(Some(prev))))
    }
}

/// Whether to skip the step that begins after the index `prev`. The first must save more than the question costs, and each
/// later one must get further.
fn is_skipped(prev: u64, answered: Option<u64>, end: u64) -> bool {
    answered.map_or(end.saturating_sub(prev) >= HALVED_ENTRIES_MIN, |answered| {
        answered < prev && prev <= end
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skips_only_steps_that_get_further_up_to_the_end() {
        assert_eq!(
            [84, 85, 101].map(|prev| is_skipped(prev, None, 100)),
            [true, false, false]
        );
        let later = [49, 50, 51, 100, 101].map(|prev| is_skipped(prev, Some(50), 100));
        assert_eq!(later, [false, false, true, true, false]);
    }
}
