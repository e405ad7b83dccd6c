//! Asks each member who it is, and opens the connections that an election needs.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;

use crate::network::peer_channel::Traffic;
use crate::network::peer_record::PeerRecord;
use crate::node::Node;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::membership::Member;
use pilothouse_domain::starts::Start;
use pilothouse_proto::peer::IdentifyRequest;

/// How often each member is identified. Shorter than the delay before an outdated copy is reported, because the report
/// says whether the original still runs.
const IDENTIFY_INTERVAL: Duration = Duration::from_secs(2);
/// Longest time to wait for its response.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(1);
/// Most voters that connect in advance: each takes four places of the peer port, which has 32 with 512 descriptors.
const CONNECTED_VOTERS_MAX: usize = 7;

/// Identifies all other members until the node stops. Raft's own messages are not enough, because followers contact
/// each other only for elections.
pub(crate) async fn run(node: Node) {
    let mut connected = Vec::new();
    loop {
        let check = async |member: Member| {
            let process = (member.id, identify(&node, &member).await?);
            let is_needed = may_elect_together(&node, member.id);
            (is_needed && (connected.contains(&process) || connect(&node, &member).await)).then_some(process)
        };
        let checked = join_all(others(&node).into_iter().map(check)).await;
        connected = checked.into_iter().flatten().collect();
        tokio::time::sleep(IDENTIFY_INTERVAL).await;
    }
}

/// The other members; empty if this controller was removed.
fn others(node: &Node) -> Vec<Member> {
    let Some(own) = node.me().id else { return Vec::new() };
    node.read(|state| match &state.membership {
        Some(applied) if applied.membership.member(own).is_some() => applied
            .membership
            .members()
            .filter(|member| member.id != own)
            .cloned()
            .collect(),
        _ => Vec::new(),
    })
}

/// Returns the start of the member's process, if its build counts them; `None` if the member does not respond.
async fn identify(node: &Node, member: &Member) -> Option<Option<Start>> {
    let record = ask(node, member, Traffic::Relay).await?;
    if let Err(rejection) = node.check_record(member, &record) {
        node.inner.log_rejection(&rejection);
        node.pool()?.reconnect(member.id);
        return None;
    }
    Some(record.start.map(|lineage| lineage.start))
}

/// Whether this controller and the other one are voters of a cluster of the usual size.
fn may_elect_together(node: &Node, other: ControllerId) -> bool {
    let voters = node.read(|state| Some(state.membership.as_ref()?.membership.voters()));
    let voters = voters.unwrap_or_default();
    voters.len() <= CONNECTED_VOTERS_MAX
        && voters.contains(&other)
        && node.me().id.is_some_and(|me| voters.contains(&me))
}

/// Opens the connections that a change of the leader needs. Otherwise writes would wait for two handshakes in a row: one
/// for the votes, and one for the first entry.
async fn connect(node: &Node, member: &Member) -> bool {
    let kinds = [Traffic::Control, Traffic::Heartbeat, Traffic::Replication];
    let answers = join_all(kinds.map(|traffic| ask(node, member, traffic))).await;
    answers.iter().all(Option::is_some)
}

async fn ask(node: &Node, member: &Member, traffic: Traffic) -> Option<PeerRecord> {
    let mut client = node.pool()?.channel(member, traffic).client();
    let answer = timeout(IDENTIFY_TIMEOUT, client.identify(IdentifyRequest {})).await;
    PeerRecord::from_wire(answer.ok()?.ok()?.into_inner()).ok()
}
