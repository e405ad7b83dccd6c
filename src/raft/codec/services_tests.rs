//! Tests of the services in membership entries and snapshots.

use super::*;
use pilothouse_domain::fixtures::{id, ids, membership};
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
