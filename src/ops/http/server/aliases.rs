//! Hides the servers' addresses from a scraper on another host that has no certificate. Each address becomes an alias,
//! so that alerts and graphs still tell the servers apart.

use std::sync::Arc;

use sha2::{Digest as _, Sha256};

/// Returns a secret that all controllers of a cluster share. With it, a server has the same alias on each of them, and
/// a scraper cannot find the address by trying all.
pub type AliasKey = Arc<dyn Fn() -> Vec<u8> + Send + Sync>;

/// The label that names a server. It is never the first of a series.
const LABEL: &str = ",address=\"";
/// Hexadecimal digits of an alias: enough that two servers of a service never share one.
const ALIAS_DIGITS: usize = 8;

pub(super) fn hide_addresses(metrics: &str, key: &[u8]) -> String {
    let mut parts = metrics.split(LABEL);
    let mut hidden = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (address, rest) = part.split_once('"').unwrap_or((part, ""));
        let digest = format!("{:x}", Sha256::new().chain_update(key).chain_update(address).finalize());
        hidden += &format!("{LABEL}server-{}\"{rest}", &digest[..ALIAS_DIGITS]);
    }
    hidden
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alias_depends_on_the_address_and_the_key() {
        let series = |address| format!("up{{service=\"db\",address=\"{address}\"}} 1\nother 2\n");
        // `printf keyh:1 | sha256sum`
        assert_eq!(hide_addresses(&series("h:1"), b"key"), series("server-d6364513"));
        assert_ne!(hide_addresses(&series("h:2"), b"key"), series("server-d6364513"));
        assert_ne!(hide_addresses(&series("h:1"), b"other"), series("server-d6364513"));
    }
}
