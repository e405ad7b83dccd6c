//! Reports a member's address at which another member answers, as after two hosts have swapped their addresses. To Raft,
//! that looks like a member that has stopped.
//!
//! The hosts that have moved may be cut off, so a controller that reaches them says what to do on them.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::addresses::set_address;
use super::findings::ActiveConditions;
use super::tls_failures::missing_members;
use crate::cluster::maintenance::membership;
use crate::cluster::serving::Serving;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::membership::Member;
use pilothouse_ops::events::{Event, Events};
use pilothouse_ops::join_all;
use pilothouse_raft::{Node, PeerRecord};
use pilothouse_tls::{PeerCheck, Security, expect_controller};

/// Time between two questions to the addresses of a missing member.
const ASK_INTERVAL: Duration = Duration::from_secs(2);
/// Longest wait for one connection.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs until the controller stops.
pub(crate) async fn report_taken_addresses(serving: Serving, security: Security, events: Events) {
    let mut conditions = ActiveConditions::default();
    loop {
        sleep(ASK_INTERVAL).await;
        let missing = missing_members(&serving);
        let found = join_all(
            missing
                .iter()
                .map(|member| first_taken_address(serving.node(), &security, member)),
        )
        .await;
        conditions.replace(found.into_iter().flatten().collect(), &events);
    }
}

async fn first_taken_address(node: &Node, security: &Security, owner: &Member) -> Option<Event> {
    let found = join_all(owner.peer.iter().map(|at| taken_address(node, security, owner, at))).await;
    found.into_iter().flatten().next()
}

async fn taken_address(node: &Node, security: &Security, owner: &Member, at: &Endpoint) -> Option<Event> {
    security
        .dial_expecting(at, DIAL_TIMEOUT, expect_another_member(node, owner))
        .await
        .ok()?;
    let record = node.identify(at, None).await.ok()?;
    let other = node.read(membership).member(record.id?)?.clone();
    if other.id == owner.id || other.incarnation != record.incarnation {
        return None;
    }
    let is_at_home = join_all(other.peer.iter().map(|own| node.answers_at(&other, own))).await;
    Some(Event::AddressTaken {
        controller: owner.id,
        other: other.id,
        at: at.to_string(),
        remedy: remedy(&other, &record, at, is_at_home.contains(&true)),
    })
}

/// A controller that is no member must get no request: a host that is being restored would conclude that it already is
/// a member.
fn expect_another_member(node: &Node, owner: &Member) -> PeerCheck {
    let members = node.read(membership);
    let others = members.members().filter(|member| member.id != owner.id);
    let checks = Vec::from_iter(others.map(|member| expect_controller(Some(member.id))));
    Arc::new(move |principal| {
        let is_member = checks.iter().any(|check| check(principal).is_ok());
        is_member
            .then_some(())
            .ok_or_else(|| "it is no other member".to_owned())
    })
}

/// `record` is the response of `other` at the address `at`. `is_at_home` says that it also answers at its own address.
fn remedy(other: &Member, record: &PeerRecord, at: &Endpoint, is_at_home: bool) -> String {
    let id = other.id;
    let host = at.host();
    if is_at_home {
        return format!("controller {id} has not moved, so correct {host} in DNS or in the network");
    }
    if !record.peer.contains(at) {
        return format!(
            "edit controller.toml on {host}: write that host's new address under `advertise`, and into the entry of \
             controller {id} in `initial_members`; then restart that controller, and run `pilothouse check` again"
        );
    }
    let ports = [
        ("peer", &record.peer[..]),
        ("router", &record.router[..]),
        ("admin", &record.admin[..]),
    ];
    format!("run `{}`", set_address(id, ports))
}
