//! Detects members that run on an older copy of their data directory, such as a restored disk image. For that it tracks
//! which start of each member is the valid one, and which entries each member has acknowledged.
//!
//! A *start* is one run of a controller on its directory, with a number and a random id. A `Lineage` is a start with
//! the ids of the most recent starts before it. It *continues* a start if it is that start or descends from it. A copy
//! that was made before the valid start does not continue that start.
//!
//! The valid start of a member is learned only from the process at its member address, or from the log. If requests
//! counted, an older copy that is heard first could lock out the original.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::identity::PeerRejected;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::starts::{AcknowledgedLog, Lineage, Start};
use pilothouse_ops::KeyedLogThrottle;

/// A member counts as rejected until no message of it was rejected for this long.
const REJECTED_FOR: Duration = Duration::from_secs(15);
/// Delay before a rejected member is reported: by then it is known whether the original process still responds.
const REPORT_DELAY: Duration = Duration::from_secs(4);

#[derive(Debug)]
pub(crate) struct PeerTracker {
    own: Lineage,
    peers: Mutex<BTreeMap<ControllerId, Peer>>,
    /// The last leader whose log contradicted entries committed here.
    conflicting: Mutex<Option<(ControllerId, Instant)>>,
    rejections: KeyedLogThrottle,
}

#[derive(Debug, Default)]
struct Peer {
    /// The newest accepted start in a response from the member's address.
    start: Option<Start>,
    /// When a response from the member's address last passed the check of its start.
    last_response: Option<Instant>,
    acknowledged: AcknowledgedLog,
    /// Whether the member lacks entries that it had acknowledged.
    has_lost: bool,
    /// The times of the first and the last rejection in the latest series. A pause of `REJECTED_FOR` ends a series.
    rejected: Option<(Instant, Instant)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RejectedMember {
    pub controller: ControllerId,
    /// Whether the original process of the member runs as well.
    pub beside_original: bool,
}

impl PeerTracker {
    pub(crate) fn new(own: Lineage) -> Self {
        Self {
            own,
            peers: Mutex::default(),
            conflicting: Mutex::default(),
            rejections: KeyedLogThrottle::new(),
        }
    }

    /// Logs a rejected peer message. A misconfigured peer repeats it ten times a second.
    pub(crate) fn log_rejection(&self, rejection: &PeerRejected) {
        if let Some(count) = self.rejections.allow(rejection.into()) {
            tracing::warn!(reason = %rejection, count, "rejected a message from another controller");
        }
    }

    /// The starts of this controller.
    pub(crate) fn own(&self) -> &Lineage {
        &self.own
    }

    /// Checks the sender of a request. `announced` is the sender's latest start that the log records. `sent` is the
    /// start that the request states; `None` for builds that do not count starts.
    pub(crate) fn check_request(
        &self,
        id: ControllerId,
        sent: Option<&Lineage>,
        announced: Option<Start>,
        now: Instant,
    ) -> Result<(), PeerRejected> {
        let mut peers = self.peers.lock();
        match peers.get_mut(&id) {
            Some(peer) if peer.has_lost => Err(peer.reject(PeerRejected::OlderCopy { id }, now)),
            Some(peer) => peer.check(id, sent, announced, now),
            None if announced.is_none() => Ok(()),
            None => peers.entry(id).or_default().check(id, sent, announced, now),
        }
    }

    /// Checks the process that responded at a member's address. The first start that is seen there becomes the valid
    /// one, and so does each later start that continues it.
    pub(crate) fn check_answer(
        &self,
        id: ControllerId,
        sent: Option<&Lineage>,
        announced: Option<Start>,
        now: Instant,
    ) -> Result<(), PeerRejected> {
        let mut peers = self.peers.lock();
        let peer = peers.entry(id).or_default();
        peer.check(id, sent, announced, now)?;
        peer.start = sent.map(|sent| sent.start).or(peer.start);
        peer.last_response = Some(now);
        Ok(())
    }

