//! The rules that all targets share: bounded memory, and refusals with one code and a short message.

use std::fmt::{Debug, Display};

pub(super) const KIB: usize = 1024;
pub(super) const MIB: usize = 1024 * KIB;
/// Refusals are logged and sent, so they must not grow with the input. The longest names 64 capabilities.
const MESSAGE_BYTES_MAX: usize = 8 * KIB;

pub(crate) type Outcome = Result<(), Refused>;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Refused {
    pub(crate) code: String,
    pub(crate) message: String,
}

impl Refused {
    pub(super) fn new(code: &str, message: impl Display) -> Self {
        let message = message.to_string();
        assert!(
            (1..=MESSAGE_BYTES_MAX).contains(&message.len()),
            "a refusal of {} bytes: {message:.200}",
            message.len()
        );
        Self {
            code: code.to_owned(),
            message,
        }
    }

    /// Uses the name of the error's variant as the code.
    pub(super) fn of(error: impl Debug + Display) -> Self {
        Self::new(&variant(&error), error)
    }
}

impl From<tonic::Status> for Refused {
    fn from(status: tonic::Status) -> Self {
        Self::new(&variant(&status.code()), status.message())
    }
}

pub(super) fn variant(value: &impl Debug) -> String {
    format!("{value:?}")
        .chars()
        .take_while(char::is_ascii_alphanumeric)
        .collect()
}

/// Panics if `decode` holds more memory than this at any moment. A vector that grows counts with both of its buffers.
#[track_caller]
pub(super) fn within<T>(bytes_max: usize, decode: impl FnOnce() -> T) -> T {
    let mut result = None;
    let peak = allocation_counter::measure(|| result = Some(decode())).bytes_max;
    assert!(
        peak <= bytes_max as u64,
        "the decoder allocated {peak} bytes, the limit is {bytes_max}"
    );
    result.unwrap()
}
