//! Checks at intervals that this controller is reachable at its addresses in the membership, and that the membership
//! has the configured addresses.
//!
//! A controller that was restarted with other ports stays a member, but no peer or router can find it. A configured
//! address that does not lead back here may still work for others, because some networks do not route a host to its own
//! external address. Before and after a renumbering, the membership has a *spare* address beside the one in use.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch::error::RecvError;

use crate::cluster::serving::{Serving, Stage};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::text::shell_word;
use pilothouse_ops::events::Event;
use pilothouse_ops::join_all;
use pilothouse_raft::{Node, Twin};
use pilothouse_tls::Security;

/// Delay of the first round. A start takes time, and the membership on disk may be out of date.
const FIRST_AFTER: Duration = Duration::from_secs(5);
/// Time between two rounds if every address responds.
const TRY_EVERY: Duration = Duration::from_secs(60);
/// Time until an address that did not respond is tried again. A problem is reported once two rounds in a row have found
/// it.
const AGAIN_AFTER: Duration = Duration::from_secs(3);
/// Longest wait for the response of one address.
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);

/// Checks the addresses. Clones share the result of the last rounds.
#[derive(Clone)]
pub(crate) struct AddressCheck {
    serving: Serving,
    security: Security,
    /// The problem that the last two rounds have both found, if any.
    found: Arc<Mutex<Option<Event>>>,
}

/// The addresses of one port.
struct PortAddresses {
    name: &'static str,
    /// Addresses in the membership.
    listed: Vec<Endpoint>,
    /// Addresses in this controller's configuration.
    own: Vec<Endpoint>,
    /// Addresses of either kind that do not lead to this controller.
    silent: Vec<Endpoint>,
    /// A listed address at which another process runs as this controller.
    twin: Option<(Endpoint, Twin)>,
}

/// Where an address leads.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Destination {
    Here,
    Twin(Twin),
    Elsewhere,
}

impl PortAddresses {
    /// The configured addresses that the membership lacks.
    fn unlisted(&self) -> impl Iterator<Item = &Endpoint> {
        self.own.iter().filter(|address| !is_among(address, &self.listed))
    }

    /// The listed addresses that neither lead here nor are configured.
    fn unused(&self) -> impl Iterator<Item = &Endpoint> {
        let listed = self.listed.iter();
        listed.filter(|address| self.silent.contains(address) && !self.own.contains(address))
    }

    fn has_moved(&self) -> bool {
        self.unused().count() == self.listed.len()
    }

    fn has_working_own(&self) -> bool {
        self.own.iter().any(|address| !self.silent.contains(address))
    }
}

fn is_among(address: &Endpoint, others: &[Endpoint]) -> bool {
    others.iter().any(|other| other.place() == address.place())
}

impl AddressCheck {
    pub(crate) fn new(serving: Serving, security: Security) -> Self {
        Self {
            serving,
            security,
            found: Arc::default(),
        }
    }

    pub(crate) fn finding(&self) -> Option<Event> {
        self.found.lock().clone()
    }

    fn node(&self) -> &Node {
        self.serving.node()
    }

    /// Checks the addresses until the controller stops.
    pub(crate) async fn check_regularly(self) {
        tokio::time::sleep(FIRST_AFTER).await;
        let mut before = None;
        loop {
            let tried = self.listed();
            let found = if self.serving.stage() >= Stage::Stopping {
                None
            } else {
                self.try_addresses().await
            };
            let lasts = found.is_some() && found == before;
            *self.found.lock() = found.clone().filter(|_| lasts);
            let pause = match found {
                None => TRY_EVERY,
                // These usually end with a restart or a change of the membership, and both start a round anyway.
                Some(Event::AddressUnlisted { .. } | Event::AddressSpare { .. }) if lasts => TRY_EVERY,
                Some(_) => AGAIN_AFTER,
            };
            before = found;
            // This is the pause between two rounds, which a change of this controller's addresses ends early. An error
            // means that the node has stopped.
            if let Ok(Err(_)) = tokio::time::timeout(pause, self.until_readdressed(tried)).await {
                return;
            }
        }
    }

    /// This controller's addresses in the membership: for peers, for routers and for admins.
    fn listed(&self) -> Option<[Vec<Endpoint>; 3]> {
        let me = self.node().me().id?;
        let member = self
            .node()
            .read(|state| state.membership.as_ref()?.membership.member(me).cloned())?;
        Some([member.peer, member.router, member.admin])
    }

