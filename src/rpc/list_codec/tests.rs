//! Tests of the list encodings: round trips, hostile bytes, and faulty encoders.

use prost::Message;

use super::*;
use pilothouse_domain::fixtures::{Draft, endpoint, key};
use pilothouse_domain::membership::Membership;

fn list(voters: u64) -> ControllerList {
    let voters: Vec<_> = (1..=voters).collect();
    Draft::new(&[&voters], &[]).list()
}

#[test]
fn valid_list_is_encoded_for_every_protocol() {
    let publication = Codec::default().prepare(&list(3), None, &[]).unwrap();
    assert_eq!(
        publication.encoding(ProtocolVersion::FLAT).protocol,
        ProtocolVersion::FLAT
    );
    assert_eq!(
        publication.encoding(ProtocolVersion::STRUCTURED).protocol,
        ProtocolVersion::STRUCTURED
    );
    assert_eq!(
        publication.encoding(ProtocolVersion::new(9).unwrap()).protocol,
        ProtocolVersion::STRUCTURED
    );
}

#[test]
fn detects_an_encoder_that_loses_all_controllers() {
    for wrong in ProtocolRange::SUPPORTED.versions() {
        assert!(
            faulty_in(wrong, |_| Bytes::new()).prepare(&list(3), None, &[]).is_err(),
            "protocol {wrong}"
        );
    }
}

#[test]
fn detects_an_encoder_that_loses_one_controller() {
    for wrong in ProtocolRange::SUPPORTED.versions() {
        let faulty = faulty_in(wrong, move |_| encode(&list(2), wrong));
        let refused = faulty.prepare(&list(3), None, &[]).unwrap_err();
        assert_eq!(refused.code(), "undecodable");
        assert!(
            refused.to_string().contains(&format!("protocol {wrong} differs")),
            "{refused}"
        );
    }
}

#[test]
fn detects_an_encoder_with_a_wrong_index_for_protocol_1() {
    for index in [0, 1, u64::MAX] {
        let faulty = faulty_in(ProtocolVersion::FLAT, move |bytes| {
            let flat = pilothouse_proto::router::FlatList::decode(bytes).unwrap();
            pilothouse_proto::router::FlatList { index, ..flat }
                .encode_to_vec()
                .into()
        });
        assert_eq!(
            faulty.prepare(&list(3), None, &[]).unwrap_err().code(),
            "undecodable",
            "index {index}"
        );
    }
}

/// An encoder that is faulty for only one protocol version.
fn faulty_in(wrong: ProtocolVersion, fault: impl Fn(Bytes) -> Bytes + Send + Sync + 'static) -> Codec {
    Codec::with_encoder(move |list, protocol| {
        let bytes = encode(list, protocol);
        if protocol == wrong { fault(bytes) } else { bytes }
    })
}

/// A list that uses all fields: a joint change, a learner, a removed id, a recovery, and several endpoints.
fn rich() -> ControllerList {
    let mut draft = Draft::new(&[&[1, 2, 3], &[1, 2, 4]], &[5])
        .version(2, 9)
        .recovery(0xbeef)
        .retired(&[6]);
    draft.term = 3;
    draft.previous_log_index = Some(4);
    let mut members: Vec<_> = draft.membership.members().cloned().collect();
    members[0].router.push(endpoint("http://[2001:db8::1]:7002"));
    members[1].keys.push(key(8));
    draft.membership = Membership::new(draft.membership.voter_sets().to_vec(), members);
    draft.list()
}

/// Existing routers decode these bytes and would be cut off if they changed.
#[test]
fn encodings_never_change() {
    let cases = [
        (ProtocolVersion::FLAT, include_str!("../../../tests/data/list-1.hex")),
        (
            ProtocolVersion::STRUCTURED,
            include_str!("../../../tests/data/list-2.hex"),
        ),
    ];
    for (protocol, golden) in cases {
        let bytes = encode(&rich(), protocol);
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let golden: String = golden.lines().filter(|line| !line.starts_with('#')).collect();
        assert_eq!(hex, golden, "protocol {protocol}");
        match decode(protocol.get(), &bytes, None) {
            Content::Structured { list, .. } => assert_eq!(ControllerList::try_from(*list).unwrap(), rich()),
            Content::Flat { addresses } => assert_eq!(addresses.len(), 6),
            Content::Undecodable { detail } => panic!("{detail}"),
        }
    }
}

#[test]
fn decoding_never_panics() {
    for protocol in ProtocolRange::SUPPORTED.versions() {
        let bytes = encode(&rich(), protocol);
        for cut in 0..bytes.len() {
            for number in 0..4 {
                let _ = decode(number, &bytes[..cut], None);
            }
        }
    }
}

#[test]
fn bytes_of_services_never_change_and_malformed_ones_cost_no_list() {
    use pilothouse_domain::fixtures::{id, ids};
    use pilothouse_domain::services::{ServiceAddresses, Services};
    let services = Services::default()
        .with_addresses(id(1), ServiceAddresses::lenient([("api", &["h:1".to_owned()][..])]))
        .with_drained(ids(&[1]))
        .with_retired(["old".parse().unwrap()].into());
    let listed = list(1).with_services(&services);
    let mut bytes = encode(&listed, ProtocolVersion::STRUCTURED).to_vec();
    let golden = b"\x42\x0a\x0a\x03api\x12\x03h:1\x48\x01";
    let at = bytes.windows(golden.len()).position(|part| part == golden).unwrap();
    assert!(bytes.ends_with(b"\x62\x03old"));
    assert_eq!(judge(&listed, None), Ok(()));
    bytes[at + 9] = b';';
    assert!(matches!(decode(2, &bytes, None), Content::Structured { .. }));
    assert!(with_services(list(1), &bytes).services().providers().is_empty());
}
