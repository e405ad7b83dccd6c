//! Encoding of a journal group: the writes that one fsync makes durable.
//!
//! ```text
//! group     [magic 4 bytes][crc32c u32][length u32][key u64][number u64][writes, length bytes]
//! entry     [1][index u64][length u32][content]
//! removal   [2][index u64]                          removes all entries from this index on
//! value     [3][meta key u8][length u32][content]
//! purge     [4][term u64][index u64]                purges all entries up to this position
//! ```
//!
//! Numbers are big-endian; the checksum covers everything behind it. Each directory has a random key that never leaves
//! it, so that an attacker cannot craft an entry whose content parses as a group.

use bytes::Bytes;

use crate::error::LogError;
use crate::log::record::damaged;
use crate::log::{MetaKey, Record};
use pilothouse_domain::state::LogPosition;

/// Releases up to 0.5 began their groups at a multiple of this size, so [`find`] searches at those offsets.
const ALIGNMENT_BYTES: usize = 512;
/// The unit in which disks lose data. No two groups share a block, so that a torn write spares the acknowledged groups.
/// The two copies of a group with a vote do not share a block either.
pub(crate) const BLOCK_BYTES: usize = 4096;
const MAGIC: [u8; 4] = *b"PHJ\x01";
/// Magic, checksum, length, key and number.
const HEADER_BYTES: usize = 4 + 4 + 4 + 8 + 8;

const ENTRY: u8 = 1;
const REMOVAL: u8 = 2;
const VALUE: u8 = 3;
const PURGE: u8 = 4;

/// One change of the log. The variants are the entry, the removal, the value and the purge of the format above.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Write {
    Entry(Record),
    RemoveFrom(u64),
    Save(MetaKey, Vec<u8>),
    Purge(LogPosition),
}

impl Write {
    pub(crate) fn encoded_bytes(&self) -> usize {
        match self {
            Self::Entry(record) => 1 + 8 + 4 + record.bytes.len(),
            Self::RemoveFrom(_) => 1 + 8,
            Self::Save(_, value) => 1 + 1 + 4 + value.len(),
            Self::Purge(_) => 1 + 8 + 8,
        }
    }

    fn encode(&self, group: &mut Vec<u8>) {
        match self {
            Self::Entry(Record { index, bytes }) => {
                group.push(ENTRY);
                group.extend(index.to_be_bytes());
                group.extend(encode_length(bytes.len()));
                group.extend_from_slice(bytes);
            }
            Self::RemoveFrom(index) => {
                group.push(REMOVAL);
                group.extend(index.to_be_bytes());
            }
            Self::Save(key, value) => {
                group.extend([VALUE, key.byte()]);
                group.extend(encode_length(value.len()));
                group.extend_from_slice(value);
            }
            Self::Purge(LogPosition { term, index }) => {
                group.push(PURGE);
                group.extend(term.to_be_bytes());
                group.extend(index.to_be_bytes());
            }
        }
    }

    fn decode(rest: &mut &[u8]) -> Option<Self> {
        let [kind] = take(rest)?;
        Some(match kind {
            ENTRY => Self::Entry(Record {
                index: take_number(rest)?,
                bytes: Bytes::copy_from_slice(take_content(rest)?),
            }),
            REMOVAL => Self::RemoveFrom(take_number(rest)?),
            VALUE => {
                let [key] = take(rest)?;
                Self::Save(MetaKey::from_byte(key)?, take_content(rest)?.to_vec())
            }
            PURGE => Self::Purge(LogPosition {
                term: take_number(rest)?,
                index: take_number(rest)?,
            }),
            _ => return None,
        })
    }

    pub(crate) const fn is_vote(&self) -> bool {
        matches!(self, Self::Save(MetaKey::Vote, _))
    }
}

/// Largest size in the file of a group with `writes_bytes` of writes.
pub(crate) const fn bytes_max(writes_bytes: usize, with_vote: bool) -> usize {
    let copy_bytes = HEADER_BYTES + writes_bytes;
    if with_vote {
        2 * (copy_bytes + BLOCK_BYTES)
    } else {
        copy_bytes + BLOCK_BYTES
    }
}

