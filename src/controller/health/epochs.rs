//! Detects whether the same cluster also runs in another epoch. After a recovery or a restore the former members may
//! return, or two operators may have recovered two of them.
//!
//! The two clusters never merge, and each router follows one of them. So each reports that the other exists, and an
//! operator decides.
//!
//! Terms: epoch in `guide/concepts.md`.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::cluster::maintenance::membership;
use pilothouse_domain::controller_list::Epoch;
use pilothouse_domain::ids::ClusterId;
use pilothouse_domain::membership::Member;
use pilothouse_ops::events::Event;
use pilothouse_ops::join_all;
use pilothouse_raft::{Node, PeerError, PeerRecord, recovery};

/// Delay of the first round, because all controllers of a host or a rack may start at the same time.
const FIRST_AFTER: Duration = Duration::from_secs(5);
/// Time between two rounds. What they find lasts until an operator decides.
const ASK_EVERY: Duration = Duration::from_secs(60);

/// The findings of the last round. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct OtherEpochs(Arc<Mutex<Vec<Event>>>);

impl OtherEpochs {
    /// A finding for each controller that runs this cluster in another epoch.
    pub(crate) fn findings(&self) -> Vec<Event> {
        self.0.lock().clone()
    }
}

/// Asks the members, and those from before a recovery, until the controller stops.
pub(crate) async fn look_for_other_epochs(node: Node, data_dir: PathBuf, found: OtherEpochs) {
    let former = recovery::former(&data_dir);
    tokio::time::sleep(FIRST_AFTER).await;
    loop {
        if let (Some(me), Some(cluster)) = (node.me().id, node.me().cluster) {
            let membership = node.read(membership);
            let current = membership.members().map(|member| (member, false));
            let members = current.chain(former.iter().map(|member| (member, true)));
            let others = members.filter(|(member, _)| member.id != me);
            let asked = others.map(|(member, is_former)| ask(&node, member, is_former, cluster));
            let findings = join_all(asked).await.into_iter().flatten().collect();
            *found.0.lock() = findings;
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
}

/// Asks at each peer address of a member, until a response shows another epoch. `is_former` says that the member is
/// from before the last recovery, and `own` is this controller's cluster and epoch.
async fn ask(node: &Node, member: &Member, is_former: bool, own: (ClusterId, Epoch)) -> Option<Event> {
    for at in &member.peer {
        let answer = node.identify(at, Some(member.id)).await;
        if let Some(theirs) = other_epoch(answer, member, is_former, own) {
            let own = own.1.get();
            return Some(Event::EpochsDiffer {
                controller: member.id,
                at: at.to_string(),
                theirs,
                own,
            });
        }
    }
    None
}

/// Whether a response comes from the same cluster in another epoch. The inner value is that epoch, if the response
/// contains it.
fn other_epoch(
    answer: Result<PeerRecord, PeerError>,
    member: &Member,
    is_former: bool,
    (cluster, own): (ClusterId, Epoch),
) -> Option<Option<u32>> {
    match answer {
        Ok(record) => {
            let (theirs, epoch) = record.cluster?;
            // Two recoveries in the same second have the same epoch, and so have two uses of one invitation. But a former
            // member can only be in the other cluster, and so can a member's id on another data directory.
            let is_apart = is_former || epoch != own || record.incarnation != member.incarnation;
            (theirs == cluster && record.id == Some(member.id) && is_apart).then_some(Some(epoch.get()))
        }
        // A cluster that was recovered without this controller rejects its requests.
        Err(PeerError::Retired { .. }) => Some(None),
        Err(_) => None,
    }
}
