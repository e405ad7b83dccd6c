//! Detects members that run on a copy of their data directory, such as a restored disk image or a clone. It tracks
//! which start of each member is the valid one, and which entries each member has acknowledged.
//!
//! A `Lineage` is a start with the ids of the most recent starts before it. It *continues* a start if it is that start
//! or descends from it. A copy that was made before the valid start does not continue that start.
//!
//! The valid start of a member is learned only from the process at its member address, or from the log. If requests
//! counted, an older copy that is heard first could lock out the original.
//!
//! A copy that was made during the valid start does continue it. `super::claim` says how such a copy is found, and it
//! is remembered here, so that it stays rejected when its original falls silent.
//!
//! Terms: start in `raft/node/peer_checks.rs`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::claim::{Claim, Responder};
use super::identity::PeerRejected;
use pilothouse_domain::ids::{BootId, ControllerId};
use pilothouse_domain::starts::{AcknowledgedLog, Lineage, Start};
use pilothouse_ops::KeyedLogThrottle;

/// A member counts as rejected until no message of it was rejected for this long.
const REJECTED_FOR: Duration = Duration::from_secs(15);
/// Delay before a rejected member is reported: by then it is known whether the original process still responds.
const REPORT_DELAY: Duration = Duration::from_secs(4);
/// Most copies of one member that are remembered.
const COPIES_MAX: usize = 16;

#[derive(Debug)]
pub(crate) struct PeerTracker {
    own: Lineage,
    /// See [`Claim::vote_requests`].
    vote_requests: AtomicU64,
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
    /// Whether the latest series of rejections concerns a process that was proven to run beside its original.
    ran_twice: bool,
    /// Where the last rejected request for a vote came from.
    rejected_host: Option<IpAddr>,
    /// The last request for a vote, until it is compared with a response from the member's address.
    claim: Option<Claim>,
    /// The starts that have run beside an earlier start, oldest first.
    copies: Vec<BootId>,
    /// A start that two processes share. Each of its requests for a vote needs a call back.
    shared: Option<Start>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RejectedMember {
    pub controller: ControllerId,
    /// Whether the original process of the member runs as well.
    pub beside_original: bool,
    /// The IP address from which the rejected process has asked for votes, if it has.
    pub host: Option<IpAddr>,
}

impl PeerTracker {
    pub(crate) fn new(own: Lineage) -> Self {
        Self {
            own,
            vote_requests: AtomicU64::default(),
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

    pub(crate) fn vote_requests(&self) -> u64 {
        self.vote_requests.load(Ordering::SeqCst)
    }

    /// Counts a request of this controller before it is sent, and returns the new count.
    pub(crate) fn count_vote_request(&self) -> u64 {
        self.vote_requests.fetch_add(1, Ordering::SeqCst) + 1
    }

    pub(crate) fn note_claim(&self, id: ControllerId, claim: Claim) {
        self.peers.lock().entry(id).or_default().claim = Some(claim);
    }

    pub(crate) fn take_claim(&self, id: ControllerId) -> Option<Claim> {
        self.peers.lock().get_mut(&id)?.claim.take()
    }

    /// Whether a candidate must be called back before it gets a vote. Fails if it is known to be a copy.
    pub(crate) fn needs_call_back(
        &self,
        id: ControllerId,
        sent: &Lineage,
        announced: Option<Start>,
        now: Instant,
    ) -> Result<bool, PeerRejected> {
        let mut peers = self.peers.lock();
        let peer = peers.entry(id).or_default();
        peer.check(id, Some(sent), announced, now)?;
        let start = Some(sent.start);
        let is_known = start == peer.valid(announced);
        Ok(!is_known || start == peer.shared)
    }

    /// Compares a candidate with the process that has answered after its request, and remembers a proven copy.
    pub(crate) fn compare(&self, id: ControllerId, claim: &Claim, answer: &Claim, now: Instant) -> Responder {
        let responder = claim.compare(answer);
        let start = claim.lineage.start;
        let mut peers = self.peers.lock();
        let peer = peers.entry(id).or_default();
        match responder {
            Responder::Candidate | Responder::OtherStart => return responder,
            Responder::EarlierStart => peer.remember_copy(start.boot),
            Responder::SameStart => peer.shared = Some(start),
        }
        peer.reject(PeerRejected::SecondProcess { id }, now);
        peer.ran_twice = true;
        responder
    }

    pub(crate) fn last_response(&self, id: ControllerId) -> Option<Instant> {
        self.peers.lock().get(&id)?.last_response
    }

    pub(crate) fn note_rejected_host(&self, id: ControllerId, host: IpAddr) {
        self.peers.lock().entry(id).or_default().rejected_host = Some(host.to_canonical());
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
                let has_answered = peer.last_response.is_some_and(|at| at > first);
                let beside_original = !peer.has_lost && (peer.ran_twice || has_answered);
                members.push(RejectedMember {
                    controller: *id,
                    beside_original,
                    host: peer.rejected_host,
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
        let Some(sent) = sent else { return Ok(()) };
        let valid = self.valid(announced);
        if self.is_copy(sent) {
            if valid != Some(sent.start) {
                let rejection = self.reject(PeerRejected::SecondProcess { id }, now);
                self.ran_twice = true;
                return Err(rejection);
            }
            // A leader that never saw the original has accepted the copy, which may have acknowledged entries since.
            self.copies.clear();
        }
        if valid.is_some_and(|valid| !sent.continues(valid)) {
            return Err(self.reject(PeerRejected::OlderCopy { id }, now));
        }
        Ok(())
    }

    /// The newest start that a response or the log has shown.
    fn valid(&self, announced: Option<Start>) -> Option<Start> {
        match (self.start, announced) {
            (Some(seen), Some(announced)) if seen.number > announced.number => Some(seen),
            (seen, announced) => announced.or(seen),
        }
    }

    /// Whether a start is a known copy, or a restart of one.
    fn is_copy(&self, sent: &Lineage) -> bool {
        let mut copies = self.copies.iter();
        copies.any(|boot| *boot == sent.start.boot || sent.earlier.contains(boot))
    }

    fn remember_copy(&mut self, boot: BootId) {
        self.copies.retain(|known| *known != boot);
        self.copies.push(boot);
        if self.copies.len() > COPIES_MAX {
            self.copies.remove(0);
        }
    }

    /// Records the time of a rejection, and returns `reason` unchanged.
    fn reject(&mut self, reason: PeerRejected, now: Instant) -> PeerRejected {
        match &mut self.rejected {
            Some((_, last)) if now.duration_since(*last) < REJECTED_FOR => *last = now,
            _ => {
                self.rejected = Some((now, now));
                self.rejected_host = None;
                self.ran_twice = false;
            }
        }
        reason
    }
}

#[cfg(test)]
mod tests;
