//! Checks at intervals that this controller is reachable at its addresses in the membership, and that the membership
//! has the configured addresses.
//!
//! A controller that was restarted with other ports stays a member, but no peer or router can find it. A configured
//! address that does not lead back here may still work for others, because some networks do not route a host to its own
//! external address.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch::error::RecvError;

use crate::cluster::serving::{Serving, Stage};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::text::shell_word;
use pilothouse_ops::events::Finding;
use pilothouse_ops::join_all;
use pilothouse_raft::Node;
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
    found: Arc<Mutex<Option<Finding>>>,
}

/// The addresses of one port.
struct PortAddresses {
    name: &'static str,
    /// Addresses in the membership that do not lead to this controller.
    lost: Vec<Endpoint>,
    /// Configured addresses that the membership lacks.
    unlisted: Vec<Endpoint>,
    /// Addresses in this controller's configuration.
    own: Vec<Endpoint>,
}

impl AddressCheck {
    pub(crate) fn new(serving: Serving, security: Security) -> Self {
        Self {
            serving,
            security,
            found: Arc::default(),
        }
    }

    pub(crate) fn finding(&self) -> Option<Finding> {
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
                // Only a change of the membership ends this finding, and such a change starts a round anyway.
                Some(Finding::AddressUnlisted { .. }) if lasts => TRY_EVERY,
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

    async fn try_addresses(&self) -> Option<Finding> {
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
        let leads_here = join_all(listed.iter().map(|address| self.leads_here(me, name, address))).await;
        let mut unlisted = own.to_vec();
        unlisted.retain(|address| listed.iter().all(|known| known.place() != address.place()));
        let lost = listed
            .into_iter()
            .zip(leads_here)
            .filter(|(_, here)| !here)
            .map(|(address, _)| address)
            .collect();
        PortAddresses {
            name,
            lost,
            unlisted,
            own: own.to_vec(),
        }
    }

    /// Whether an address leads to this controller. Without TLS, only the peer port reveals its identity, so on the
    /// other ports any listener counts.
    async fn leads_here(&self, me: ControllerId, port: &str, address: &Endpoint) -> bool {
        if port == "peer" {
            let record = self.node().identify(address, Some(me)).await;
            return record.is_ok_and(|record| record.incarnation == self.node().me().incarnation);
        }
        let dialed = self
            .security
            .dial_expecting(address, ANSWERS_WITHIN, pilothouse_tls::expect_controller(Some(me)));
        tokio::time::timeout(ANSWERS_WITHIN, dialed)
            .await
            .is_ok_and(|dialed| dialed.is_ok())
    }
}

/// Returns the gravest problem of the addresses. That is an address in the membership that neither leads here nor is
/// configured. Next comes a configured address that the membership lacks, and last a configured address that does not
/// lead here.
fn judge(me: ControllerId, ports: &[PortAddresses]) -> Option<Finding> {
    let moved: Vec<_> = ports
        .iter()
        .filter(|port| port.lost.iter().any(|address| !port.own.contains(address)))
        .collect();
    let edited: Vec<_> = ports.iter().filter(|port| !port.unlisted.is_empty()).collect();
    if moved.is_empty() && !edited.is_empty() {
        return Some(Finding::AddressUnlisted {
            controller: me,
            addresses: joined(edited.iter().flat_map(|port| &port.unlisted)),
            command: set_address(me, &edited),
        });
    }
    if moved.is_empty() {
        let lost = joined(ports.iter().flat_map(|port| &port.lost));
        return (!lost.is_empty()).then_some(Finding::AddressSilent {
            controller: me,
            addresses: lost,
        });
    }
    Some(Finding::AddressDiffers {
        controller: me,
        listed: joined(moved.iter().flat_map(|port| &port.lost)),
        own: joined(moved.iter().flat_map(|port| &port.own)),
        command: set_address(me, &moved),
    })
}

fn joined<'a>(addresses: impl Iterator<Item = &'a Endpoint>) -> String {
    addresses.map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// The command that gives these ports their configured addresses.
fn set_address(me: ControllerId, ports: &[&PortAddresses]) -> String {
    let mut command = format!("pilothouse cluster set-address {me}");
    for port in ports {
        for address in &port.own {
            command += &format!(" --{} {}", port.name, shell_word(address));
        }
    }
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_the_command_that_updates_moved_addresses() {
        let at = |port: u16| format!("http://127.0.0.1:{port}").parse::<Endpoint>().unwrap();
        let kind = |name, lost: &[u16], own: u16| PortAddresses {
            name,
            lost: lost.iter().copied().map(at).collect(),
            unlisted: Vec::new(),
            own: vec![at(own)],
        };
        let me = ControllerId::new(3).unwrap();
        assert_eq!(judge(me, &[kind("peer", &[], 1), kind("router", &[], 2)]), None);
        let Some(Finding::AddressDiffers { listed, command, .. }) = judge(
            me,
            &[kind("peer", &[7], 1), kind("router", &[8], 2), kind("admin", &[3], 3)],
        ) else {
            panic!("it moved")
        };
        assert_eq!(listed, "http://127.0.0.1:7, http://127.0.0.1:8");
        let expected = "pilothouse cluster set-address 3 --peer http://127.0.0.1:1 --router http://127.0.0.1:2";
        assert_eq!(command, expected);
        let silent = judge(me, &[kind("router", &[2], 2)]);
        assert_eq!(
            silent,
            Some(Finding::AddressSilent {
                controller: me,
                addresses: "http://127.0.0.1:2".into()
            })
        );
    }
}
