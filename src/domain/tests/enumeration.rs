//! Checks that every refusal has a unique stable code, a hint, and an example in the transcripts.

use std::collections::BTreeSet;

use strum::VariantNames;

use crate::change::membership_change;
use crate::change::upgrade::Blocker;
use crate::fixtures;
use crate::list::acceptance;
use crate::replicated::access::Denial;
use crate::replicated::command::{CommandRefusal, RegistrationRefusal};
use crate::replicated::token::TokenRefusal;

/// Codes of types that have no transcript. They are added, never changed.
const CODES: &str = include_str!("../../../tests/data/codes.txt");

const OFFERS: &str = include_str!("../../../tests/data/transcripts/offers.txt");
const PLANS: &str = include_str!("../../../tests/data/transcripts/plans.txt");
const REGISTRATIONS: &str = include_str!("../../../tests/data/transcripts/registrations.txt");

#[test]
fn codes_do_not_change_with_the_names_of_variants() {
    let types = [
        ("access", Denial::VARIANTS),
        ("command", CommandRefusal::VARIANTS),
        ("token", TokenRefusal::VARIANTS),
        ("upgrade", Blocker::VARIANTS),
    ];
    assert_eq!(
        types
            .map(|(name, codes)| format!("{name}: {}\n", codes.join(" ")))
            .concat(),
        CODES
    );
}

fn check_codes(codes: &[&str]) {
    let distinct: BTreeSet<_> = codes.iter().collect();
    assert_eq!(distinct.len(), codes.len(), "two refusals share a code: {codes:?}");
    for code in codes {
        assert!(
            !code.is_empty()
                && code
                    .bytes()
                    .all(|b| b.is_ascii_lowercase() || b == b'_' || b.is_ascii_digit())
        );
    }
}

/// Codes that the transcript does not contain. Each enum has its own transcript, because some codes occur in several
/// enums.
fn unseen(codes: &[&str], transcript: &str) -> Vec<String> {
    let seen = |code: &str| {
        let answers = [format!("refuse ({code}): "), format!("refused ({code}): ")];
        answers.iter().any(|answer| transcript.contains(answer))
    };
    codes
        .iter()
        .filter(|code| !seen(code))
        .map(ToString::to_string)
        .collect()
}

/// Whether the hint is a sentence instead of a single word.
fn is_actionable(hint: &str) -> bool {
    hint.split_whitespace().count() >= 3
}

#[test]
fn every_offer_refusal_has_a_code_a_hint_and_an_example() {
    let refusals = fixtures::offer_refusals();
    let codes: Vec<_> = refusals.iter().map(acceptance::Refusal::code).collect();
    check_codes(&codes);
    assert!(
        refusals
            .iter()
            .all(|refusal| is_actionable(&refusal.hint()) && !refusal.to_string().is_empty())
    );
    assert_eq!(
        unseen(&codes, OFFERS),
        ["too_often"],
        "this one needs a clock, so the keeper's tests cover it"
    );
}

#[test]
fn every_plan_refusal_has_a_code_a_hint_and_an_example() {
    let refusals = fixtures::plan_refusals();
    let codes: Vec<_> = refusals.iter().map(membership_change::Refusal::code).collect();
    check_codes(&codes);
    assert!(
        refusals
            .iter()
            .all(|refusal| is_actionable(refusal.hint()) && !refusal.to_string().is_empty())
    );
    assert_eq!(unseen(&codes, PLANS), Vec::<String>::new());
}

#[test]
fn every_registration_refusal_has_a_code_and_an_example() {
    let refusals = fixtures::registration_refusals();
    let codes: Vec<_> = refusals.iter().map(RegistrationRefusal::code).collect();
    check_codes(&codes);
    assert_eq!(unseen(&codes, REGISTRATIONS), Vec::<String>::new());
}
