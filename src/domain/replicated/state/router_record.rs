//! The record of a registered router, and its packed form in memory.
//!
//! The packed form is a sequence of LEB128 numbers, and of fields that begin with their length. It ends with two times
//! of fixed width, which can change in place. The packed form never leaves the process, so it may change with any
//! build.
//!
//! A record has the router's latest registration, its history, and the notes that controllers have taken of it. A
//! *boot id* is a random number that identifies one start of a daemon's process.
//!
//! Terms: register in `guide/concepts.md`; notes in `domain/replicated/certificates/mod.rs`; applied time in
//! `domain/replicated/command.rs`.

use crate::identity::ids::{BootId, NAME_BYTES_MAX, RouterId};
use crate::list::membership::PublicKey;
use crate::negotiation::ProtocolRange;
use crate::replicated::certificates::{RouterCertificate, RouterNotes, Upkeep};
use crate::replicated::command::Registration;

const PACKED_HERE: &str = "only `pack` writes a record";
/// Enough for most records, so that packing allocates once.
const USUAL_RECORD_BYTES: usize = 512;
const TIMES_BYTES: usize = size_of::<[u64; 2]>();
/// This bit is set in each byte of a number but the last.
const MORE: u8 = 0x80;

/// What the cluster remembers about a router beside its latest registration.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RouterHistory {
    /// Applied time of its first registration, in milliseconds since 1970.
    pub registered_ms: u64,
    /// Applied time of the latest change of its registration, in milliseconds since 1970.
    pub updated_ms: u64,
    /// Previous boot ids, newest last; at most [`super::SUPERSEDED_BOOTS_MAX`].
    pub superseded_boots: Vec<BootId>,
}

/// A registered router, borrowed from its table. Labels and keys stay packed until they are needed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouterRecord<'a> {
    /// A valid [`RouterId`].
    pub router: &'a str,
    /// The start of the router's process that registered last.
    pub boot: BootId,
    /// Orders the registrations of the router; see [`Registration::sequence`].
    pub sequence: u64,
    /// Version of the router's build.
    pub software_version: &'a str,
    /// Protocol versions that the router supports.
    pub protocols: ProtocolRange,
    /// Times and previous starts.
    pub history: RouterHistory,
    /// What controllers have observed of the router, from feature level 7 on.
    pub notes: RouterNotes,
    keys: Unpacker<'a>,
    labels: Unpacker<'a>,
}

impl<'a> RouterRecord<'a> {
    /// Names and values, sorted by name.
    pub fn labels(&self) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
        self.labels.each(|label| (label.text(), label.text()))
    }

    /// Public keys, in the order of the registration.
    pub fn keys(&self) -> Vec<PublicKey> {
        self.keys
            .each(|key| PublicKey {
                scheme: key.number(),
                bytes: key.field().into(),
            })
            .collect()
    }

    /// The latest registration, exactly as it was accepted.
    pub fn registration(&self) -> Registration {
        Registration {
            router: RouterId::new(self.router).expect(PACKED_HERE),
            boot: self.boot,
            sequence: self.sequence,
            software_version: self.software_version.into(),
            protocols: self.protocols,
            labels: self.labels().map(|(name, value)| (name.into(), value.into())).collect(),
            keys: self.keys(),
        }
    }
}

pub(super) fn pack(registration: &Registration, history: &RouterHistory, notes: &RouterNotes) -> Vec<u8> {
    let mut keys = Packer::default();
    for key in &registration.keys {
        keys.number(key.scheme.into()).field(&key.bytes);
    }
    let boots: Vec<_> = history.superseded_boots.iter().map(|boot| boot.to_bytes()).collect();
    let mut record = Packer(Vec::with_capacity(USUAL_RECORD_BYTES));
    record
        .field(registration.router.as_str().as_bytes())
        .field(&registration.boot.to_bytes())
        .number(registration.sequence)
        .field(registration.software_version.as_bytes())
        .number(registration.protocols.min().get().into())
        .number(registration.protocols.max().get().into())
        .field(boots.as_flattened())
        .notes(notes)
        .field(&keys.0);
    for (name, value) in registration.labels.iter() {
        record.field(name.as_bytes()).field(value.as_bytes());
    }
    let times = [history.registered_ms, history.updated_ms].map(u64::to_le_bytes);
    record.0.extend(times.as_flattened());
    record.0
}

pub(super) fn unpack(packed: &[u8]) -> RouterRecord<'_> {
    let [registered_ms, updated_ms] = times(packed);
    let mut record = Unpacker(&packed[..packed.len() - TIMES_BYTES]);
    // The fields are read in the order in which `pack` wrote them.
    RouterRecord {
        router: record.text(),
        boot: unpack_boot(record.field()),
        sequence: record.number(),
        software_version: record.text(),
        protocols: ProtocolRange::from_wire(record.number(), record.number()).expect(PACKED_HERE),
        history: RouterHistory {
            registered_ms,
            updated_ms,
            superseded_boots: record.field().chunks(size_of::<BootId>()).map(unpack_boot).collect(),
        },
        notes: record.notes(),
        keys: Unpacker(record.field()),
        labels: record,
    }
}

fn unpack_boot(bytes: &[u8]) -> BootId {
    BootId::from_u128(u128::from_be_bytes(bytes.try_into().expect(PACKED_HERE)))
}

/// Sets the times of a packed record back to `time_ms`, if it was changed later than that.
pub(super) fn limit_times(packed: &mut [u8], time_ms: u64) {
    let [registered_ms, updated_ms] = times(packed);
    if updated_ms > time_ms {
        let limited = [registered_ms.min(time_ms), time_ms].map(u64::to_le_bytes);
        let start = packed.len() - TIMES_BYTES;
        packed[start..].copy_from_slice(limited.as_flattened());
    }
}

