//! The file `voted`, beside the sled database, records the newest acknowledged vote.
//!
//! When sled finds a damaged part of its file, it silently drops that part and everything after it. The log's end mark
//! covers only entries. So a vote that came after the last entry could be lost, and this controller could vote for
//! another candidate in the same term. With this file, the next start rejects a log whose vote is older than the
//! acknowledged vote.
//!
//! The mark is the vote in this file. A vote is *acknowledged* when `SledLog::sync` returns. That sync writes the mark
//! after the vote is durable in the engine, so the mark is never ahead. It may be behind: after a crash between the
//! two, or if an older build, which does not write this file, used the directory.
//!
//! ```text
//! pilothouse vote of term 7 for 3 committed      or `given`
//! crc32c 5d2e11aa                                of the line above
//! ```
//!
//! Terms: engine, mark in `storage/error.rs`.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use prost::Message as _;

use crate::error::LogError;
use crate::error::engine_error;
use crate::files::disk;
use crate::files::stored_vote::StoredVote;
use crate::log::MetaKey;
use crate::log::record::damaged;
use pilothouse_proto::store;

pub(crate) const FILE: &str = "voted";

impl StoredVote {
    /// Decodes the value of [`MetaKey::Vote`].
    pub(crate) fn decode(value: &[u8]) -> Result<Self, LogError> {
        let vote = store::Vote::decode(value).map_err(|_| damaged(MetaKey::Vote.to_string(), "it is not a vote"))?;
        Ok(Self {
            term: vote.term,
            candidate: vote.voted_for,
            committed: vote.committed,
        })
    }
}

#[derive(Debug)]
pub(crate) struct VoteMark {
    path: PathBuf,
    votes: Mutex<Votes>,
}

#[derive(Debug, Clone, Copy)]
struct Votes {
    /// Newest vote in the engine; perhaps not durable yet.
    saved: Option<StoredVote>,
    /// Vote in the file, durable.
    marked: Option<StoredVote>,
}

impl VoteMark {
    /// Reads the mark in `directory`; a new log and one of an older build have none.
    pub(crate) fn open(directory: &Path) -> Result<Self, LogError> {
        let path = directory.join(FILE);
        let marked = match fs::read(&path) {
            Ok(content) => {
                let vote = std::str::from_utf8(&content).ok().and_then(StoredVote::parse);
                Some(vote.ok_or_else(|| damaged(path.display().to_string(), "it contains no vote"))?)
            }
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(engine_error("read the vote mark of the log")(error)),
        };
        Ok(Self {
            path,
            votes: Mutex::new(Votes { saved: None, marked }),
        })
    }

    /// Rejects a log whose vote `held` is missing or older than the mark. Otherwise notes `held` as the engine's vote,
    /// so that the next sync updates a mark that is behind. Called when the log is opened.
    pub(crate) fn check(&self, held: Option<StoredVote>) -> Result<(), LogError> {
        let mut votes = self.votes.lock();
        if let Some(marked) = votes.marked
            && held.is_none_or(|held| !held.covers(marked))
        {
            return Err(LogError::VoteLost { marked, held });
        }
        votes.saved = held;
        Ok(())
    }

    /// Notes that the engine has stored this vote, but has not synced it yet.
    pub(crate) fn saved(&self, vote: StoredVote) {
        self.votes.lock().saved = Some(vote);
    }

    /// The vote to mark once it is durable; `None` if the engine has no vote, or the mark already has it. Read before a
    /// sync, which does not cover later votes.
    pub(crate) fn unmarked(&self) -> Option<StoredVote> {
        let votes = self.votes.lock();
        votes.saved.filter(|saved| votes.marked != Some(*saved))
    }

