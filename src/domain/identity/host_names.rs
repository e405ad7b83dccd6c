//! The names of controllers that join with an invitation file. Such a controller is named after its first host, and
//! keeps that name when it moves.

use std::net::IpAddr;

use super::endpoint::Endpoint;
use super::ids::NAME_BYTES_MAX;

/// Makes a controller's name from its peer address. The name is the host, followed by the port unless that is 7001.
/// Colons become hyphens, so `10.0.0.3:7011` gives `10.0.0.3-7011`.
pub fn name(peer: &Endpoint) -> String {
    let name = peer.authority().replace(['[', ']'], "").replace(':', "-");
    let (host, port) = name.split_at(name.rfind('-').unwrap_or(0));
    let port = if port == "-7001" { "" } else { port };
    host.chars().take(NAME_BYTES_MAX - port.len()).collect::<String>() + port
}

/// The name for a new controller at an address whose name a moved controller has kept, as in `10.0.0.3_4`.
pub fn name_with_id(peer: &Endpoint, id: u64) -> String {
    let ending = format!("_{id}");
    name(peer)
        .chars()
        .take(NAME_BYTES_MAX - ending.len())
        .collect::<String>()
        + &ending
}

/// A controller's name for a message. If the name looks like the address of another host, the current address follows.
pub fn with_current_address(own_name: &str, peers: &[Endpoint]) -> String {
    // `name` turns the `::` of an IPv6 address into `--`, and `name_with_id` appends `_ID`.
    let looks_like_an_address = own_name.contains('.') || own_name.contains("--");
    let without_id = own_name.rsplit_once('_').map_or(own_name, |(host, _)| host);
    let is_current = peers.iter().any(|peer| {
        let host = peer.host();
        name(peer) == own_name || name(peer) == without_id || host == own_name || host == without_id
    });
    match peers.first() {
        Some(peer) if looks_like_an_address && !is_current => {
            format!("{own_name} (current address {})", peer.authority())
        }
        _ => own_name.to_owned(),
    }
}

/// A member of a cluster, as an operator may name it.
#[derive(Debug, Clone)]
pub struct NamedMember {
    /// Its id, as the admin protocol reports it.
    pub id: u64,
    /// The name with which it has joined.
    pub name: String,
    /// Its current peer addresses.
    pub peers: Vec<Endpoint>,
}

impl NamedMember {
    /// Whether a text is the host of this member, with or without its peer port.
    fn is_at(&self, text: &str) -> bool {
        let text = text.strip_prefix("https://").unwrap_or(text);
        let address = text.trim_matches(['[', ']']).parse::<IpAddr>().ok();
        self.peers.iter().any(|peer| {
            let has_address = address.is_some() && peer.address() == address;
            has_address || peer.host().eq_ignore_ascii_case(text) || peer.authority().eq_ignore_ascii_case(text)
        })
    }
}

/// Returns the members that an operator may mean with a name or a host. A command needs exactly one member.
pub fn meant_by<'a>(text: &str, members: &'a [NamedMember]) -> Vec<&'a NamedMember> {
    let mut meant = Vec::new();
    for member in members {
        let has_name = member.name.eq_ignore_ascii_case(text);
        // An exact match wins, because further controllers on this member's host have their port in their names.
        if member.name == text && member.is_at(text) {
            return vec![member];
        }
        if has_name || member.is_at(text) {
            meant.push(member);
        }
    }
    meant
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(authority: &str) -> Endpoint {
        format!("https://{authority}").parse().unwrap()
    }

    #[test]
    fn message_gives_the_address_only_if_the_name_misleads() {
        for (name, at, expected) in [
            ("10.0.0.3", "10.0.0.3:7001", "10.0.0.3"),
            ("10.0.0.3", "10.0.0.3:7005", "10.0.0.3"),
            ("10.0.0.3-7011", "10.0.0.3:7011", "10.0.0.3-7011"),
            ("10.0.0.3_4", "10.0.0.3:7001", "10.0.0.3_4"),
            ("controller-3", "10.0.1.3:7001", "controller-3"),
            ("10.0.0.3", "10.0.1.3:7001", "10.0.0.3 (current address 10.0.1.3:7001)"),
            (
                "10.0.0.3_4",
                "c.example:7001",
                "10.0.0.3_4 (current address c.example:7001)",
            ),
            ("fd00--1", "[fd00::1]:7001", "fd00--1"),
            ("fd00--1", "[fd00::2]:7001", "fd00--1 (current address [fd00::2]:7001)"),
        ] {
            assert_eq!(with_current_address(name, &[peer(at)]), expected);
        }
    }

    #[test]
    fn name_with_an_id_stays_within_the_limit() {
        assert_eq!(name_with_id(&peer("10.0.0.3:7001"), 4), "10.0.0.3_4");
        let long = peer(&format!("{0}.{0}:7001", "a".repeat(50)));
        assert_eq!(name_with_id(&long, 1_234_567).len(), NAME_BYTES_MAX);
    }

    #[test]
    fn text_means_the_members_with_that_name_or_host() {
        let members = [
            (1, "10.0.0.1", "10.0.0.1:7001"),
            (2, "10.0.0.1-7011", "10.0.0.1:7011"),
            (3, "10.0.0.3", "10.0.1.3:7001"),
            (4, "10.0.0.3_4", "10.0.0.3:7001"),
            (5, "fd00--1", "[fd00::1]:7001"),
            (6, "east", "c.example:7001"),
            (7, "west", "c.example:7011"),
        ];
        let members = members.map(|(id, name, at)| NamedMember {
            id,
            name: name.to_owned(),
            peers: vec![peer(at)],
        });
        for (text, expected) in [
            ("10.0.0.1", &[1][..]),
            ("10.0.0.1-7011", &[2]),
            ("10.0.0.1:7011", &[2]),
            ("10.0.1.3", &[3]),
            ("10.0.0.3", &[3, 4]),
            ("10.0.0.3_4", &[4]),
            ("https://10.0.0.3:7001", &[4]),
            ("fd00:0::1", &[5]),
            ("[fd00::1]:7001", &[5]),
            ("EAST", &[6]),
            ("c.example", &[6, 7]),
            ("10.0.0", &[]),
        ] {
            let ids = Vec::from_iter(meant_by(text, &members).iter().map(|member| member.id));
            assert_eq!(ids, expected, "{text}");
        }
    }
}
