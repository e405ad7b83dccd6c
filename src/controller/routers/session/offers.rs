//! Tracks which offered lists of a session the router has not answered yet. Each offer has a *nonce*, which counts from
//! 1 within the session, and which the router repeats in its answer.

use std::collections::VecDeque;

use pilothouse_domain::controller_list::ListVersion;

/// Most offers that can wait for an answer. A router that misses an offer gets a new one at every heartbeat.
pub(super) const UNANSWERED_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Offers {
    /// The nonce of the latest offer.
    last: u64,
    /// The highest nonce that was dropped from `unanswered` for lack of room; 0 if there is none.
    forgotten: u64,
    unanswered: VecDeque<(u64, ListVersion)>,
}

/// The offer that an answer belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AnswerMatch {
    /// An offer that was waiting for an answer.
    Offer(ListVersion),
    /// An offer that was too old to be tracked.
    Late,
    /// No offer, or one that was already answered.
    Unexpected,
}

impl Offers {
    /// Records a new offer and returns its nonce.
    pub(super) fn make(&mut self, version: ListVersion) -> u64 {
        self.last += 1;
        self.unanswered.push_back((self.last, version));
        if self.unanswered.len() > UNANSWERED_MAX
            && let Some((nonce, _)) = self.unanswered.pop_front()
        {
            self.forgotten = nonce;
        }
        self.last
    }

    /// Matches an answer with its offer, and removes that offer from `unanswered`, because each offer has only one
    /// answer.
    pub(super) fn answer(&mut self, nonce: u64) -> AnswerMatch {
        match self.unanswered.iter().position(|(waiting, _)| *waiting == nonce) {
            Some(position) => self
                .unanswered
                .remove(position)
                .map_or(AnswerMatch::Unexpected, |(_, version)| AnswerMatch::Offer(version)),
            None if (1..=self.forgotten).contains(&nonce) => AnswerMatch::Late,
            None => AnswerMatch::Unexpected,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_domain::controller_list::Epoch;

    #[test]
    fn each_offer_has_one_answer() {
        let (old, new) = (ListVersion::at(Epoch::FIRST, 3), ListVersion::at(Epoch::FIRST, 7));
        let mut offers = Offers::default();
        assert_eq!((offers.make(old), offers.make(new)), (1, 2));
        assert_eq!(offers.answer(2), AnswerMatch::Offer(new));
        assert_eq!(
            offers.answer(1),
            AnswerMatch::Offer(old),
            "an answer may arrive after the next offer"
        );
        for nonce in [0, 1, 2, 3, u64::MAX] {
            assert_eq!(offers.answer(nonce), AnswerMatch::Unexpected, "{nonce}");
        }
    }

    #[test]
    fn number_of_tracked_offers_is_bounded() {
        let version = ListVersion::at(Epoch::FIRST, 3);
        let mut offers = Offers::default();
        for nonce in 1..=UNANSWERED_MAX as u64 + 1 {
            assert_eq!(offers.make(version), nonce);
        }
        assert_eq!(offers.unanswered.len(), UNANSWERED_MAX);
        assert_eq!(offers.answer(1), AnswerMatch::Late);
        assert_eq!(offers.answer(2), AnswerMatch::Offer(version));
    }
}
