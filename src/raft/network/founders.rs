//! What the founders of a cluster learn from each other, and why they cannot form it yet.
//!
//! The founders are the controllers in `initial_members`. The one with the lowest id forms the cluster: it enlists the
//! others, which means that it assigns them the cluster's id and their own ids. `tasks::bootstrap` has those steps.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use super::discovery::identify;
use crate::errors::OldPeer;
use crate::errors::PeerError;
use crate::network::peer_record::PeerRecord;
use crate::peers::dial::Dial;
use crate::settings::InitialMember;
use pilothouse_domain::ids::{ClusterId, ControllerId};
use pilothouse_domain::membership_change::Unfoundable;

/// The longest time by which silent founders, or slow lookups of their names, can delay a first start.
const FOUNDER_TIMEOUT: Duration = Duration::from_secs(3);

/// A founder whose response proves that the cluster was already formed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RunningFounder {
    /// That founder has log entries.
    #[error("controller {id} already belongs to cluster {cluster}")]
    HasEntries { id: ControllerId, cluster: ClusterId },
    #[error("controller {id} belongs to a cluster that has removed this controller")]
    HasRemovedCaller { id: ControllerId },
}

impl RunningFounder {
    /// Asks all these founders at once, and returns one that proves that the cluster exists. A controller calls this
    /// before it starts.
    pub async fn find(dialer: Arc<dyn Dial>, founders: &[InitialMember]) -> Option<Self> {
        let asked = founders.iter().map(|founder| async {
            let asking = identify(&dialer, Some(founder.id), &founder.peer);
            let response = tokio::time::timeout(FOUNDER_TIMEOUT, asking).await.ok()?;
            Self::of(founder, &response)
        });
        join_all(asked).await.into_iter().flatten().next()
    }

    /// While a cluster is being formed, its members have its id but no log entry. Such a member proves nothing.
    pub(crate) fn of(founder: &InitialMember, response: &Result<PeerRecord, PeerError>) -> Option<Self> {
        let id = founder.id;
        match response {
            Ok(record) if record.last_log.is_some() => {
                let (cluster, _) = record.cluster?;
                Some(Self::HasEntries { id, cluster })
            }
            Err(PeerError::Retired { .. }) => Some(Self::HasRemovedCaller { id }),
            _ => None,
        }
    }
}

/// Why the cluster cannot be formed yet. The controller retries.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error("waiting for {}", with_reasons(.0))]
    Unreachable(Vec<(ControllerId, PeerError)>),
    /// `founder` is the founder with the lowest id, for which this controller waits.
    #[error("controller {founder} answers, but has not enlisted this controller yet")]
    NotEnlisted { founder: ControllerId },
    #[error("{at} responds as {found}, but initial_members has {expected}")]
    WrongName {
        at: String,
        found: String,
        expected: String,
    },
    #[error("initial_members differs, so no cluster is formed: controller {id} has {theirs}; this one has {own}")]
    WrongMembers {
        id: ControllerId,
        theirs: String,
        own: String,
    },
    #[error("controller {id} is configured with `join = true`")]
    Joins { id: ControllerId },
    #[error("{0}, so no cluster is formed")]
    TooOld(OldPeer),
    #[error("two of initial_members are the same process")]
    SameProcess,
    #[error("{0}, so no new one is formed")]
    AlreadyFormed(RunningFounder),
    #[error("controller {id} already belongs to cluster {cluster}, which was never completed, so no new one is formed")]
    InUnfinishedCluster { id: ControllerId, cluster: ClusterId },
    /// After the enlistment, that founder responds with another data directory, cluster or id.
    #[error("controller {id} was replaced while the cluster was formed")]
    Replaced { id: ControllerId },
    /// The founders' records would not make a valid first membership or list of controllers.
    #[error("{0}; no cluster is formed until this is corrected")]
    Unfoundable(#[from] Unfoundable),
    #[error("cannot write the new cluster to disk: {reason}")]
    Disk { reason: String },
    #[error("Raft does not accept the first membership: {reason}")]
    NotInitialized { reason: String },
}

impl Obstacle {
    /// What the operator can do.
    pub const fn hint(&self) -> &'static str {
        match self {
            Self::Unreachable(_) => {
                "a new cluster needs all its controllers: start each missing controller, or check its address and open \
                 its peer port; if this cluster has run before, start its controllers as the same user, because another \
                 user has another default home, or follow `pilothouse help recovery`"
            }
            Self::NotEnlisted { .. } => {
                "it may be unable to reach a peer port; its log, and `pilothouse status` on its host, say what it waits for"
            }
            Self::WrongName { .. } => "correct initial_members on all members",
            Self::WrongMembers { .. } => "give all of them the same list",
            Self::Joins { .. } => "give it the same initial_members as the others",
            Self::TooOld(_) => "install the same version as here on that controller, and restart it",
            Self::SameProcess => "give each its own address",
            Self::AlreadyFormed(_) => {
                "this controller lacks its data: put the data back, or else replace the controller as `pilothouse help \
                 recovery` describes, beginning with `pilothouse cluster remove`"
            }
            Self::InUnfinishedCluster { .. } => "stop that controller, wipe its data directory, and start it again",
            Self::Replaced { .. } => "no action needed: the controllers start over",
            Self::Unfoundable(_) => "correct the configuration, and restart that controller",
            Self::Disk { .. } => "check the disk of the data directory",
            Self::NotInitialized { .. } => "look at this controller's log, and restart it",
        }
    }
}

fn with_reasons(missing: &[(ControllerId, PeerError)]) -> String {
    let descriptions = missing.iter().map(|(id, reason)| format!("controller {id}: {reason}"));
    Vec::from_iter(descriptions).join("; and for ")
}
