//! Which starts of a member are accepted, and which rejections are reported.

use super::*;
use pilothouse_domain::fixtures::id;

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
            beside_original: true,
            host: None,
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
                beside_original: false,
                host: None,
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

fn claim(lineage: &Lineage, vote_requests: u64) -> Claim {
    Claim {
        lineage: lineage.clone(),
        vote_requests,
    }
}

#[test]
fn a_copy_that_ran_beside_its_original_stays_rejected() {
    let (peers, now) = (tracker(), Instant::now());
    let original = after(None, 1);
    let copy = after(Some(&original), 2);
    let announced = Some(original.start);
    assert_eq!(peers.needs_call_back(id(2), &original, announced, now), Ok(false));
    assert_eq!(peers.needs_call_back(id(2), &copy, announced, now), Ok(true));
    peers.compare(id(2), &claim(&copy, 1), &claim(&original, 0), now);
    let rejection = Err(PeerRejected::SecondProcess { id: id(2) });
    for process in [&copy, &after(Some(&copy), 3)] {
        assert_eq!(peers.check_request(id(2), Some(process), announced, now), rejection);
        let at_its_address = peers.check_answer(id(2), Some(process), announced, now);
        assert_eq!(at_its_address, rejection);
    }
    assert!(peers.rejected(now + REPORT_DELAY)[0].beside_original);
    let restarted = after(Some(&original), 4);
    assert_eq!(peers.check_answer(id(2), Some(&restarted), announced, now), Ok(()));
    let chosen_by_the_others = peers.check_request(id(2), Some(&copy), Some(copy.start), now);
    assert_eq!(chosen_by_the_others, Ok(()));
}

#[test]
fn a_restart_during_the_call_is_no_copy() {
    let (peers, now) = (tracker(), Instant::now());
    let candidate = after(None, 1);
    let restarted = after(Some(&candidate), 2);
    peers.compare(id(2), &claim(&candidate, 1), &claim(&restarted, 0), now);
    assert_eq!(peers.check_answer(id(2), Some(&restarted), None, now), Ok(()));
    assert_eq!(peers.rejected(now + REPORT_DELAY), []);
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
