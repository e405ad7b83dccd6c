//! Tests of the services in membership entries and snapshots.

use super::*;
use pilothouse_domain::command::{Change, Command};
use pilothouse_domain::fixtures::{id, ids, membership};
use pilothouse_domain::services::definitions::{Definition, Definitions, StoredCheck};
use pilothouse_domain::services::{ServiceAddresses, Services};
use pilothouse_domain::state::ClusterState;

#[test]
fn services_need_level_7_and_their_bytes_never_change() {
    let services = Services::default()
        .with_addresses(id(2), ServiceAddresses::lenient([("api", &["h:1".to_owned()][..])]))
        .with_drained(ids(&[2]))
        .with_retired(["old".parse().unwrap()].into());
    let (members, position) = (
        membership(&[&[1]], &[2]).with_services(services),
        LogPosition { term: 1, index: 1 },
    );
    let entry = Entry {
        log_id: log_id_at(position),
        payload: EntryPayload::Membership(membership_to_raft(&members).unwrap()),
    };
    let bytes = encode_entry(&entry);
    assert!(
        bytes.ends_with(b"\x4a\x0a\x0a\x03api\x12\x03h:1\x50\x01\x1a\x03old"),
        "{bytes:?}"
    );
    assert_eq!(stored_entry(&entry).level, 7);
    assert_eq!(decode_entry(bytes).unwrap().payload, entry.payload);

    let (mut state, mut decoder) = (ClusterState::default(), SnapshotDecoder::default());
    state.apply_membership(position, members);
    encode_snapshot(&state).for_each(|record| decoder.push(&record).unwrap());
    assert_eq!(decoder.finish().unwrap(), state);
}

#[test]
fn definitions_need_level_8_and_their_bytes_never_change() {
    let check = StoredCheck {
        url: "u".into(),
        liveness_url: Some("l".into()),
        server_name: Some("s".into()),
        ca: vec![vec![9]],
        insecure: true,
        interval_s: 2,
        timeout_s: 3,
        resets: true,
    };
    let definition = Definition {
        addresses: vec!["h:1".parse().unwrap()],
        check: Some(check),
        primary: true,
        backups: Default::default(),
        failback: false,
    };
    let all = Definitions {
        services: [("db".parse().unwrap(), definition)].into(),
        drained: [("h:1".parse().unwrap(), 7)].into(),
    };
    let command = Command {
        time_ms: 0,
        change: Change::Define(all.into()),
    };
    let position = LogPosition { term: 1, index: 1 };
    let entry = Entry {
        log_id: log_id_at(position),
        payload: EntryPayload::Normal(command.clone().into()),
    };
    let golden = b"\xda\x01\x2c\x0a\x21\x0a\x02db\x12\x03h:1\x1a\x14\x0a\x01u\x12\x01l\x1a\x01s\x22\x01\x09\
                   \x28\x01\x30\x02\x38\x03\x40\x01\x20\x01\x12\x07\x0a\x03h:1\x10\x07";
    let bytes = encode_entry(&entry);
    assert!(bytes.ends_with(golden), "{bytes:?}");
    assert_eq!(stored_entry(&entry).level, 8);
    assert_eq!(decode_entry(bytes).unwrap().payload, entry.payload);

    let mut state = ClusterState::default();
    let mut decoder = SnapshotDecoder::default();
    state.apply(position, &command);
    encode_snapshot(&state).for_each(|record| decoder.push(&record).unwrap());
    assert_eq!(decoder.finish().unwrap(), state);
}

#[test]
fn later_parts_of_a_definition_need_their_level_and_keep_their_bytes() {
    let with_failback = Definition {
        failback: true,
        ..Definition::default()
    };
    let with_backup = Definition {
        backups: ["h:1".parse().unwrap()].into(),
        ..Definition::default()
    };
    let with_tcp = Definition {
        check: Some(StoredCheck {
            url: "tcp://{address}".into(),
            ..StoredCheck::default()
        }),
        ..Definition::default()
    };
    for (definition, level, golden) in [
        (with_failback, 10, &b"db\x30\x01"[..]),
        (with_backup, 9, b"db\x2a\x03h:1"),
        (with_tcp, 9, b"db\x1a\x11\x0a\x0ftcp://{address}"),
    ] {
        let all = Definitions::default().with(&"db".parse().unwrap(), Some(definition));
        let command = Command {
            time_ms: 0,
            change: Change::Define(all.into()),
        };
        let entry = Entry {
            log_id: log_id_at(LogPosition { term: 1, index: 1 }),
            payload: EntryPayload::Normal(command.into()),
        };
        let bytes = encode_entry(&entry);
        assert!(bytes.ends_with(golden), "{bytes:?}");
        assert_eq!(stored_entry(&entry).level, level);
        assert_eq!(decode_entry(bytes).unwrap().payload, entry.payload);
    }
}
