//! Lists of servers as people type and paste them.

use std::str::FromStr;

use pilothouse_domain::services::Address;

/// One argument with addresses, which commas or white space separate.
#[derive(Debug, Clone)]
pub struct AddressList(pub Vec<Address>);

impl FromStr for AddressList {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // The argument may be the content of a file, as in `"$(cat servers)"`.
        let text = pilothouse_ops::host::files::text::decode(text.as_bytes()).map_err(|why| why.to_string())?;
        let words = text.split(|c: char| c == ',' || c.is_whitespace());
        let mut addresses = Vec::new();
        for word in words.filter(|word| !word.is_empty()) {
            addresses.push(word.parse().map_err(|why| format!("{word:?}: {why}"))?);
        }
        // A script's unset variable must not drop a server.
        if addresses.is_empty() || text.starts_with(',') || text.contains(",,") {
            return Err("an address is empty".to_owned());
        }
        Ok(Self(addresses))
    }
}
