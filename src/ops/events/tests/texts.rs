//! Compares all that follows from each event with `tests/data/events.txt`. Programs depend on the order of the kinds
//! and on the facts, and operators search for the texts.

use super::samples::one_of_each;
use crate::events::{Event, Kind};
use pilothouse_domain::ids::ControllerId;

/// The same event with other values in the fields that choose among its texts, severities or facts.
fn variations(sample: &Event) -> Vec<Event> {
    let mut all = vec![sample.clone()];
    for case in 0..4 {
        let mut event = sample.clone();
        vary(&mut event, case);
        if !all.contains(&event) {
            all.push(event);
        }
    }
    all
}

fn vary(event: &mut Event, case: usize) {
    let is_odd = case % 2 == 1;
    let refusal = ["stale", "conflict"][case / 2];
    match event {
        Event::OfferRefused { late, reason, .. } => (*late, *reason) = (is_odd, refusal),
        Event::RouterRefused { late, reason, .. } => (*late, *reason) = (is_odd, refusal.into()),
        Event::RunningOnSeeds { first: flag, .. }
        | Event::CertificateExpires { over: flag, .. }
        | Event::NotRenewed { urgent: flag, .. }
        | Event::LinkDown { urgent: flag, .. }
        | Event::MemberDown { urgent: flag, .. }
        | Event::MemberBehind { receives: flag, .. } => *flag = is_odd,
        Event::RouterRegistered { others: count, .. } | Event::ListPublished { behind: count, .. } => {
            *count = u64::from(is_odd);
        }
        Event::ClockOff { by_s, .. } | Event::ClockWrong { by_s } => *by_s = if is_odd { 400 } else { -400 },
        Event::EnrolmentRefused { reason, .. } => *reason = if is_odd { "token_unknown" } else { "token_used" },
        Event::PublicationWithheld { reason, .. } => *reason = if is_odd { "unendorsed" } else { "empty" },
        Event::OutputStale { output, .. } => *output = if is_odd { "forward" } else { "template" },
        Event::LeaderChanged { before, .. } => *before = ControllerId::new(u64::from(is_odd)),
        Event::NoControllerReachable { held, .. } => *held = is_odd.then(|| "1.7".into()),
        Event::AddressUnlisted { command, .. } => *command = is_odd.then(|| "a command".into()),
        Event::DiskLow { free_inodes, .. } => *free_inodes = is_odd.then_some(9),
        Event::EpochsDiffer { theirs, .. } => *theirs = is_odd.then_some(9),
        _ => {}
    }
}

fn describe(event: &Event) -> String {
    let mut text = format!("{} {}, about {}", event.kind() as usize, event.code(), event.subject());
    if event.is_cluster_wide() {
        text += ", of the cluster";
    }
    if Kind::is_of_a_service(event.code()) {
        text += ", of a service";
    }
    if let Some(occasion) = event.occasion() {
        text += &format!(", occasion {occasion}");
    }
    text += &format!("\n  {}: {event}\n", event.severity().as_str());
    text + &format!("  hint: {}\n  facts: {:?}\n", event.hint(), event.facts())
}

#[test]
fn reference_has_the_texts_and_facts_of_each_event() {
    let mut samples = one_of_each();
    samples.sort_by_key(Event::kind);
    let text: String = samples
        .iter()
        .flat_map(variations)
        .map(|event| describe(&event))
        .collect();
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/data/events.txt");
    if std::env::var_os("BLESS").is_some() {
        std::fs::write(path, &text).unwrap();
    }
    assert!(
        std::fs::read_to_string(path).unwrap() == text,
        "run this test with BLESS=1, and review the difference"
    );
}
