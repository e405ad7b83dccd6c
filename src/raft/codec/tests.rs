//! Round trips, golden bytes, and rejected input.

use openraft::EntryPayload;
use prost::Message as _;

use super::*;
use pilothouse_domain::command::{Change, Command, Registration};
use pilothouse_domain::controller_list::{ClusterIdentity, Epoch};
use pilothouse_domain::feature::Announcement;
use pilothouse_domain::fixtures::{id, ids};
use pilothouse_domain::ids::{AdminId, BootId, ClusterId, ControllerName, Incarnation, RecoveryId, TokenId};
use pilothouse_domain::membership::{Member, Membership, PublicKey};
use pilothouse_domain::negotiation::ProtocolRange;
use pilothouse_domain::principal::RoleKind;
use pilothouse_domain::starts::Start;
use pilothouse_domain::state::{ClusterState, RouterHistory};
use pilothouse_domain::token::{Redemption, Token, TokenRecord};

fn member(n: u64) -> Member {
    Member {
        id: id(n),
        name: ControllerName::new(format!("controller-{n}")).unwrap(),
        incarnation: Incarnation::from_u128(u128::from(n) << 64 | 7),
        peer: vec![format!("http://10.0.0.{n}:7001").parse().unwrap()],
        router: vec![
            format!("http://10.0.0.{n}:7002").parse().unwrap(),
            format!("https://r{n}.example:443").parse().unwrap(),
        ],
        admin: vec![format!("http://10.0.0.{n}:7003").parse().unwrap()],
        keys: vec![PublicKey {
            scheme: 1,
            bytes: vec![n as u8; 4],
        }],
        zone: None,
    }
}

fn joint() -> Membership {
    Membership::new(vec![ids(&[1, 2]), ids(&[2, 3])], (1..=4).map(member))
}

fn identity() -> ClusterIdentity {
    ClusterIdentity {
        cluster: ClusterId::from_u128(0xc1),
        epoch: Epoch::new(1_700_000_000).unwrap(),
        recovery: Some(RecoveryId::from_u128(0x4e)),
    }
}

fn registration() -> Registration {
    Registration {
        router: RouterId::new("edge-7").unwrap(),
        boot: BootId::from_u128(0xb007),
        sequence: 3,
        software_version: "0.1.0".into(),
        protocols: ProtocolRange::SUPPORTED,
        labels: [
            ("site".to_owned(), "ams".to_owned()),
            ("rack".to_owned(), "4".to_owned()),
        ]
        .into_iter()
        .collect(),
        keys: vec![],
    }
}

fn announcement() -> Announcement {
    Announcement {
        controller: id(2),
        incarnation: Incarnation::from_u128(9),
        software_version: "0.1.0".into(),
        level_min: FeatureLevel::ONE,
        level_max: FeatureLevel::ONE,
        protocols: ProtocolRange::SUPPORTED,
        start: None,
    }
}

fn start() -> Start {
    Start {
        number: 17,
        boot: BootId::from_u128(0x57a7),
    }
}

fn token() -> Token {
    Token {
        id: TokenId::from_u128(0x70_ce4),
        secret_sha256: [3; 32],
        role: RoleKind::Router,
        subject: RouterId::new("edge-7").unwrap(),
        ttl_ms: 3_600_000,
        uses: None,
        lasting: None,
        ca_sha256: Vec::new(),
    }
}

fn redemption() -> Redemption {
    let Token {
        id,
        secret_sha256,
        subject,
        ..
    } = token();
    Redemption {
        id,
        secret_sha256,
        subject,
        key_sha256: [4; 32],
    }
}

