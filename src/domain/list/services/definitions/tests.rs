//! Where stored addresses go, and which changes are risky.

use super::*;
use crate::fixtures::{id, member, membership};

fn at(index: usize) -> Address {
    format!("h:{}", index + 1).parse().unwrap()
}

#[test]
fn an_address_belongs_to_the_member_on_its_host_until_that_leaves() {
    let name: ServiceName = "db".parse().unwrap();
    let own: Address = format!("{}:1", member(2).peer[0].host()).parse().unwrap();
    let mut definition = Definition {
        addresses: vec![own.clone(), at(0)],
        ..Definition::default()
    };
    let files = Configured::from([(id(1), ServiceAddresses::lenient([("db", &["hidden:1".to_owned()][..])]))]);
    let counts = |definitions: &Definitions, leaving| {
        let (records, held_back) = definitions.records(&membership(&[&[1, 2]], &[]), &files, leaving)?;
        assert!(held_back.is_empty());
        Ok([1, 2].map(|number| records.of(id(number)).iter().flat_map(|(_, all)| all).count()))
    };
    let mut all = Definitions::default().with(&name, Some(definition.clone()));
    assert_eq!(counts(&all, None), Ok([1, 2]));
    assert_eq!(counts(&all, Some(id(2))), Ok([2, 2]));

    all.drained.insert(own, 7);
    assert_eq!(counts(&all.with(&name, Some(definition.clone())), None), Ok([1, 1]));
    definition.primary = true;
    assert_eq!(counts(&all.with(&name, Some(definition.clone())), None), Ok([1, 2]));
    assert_eq!(all.with(&name, None), Definitions::default());

    definition.addresses.extend((1..32).map(at));
    assert_eq!(
        counts(&all.with(&name, Some(definition)), None),
        Err(InvalidService::TooLarge)
    );
}

/// A letter for each address: the primary (P), passing, failing, closed (x), or absent (-). With `!` it has a primary.
fn situation(letters: &str) -> Situation {
    let those = |wanted: &str| -> BTreeSet<_> {
        letters
            .match_indices(|letter| wanted.contains(letter))
            .map(|(index, _)| at(index))
            .collect()
    };
    Situation {
        serving: those("Ppfx"),
        connecting: those("Ppf"),
        passing: those("Pp"),
        has_check: true,
        has_primary: letters.ends_with('!'),
        primary: those("P").pop_first(),
    }
}

#[test]
fn a_mistake_cannot_take_a_working_service_down() {
    for (before, after, expected) in [
        ("ppp", "p--", None),
        ("pp-", "ppx", None),
        ("px-", "p-x", None),
        ("pfx", "-fx", Some(Risk::NoneWorks)),
        ("ppp", "fff", Some(Risk::NoneWorks)),
        (
            "pp-",
            "p-x",
            Some(Risk::Exchange {
                dropped: at(1),
                added: at(2),
            }),
        ),
        ("Pff!", "pf-!", None),
        ("Pp-!", "ppp!", None),
        ("Pff!", "pff", Some(Risk::PrimaryEnds)),
        ("Ppp!", "-pp!", Some(Risk::TakesPrimary(at(0)))),
        ("Pff!", "fpp!", Some(Risk::PrimaryFails(at(0)))),
        ("Pff!", "ppp!", Some(Risk::SeveralPass(3))),
        ("ppp", "ppp!", Some(Risk::SeveralPass(3))),
    ] {
        assert_eq!(
            risk(&situation(before), &situation(after)),
            expected,
            "{before} to {after}"
        );
    }
}
