//! Inputs that once broke a decoder, each with its refusal, and the largest valid inputs beside them. The targets check
//! the memory. Most are too large to be good seeds, so they are not in the corpus.

use prost::Message as _;

use super::targets::Target;
use pilothouse_console::config_layers::{Layers, LoadError, load};
use pilothouse_domain::command::{BANNED_ADMINS_MAX, LABELS_MAX, REGISTRATIONS_PER_ENTRY_MAX};
use pilothouse_domain::controller_list::{CONTROLLERS_MAX, ENDPOINTS_PER_CONTROLLER_MAX, KEYS_PER_CONTROLLER_MAX};
use pilothouse_proto::elements::{self, ELEMENTS_MAX};
use pilothouse_proto::store;
use pilothouse_router::config::RouterFile;

fn delimited(content: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    prost::encode_length_delimiter(content.len(), &mut bytes).unwrap();
    bytes.extend_from_slice(content);
    bytes
}

fn field(number: u8, content: &[u8]) -> Vec<u8> {
    [vec![(number << 3) | 2], delimited(content)].concat()
}

fn empty_elements(number: u8, count: usize) -> Vec<u8> {
    field(number, &[]).repeat(count)
}

#[track_caller]
fn assert_refused(target: &str, kind: u8, bytes: impl AsRef<[u8]>, code: &str) {
    assert_eq!(Target::named(target).run(kind, bytes.as_ref()).unwrap_err().code, code);
}

#[test]
fn rejects_messages_full_of_empty_elements() {
    assert_refused("hello", 0, field(5, &empty_elements(3, 131_000)), "OutOfRange");
    assert_refused("list", 0, field(3, &empty_elements(5, 131_000)), "OutOfRange");
    assert_refused("peer", 0, empty_elements(4, 2_090_000), "OutOfRange");
    assert_refused("peer", 10, empty_elements(2, 2_090_000), "OutOfRange");
}

#[test]
fn counts_the_elements_at_all_depths_together() {
    let event_with_facts = |count| field(5, &field(3, &empty_elements(9, count)));
    assert_eq!(
        Target::named("hello").run(0, &event_with_facts(ELEMENTS_MAX - 1)),
        Ok(())
    );
    assert_refused("hello", 0, event_with_facts(ELEMENTS_MAX), "OutOfRange");
}

#[test]
fn rejects_elements_in_a_field_that_overruns_its_message() {
    let conditions = field(4, &empty_elements(2, 131_000));
    let (inside, outside) = conditions.split_at(4);
    assert_refused("hello", 0, [&field(4, inside), outside].concat(), "Internal");
}

#[test]
fn rejects_lists_full_of_empty_elements() {
    assert_refused("list", 1, empty_elements(1, 98_000), "undecodable");
    assert_refused("list", 2, empty_elements(6, 98_000), "undecodable");
    assert_refused("list_file", 0, empty_elements(6, 520_000), "Undecodable");
}

#[test]
fn rejects_a_log_entry_full_of_empty_members() {
    let refused = pilothouse_raft::codec::decode_entry(field(4, &empty_elements(2, 520_000)).into()).unwrap_err();
    assert!(refused.to_string().contains("repeated elements"), "{refused}");
}

#[test]
fn rejects_snapshot_records_full_of_empty_elements() {
    assert_refused(
        "snapshot",
        0,
        delimited(&field(6, &field(2, &empty_elements(2, 2_090_000)))),
        "Elements",
    );
    let header = store::SnapshotHeader {
        level: 1,
        routers: 1,
        ..Default::default()
    };
    let router = field(1, &empty_elements(8, 2_090_000));
    assert_refused(
        "snapshot",
        0,
        [delimited(&header.encode_to_vec()), delimited(&router)].concat(),
        "Elements",
    );
}

#[test]
fn rejects_a_snapshot_of_a_cluster_at_an_unknown_level() {
    let header = store::SnapshotHeader {
        level: 1,
        cluster_level: u32::MAX,
        ..Default::default()
    };
    assert_refused("snapshot", 0, delimited(&header.encode_to_vec()), "NewerLevel");
}

#[test]
fn the_largest_valid_records_are_within_the_limit_on_elements() {
    let keys = vec![store::PublicKey::default(); KEYS_PER_CONTROLLER_MAX];
    let labels = (0..LABELS_MAX)
        .map(|number| (number.to_string(), String::new()))
        .collect();
    let registration = store::Registration {
        labels,
        keys: keys.clone(),
        ..Default::default()
    };
    let batch = field(1, &registration.encode_to_vec()).repeat(REGISTRATIONS_PER_ENTRY_MAX);
    assert_eq!(elements::check::<store::Register>(&batch), Ok(()));

    let peer = vec!["https://controller.example:7001".to_owned(); ENDPOINTS_PER_CONTROLLER_MAX];
    let member = store::Member {
        router: peer.clone(),
        admin: peer.clone(),
        peer,
        keys,
        ..Default::default()
    };
    let membership = Some(store::Membership {
        members: vec![member; CONTROLLERS_MAX],
        ..Default::default()
    });
    let header = store::SnapshotHeader {
        membership: Some(store::AppliedMembership {
            membership,
            ..Default::default()
        }),
        announcements: vec![store::Announcement::default(); CONTROLLERS_MAX],
        banned_admins: vec![String::new(); BANNED_ADMINS_MAX],
        ..Default::default()
    };
    assert_eq!(
        elements::check::<store::SnapshotHeader>(&header.encode_to_vec()),
        Ok(())
    );
}

#[test]
fn rejects_a_configuration_key_that_serde_json_reserves() {
    assert_refused("configuration", 1, "'$serde_json::private::RawValue' = 1", "NotToml");
}

#[test]
fn rejects_a_deeply_nested_configuration() {
    let nested = |key: &str| {
        format!(
            "{}1{}",
            format!("{{{}=", [key; 70].join(".")).repeat(70),
            "}".repeat(70)
        )
    };
    let check = move || {
        assert_refused("configuration", 1, format!("a={}", nested("a")), "TooManyKeys");
        assert_refused("configuration", 1, format!("''={}", nested("''")), "TooManyKeys");
        assert_refused("configuration", 3, format!("LABELS={}", nested("a")), "BadValue");
        assert_refused("configuration", 3, format!("{}A=1", "A__".repeat(32_000)), "UnknownKey");
    };
    // The stack of a main thread, which loads the configuration.
    std::thread::Builder::new()
        .stack_size(8 << 20)
        .spawn(check)
        .unwrap()
        .join()
        .unwrap();
}

#[test]
fn rejects_a_long_configuration_key_with_many_values() {
    assert_refused(
        "configuration",
        1,
        format!("{}=[{}]", "k".repeat(16_000), "1,".repeat(8_000)),
        "TooManyKeys",
    );
}

#[test]
fn rejects_a_configuration_file_without_an_end() {
    let loaded = load::<RouterFile>(&Layers {
        file: Some("/dev/zero".into()),
        ..Layers::default()
    });
    assert!(matches!(loaded, Err(LoadError::TooLarge { .. })));
}