/// Encodes a group for its offset in the file. A group with a vote is written twice, so that a single bad block cannot
/// make a controller forget its vote.
pub(crate) fn encode(key: u64, number: u64, writes: &[Write], offset: u64) -> Vec<u8> {
    let writes_bytes = writes.iter().map(Write::encoded_bytes).sum();
    let with_vote = writes.iter().any(Write::is_vote);
    let mut group = Vec::with_capacity(bytes_max(writes_bytes, with_vote));
    group.extend(MAGIC);
    group.extend([0; 4]);
    group.extend(encode_length(writes_bytes));
    group.extend(key.to_be_bytes());
    group.extend(number.to_be_bytes());
    for write in writes {
        write.encode(&mut group);
    }
    let checksum = crc32c::crc32c(&group[8..]);
    group[4..8].copy_from_slice(&checksum.to_be_bytes());
    if with_vote {
        let copy_bytes = group.len();
        pad(&mut group, offset, BLOCK_BYTES);
        group.extend_from_within(..copy_bytes);
    }
    pad(&mut group, offset, BLOCK_BYTES);
    group
}

/// Appends zeros up to the next multiple of `unit` in the file. `offset` is where the group begins in the file.
fn pad(group: &mut Vec<u8>, offset: u64, unit: usize) {
    let beyond = usize::try_from(offset % unit as u64).expect("below the unit");
    group.resize((beyond + group.len()).next_multiple_of(unit) - beyond, 0);
}

/// Returns number and encoded writes of each group with this key, in file order. Groups of an earlier use of the file
/// are included; their numbers are lower. A group with a vote appears once for each intact copy.
pub(crate) fn find(key: u64, file: &[u8]) -> Vec<(u64, &[u8])> {
    let mut groups = Vec::new();
    let mut offset = 0;
    while let Some(rest) = file.get(offset..) {
        match parse(key, rest) {
            Some((number, writes)) => {
                groups.push((number, writes));
                offset += (HEADER_BYTES + writes.len()).next_multiple_of(ALIGNMENT_BYTES);
            }
            None => offset += ALIGNMENT_BYTES,
        }
    }
    groups
}

/// The highest number in a header with this key, whether or not its group is complete; 0 without any.
pub(crate) fn last_begun(key: u64, file: &[u8]) -> u64 {
    let numbers = file
        .chunks(ALIGNMENT_BYTES)
        .filter_map(|sector| number_in_header(key, sector));
    numbers.max().unwrap_or(0)
}

/// Returns the group's number if `sector` begins with a header that has this key. It does not verify the checksum.
fn number_in_header(key: u64, sector: &[u8]) -> Option<u64> {
    // The checksum and the length take 8 bytes.
    let mut rest = sector.strip_prefix(&MAGIC)?.get(8..)?;
    if take_number(&mut rest)? != key {
        return None;
    }
    take_number(&mut rest)
}

/// Parses the group at the start of `bytes`; `None` if there is no complete one.
fn parse(key: u64, bytes: &[u8]) -> Option<(u64, &[u8])> {
    let mut rest = bytes;
    if take(&mut rest)? != MAGIC {
        return None;
    }
    let checksum = u32::from_be_bytes(take(&mut rest)?);
    let covered = rest;
    let length = u32::from_be_bytes(take(&mut rest)?) as usize;
    if take_number(&mut rest)? != key {
        return None;
    }
    let number = take_number(&mut rest)?;
    let writes = rest.get(..length)?;
    let covered = covered.get(..HEADER_BYTES - 8 + length)?;
    (crc32c::crc32c(covered) == checksum).then_some((number, writes))
}

pub(crate) fn decode(number: u64, mut writes: &[u8]) -> Result<Vec<Write>, LogError> {
    let mut decoded = Vec::new();
    while !writes.is_empty() {
        let Some(write) = Write::decode(&mut writes) else {
            return Err(damaged(
                format!("group {number} of the journal"),
                "it has an unknown write",
            ));
        };
        decoded.push(write);
    }
    Ok(decoded)
}

