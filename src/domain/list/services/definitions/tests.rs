//! Where stored addresses go, and how they move.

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
    let excess: Excess = counts(&all.with(&name, Some(definition)), None).unwrap_err();
    assert_eq!(excess.to_string(), "33 addresses, and the limit is 32");
}

#[test]
fn a_removed_host_stays_drained_unless_it_has_a_last_address() {
    let [shared, last]: [Address; 2] =
        [1, 2].map(|port| format!("{}:{port}", member(2).peer[0].host()).parse().unwrap());
    let mut all = Definitions::default();
    for (name, addresses) in [("a", vec![shared.clone(), at(0)]), ("b", vec![last])] {
        all = all.with(
            &name.parse().unwrap(),
            Some(Definition {
                addresses,
                ..Definition::default()
            }),
        );
    }
    let next = all.with_host_drained(id(2), &membership(&[&[1, 2]], &[]), 7);
    assert_eq!(next.drained, [(shared, 7)].into());
}

/// A digit for each service, which is its port on three hosts. The last has a primary.
fn batches(ports: &str) -> Result<String, String> {
    let mut all = Definitions::default();
    let mut moves = moving::Moves::default();
    for (name, (index, port)) in ('a'..).zip(ports.char_indices()) {
        let [old, second, third, new]: [Address; 4] =
            [1, 2, 3, 4].map(|host| format!("h{host}:1{port}").parse().unwrap());
        let definition = Definition {
            addresses: vec![old.clone(), second, third],
            check: None,
            primary: index + 1 == ports.len(),
            backups: Default::default(),
            failback: false,
        };
        all = all.with(&name.to_string().parse().unwrap(), Some(definition));
        moves.0.insert(old, new);
    }
    let letters = |batch: &moving::Batch| batch.iter().map(ServiceName::as_str).collect::<String>();
    match moves.batches(&all, &[ServiceAddresses::default()]) {
        Ok(batches) => Ok(Vec::from_iter(batches.iter().map(letters)).join(" ")),
        Err(moving::NoRoom(batch, excess)) => Err(format!("{}: {excess}", letters(&batch))),
    }
}

#[test]
fn as_many_services_move_at_a_time_as_fit() {
    assert_eq!(batches("01234567").unwrap(), "abcdefgh");
    assert_eq!(batches("012345678").unwrap(), "abcdi efgh");
    assert_eq!(batches("0123456784").unwrap(), "ej ab cd fg hi");
    assert_eq!(
        batches("0003456789").unwrap_err(),
        "abc: 33 addresses, and the limit is 32"
    );
}

#[test]
fn only_the_operator_moves_a_server_of_a_service_with_backups() {
    let list = |hosts: &str| Vec::<Address>::from_iter(hosts.chars().map(|host| format!("{host}:1").parse().unwrap()));
    let moves = moving::Moves(list("o").into_iter().zip(list("n")).collect());
    for (servers, backups, needs_operator, backups_after) in [
        ("oa", "", false, ""),
        ("ab", "b", false, "b"),
        ("ob", "b", true, "b"),
        ("ao", "o", true, "n"),
        ("obn", "bn", true, "b"),
        ("nbo", "bo", true, "b"),
    ] {
        let service = Definition {
            addresses: list(servers),
            backups: list(backups).into_iter().collect(),
            ..Definition::default()
        };
        assert_eq!(moves.needs_operator(&service), needs_operator, "{servers}");
        assert_eq!(moves.backups_after(&service), list(backups_after), "{servers}");
    }
}