fn entries() -> Vec<(&'static str, Entry)> {
    let payloads = [
        ("blank", EntryPayload::Blank),
        (
            "membership",
            EntryPayload::Membership(membership_to_raft(&joint()).unwrap()),
        ),
        (
            "found",
            command(Change::Found {
                identity: identity(),
                level: FeatureLevel::ONE,
            }),
        ),
        ("register", command(Change::Register(vec![registration().into()]))),
        ("forget", command(Change::Forget(RouterId::new("edge-7").unwrap()))),
        ("announce", command(Change::Announce(announcement()))),
        ("ban", command(Change::Ban(RouterId::new("edge-7").unwrap()))),
        ("allow", command(Change::Allow(RouterId::new("edge-7").unwrap()))),
        ("create-token", command(Change::CreateToken(token()))),
        ("redeem-token", command(Change::RedeemToken(redemption()))),
        ("raise", command(Change::Raise(FeatureLevel::THREE))),
        (
            "reset-time",
            command(Change::ResetTime {
                time_ms: 1_763_000_000_000,
            }),
        ),
        (
            "announce-start",
            command(Change::Announce(Announcement {
                start: Some(start()),
                ..announcement()
            })),
        ),
        (
            "ban-admin",
            command(Change::BanAdmin {
                admin: AdminId::new("alice").unwrap(),
                lift: true,
            }),
        ),
        (
            "drain",
            command(Change::Drain {
                controller: member(2).id,
                lift: true,
            }),
        ),
        ("revoke-token", command(Change::RevokeToken(TokenId::from_u128(9)))),
        ("shared-token", command(Change::CreateToken(shared_token()))),
        (
            "zone",
            EntryPayload::Membership(membership_to_raft(&with_zone()).unwrap()),
        ),
    ];
    payloads
        .map(|(name, payload)| {
            (
                name,
                Entry {
                    log_id: log_id_at(LogPosition { term: 5, index: 42 }),
                    payload,
                },
            )
        })
        .into()
}

fn command(change: Change) -> EntryPayload<EncodedCommand, openraft::Membership<u64, crate::types::NodeRecord>> {
    EntryPayload::Normal(
        Command {
            time_ms: 1_764_000_000_000,
            change,
        }
        .into(),
    )
}

#[test]
fn every_kind_of_entry_survives_a_round_trip() {
    for (name, entry) in entries() {
        assert_eq!(decode_entry(encode_entry(&entry)).unwrap(), entry, "{name}");
    }
}

/// Frozen format: after a change here, existing logs could no longer be read.
#[test]
fn encoding_of_entries_is_frozen() {
    let golden = include_str!("../../../tests/data/store/entries.hex");
    let written: String = entries()
        .iter()
        .map(|(name, entry)| format!("{name} {}\n", hex(&encode_entry(entry))))
        .collect();
    let promised: String = golden
        .lines()
        .filter(|line| !line.starts_with('#'))
        .map(|line| format!("{line}\n"))
        .collect();
    assert_eq!(written, promised);
}

#[test]
fn encoding_of_a_snapshot_is_frozen() {
    let golden = include_str!("../../../tests/data/store/snapshot.hex");
    let written = hex(&encode_snapshot(&state()).flatten().collect::<Vec<_>>());
    assert_eq!(
        Some(written.as_str()),
        golden.lines().find(|line| !line.starts_with('#'))
    );
}

#[test]
fn encoding_of_a_snapshot_with_bans_and_tokens_is_frozen() {
    let golden = include_str!("../../../tests/data/store/snapshot-2.hex");
    let written = hex(&encode_snapshot(&later_state()).flatten().collect::<Vec<_>>());
    assert_eq!(
        Some(written.as_str()),
        golden.lines().find(|line| !line.starts_with('#'))
    );
}

