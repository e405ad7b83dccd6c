//! Converts the notes on a router to and from their stored form. Controllers also send notes to the leader in this
//! form.
//!
//! Notes are what controllers have observed of a router, such as its newest certificate. `Upkeep` says whether the
//! router renews that certificate itself, and follows changes of the trusted CA certificates.

use pilothouse_domain::certificates::{RouterCertificate, RouterNotes, Upkeep};
use pilothouse_proto::store;

/// Encodes notes as the message of `proto/store.proto`. An unknown certificate leaves its fields empty.
pub fn encode_notes(notes: &RouterNotes) -> store::RouterNotes {
    let certificate = notes.certificate;
    store::RouterNotes {
        key_sha256: certificate.map_or_else(Vec::new, |known| known.key_sha256.into()),
        made_s: certificate.map_or(0, |known| known.made_s),
        not_after_s: certificate.map_or(0, |known| known.not_after_s),
        issuer_s: certificate.map_or(0, |known| known.issuer_s),
        upkeep: notes.upkeep.to_wire(),
        newest_controller: notes.newest_controller,
        gone_since_ms: notes.gone_since_ms,
    }
}

/// Decodes notes. The certificate counts as unknown unless the hash of its key has 32 bytes.
pub fn decode_notes(wire: &store::RouterNotes) -> RouterNotes {
    let key = wire.key_sha256.as_slice().try_into().ok();
    let certificate = key.map(|key| RouterCertificate::new(key, wire.made_s, wire.not_after_s, wire.issuer_s));
    let mut notes = RouterNotes::new(certificate, Upkeep::from_wire(wire.upkeep), wire.newest_controller);
    notes.gone_since_ms = wire.gone_since_ms;
    notes
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::codec::command;
    use pilothouse_domain::command::{Change, Command};

    #[test]
    fn bytes_of_notes_are_stable() {
        let certificate = RouterCertificate::new([7; 32], 1, 2, 3);
        let notes = RouterNotes::new(Some(certificate), Upkeep::Follows(2), 5);
        let bytes = [&[10, 32][..], &[7; 32], &[16, 1, 24, 2, 32, 3, 40, 4, 48, 5]].concat();
        assert_eq!(encode_notes(&notes).encode_to_vec(), bytes);
        assert_eq!(decode_notes(&store::RouterNotes::decode(&*bytes).unwrap()), notes);
    }

    #[test]
    fn bytes_of_a_gone_router_are_stable() {
        let mut notes = RouterNotes::default();
        notes.gone_since_ms = 9;
        assert_eq!(encode_notes(&notes).encode_to_vec(), [56, 9]);
        assert_eq!(decode_notes(&store::RouterNotes::decode(&[56, 9][..]).unwrap()), notes);

        let change = Change::MarkGone([("a".parse().unwrap(), 9)].into());
        let marking = Command { time_ms: 1, change };
        let bytes = [8, 1, 226, 1, 7, 10, 5, 10, 1, b'a', 16, 9];
        assert_eq!(command::encode(&marking).encode_to_vec(), bytes);
        let stored = store::Command::decode(&bytes[..]).unwrap();
        assert_eq!(command::decode(stored).unwrap(), marking);
    }
}