/// The times of the first registration and of the latest change.
fn times(packed: &[u8]) -> [u64; 2] {
    let (times, _) = packed[packed.len() - TIMES_BYTES..].as_chunks();
    [times[0], times[1]].map(u64::from_le_bytes)
}

/// The router id of the packed record with which these bytes begin.
pub(super) fn router_of(packed: &[u8]) -> &[u8] {
    const { assert!(NAME_BYTES_MAX < MORE as usize, "its length is one byte") };
    &packed[1..=packed[0].into()]
}

#[derive(Default)]
struct Packer(Vec<u8>);

impl Packer {
    fn number(&mut self, mut number: u64) -> &mut Self {
        while number >= MORE.into() {
            self.0.push(number as u8 | MORE);
            number >>= 7;
        }
        self.0.push(number as u8);
        self
    }

    fn field(&mut self, bytes: &[u8]) -> &mut Self {
        self.number(bytes.len() as u64).0.extend_from_slice(bytes);
        self
    }

    fn notes(&mut self, notes: &RouterNotes) -> &mut Self {
        match &notes.certificate {
            Some(known) => self
                .field(&known.key_sha256)
                .number(known.made_s)
                .number(known.not_after_s)
                .number(known.issuer_s),
            None => self.field(&[]),
        };
        // `upkeep` says whether the router renews its certificate by itself.
        self.number(notes.upkeep.to_wire())
            .number(notes.newest_controller)
            .number(notes.gone_since_ms)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Unpacker<'a>(&'a [u8]);

impl<'a> Unpacker<'a> {
    fn number<T: TryFrom<u64>>(&mut self) -> T {
        let last = self.0.iter().position(|byte| *byte < MORE).expect(PACKED_HERE);
        let digits = self.0.split_off(..=last).expect(PACKED_HERE).iter().rev();
        let number = digits.fold(0, |number, byte| (number << 7) + u64::from(byte & !MORE));
        T::try_from(number).ok().expect(PACKED_HERE)
    }

    fn field(&mut self) -> &'a [u8] {
        let length = self.number();
        self.0.split_off(..length).expect(PACKED_HERE)
    }

    fn text(&mut self) -> &'a str {
        str::from_utf8(self.field()).expect(PACKED_HERE)
    }

    fn notes(&mut self) -> RouterNotes {
        // An empty field means that no certificate is known. The certificate's three times are then left out too.
        let key = self.field().try_into().ok();
        let certificate = key.map(|key| RouterCertificate::new(key, self.number(), self.number(), self.number()));
        let mut notes = RouterNotes::new(certificate, Upkeep::from_wire(self.number()), self.number());
        notes.gone_since_ms = self.number();
        notes
    }

    /// Reads elements until the bytes end. It consumes a copy of the `Unpacker`, so a record can be read repeatedly.
    fn each<T>(mut self, element: fn(&mut Self) -> T) -> impl Iterator<Item = T> + use<'a, T> {
        std::iter::from_fn(move || (!self.0.is_empty()).then(|| element(&mut self)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    use super::*;

    /// Numbers of every length, and those at which the length changes.
    fn number() -> impl Strategy<Value = u64> {
        (prop_oneof![any::<u64>(), Just(u64::MAX), Just(1 << 63)], 0..64).prop_map(|(bits, shift)| bits >> shift)
    }

    proptest! {
        #![proptest_config(crate::tests::cases(256))]
        #[test]
        fn unpacks_exactly_what_was_packed(
            router in vec(b'a'..=b'z', 1..=63),
            (boot, superseded) in (any::<u128>(), vec(any::<u128>(), 0..=8)),
            (sequence, registered_ms, updated_ms) in (number(), number(), number()),
            (min, more) in (1..300u32, 0..u32::MAX - 300),
            software_version in any::<String>(),
            labels in btree_map(any::<String>(), any::<String>(), 0..4),
            keys in vec((any::<u32>(), vec(any::<u8>(), 0..300)), 0..3),
        ) {
            let registration = Registration {
                router: RouterId::new(str::from_utf8(&router).unwrap()).unwrap(),
                boot: BootId::from_u128(boot),
                sequence,
                software_version,
                protocols: ProtocolRange::from_wire(min, min + more).unwrap(),
                labels: labels.into(),
                keys: keys.into_iter().map(|(scheme, bytes)| PublicKey { scheme, bytes }).collect(),
            };
            let superseded_boots = superseded.into_iter().map(BootId::from_u128).collect();
            let history = RouterHistory { registered_ms, updated_ms, superseded_boots };
            let certificate = (min % 2 == 0).then(|| RouterCertificate::new([7; 32], sequence, updated_ms, 0));
            let mut notes = RouterNotes::new(certificate, Upkeep::from_wire(registered_ms), sequence);
            notes.gone_since_ms = updated_ms;
            let packed = pack(&registration, &history, &notes);
            let record = unpack(&packed);
            prop_assert_eq!(record.notes, notes);
            prop_assert_eq!((record.registration(), record.history), (registration, history));
            prop_assert_eq!(router_of(&packed), router);
        }
    }

    #[test]
    fn only_a_record_that_changed_later_gets_earlier_times() {
        for (before, after) in [([1, 4], [1, 4]), ([1, 6], [1, 5]), ([6, 7], [5, 5]), ([9, 5], [9, 5])] {
            let mut packed = [[0xff; 8], u64::to_le_bytes(before[0]), u64::to_le_bytes(before[1])].concat();
            limit_times(&mut packed, 5);
            assert_eq!((&packed[..8], times(&packed)), (&[0xff; 8][..], after));
        }
    }
}
