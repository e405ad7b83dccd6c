//! Decides whether a candidate is the member that it claims to be, or a copy of that member on another host.
//!
//! A copy of a running controller's disk starts like a restart, so its request proves nothing. But only the real member
//! answers at the member's address. A voter therefore *calls the candidate back*, and compares who answers with who has
//! asked. Nothing here does I/O: `peer_port::call_back` makes the calls.

use pilothouse_domain::starts::Lineage;

/// What a process says about itself, in a request for a vote or in the response to `Identify`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Claim {
    pub(crate) lineage: Lineage,
    /// How many votes and pre-votes the process has asked for. A clone that includes memory has the start of its
    /// original. But it hears no leader and keeps asking, so it gets ahead in this count.
    pub(crate) vote_requests: u64,
}

/// Who has answered a question that was sent after a candidate's request had arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Responder {
    Candidate,
    /// A start that came before the candidate still runs. A directory has one process at a time, so the candidate
    /// runs on a copy.
    EarlierStart,
    /// The candidate's start, but it has not sent that request. So the candidate is a clone that includes memory.
    SameStart,
    /// Any other start. The candidate may have been restarted since its request, so this proves no copy.
    OtherStart,
}

impl Claim {
    pub(crate) fn compare(&self, answer: &Self) -> Responder {
        let answered = answer.lineage.start;
        if self.lineage.earlier.contains(&answered.boot) {
            Responder::EarlierStart
        } else if self.lineage.start != answered {
            Responder::OtherStart
        } else if answer.vote_requests < self.vote_requests {
            Responder::SameStart
        } else {
            Responder::Candidate
        }
    }
}

/// The outcome of the call to one address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reply {
    Candidate,
    /// Another process of the same member.
    Rival,
    /// The host accepts the connection, and its process says nothing.
    Hangs,
    /// No process of this member is there.
    Nothing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClaimDecision {
    /// The candidate is the member.
    Confirmed,
    Rival,
    /// The candidate looks exactly like a copy whose original is stalled or down.
    Unconfirmed,
}

/// Judges the replies from the member's `listed` addresses, and from the `further` ones that the candidate has
/// advertised.
pub(crate) fn judge(listed: &[Reply], further: &[Reply]) -> ClaimDecision {
    if listed.contains(&Reply::Rival) || further.contains(&Reply::Rival) {
        ClaimDecision::Rival
    } else if listed.contains(&Reply::Candidate) {
        ClaimDecision::Confirmed
    } else if listed.contains(&Reply::Hangs) {
        // A controller that has moved leaves no process behind, so this may be the original.
        ClaimDecision::Unconfirmed
    } else if further.contains(&Reply::Candidate) {
        ClaimDecision::Confirmed
    } else {
        ClaimDecision::Unconfirmed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_domain::ids::BootId;

    #[test]
    fn only_an_earlier_start_or_a_lower_count_proves_a_copy() {
        let first = Lineage::next(None, BootId::from_u128(1));
        let second = Lineage::next(Some(first.clone()), BootId::from_u128(2));
        let sibling = Lineage::next(Some(first.clone()), BootId::from_u128(3));
        let third = Lineage::next(Some(second.clone()), BootId::from_u128(4));
        let claim = |lineage: &Lineage, vote_requests| Claim {
            lineage: lineage.clone(),
            vote_requests,
        };
        for (answer, expected) in [
            (claim(&second, 5), Responder::Candidate),
            (claim(&second, 6), Responder::Candidate),
            (claim(&second, 4), Responder::SameStart),
            (claim(&first, 9), Responder::EarlierStart),
            (claim(&sibling, 5), Responder::OtherStart),
            (claim(&third, 0), Responder::OtherStart),
        ] {
            assert_eq!(claim(&second, 5).compare(&answer), expected, "{answer:?}");
        }
    }

    #[test]
    fn judges_every_pair_of_replies() {
        use ClaimDecision::{Confirmed, Rival, Unconfirmed};
        let replies = [Reply::Candidate, Reply::Rival, Reply::Hangs, Reply::Nothing];
        // A row for each reply at the listed address, and a column for each at the advertised one.
        let table = [
            [Confirmed, Rival, Confirmed, Confirmed],
            [Rival, Rival, Rival, Rival],
            [Unconfirmed, Rival, Unconfirmed, Unconfirmed],
            [Confirmed, Rival, Unconfirmed, Unconfirmed],
        ];
        for (listed, row) in replies.into_iter().zip(table) {
            for (advertised, expected) in replies.into_iter().zip(row) {
                assert_eq!(judge(&[listed], &[advertised]), expected, "{listed:?} {advertised:?}");
            }
        }
        assert_eq!(judge(&[Reply::Nothing], &[]), Unconfirmed, "an unchanged copy");
        assert_eq!(
            judge(&[], &[Reply::Candidate]),
            Confirmed,
            "a member that this voter has missed"
        );
    }
}
