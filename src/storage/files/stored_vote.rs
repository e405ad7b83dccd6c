//! [`StoredVote`]: a Raft vote in the log, and its form as text. That text is the content of the file `voted`, with
//! which a start detects that sled has lost an acknowledged vote.

use std::fmt;

const TITLE: &str = "pilothouse vote of ";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredVote {
    pub term: u64,
    /// Id of the candidate; 0 for none.
    pub candidate: u64,
    /// Whether the candidate is known to be the leader.
    pub committed: bool,
}

impl StoredVote {
    /// Whether this vote is `other` or a newer one. Within a term, a vote is replaced only when the leader of that term
    /// becomes known.
    pub(crate) fn covers(self, other: Self) -> bool {
        let led_since = self.term == other.term && self.committed && !other.committed;
        self.term > other.term || self == other || led_since
    }

    pub(crate) fn encode(self) -> String {
        let line = format!("{TITLE}{self}\n");
        let checksum = crc32c::crc32c(line.as_bytes());
        format!("{line}crc32c {checksum:08x}\n")
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let words = text.lines().next()?.strip_prefix(TITLE)?.split(' ').collect::<Vec<_>>();
        let ["term", term, "for", candidate, state] = words[..] else {
            return None;
        };
        let committed = match state {
            "given" => false,
            "committed" => true,
            _ => return None,
        };
        let vote = Self {
            term: term.parse().ok()?,
            candidate: candidate.parse().ok()?,
            committed,
        };
        // Comparing the whole text also checks the checksum.
        (vote.encode() == text).then_some(vote)
    }
}

impl fmt::Display for StoredVote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = if self.committed { "committed" } else { "given" };
        write!(f, "term {} for {} {state}", self.term, self.candidate)
    }
}
