//! Expands an input of the fuzzer. A mutation inside a nested message then keeps the lengths around it valid, and a
//! short input can reach the size limits. The four markers never occur in UTF-8; all other bytes stand for themselves.

use super::oracle::MIB;

/// Begins a part that is preceded by its length, as in protocol buffers.
const DELIMITED: u8 = 0xf5;
/// Begins a part that is repeated 2^n times; n is the next byte.
const REPEATED: u8 = 0xf6;
/// Ends the innermost part.
const END: u8 = 0xf7;
/// The next byte stands for itself.
const QUOTE: u8 = 0xf8;

/// Repetition ends here: above the largest message and the largest record.
const BYTES_MAX: usize = 5 * MIB;
/// A larger exponent means no repetition, so that few mutations make a slow input.
const EXPONENT_MAX: u8 = 22;

pub(super) fn expand(template: &[u8]) -> Vec<u8> {
    let (mut bytes, mut open) = (Vec::new(), Vec::new());
    let mut template = template.iter().copied();
    while let Some(byte) = template.next() {
        match byte {
            DELIMITED => open.push((bytes.len(), None)),
            REPEATED => open.push((bytes.len(), template.next())),
            END => {
                if let Some((start, exponent)) = open.pop() {
                    close(&mut bytes, start, exponent);
                }
            }
            QUOTE => bytes.extend(template.next()),
            _ => bytes.push(byte),
        }
    }
    bytes
}

fn close(bytes: &mut Vec<u8>, start: usize, exponent: Option<u8>) {
    let mut part = bytes.split_off(start);
    match exponent {
        None => prost::encode_length_delimiter(part.len(), bytes).unwrap(),
        Some(exponent @ ..=EXPONENT_MAX) => {
            let room = BYTES_MAX.saturating_sub(start) / part.len().max(1);
            part = part.repeat(room.min(1 << exponent));
        }
        Some(_) => {}
    }
    bytes.append(&mut part);
}