    /// Waits until the membership has other addresses for this controller than those that were `tried`. Other changes
    /// of the list start no round, because a round's handshakes would delay that list on its way to the routers.
    async fn until_readdressed(&self, tried: Option<[Vec<Endpoint>; 3]>) -> Result<(), RecvError> {
        let mut lists = self.node().lists();
        while self.listed() == tried {
            lists.changed().await?;
        }
        Ok(())
    }

    async fn try_addresses(&self) -> Option<Event> {
        let me = self.node().me().id?;
        let [peer, router, admin] = self.listed()?;
        let own = self.node().settings();
        let ports = [
            self.try_port(me, "peer", peer, &own.peer),
            self.try_port(me, "router", router, &own.router),
            self.try_port(me, "admin", admin, &own.admin),
        ];
        judge(me, &join_all(ports).await)
    }

    /// Tries the `listed` addresses of one port, and compares them with those in this controller's `own` configuration.
    async fn try_port(
        &self,
        me: ControllerId,
        name: &'static str,
        listed: Vec<Endpoint>,
        own: &[Endpoint],
    ) -> PortAddresses {
        let unlisted = own.iter().filter(|address| !is_among(address, &listed));
        let tried = Vec::from_iter(listed.iter().chain(unlisted));
        let destinations = join_all(tried.iter().map(|address| self.destination(me, name, address))).await;
        let mut silent = Vec::new();
        let mut twin = None;
        for (address, destination) in tried.into_iter().zip(destinations) {
            match destination {
                Destination::Here => {}
                Destination::Twin(other) => twin = Some((address.clone(), other)),
                Destination::Elsewhere => silent.push(address.clone()),
            }
        }
        PortAddresses {
            name,
            listed,
            own: own.to_vec(),
            silent,
            twin,
        }
    }

    /// Only the peer port tells two processes of one controller apart. Without TLS, any listener counts on the others.
    async fn destination(&self, me: ControllerId, port: &str, address: &Endpoint) -> Destination {
        if port == "peer" {
            return match self.node().identify(address, Some(me)).await {
                Ok(record) if record.incarnation == self.node().me().incarnation => self
                    .node()
                    .twin_in(&record)
                    .map_or(Destination::Here, Destination::Twin),
                _ => Destination::Elsewhere,
            };
        }
        let dialed = self
            .security
            .dial_expecting(address, ANSWERS_WITHIN, pilothouse_tls::expect_controller(Some(me)));
        match tokio::time::timeout(ANSWERS_WITHIN, dialed).await {
            Ok(Ok(_)) => Destination::Here,
            _ => Destination::Elsewhere,
        }
    }
}

/// Returns the gravest problem of the addresses.
fn judge(controller: ControllerId, ports: &[PortAddresses]) -> Option<Event> {
    if let Some((address, twin)) = ports.iter().find_map(|port| port.twin.as_ref()) {
        return Some(runs_twice(controller, address, *twin));
    }
    let moved = Vec::from_iter(ports.iter().filter(|port| port.has_moved()));
    if !moved.is_empty() {
        return Some(Event::AddressDiffers {
            controller,
            listed: joined(moved.iter().flat_map(|port| &port.listed)),
            own: joined(moved.iter().flat_map(|port| &port.own)),
            command: configured_command(controller, &moved),
        });
    }
    let edited = Vec::from_iter(ports.iter().filter(|port| port.unlisted().next().is_some()));
    if !edited.is_empty() {
        // If the file names only dead addresses, the file is outdated, and the command would list them again.
        let works = edited.iter().all(|port| port.has_working_own());
        return Some(Event::AddressUnlisted {
            controller,
            addresses: joined(edited.iter().flat_map(|port| port.unlisted())),
            command: works.then(|| configured_command(controller, &edited)),
        });
    }
    let addresses = joined(ports.iter().flat_map(PortAddresses::unused));
    if !addresses.is_empty() {
        return Some(Event::AddressSpare { controller, addresses });
    }
    let addresses = joined(ports.iter().flat_map(|port| &port.silent));
    (!addresses.is_empty()).then_some(Event::AddressSilent { controller, addresses })
}