    /// Notes that the engine has synced this vote. Once this returns, the mark is this vote or a newer one, even
    /// if a concurrent sync wrote the mark.
    pub(crate) fn synced(&self, vote: StoredVote) -> Result<(), LogError> {
        let mut votes = self.votes.lock();
        if votes.marked.is_some_and(|marked| marked.covers(vote)) {
            return Ok(());
        }
        disk::replace(&self.path, vote.encode().as_bytes()).map_err(engine_error("write the vote mark of the log"))?;
        votes.marked = Some(vote);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vote(term: u64, candidate: u64, committed: bool) -> StoredVote {
        StoredVote {
            term,
            candidate,
            committed,
        }
    }

    #[test]
    fn encoding_is_frozen_and_every_damaged_byte_is_detected() {
        let text = vote(7, 3, true).encode();
        assert_eq!(text, "pilothouse vote of term 7 for 3 committed\ncrc32c d3629e1b\n");
        assert_eq!(StoredVote::parse(&text), Some(vote(7, 3, true)));
        assert_eq!(
            StoredVote::parse(&vote(u64::MAX, 0, false).encode()),
            Some(vote(u64::MAX, 0, false))
        );
        let folder = tempfile::tempdir().unwrap();
        let rejected = |content: &[u8]| {
            fs::write(folder.path().join(FILE), content).unwrap();
            matches!(VoteMark::open(folder.path()), Err(LogError::Damaged { .. }))
        };
        for at in 0..text.len() {
            let mut changed = text.clone().into_bytes();
            changed[at] ^= 1;
            assert!(rejected(&changed) && rejected(&text.as_bytes()[..at]), "byte {at}");
        }
    }

    #[test]
    fn rejects_a_vote_older_than_the_acknowledged_one() {
        let folder = tempfile::tempdir().unwrap();
        let mark = VoteMark::open(folder.path()).unwrap();
        assert!(mark.check(None).is_ok(), "a new log");
        assert!(mark.check(Some(vote(1, 1, false))).is_ok(), "a log of an older build");
        mark.synced(vote(7, 3, false)).unwrap();
        let reopened = |held| VoteMark::open(folder.path()).unwrap().check(held);
        for kept in [vote(7, 3, false), vote(7, 3, true), vote(7, 2, true), vote(8, 1, false)] {
            assert!(reopened(Some(kept)).is_ok(), "{kept}");
        }
        for lost in [vote(6, 3, true), vote(7, 2, false), vote(0, 0, false)] {
            let rejected = reopened(Some(lost)).unwrap_err();
            assert!(
                matches!(rejected, LogError::VoteLost { held: Some(held), .. } if held == lost),
                "{rejected}"
            );
        }
        assert!(matches!(reopened(None), Err(LogError::VoteLost { held: None, .. })));
        VoteMark::open(folder.path()).unwrap().synced(vote(7, 2, true)).unwrap();
        assert!(
            reopened(Some(vote(7, 3, false))).is_err(),
            "the term has a known leader"
        );
        assert!(reopened(Some(vote(7, 3, true))).is_err(), "a term has one leader");
    }

    #[test]
    fn the_mark_never_goes_back_and_is_written_once_per_vote() {
        let folder = tempfile::tempdir().unwrap();
        let mark = VoteMark::open(folder.path()).unwrap();
        assert_eq!(mark.unmarked(), None);
        mark.saved(vote(7, 3, false));
        let unmarked = mark.unmarked().unwrap();
        mark.synced(unmarked).unwrap();
        assert_eq!(mark.unmarked(), None, "an append does not write the mark again");
        // A sync that started before the newer vote was saved finishes last.
        mark.synced(vote(8, 1, false)).unwrap();
        mark.synced(unmarked).unwrap();
        assert!(
            VoteMark::open(folder.path())
                .unwrap()
                .check(Some(vote(7, 3, false)))
                .is_err()
        );
        // If the mark cannot be written, the vote is not acknowledged.
        fs::remove_dir_all(folder.path()).unwrap();
        assert!(matches!(mark.synced(vote(9, 1, false)), Err(LogError::Engine { .. })));
    }
}
