//! Validates the table `[services]`.

use std::collections::BTreeMap;

use pilothouse_domain::services::{Address, ServiceAddresses, ServiceName};
use pilothouse_domain::text::excerpt;
use pilothouse_ops::config::Problems;

const EXAMPLE: &str = "write it as in api = [\"10.0.0.1:6443\"]";
/// Longest part of an address that a message repeats.
const SHOWN_CHARS_MAX: usize = 80;

pub(super) fn resolve(written: &BTreeMap<String, Vec<String>>, problems: &mut Problems) -> ServiceAddresses {
    let mut services = BTreeMap::<_, Vec<Address>>::new();
    for (name, texts) in written {
        let key = format!("services.{}", excerpt(name, SHOWN_CHARS_MAX));
        let addresses = match name.parse::<ServiceName>() {
            Ok(name) => services.entry(name).or_default(),
            Err(why) => {
                problems.add(key, why.to_string(), EXAMPLE);
                continue;
            }
        };
        for text in texts {
            match text.trim().parse() {
                Ok(address) if addresses.contains(&address) => {
                    problems.add(&key, format!("has {address} twice"), "remove one")
                }
                Ok(address) => addresses.push(address),
                Err(why) => problems.add(&key, format!("{:?} {why}", excerpt(text, SHOWN_CHARS_MAX)), EXAMPLE),
            }
        }
        if texts.is_empty() {
            problems.add(key, "has no address", "give one, or remove the line");
        }
    }
    ServiceAddresses::new(services).unwrap_or_else(|why| {
        problems.add("services", why.to_string(), "give fewer or shorter ones");
        ServiceAddresses::default()
    })
}
