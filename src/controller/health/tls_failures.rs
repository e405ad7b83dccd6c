//! Reports members with which TLS fails. To Raft, such a member looks like a member that has stopped, so this task
//! makes a handshake of its own with each missing member.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::sleep;

use super::findings::ActiveConditions;
use crate::cluster::leader::LIVE_WITHIN;
use crate::cluster::maintenance::membership;
use crate::cluster::serving::Serving;
use pilothouse_domain::membership::Member;
use pilothouse_ops::events::{Event, Events};
use pilothouse_ops::join_all;
use pilothouse_tls::Security;

/// Time between two handshakes with a missing member.
const HANDSHAKE_INTERVAL: Duration = Duration::from_secs(2);

/// Runs until the controller stops.
pub(crate) async fn report_tls_failures(serving: Serving, security: Security, events: Events) {
    let mut conditions = ActiveConditions::default();
    loop {
        sleep(HANDSHAKE_INTERVAL).await;
        let missing = missing_members(&serving);
        let failures = join_all(missing.iter().map(|member| failure_of(member, &security))).await;
        conditions.replace(failures.into_iter().flatten().collect(), &events);
    }
}

/// A leader knows which members are missing. Without a leader, any other member may be.
pub(super) fn missing_members(serving: &Serving) -> Vec<Member> {
    let raft = serving.node().status();
    let is_following = !raft.leads() && serving.leader().leader.is_some();
    if is_following || serving.is_removed() {
        return Vec::new();
    }
    // `live` yields nothing on a controller that does not lead, so all other members count as missing there.
    let live: BTreeSet<_> = raft.live(LIVE_WITHIN).chain(raft.id).collect();
    let members = serving.node().read(membership);
    members
        .members()
        .filter(|member| !live.contains(&member.id))
        .cloned()
        .collect()
}

/// The condition of a member, if one side refuses the handshake at one of its peer addresses. A member that does not
/// respond has no such condition.
async fn failure_of(member: &Member, security: &Security) -> Option<Event> {
    let refusals = join_all(member.peer.iter().map(|address| security.refusal_at(address))).await;
    Some(Event::MemberTlsFailed {
        controller: member.id,
        name: member.name.clone(),
        reason: refusals.into_iter().flatten().next()?,
    })
}
