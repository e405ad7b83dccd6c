//! The verdicts of the controllers' checks: how results become one, and which counts if controllers disagree.

use std::collections::BTreeMap;

use serde::Serialize;

use super::{Address, ServiceName};

/// What a check says about an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, strum::IntoStaticStr)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
#[non_exhaustive]
pub enum Verdict {
    Passing,
    Failing,
}

impl Verdict {
    #[must_use]
    pub const fn of(passes: bool) -> Self {
        if passes { Self::Passing } else { Self::Failing }
    }
}

/// The results of the checks of one service. Two equal results in a row set the verdict on an address.
///
/// A change waits for one more result while another address is about to change in the same way. So a fault of all
/// addresses, and its end, reach routers as one change, and they end no connection in between.
#[derive(Debug, Clone, Default)]
pub struct Tally(BTreeMap<Address, Results>);

#[derive(Debug, Clone, Copy)]
struct Results {
    last: Verdict,
    /// How often it came in a row.
    run: u8,
    verdict: Option<Verdict>,
}

impl Tally {
    /// Returns the verdicts that the result changes.
    pub fn record(&mut self, address: &Address, result: Verdict) -> Vec<(Address, Verdict)> {
        let before = self.0.get(address);
        let results = Results {
            last: result,
            run: before
                .filter(|one| one.last == result)
                .map_or(1, |one| one.run.saturating_add(1)),
            verdict: before.and_then(|one| one.verdict),
        };
        self.0.insert(address.clone(), results);
        let is_new = |one: &Results| one.verdict != Some(one.last);
        let begun = self.0.values().filter(|one| is_new(one) && one.run == 1);
        let begun: Vec<_> = begun.map(|one| one.last).collect();
        let mut changes = Vec::new();
        for (address, one) in self.0.iter_mut().filter(|(_, one)| is_new(one)) {
            if one.run > 2 || one.run == 2 && !begun.contains(&one.last) {
                one.verdict = Some(one.last);
                changes.push((address.clone(), one.last));
            }
        }
        changes
    }

    /// Forgets the addresses that are not checked any more.
    pub fn retain(&mut self, is_checked: impl Fn(&Address) -> bool) {
        self.0.retain(|address, _| is_checked(address));
    }
}

/// The verdicts on one service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceView {
    /// Whether only one address at a time may get connections.
    pub primary: bool,
    /// Each with the time of its change, in milliseconds on the receiver's clock.
    pub verdicts: BTreeMap<Address, (Verdict, i64)>,
}

impl ServiceView {
    #[must_use]
    pub fn verdict(&self, address: &Address) -> Option<Verdict> {
        self.verdicts.get(address).map(|(verdict, _)| *verdict)
    }
}

/// The verdicts of one controller, by service.
pub type View = BTreeMap<ServiceName, ServiceView>;

/// Joins the views of several controllers; `None` without any. The verdict that changed last wins, because the view of a
/// lost controller lingers until its session times out.
pub fn merged<'a>(views: impl Iterator<Item = &'a View>) -> Option<View> {
    let mut merged = None;
    for view in views {
        let merged: &mut View = merged.get_or_insert_default();
        for (name, service) in view {
            let known = merged.entry(name.clone()).or_default();
            known.primary |= service.primary;
            for (address, dated) in &service.verdicts {
                let latest = known.verdicts.entry(address.clone()).or_insert(*dated);
                *latest = std::cmp::max_by_key(*dated, *latest, |(_, changed_ms)| *changed_ms);
            }
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Failing, Passing};
    use super::*;

    /// A letter is the result of an address: a capital one passes. Returns the changes after each.
    fn changes(results: &str) -> String {
        let mut tally = Tally::default();
        let after = |letter: char| {
            let address = format!("{}:1", letter.to_ascii_lowercase()).parse().unwrap();
            let changes = tally.record(&address, Verdict::of(letter.is_uppercase()));
            changes.len().to_string()
        };
        results.chars().map(after).collect()
    }

    #[test]
    fn two_equal_results_in_a_row_change_the_verdict() {
        assert_eq!(changes("AaAAAaAAaa"), "0001000001");
        assert_eq!(changes("AAbbaBaB"), "01010011", "a primary and its successor");
    }

    #[test]
    fn addresses_that_change_together_are_one_change() {
        assert_eq!(changes("ABCABCabcabc"), "000003000003");
        assert_eq!(changes("ABABabaB"), "00020001", "the other recovers");
        assert_eq!(changes("ABABabaa"), "00020001", "the other hangs");
    }

    #[test]
    fn the_last_change_wins_and_any_view_sets_the_primary() {
        let (name, address): (ServiceName, Address) = ("db".parse().unwrap(), "h:1".parse().unwrap());
        let view = |primary, dated| {
            let verdicts = [(address.clone(), dated)].into();
            View::from([(name.clone(), ServiceView { primary, verdicts })])
        };
        let views = [view(true, (Passing, -5)), View::new(), view(false, (Failing, 7))];
        assert_eq!(merged(views.iter()), Some(view(true, (Failing, 7))));
        assert_eq!(merged(views.iter().rev()), Some(view(true, (Failing, 7))));
        assert_eq!(merged(views.iter().take(0)), None);
    }
}
