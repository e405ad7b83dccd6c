//! Every message of protocol 1 as bytes: today's messages decode and encode them without a difference.
//! `tests/data/protocol-1.txt` is never edited.

use std::collections::BTreeMap;

use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::{
    ControllerMessage, FlatList, ListUpdate, Refused, RegisterRequest, RegisterResponse, RouterMessage, WatchRequest,
    Welcome,
};
use prost::Message;

const GOLDEN: &str = include_str!("../../data/protocol-1.txt");

/// All messages by name.
fn golden() -> BTreeMap<&'static str, Vec<u8>> {
    let byte = |digits: &[u8]| u8::from_str_radix(std::str::from_utf8(digits).unwrap(), 16).unwrap();
    let lines = GOLDEN.lines().filter(|line| !line.starts_with('#'));
    let parts = lines.map(|line| line.split_once(' ').unwrap());
    parts
        .map(|(name, hex)| (name, hex.as_bytes().chunks(2).map(byte).collect()))
        .collect()
}

fn encoded_again<M: Message + Default>(bytes: &[u8]) -> Vec<u8> {
    M::decode(bytes).unwrap().encode_to_vec()
}

#[test]
fn every_message_of_protocol_1_keeps_its_bytes() {
    let golden = golden();
    assert_eq!(golden.len(), 16, "a message is missing");
    for (name, bytes) in golden {
        let now = match name.split('.').next().unwrap() {
            "RegisterRequest" => encoded_again::<RegisterRequest>(&bytes),
            "RegisterResponse" => encoded_again::<RegisterResponse>(&bytes),
            "RouterMessage" => encoded_again::<RouterMessage>(&bytes),
            "WatchRequest" => encoded_again::<WatchRequest>(&bytes),
            "FlatList" => encoded_again::<FlatList>(&bytes),
            "ListUpdate" => encoded_again::<ListUpdate>(&bytes),
            "ControllerMessage" => encoded_again::<ControllerMessage>(&bytes),
            _ => panic!("unknown message {name}"),
        };
        assert_eq!(now, bytes, "{name}: this breaks deployed routers");
    }
}

#[test]
fn fields_of_protocol_1_are_not_swapped() {
    let golden = golden();
    let decoded = |name: &str| ControllerMessage::decode(&*golden[name]).unwrap().kind.unwrap();
    let refused = Refused {
        reason: "no_common_protocol".into(),
        message: "too old".into(),
        hint: "upgrade".into(),
        supported_min: 2,
        supported_max: 3,
        retry_after_ms: 500,
        ..Refused::default()
    };
    assert_eq!(decoded("ControllerMessage.refused"), Kind::Refused(refused));
    let welcome = Welcome {
        protocol: 1,
        cluster_id: vec![0xc1, 0x05, 0x7e, 0x12],
        controller_id: 2,
        leader_hint: 3,
        heartbeat_ms: 1000,
        ..Welcome::default()
    };
    assert_eq!(decoded("ControllerMessage.welcome"), Kind::Welcome(welcome));
}
