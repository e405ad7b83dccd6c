//! Finds loopback addresses that a controller would advertise to other hosts. The default addresses suit only one
//! machine.

use std::net::SocketAddr;

use pilothouse_console::peer_address::is_loopback;
use pilothouse_controller::config::{Bootstrap, ControllerConfig};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_ops::Findings;
use pilothouse_ops::events::Severity;

/// Adds a finding for each loopback address that other hosts would have to reach.
pub(super) fn check(config: &ControllerConfig, findings: &mut Findings) {
    let peer = advertised(&config.advertise.peer, config.listen.peer);
    let router = advertised(&config.advertise.router, config.listen.router);
    let admin = advertised(&config.advertise.admin, config.listen.admin);
    let grade = match &config.bootstrap {
        // One of the initial members is on another host, so the cluster certainly spans several hosts.
        Bootstrap::Found { members, .. } if members.iter().any(|one| is_elsewhere(&one.peer, &peer)) => Severity::Error,
        // The other members are unknown, but this peer address is meant for other hosts.
        _ if !peer.iter().all(is_loopback) => Severity::Warning,
        _ => return,
    };
    for (port, addresses, listen) in [
        ("peer", &peer, config.listen.peer),
        ("router", &router, config.listen.router),
        ("admin", &admin, config.listen.admin),
    ] {
        if listen.ip().is_loopback() && !addresses.iter().all(is_loopback) {
            findings.push(
                Severity::Warning,
                "advertise",
                &format!("this controller advertises its {port} port to other hosts, but listens only on {listen}"),
                &format!(
                    "set listen.{port} to an address that they can reach, unless a proxy on this host forwards to it"
                ),
            );
        }
        for address in addresses.iter().filter(|address| is_loopback(address)) {
            let address = address.authority();
            findings.push(
                grade,
                "advertise",
                &format!("this controller advertises its {port} port as {address}, which other hosts cannot reach"),
                &format!("set listen.{port} to an address that they can reach, and advertise.{port} too if it is set"),
            );
        }
    }
}

/// Logs those findings at a start. They are only warnings there, because a cluster that has formed with such an address
/// must still start.
pub(super) fn log(config: &ControllerConfig) {
    let mut findings = Findings::default();
    check(config, &mut findings);
    for line in findings.checks {
        tracing::warn!(hint = line.hint, "{}", line.message);
    }
}

/// The addresses that a port is advertised with: the configured ones, or else its listen address.
fn advertised(configured: &[Endpoint], listen: SocketAddr) -> Vec<Endpoint> {
    if configured.is_empty() {
        return Vec::from_iter(format!("https://{listen}").parse().ok());
    }
    configured.to_vec()
}

fn is_elsewhere(peer: &Endpoint, own: &[Endpoint]) -> bool {
    !is_loopback(peer) && own.iter().all(|own| own.host() != peer.host())
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_controller::config::ControllerFile;

    #[test]
    fn fails_only_if_a_founder_is_on_another_host() {
        for (own, other, admin, expected) in [
            ("10.0.0.1", "10.0.0.2", "10.0.0.1", Severity::Info),
            ("10.0.0.1", "10.0.0.2", "127.0.0.1", Severity::Error),
            ("10.0.0.1", "c2.example", "[::1]", Severity::Error),
            ("127.0.0.1", "10.0.0.2", "10.0.0.1", Severity::Error),
            ("10.0.0.1", "10.0.0.1", "127.0.0.1", Severity::Warning),
            ("127.0.0.1", "127.0.0.2", "127.0.0.1", Severity::Info),
            ("127.0.0.1", "localhost", "127.0.0.1", Severity::Info),
        ] {
            let text = format!(
                "name = 'a'\nid = 1\ndata_dir = '/d'\ntls.dir = '/t'\n\
                 listen = {{ peer = '{own}:1', router = '{own}:2', admin = '{admin}:3' }}\n\
                 initial_members = [{{ id = 1, name = 'a', peer = 'https://{own}:1' }}, \
                 {{ id = 2, name = 'b', peer = 'https://{other}:11' }}]"
            );
            let file: ControllerFile = toml_edit::de::from_str(&text).unwrap();
            let mut findings = Findings::default();
            check(&file.validate().unwrap(), &mut findings);
            assert_eq!(findings.worst(), expected, "{text}");
        }
    }
}