/// This process keeps running even if it is the original, because the copy may have taken over its name in DNS.
fn runs_twice(controller: ControllerId, address: &Endpoint, twin: Twin) -> Event {
    let here = "the host that reports this".to_owned();
    let (member, copy) = match twin {
        Twin::Copy => (here, address.authority()),
        Twin::Original => (address.authority(), here),
    };
    Event::MemberTwice {
        controller,
        member,
        copy,
    }
}

fn joined<'a>(addresses: impl Iterator<Item = &'a Endpoint>) -> String {
    addresses.map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// The command that gives these ports their configured addresses.
fn configured_command(controller: ControllerId, ports: &[&PortAddresses]) -> String {
    set_address(controller, ports.iter().map(|port| (port.name, &port.own[..])))
}

/// The command that gives each named port of a controller these addresses.
pub(super) fn set_address<'a>(
    controller: ControllerId,
    ports: impl IntoIterator<Item = (&'a str, &'a [Endpoint])>,
) -> String {
    let mut command = format!("pilothouse cluster set-address {controller}");
    for (name, addresses) in ports {
        for address in addresses {
            command += &format!(" --{name} {}", shell_word(address));
        }
    }
    command
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_domain::fixtures::id;

    fn port(name: &'static str, listed: &[u16], own: &[u16], silent: &[u16]) -> PortAddresses {
        let at = |ports: &[u16]| Vec::from_iter(ports.iter().map(|port| format!("http://h:{port}").parse().unwrap()));
        PortAddresses {
            name,
            listed: at(listed),
            own: at(own),
            silent: at(silent),
            twin: None,
        }
    }

    #[test]
    fn names_the_command_that_updates_moved_addresses() {
        let ports = [
            port("peer", &[7], &[1], &[7]),
            port("router", &[8], &[2], &[8]),
            port("admin", &[3], &[3], &[3]),
        ];
        let Some(Event::AddressDiffers { listed, command, .. }) = judge(id(3), &ports) else {
            panic!("it moved")
        };
        assert_eq!(listed, "http://h:7, http://h:8");
        let expected = "pilothouse cluster set-address 3 --peer http://h:1 --router http://h:2";
        assert_eq!(command, expected);
    }

    #[test]
    fn prints_a_command_only_if_it_undoes_nothing() {
        // The old address is 1, and the new one is 2.
        let table: [(&str, [&[u16]; 3], &str, bool); 11] = [
            ("all is well", [&[1], &[1], &[]], "", false),
            ("behind NAT", [&[1], &[1], &[1]], "address_silent", false),
            ("before a renumbering", [&[1, 2], &[1], &[2]], "address_spare", false),
            ("the same behind NAT", [&[1, 2], &[1], &[1, 2]], "address_spare", false),
            ("after a renumbering", [&[1, 2], &[2], &[1]], "address_spare", false),
            ("moved without notice", [&[1], &[2], &[1]], "address_differs", true),
            ("the same behind NAT", [&[1], &[2], &[1, 2]], "address_differs", true),
            (
                "moved to a third address",
                [&[1, 2], &[3], &[1, 2]],
                "address_differs",
                true,
            ),
            (
                "a further address in the file",
                [&[1], &[1, 2], &[]],
                "address_unlisted",
                true,
            ),
            (
                "the same for a load balancer",
                [&[1], &[1, 2], &[2]],
                "address_unlisted",
                true,
            ),
            (
                "a dead address in the file",
                [&[2], &[1], &[1]],
                "address_unlisted",
                false,
            ),
        ];
        for (situation, [listed, own, silent], code, has_command) in table {
            let found = judge(id(3), &[port("peer", listed, own, silent)]);
            assert_eq!(found.as_ref().map_or("", Event::code), code, "{situation}");
            let message = found.map(|found| found.to_string()).unwrap_or_default();
            assert_eq!(message.contains("set-address 3"), has_command, "{situation}");
        }
    }

    #[test]
    fn names_the_copy_from_either_side() {
        for (twin, end) in [
            (Twin::Copy, "a copy at h:1"),
            (Twin::Original, "a copy at the host that reports this"),
        ] {
            let mut peer = port("peer", &[1], &[1], &[]);
            peer.twin = Some((peer.listed[0].clone(), twin));
            let message = judge(id(3), &[peer]).unwrap().to_string();
            assert!(message.ends_with(end), "{message}");
        }
    }
}
