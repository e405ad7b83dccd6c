//! What the forwarders tell their router. The router puts it into its status, its conditions and its heartbeats.

use std::sync::Arc;

use futures::future::BoxFuture;
use serde::Serialize;

use super::config::Forward;
use pilothouse_balancer_rules::forwarding::{Health, Standing};
use pilothouse_balancer_rules::verdicts::Verdict;
use pilothouse_domain::controller_list::ControllerList;
use pilothouse_domain::ids::{ControllerId, Zone};
use pilothouse_domain::services::Address;
use pilothouse_proto::router::ForwardedAddress;

/// Takes the reports of all forwarders of a router.
pub trait RouterReports: Send + Sync {
    /// Adds a forwarder that has applied no list yet.
    fn add_forwarder(&self, forward: &Forward) -> Arc<dyn ForwarderReports>;

    /// Reports the open connections of forwarders that have left the configuration. It replaces the previous such
    /// report.
    fn report_removed(&self, addresses: Vec<ForwardedAddress>);
}

/// Takes the reports of one forwarder.
pub trait ForwarderReports: Send + Sync {
    /// Reports the list that the forwarder now uses.
    fn report_applied(&self, list: Arc<ControllerList>);

    /// Reports a failure. With a `list`, the forwarder has failed for that list, and uses no server at all.
    fn report_failure(&self, error: String, list: Option<Arc<ControllerList>>);

    fn report_addresses(&self, addresses: Vec<AddressStatus>);

    /// Whether a failure was reported since the last applied list.
    fn has_failed(&self) -> bool;

    /// Waits until the router no longer counts as starting, and then raises a condition that the start has held back.
    fn publish_after_start(&self) -> BoxFuture<'_, ()>;
}

/// An address to which a forwarder sends connections, or still has some.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct AddressStatus {
    /// Where the application listens.
    pub address: Address,
    /// The member of the cluster under which the list has this address.
    pub controller: ControllerId,
    /// Zone of that member.
    pub zone: Option<Zone>,
    /// What the list says about it.
    pub standing: Standing,
    /// What the forwarder has observed.
    pub health: Health,
    /// Number of open connections.
    pub connections: u64,
    /// What the controllers' checks say; `None` without a check or a controller, and until two results agree.
    pub verdict: Option<Verdict>,
    /// Whether it is the only address that gets connections.
    pub primary: bool,
    /// Where its host name leads, in words. It is present only while the forwarder finds a fault.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resolution: Option<String>,
}