    /// Records that a member acknowledged the log up to `index` to this controller, the leader of `term`. `committed`
    /// is the index of the last entry that this controller knows to be committed.
    pub(crate) fn acknowledged(&self, id: ControllerId, term: u64, index: u64, committed: Option<u64>) {
        let mut peers = self.peers.lock();
        let peer = peers.entry(id).or_default();
        // A member that lost entries is accepted again once it lacks none of those that it had acknowledged.
        peer.has_lost = peer.has_lost && peer.acknowledged.has_lost(term, index.saturating_add(1));
        peer.acknowledged.matched(term, index, committed);
    }

    /// Checks a member's report that it lacks the entry at `index`. It is rejected if it had acknowledged that entry to
    /// this controller, the leader of `term`.
    pub(crate) fn check_missing(
        &self,
        id: ControllerId,
        term: u64,
        index: u64,
        now: Instant,
    ) -> Result<(), PeerRejected> {
        let mut peers = self.peers.lock();
        let peer = peers.entry(id).or_default();
        if !peer.acknowledged.has_lost(term, index) {
            return Ok(());
        }
        peer.has_lost = true;
        Err(peer.reject(PeerRejected::LostEntries { id, index }, now))
    }

    /// Rejects the vote of a member that lost entries: it may have lost votes too, and voted twice.
    pub(crate) fn check_vote(&self, id: ControllerId) -> Result<(), PeerRejected> {
        let has_lost = self.peers.lock().get(&id).is_some_and(|peer| peer.has_lost);
        if has_lost {
            Err(PeerRejected::OlderCopy { id })
        } else {
            Ok(())
        }
    }

    /// The members that lack entries which they had acknowledged.
    pub(crate) fn with_lost_entries(&self) -> Vec<ControllerId> {
        let peers = self.peers.lock();
        peers
            .iter()
            .filter(|(_, peer)| peer.has_lost)
            .map(|(id, _)| *id)
            .collect()
    }

    /// The members to report: their rejections began at least `REPORT_DELAY` ago, and the last one is recent.
    pub(crate) fn rejected(&self, now: Instant) -> Vec<RejectedMember> {
        let mut members = Vec::new();
        for (id, peer) in self.peers.lock().iter() {
            let Some((first, last)) = peer.rejected else { continue };
            if now.duration_since(last) < REJECTED_FOR && now.duration_since(first) >= REPORT_DELAY {
                let beside_original = !peer.has_lost && peer.last_response.is_some_and(|at| at > first);
                members.push(RejectedMember {
                    controller: *id,
                    beside_original,
                });
            }
        }
        members
    }

    /// Whether a message of this member was rejected recently.
    pub(crate) fn is_rejected(&self, id: ControllerId, now: Instant) -> bool {
        let rejected = self.peers.lock().get(&id).and_then(|peer| peer.rejected);
        rejected.is_some_and(|(_, last)| now.duration_since(last) < REJECTED_FOR)
    }

    /// Records that the log of this leader contradicts entries committed here.
    pub(crate) fn set_conflicting_leader(&self, leader: ControllerId, now: Instant) {
        *self.conflicting.lock() = Some((leader, now));
    }

    /// The leader whose log contradicted entries committed here recently.
    pub(crate) fn conflicting_leader(&self, now: Instant) -> Option<ControllerId> {
        let conflicting = *self.conflicting.lock();
        conflicting
            .filter(|(_, at)| now.duration_since(*at) < REJECTED_FOR)
            .map(|(leader, _)| leader)
    }
}

impl Peer {
    fn check(
        &mut self,
        id: ControllerId,
        sent: Option<&Lineage>,
        announced: Option<Start>,
        now: Instant,
    ) -> Result<(), PeerRejected> {
        // The valid start is the newest one that a response or the log has shown.
        let valid = match (self.start, announced) {
            (Some(seen), Some(announced)) if seen.number > announced.number => Some(seen),
            (seen, announced) => announced.or(seen),
        };
        match (sent, valid) {
            (Some(sent), Some(valid)) if !sent.continues(valid) => {
                Err(self.reject(PeerRejected::OlderCopy { id }, now))
            }
            _ => Ok(()),
        }
    }

