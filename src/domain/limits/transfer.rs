//! Progress of a snapshot transfer to a member.

use std::fmt;

/// A snapshot transfer in progress.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Transfer {
    /// Bytes that the member has received.
    pub received_bytes: u64,
    /// Size of the whole snapshot.
    pub total_bytes: u64,
    /// Average rate of this attempt, without the bytes that earlier attempts sent.
    pub bytes_per_second: u64,
}

impl fmt::Display for Transfer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let percent = self.received_bytes.saturating_mul(100) / self.total_bytes.max(1);
        let tenths_of_mbit = self.bytes_per_second.saturating_mul(8) / 100_000;
        write!(
            f,
            "receives a snapshot: {percent} %, {}.{} Mbit/s",
            tenths_of_mbit / 10,
            tenths_of_mbit % 10
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shows_percentage_and_rate() {
        let transfer = Transfer {
            received_bytes: 41,
            total_bytes: 100,
            bytes_per_second: 125_000,
        };
        assert_eq!(transfer.to_string(), "receives a snapshot: 41 %, 1.0 Mbit/s");
        assert_eq!(Transfer::default().to_string(), "receives a snapshot: 0 %, 0.0 Mbit/s");
    }
}