fn encode_length(bytes: usize) -> [u8; 4] {
    u32::try_from(bytes)
        .expect("Overlay limits pending writes to far less")
        .to_be_bytes()
}

/// Removes `N` bytes from the front of `rest`, and returns them.
fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (taken, after) = rest.split_first_chunk()?;
    *rest = after;
    Some(*taken)
}

fn take_number(rest: &mut &[u8]) -> Option<u64> {
    take(rest).map(u64::from_be_bytes)
}

fn take_content<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = u32::from_be_bytes(take(rest)?) as usize;
    let (taken, after) = rest.split_at_checked(length)?;
    *rest = after;
    Some(taken)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: u64 = 0x0102_0304_0506_0708;

    fn writes() -> Vec<Write> {
        vec![
            Write::RemoveFrom(6),
            Write::Entry(Record {
                index: 6,
                bytes: Bytes::from_static(b"edge"),
            }),
            Write::Purge(LogPosition { term: 2, index: 5 }),
            Write::Save(MetaKey::Committed, b"c".to_vec()),
        ]
    }

    fn found(file: &[u8]) -> Vec<(u64, Vec<Write>)> {
        find(KEY, file)
            .into_iter()
            .map(|(number, writes)| (number, decode(number, writes).unwrap()))
            .collect()
    }

    #[test]
    fn encoding_is_frozen() {
        let group = encode(KEY, 9, &writes(), 0);
        let hex: String = group[..90].iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(
            hex,
            "50484a018b8eefe90000003201020304050607080000000000000009\
             020000000000000006\
             0100000000000000060000000465646765\
             0400000000000000020000000000000005\
             03030000000163\
             000000000000000000000000"
        );
        assert!(group.len() == BLOCK_BYTES && group[90..].iter().all(|byte| *byte == 0));
    }

    #[test]
    fn finds_groups_in_order_and_skips_those_with_another_key() {
        let mut file = encode(KEY, 9, &writes(), 0);
        file.extend(encode(KEY, 10, &[Write::RemoveFrom(0)], file.len() as u64));
        file.extend(encode(KEY + 1, 11, &writes(), file.len() as u64));
        file.extend(encode(KEY, 4, &writes(), file.len() as u64));
        assert_eq!(
            found(&file),
            [(9, writes()), (10, vec![Write::RemoveFrom(0)]), (4, writes())]
        );
        assert_eq!(found(&file[..100]), [(9, writes())]);
        assert_eq!(found(&[]), []);
    }

    #[test]
    fn detects_every_flipped_bit_of_a_group() {
        let group = encode(KEY, 9, &writes(), 0);
        for bit in 0..(HEADER_BYTES + 50) * 8 {
            let mut flipped = group.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(found(&flipped), [], "bit {bit}");
            assert!(bit < HEADER_BYTES * 8 || last_begun(KEY, &flipped) == 9, "bit {bit}");
        }
    }

    #[test]
    fn a_vote_survives_the_loss_of_any_block() {
        let vote = [Write::Save(MetaKey::Vote, b"for 3".to_vec())];
        for offset in [0, 512, 4096 - 512, 4096 * 3 + 1024] {
            let place = usize::try_from(offset).unwrap();
            let mut file = vec![0; place];
            file.extend(encode(KEY, 9, &vote, offset));
            assert!(file.len() - place <= bytes_max(vote[0].encoded_bytes(), true));
            for block in 0..file.len().div_ceil(BLOCK_BYTES) {
                let mut bad = file.clone();
                let end = bad.len().min((block + 1) * BLOCK_BYTES);
                bad[block * BLOCK_BYTES..end].fill(0xff);
                assert!(
                    found(&bad).contains(&(9, vote.to_vec())),
                    "offset {offset}, block {block}"
                );
            }
        }
    }
}
