//! The text of a join token.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::oracle::{KIB, Outcome, Refused, within};
use pilothouse_rpc::join_token::{
    CONTROLLERS_IN_TOKEN_MAX, FINGERPRINTS_IN_TOKEN_MAX, JOIN_TOKEN_CHARS_MAX, JoinToken, PREFIX,
};

const ALLOCATED_BYTES_MAX: usize = 256 * KIB;

/// Kinds: 0 is the message, which gets the prefix and base64; 1 is the whole text.
pub(super) fn decode(kind: u8, bytes: &[u8]) -> Outcome {
    let bytes = &bytes[..bytes.len().min(2 * JOIN_TOKEN_CHARS_MAX)];
    let text = match kind % 2 {
        0 => format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes)),
        _ => String::from_utf8_lossy(bytes).into_owned(),
    };
    let token = within(ALLOCATED_BYTES_MAX, || text.parse::<JoinToken>()).map_err(Refused::of)?;
    assert!((1..=CONTROLLERS_IN_TOKEN_MAX).contains(&token.controllers.len()));
    assert!(token.ca_sha256.len() <= FINGERPRINTS_IN_TOKEN_MAX);
    assert_eq!(token.to_string().parse(), Ok(token));
    Ok(())
}
