//! Encodes a `RouterRecord` of `proto/store.proto` straight from the table of routers. The bytes are the same as
//! prost's.
//!
//! A snapshot and each hash of the state encode up to a million records. Filling prost's message first would take most
//! of their time.

use prost::Message as _;

use super::notes::encode_notes;
use pilothouse_domain::certificates::RouterNotes;
use pilothouse_domain::state::RouterRecord;
use pilothouse_proto::encoded::Fields;

/// Enough for most records, so that encoding allocates once.
const USUAL_RECORD_BYTES: usize = 512;

/// Encodes the record, with its length in front. The numbers are the field numbers of `proto/store.proto`.
pub(super) fn encode(record: &RouterRecord<'_>) -> Vec<u8> {
    let mut encoded = Fields(Vec::with_capacity(USUAL_RECORD_BYTES));
    encoded.delimited(|fields| {
        fields.message(1, |registration| encode_registration(record, registration));
        fields.number(2, record.history.registered_ms);
        fields.number(3, record.history.updated_ms);
        for boot in &record.history.superseded_boots {
            fields.bytes(4, boot.to_bytes());
        }
        if record.notes != RouterNotes::default() {
            fields.message(5, |notes| encode_notes(&record.notes).encode_raw(&mut notes.0));
        }
    });
    encoded.0
}

fn encode_registration(record: &RouterRecord<'_>, fields: &mut Fields) {
    fields.bytes(1, record.router);
    fields.bytes(2, record.boot.to_bytes());
    fields.number(3, record.sequence);
    fields.bytes(4, record.software_version);
    fields.number(5, record.protocols.min().get().into());
    fields.number(6, record.protocols.max().get().into());
    for (name, value) in record.labels() {
        fields.message(7, |label| {
            label.bytes(1, name);
            label.bytes(2, value);
        });
    }
    for key in record.keys() {
        fields.message(8, |fields| {
            fields.number(1, key.scheme.into());
            fields.bytes(2, &key.bytes);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::command::encode_registration;
    use pilothouse_domain::command::Registration;
    use pilothouse_domain::ids::BootId;
    use pilothouse_domain::membership::PublicKey;
    use pilothouse_domain::negotiation::ProtocolRange;
    use pilothouse_domain::state::{RouterHistory, RouterTable};
    use pilothouse_proto::store;

    /// Other builds hash the bytes of prost, so a difference would report diverged replicas.
    #[test]
    fn bytes_are_those_of_prost() {
        let lengths = (0..200).chain([16_300, 16_383, 16_384]);
        for (length, count) in lengths.flat_map(|length| (0..3).map(move |count| (length, count))) {
            let number = u64::MAX.unbounded_shr(length as u32 % 70);
            let key = |scheme: usize| PublicKey {
                scheme: scheme as u32,
                bytes: vec![0; length],
            };
            let registration = Registration {
                router: "r".repeat(1 + length % 63).parse().unwrap(),
                boot: BootId::from_u128(number.into()),
                sequence: number,
                software_version: "ä".repeat(length % 3),
                protocols: ProtocolRange::from_wire(1, 1 + length as u32).unwrap(),
                labels: (0..count).map(|name| ("n".repeat(name), "v".repeat(length))).collect(),
                keys: (0..count).map(key).collect(),
            };
            let history = RouterHistory {
                registered_ms: number / 2,
                updated_ms: number,
                superseded_boots: vec![registration.boot; count],
            };
            let notes = RouterNotes::new(None, Default::default(), count as u64);
            let expected = store::RouterRecord {
                notes: (count > 0).then(|| encode_notes(&notes)),
                registration: Some(encode_registration(&registration)),
                registered_ms: history.registered_ms,
                updated_ms: history.updated_ms,
                superseded_boots: vec![registration.boot.to_bytes().into(); count],
            };
            let mut table = RouterTable::default();
            assert!(table.push_with(&registration, &history, &notes));
            let encoded = encode(&table.iter().next().unwrap());
            assert!(
                encoded == expected.encode_length_delimited_to_vec(),
                "{length}, {count}"
            );
        }
    }
}
