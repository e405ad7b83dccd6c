//! The errors of this crate, with one enum for each boundary.
//!
//! A controller is blank while its data directory belongs to no cluster. Another controller enlists it by assigning it
//! a cluster and an id.

use std::time::Duration;

use super::settings::InvalidSettings;
use crate::peers::identity::PeerRejected;
use pilothouse_domain::controller_list::Epoch;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::{ClusterId, ControllerId, ControllerName};
use pilothouse_domain::release::{Release, SOFTWARE_VERSION, TooOld};
use pilothouse_domain::state::LogPosition;

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Settings(#[from] InvalidSettings),
    #[error(transparent)]
    Directory(#[from] pilothouse_storage::OpenError),
    #[error("cannot start the threads of the controller")]
    Runtime(#[source] std::io::Error),
    #[error("cannot start Raft from the data directory: {reason}")]
    Storage { reason: String },
}

impl StartError {
    pub(crate) fn storage(reason: impl ToString) -> Self {
        Self::Storage {
            reason: reason.to_string(),
        }
    }
}

/// Why a proposal or a read has no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    #[error("this controller does not lead{}", leader_hint(*leader))]
    NotLeader { leader: Option<ControllerId> },
    /// The leader lost its majority. Nothing was written.
    #[error("no majority of the controllers can be reached: bring them back")]
    NoQuorum,
    /// Leadership changed before the entry was committed. It may still take effect: read the state or repeat the
    /// request.
    #[error("leadership changed before the outcome was known{}: repeat the request", leader_hint(*leader))]
    Unknown { leader: Option<ControllerId> },
    /// No outcome in time. The entry may still take effect: read the state or repeat the request.
    #[error("no outcome within {} ms: the cluster is slow or has lost its majority; repeat the request", deadline.as_millis())]
    Deadline { deadline: Duration },
    #[error("the change needs {bytes} bytes, the limit of a log entry is {limit}")]
    TooLarge { bytes: usize, limit: usize },
    #[error("this controller {reason}")]
    NotRunning {
        /// Why: the controller is blank, or Raft has stopped.
        reason: &'static str,
    },
}

fn leader_hint(leader: Option<ControllerId>) -> String {
    leader.map_or_else(
        || ": no leader is known".to_owned(),
        |id| format!(": controller {id} leads"),
    )
}

/// Why a step of a membership plan failed. The steps before it took effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    #[error("this controller does not lead{}", leader_hint(*leader))]
    NotLeader { leader: Option<ControllerId> },
    /// This controller still leads, but its lease has ended.
    #[error("no majority of the controllers can be reached: bring them back")]
    NoQuorum,
    #[error("the membership changed since this was planned: look at `pilothouse cluster members`, then try again")]
    Stale,
    #[error("another membership change is in progress: wait until `pilothouse cluster status` shows one voter set")]
    InProgress,
    #[error("Raft rejects the change: {reason}")]
    Refused { reason: String },
    #[error("the controller to add did not accept its id: {0}")]
    Enlist(#[from] PeerError),
    /// The target of a leadership transfer is not a live, caught-up voter. A transfer to it would stop writes.
    #[error("controller {to} cannot take over: it {reason}")]
    UnfitSuccessor {
        to: ControllerId,
        /// What it lacks, as in "does not vote".
        reason: &'static str,
    },
    /// No outcome in time. The change may still take effect.
    #[error("no outcome within {} ms: look at `pilothouse cluster status` before you try again", deadline.as_millis())]
    Deadline { deadline: Duration },
    /// Leadership changed before the change was committed. It may still take effect.
    #[error("leadership changed before the outcome was known{}: look at `pilothouse cluster status`", leader_hint(*leader))]
    Unknown { leader: Option<ControllerId> },
    #[error(
        "controller {id} could not be confirmed at {at} ({reason}): its old addresses stay beside the new ones; make it \
         listen there and repeat the command, or undo it with `pilothouse cluster set-address` and the old addresses"
    )]
    Unconfirmed {
        id: ControllerId,
        at: Endpoint,
        reason: String,
    },
    /// The caller must carry out this step itself. That applies to `Step::NotifyRemoved`.
    #[error("this step is not a Raft operation")]
    NotHere,
    #[error("this controller {reason}")]
    NotRunning { reason: &'static str },
    #[error("no other voter is live and caught up")]
    NoSuccessor,
}

/// Why a request to another controller failed. `at` names that controller, usually by its address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    #[error("{at} does not answer: {reason}")]
    Unreachable { at: String, reason: String },
    #[error("{at} is not a peer port: a controller's is its `listen.peer`, not the one for routers or operators")]
    OtherPort { at: String },
    #[error("{at} rejected the request: {reason}")]
    Refused { at: String, reason: String },
    #[error("{at} answered without a usable {what}: is it a controller's peer port?")]
    Unusable { at: Endpoint, what: &'static str },
    #[error("controller {id} is not a member")]
    NotAMember { id: ControllerId },
    /// The cluster of that controller has removed this one.
    #[error("{at} rejected the request: {reason}")]
    Retired { at: String, reason: String },
}

/// Why this controller refuses the cluster and the id that another controller assigns to it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EnlistRefusal {
    #[error(transparent)]
    Rejected(#[from] PeerRejected),
    #[error("this controller already belongs to cluster {cluster} (epoch {epoch}), so it cannot join another")]
    Taken { cluster: ClusterId, epoch: Epoch },
    #[error("this controller is configured as controller {configured}, not {offered}: correct `id`")]
    OtherId {
        configured: ControllerId,
        offered: ControllerId,
    },
    /// The sender is not the founder: only the initial member with the lowest id forms the cluster.
    #[error("controller {sender} may not enlist this controller: controller {founder} forms the cluster")]
    NotTheFounder {
        sender: ControllerId,
        founder: ControllerId,
    },
    #[error(
        "this controller runs version {SOFTWARE_VERSION}, which works only with {} or newer: {}",
        Release::PREVIOUS,
        TooOld::hint()
    )]
    TooOld,
    #[error("this controller cannot write its identity to disk: {reason}")]
    Disk { reason: String },
}

/// A running controller whose release is from before the window.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the controller {name} {too_old}")]
pub struct OldPeer {
    pub(crate) name: ControllerName,
    pub(crate) too_old: TooOld,
}

impl From<EnlistRefusal> for tonic::Status {
    fn from(refusal: EnlistRefusal) -> Self {
        match refusal {
            EnlistRefusal::Rejected(rejection) => rejection.into(),
            EnlistRefusal::Disk { .. } => Self::unavailable(refusal.to_string()),
            _ => Self::failed_precondition(refusal.to_string()),
        }
    }
}

/// Why the process must exit.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Fatal {
    #[error(
        "Raft stopped at {at:?}: {reason}; the process ends, start it again; if it repeats, see the log above and the \
         disk"
    )]
    Stopped {
        /// The last applied entry.
        at: Option<LogPosition>,
        reason: String,
    },
    /// The leader sends data that this build cannot read. A restart does not help; a newer build does.
    #[error("the cluster was upgraded beyond this build, which has applied up to {at:?}: {reason}")]
    Outdated {
        at: Option<LogPosition>,
        /// What cannot be read, and the remedy.
        reason: String,
    },
}