/// Controllers with different builds compare these hashes. Other bytes need another scheme.
#[test]
fn a_state_hash_is_the_hash_of_its_frozen_snapshot() {
    use crate::state::digest::{STATE_HASH_SCHEME, hash};
    use sha2::Digest as _;
    let golden = include_str!("../../../tests/data/store/snapshot-2.hex");
    let promised = golden.lines().find(|line| !line.starts_with('#')).unwrap().as_bytes();
    let byte = |digits: &[u8]| u8::from_str_radix(std::str::from_utf8(digits).unwrap(), 16).unwrap();
    let promised: Vec<u8> = promised.chunks(2).map(byte).collect();
    let hashed = hash(&later_state());
    assert_eq!((STATE_HASH_SCHEME, hashed.scheme), (1, 1));
    assert_eq!(hashed.sha256, <[u8; 32]>::from(sha2::Sha256::digest(promised)));
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn an_entry_of_a_newer_level_is_an_error_that_names_the_level() {
    let mut entry = store::Entry::decode(encode_entry(&entries()[0].1)).unwrap();
    entry.level = FeatureLevel::SUPPORTED.get() + 1;
    let error = decode_entry(entry.encode_to_vec().into()).unwrap_err();
    assert!(
        matches!(error, CodecError::NewerLevel { needs } if needs == entry.level),
        "{error}"
    );
}

#[test]
fn an_entry_without_level_log_id_or_payload_is_an_error() {
    let entry = store::Entry::decode(encode_entry(&entries()[0].1)).unwrap();
    for broken in [
        store::Entry {
            level: 0,
            ..entry.clone()
        },
        store::Entry {
            log_id: None,
            ..entry.clone()
        },
        store::Entry { payload: None, ..entry },
    ] {
        assert!(
            matches!(
                decode_entry(broken.encode_to_vec().into()),
                Err(CodecError::Absent { .. })
            ),
            "{broken:?}"
        );
    }
}

#[test]
fn a_vote_survives_a_round_trip() {
    for committed in [false, true] {
        let vote = Vote {
            leader_id: LeaderId::new(7, 3),
            committed,
        };
        assert_eq!(decode_vote(&encode_vote(&vote)), vote);
    }
}

fn state() -> ClusterState {
    let position = LogPosition { term: 5, index: 42 };
    let mut state = ClusterState {
        identity: Some(identity()),
        level: Some(FeatureLevel::ONE),
        ..ClusterState::default()
    };
    state.apply_membership(LogPosition { term: 4, index: 30 }, joint());
    state.apply_membership(position, joint());
    state.time_ms = 99;
    state.announcements.insert(id(2), announcement());
    for n in 0..20 {
        let router = RouterId::new(format!("edge-{n}")).unwrap();
        let history = RouterHistory {
            registered_ms: 5,
            updated_ms: 6 + n,
            superseded_boots: [BootId::from_u128(1), BootId::from_u128(2)].into(),
        };
        state.routers.insert(
            &Registration {
                router,
                ..registration()
            },
            &history,
        );
    }
    state
}

/// Includes the fields of level 2.
fn later_state() -> ClusterState {
    let banned = ["edge-77", "edge-78"].map(|id| RouterId::new(id).unwrap());
    let record = |used_by| {
        let Token {
            secret_sha256,
            role,
            subject,
            ..
        } = token();
        TokenRecord {
            secret_sha256,
            role,
            subject,
            expires_ms: 1_764_000_000_000,
            used_by,
            shared: None,
            lasting: None,
            ca_sha256: Vec::new(),
        }
    };
    let tokens = [
        (TokenId::from_u128(1), record(None)),
        (TokenId::from_u128(2), record(Some([4; 32]))),
    ];
    ClusterState {
        level: Some(FeatureLevel::TWO),
        banned: banned.into(),
        tokens: tokens.into(),
        ..state()
    }
}

/// Includes the fields of level 5.
fn latest_state() -> ClusterState {
    let certified = [("edge-77", 1_764_000_000), ("edge-79", 1_764_000_001)];
    ClusterState {
        level: Some(FeatureLevel::FIVE),
        certified_since_s: certified
            .map(|(id, since_s)| (RouterId::new(id).unwrap(), since_s))
            .into(),
        banned_admins: [AdminId::new("alice").unwrap()].into(),
        ..later_state()
    }
}

#[test]
fn a_snapshot_survives_a_round_trip_in_pieces_of_any_size() {
    for state in [state(), later_state(), latest_state()] {
        let bytes: Vec<u8> = encode_snapshot(&state).flatten().collect();
        for size in [1, 7, 64, bytes.len()] {
            let mut decoder = SnapshotDecoder::default();
            bytes.chunks(size).for_each(|piece| decoder.push(piece).unwrap());
            assert_eq!(decoder.finish().unwrap(), state, "in pieces of {size}");
        }
    }
}

#[test]
fn more_records_than_the_header_announces_are_an_error() {
    let mut records: Vec<_> = encode_snapshot(&later_state()).collect();
    records.push(records.last().unwrap().clone());
    let mut decoder = SnapshotDecoder::default();
    let error = decoder.push(&records.concat()).unwrap_err();
    assert!(
        matches!(
            error,
            CodecError::Invalid {
                what: "the snapshot",
                ..
            }
        ),
        "{error}"
    );
}

#[test]
fn unsorted_or_repeated_routers_are_an_error() {
    let records: Vec<_> = encode_snapshot(&state()).collect();
    for order in [[0, 2, 1], [0, 1, 1]] {
        let error = SnapshotDecoder::default()
            .push(&order.map(|at| &*records[at]).concat())
            .unwrap_err();
        assert!(error.to_string().contains("not sorted"), "{error}");
    }
}

#[test]
fn an_incomplete_snapshot_is_an_error() {
    let bytes: Vec<u8> = encode_snapshot(&later_state()).flatten().collect();
    let header = encode_snapshot(&later_state()).next().unwrap().len();
    for end in [0, header, bytes.len() - 1] {
        let mut decoder = SnapshotDecoder::default();
        decoder.push(&bytes[..end]).unwrap();
        assert!(
            matches!(decoder.finish(), Err(CodecError::Absent { .. })),
            "cut at {end}"
        );
    }
}

#[test]
fn a_record_longer_than_the_limit_is_an_error() {
    let error = SnapshotDecoder::default().push(&[0xff, 0xff, 0xff, 0x7f]).unwrap_err();
    assert!(
        matches!(
            error,
            CodecError::Invalid {
                what: "the length of a record",
                ..
            }
        ),
        "{error}"
    );
}

fn shared_token() -> Token {
    Token {
        id: TokenId::from_u128(9),
        secret_sha256: [7; 32],
        role: RoleKind::Router,
        subject: "edge-".parse().unwrap(),
        ttl_ms: 60_000,
        uses: 5.try_into().ok(),
        lasting: None,
        ca_sha256: Vec::new(),
    }
}

fn with_zone() -> Membership {
    Membership::new(
        vec![[member(1).id].into()],
        [Member {
            zone: "north".parse().ok(),
            ..member(1)
        }],
    )
}

#[test]
fn a_snapshot_keeps_zones_maintenance_and_shared_tokens() {
    let (mut state, position) = (ClusterState::default(), LogPosition { term: 1, index: 1 });
    state.apply_membership(position, with_zone());
    let redemption = Redemption {
        id: TokenId::from_u128(9),
        secret_sha256: [7; 32],
        subject: "edge-1".parse().unwrap(),
        key_sha256: [1; 32],
    };
    for change in [
        Change::Drain {
            controller: member(1).id,
            lift: false,
        },
        Change::CreateToken(shared_token()),
        Change::RedeemToken(redemption),
    ] {
        state.apply(position, &Command { time_ms: 1, change });
    }
    assert_eq!(
        (
            state.drained.len(),
            state.tokens.values().flat_map(TokenRecord::users).count()
        ),
        (1, 1_usize)
    );
    let mut decoder = SnapshotDecoder::default();
    encode_snapshot(&state).for_each(|record| decoder.push(&record).unwrap());
    assert_eq!(decoder.finish().unwrap(), state);
}