    /// Records the time of a rejection, and returns `reason` unchanged.
    fn reject(&mut self, reason: PeerRejected, now: Instant) -> PeerRejected {
        let first = self
            .rejected
            .filter(|(_, last)| now.duration_since(*last) < REJECTED_FOR)
            .map_or(now, |(first, _)| first);
        self.rejected = Some((first, now));
        reason
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_domain::fixtures::id;
    use pilothouse_domain::ids::BootId;

    fn after(last: Option<&Lineage>, boot: u128) -> Lineage {
        Lineage::next(last.cloned(), BootId::from_u128(boot))
    }

    fn tracker() -> PeerTracker {
        PeerTracker::new(after(None, 1))
    }

    #[test]
    fn an_older_copy_beside_the_original_is_rejected_and_reported() {
        let (peers, began) = (tracker(), Instant::now());
        let before = after(None, 1);
        let (original, copy) = (after(Some(&before), 2), after(Some(&before), 3));
        // A request does not decide which start is valid, even if it is the first message.
        assert_eq!(peers.check_request(id(2), Some(&copy), None, began), Ok(()));
        assert_eq!(peers.check_answer(id(2), Some(&original), None, began), Ok(()));
        assert!(peers.check_request(id(2), Some(&copy), None, began).is_err());
        assert_eq!(peers.check_request(id(2), Some(&original), None, began), Ok(()));
        assert_eq!(
            peers.rejected(began),
            [],
            "it is not known yet whether the original runs"
        );
        let later = began + REPORT_DELAY;
        assert_eq!(peers.check_answer(id(2), Some(&original), None, later), Ok(()));
        assert_eq!(
            peers.rejected(later),
            [RejectedMember {
                controller: id(2),
                beside_original: true
            }]
        );
        assert_eq!(peers.rejected(later + REJECTED_FOR), [], "the copy was stopped");
    }

    #[test]
    fn an_older_copy_in_place_of_the_original_is_rejected() {
        let began = Instant::now();
        let before = after(None, 1);
        let (seen, copy) = (after(Some(&before), 2), after(Some(&before), 3));
        let identified = tracker();
        assert_eq!(identified.check_answer(id(2), Some(&seen), None, began), Ok(()));
        for (peers, announced) in [(identified, None), (tracker(), Some(seen.start))] {
            assert!(peers.check_answer(id(2), Some(&copy), announced, began).is_err());
            assert!(peers.check_request(id(2), Some(&copy), announced, began).is_err());
            let later = began + REPORT_DELAY;
            assert_eq!(
                peers.rejected(later),
                [RejectedMember {
                    controller: id(2),
                    beside_original: false
                }]
            );
            let restarted = after(Some(&seen), 4);
            assert_eq!(peers.check_request(id(2), Some(&restarted), announced, later), Ok(()));
            assert_eq!(
                peers.check_request(id(2), None, announced, later),
                Ok(()),
                "an older build sends no start"
            );
        }
    }

    #[test]
    fn a_member_that_lost_entries_is_rejected_until_it_has_them_again() {
        let (peers, now) = (tracker(), Instant::now());
        peers.acknowledged(id(2), 3, 100, Some(90));
        assert_eq!(peers.check_missing(id(2), 3, 101, now), Ok(()));
        assert!(peers.check_missing(id(2), 4, 80, now).is_err());
        assert!(peers.check_request(id(2), None, None, now).is_err() && peers.check_vote(id(2)).is_err());
        assert_eq!(
            peers.check_answer(id(2), None, None, now),
            Ok(()),
            "the leader may send it the entries again"
        );
        peers.acknowledged(id(2), 4, 50, Some(120));
        assert!(peers.check_request(id(2), None, None, now).is_err());
        peers.acknowledged(id(2), 4, 100, Some(120));
        assert_eq!(peers.check_request(id(2), None, None, now), Ok(()));
    }
}
