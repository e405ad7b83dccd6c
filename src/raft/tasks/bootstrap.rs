//! How a node starts, and how a blank controller gets its identity. It either founds a cluster, or is *enlisted*:
//! another controller assigns it an id and a cluster. To *identify* a controller is to ask for its `PeerRecord`, which
//! includes its incarnation.
//!
//! Only the initial member with the lowest id forms the cluster, and only once all other initial members have responded
//! as blank. If each controller initialized Raft with its own view, all would succeed, and there would be several
//! clusters. All initial members are called founders, but *the* founder has the lowest id. It takes these steps:
//! - It identifies all initial members. If it finds any trace of another cluster, it does not form one.
//! - It assigns a new cluster id to its own data directory.
//! - It enlists the others, each of which writes that id to its disk before it responds.
//! - It identifies all members again.
//! - It initializes Raft.
//!
//! Each step is durable before the next one begins, and can be repeated. So after a restart, the founder continues
//! where it stopped.
//!
//! Terms: blank in `raft/node/mod.rs`; incarnation in `storage/directory/format.rs`.

use std::collections::BTreeMap;
use std::collections::BTreeSet;

use futures::future::join_all;
use tokio::time::Duration;

use super::enlistment::{check_enlistment, check_version};
use crate::errors::OldPeer;
use crate::errors::{EnlistRefusal, StartError};
use crate::network::founders::{Obstacle, RunningFounder};
use crate::network::peer_record::PeerRecord;
use crate::node::Node;
use crate::node::inner::NodeInner;
use crate::settings::{Bootstrap, InitialMember, NodeSettings, Seams};
use crate::types::NodeRecord;
use pilothouse_domain::access::Caller;
use pilothouse_domain::controller_list::{ClusterIdentity, Epoch};
use pilothouse_domain::ids::{ClusterId, ControllerId};
use pilothouse_domain::membership::Member;
use pilothouse_domain::membership_change;
use pilothouse_domain::retry::{self, Backoff};
use pilothouse_ops::OpaqueArc;
use pilothouse_proto::peer::EnlistRequest;
use pilothouse_storage::{Assignment, Directory};

/// The same obstacle is logged at most this often.
const OBSTACLE_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The initial members do not start at the same instant, so a missing one causes no warning during this time.
const FOUNDERS_START_WITHIN: Duration = Duration::from_secs(10);

impl Node {
    /// Starts a node on an open data directory. Raft starts now if the directory has an identity, else once the node
    /// has joined or formed a cluster.
    pub async fn start(settings: NodeSettings, directory: Directory, seams: Seams) -> Result<Self, StartError> {
        settings.check()?;
        if directory.marker().assignment.is_none() {
            settings.check_for_founding()?;
        }
        directory.check_owner(settings.id, None)?;
        let node = Self {
            inner: OpaqueArc::new(NodeInner::new(settings, directory, seams)?),
        };
        if node.me().is_blank() {
            log_blank(&node);
        } else {
            node.start_raft().await?;
        }
        node.spawn("bootstrap", found_or_await_cluster(node.clone()));
        Ok(node)
    }

    /// Why this initial member has no cluster yet. It is `None` before the first failed attempt, and after this
    /// controller has been enlisted or has formed the cluster.
    pub fn founding_obstacle(&self) -> Option<Obstacle> {
        // The latest attempt may be some seconds older than this controller's enlistment.
        let is_waiting = self.me().is_blank() || (self.is_first_founder() && self.status().last_log.is_none());
        if !is_waiting {
            return None;
        }
        self.inner.obstacle.lock().clone()
    }

    /// Whether this is the initial member with the lowest id, which forms the cluster.
    pub fn is_first_founder(&self) -> bool {
        match &self.settings().bootstrap {
            Bootstrap::InitialMembers(members) => members.iter().map(|member| member.id).min() == self.settings().id,
            Bootstrap::Join => false,
        }
    }

    /// Accepts the id and the cluster that another controller assigns to this one.
    pub(crate) async fn accept_enlistment(
        &self,
        caller: &Caller,
        request: &EnlistRequest,
    ) -> Result<(), EnlistRefusal> {
        let assignment = check_enlistment(self, caller, request.header.as_ref())?;
        check_version(&request.software_version)?;
        self.assign(assignment)
            .await
            .map_err(|reason| EnlistRefusal::Disk { reason })?;
        let Assignment { cluster, id, .. } = assignment;
        tracing::info!(%cluster, id = id.get(), "this controller was enlisted");
        Ok(())
    }
}

fn log_blank(node: &Node) {
    let incarnation = node.me().incarnation;
    match node.settings().bootstrap {
        Bootstrap::Join => tracing::info!(
            %incarnation,
            "this controller is blank: with an invitation it joins by itself; without one, run `pilothouse cluster add --peer ADDRESS`"
        ),
        Bootstrap::InitialMembers(_) => tracing::info!(%incarnation, "this controller is blank: forming a cluster"),
    }
}

/// Forms the cluster if this controller is its founder. Otherwise waits to be enlisted, and logs what prevents it.
async fn found_or_await_cluster(node: Node) {
    let Bootstrap::InitialMembers(members) = node.settings().bootstrap.clone() else {
        return;
    };
    let Some(founder) = members.iter().map(|member| member.id).min() else {
        return;
    };
    let mut last_logged: Option<(tokio::time::Instant, Obstacle)> = None;
    let began = tokio::time::Instant::now();
    for attempt in 0.. {
        let result = if node.is_first_founder() {
            form_cluster(&node, founder, &members).await
        } else {
            check_enlisted(&node, founder, &members).await
        };
        *node.inner.obstacle.lock() = result.clone().err();
        let Err(obstacle) = result else { return };
        let repeated = last_logged
            .as_ref()
            .is_some_and(|(at, logged)| *logged == obstacle && at.elapsed() < OBSTACLE_LOG_INTERVAL);
        if !repeated {
            if let Some(id) = awaited_controller(&obstacle)
                && began.elapsed() < FOUNDERS_START_WITHIN
            {
                tracing::info!("waiting for controller {id}, to form the cluster");
            } else {
                tracing::warn!(%obstacle, hint = obstacle.hint(), "the cluster is not formed yet");
            }
            last_logged = Some((tokio::time::Instant::now(), obstacle));
        }
        tokio::time::sleep(retry::delay(Backoff::DIAL, attempt, node.random())).await;
    }
}

/// Returns the controller that only needs to start, or to take its next step, for the obstacle to go away.
fn awaited_controller(obstacle: &Obstacle) -> Option<ControllerId> {
    match obstacle {
        Obstacle::Unreachable(missing) => missing.first().map(|(id, _)| *id),
        Obstacle::NotEnlisted { founder } => Some(*founder),
        _ => None,
    }
}

/// Makes one attempt at the founder's steps, which the top of this file lists. `own` is this controller. `Ok` means
/// that Raft is initialized.
async fn form_cluster(node: &Node, own: ControllerId, members: &[InitialMember]) -> Result<(), Obstacle> {
    if let Ok(raft) = node.running()
        && raft.is_initialized().await.unwrap_or(false)
    {
        return Ok(());
    }
    let others = identify_all(node, members).await?;
    // An earlier attempt may have written a cluster id to this data directory already.
    let (cluster, epoch) = node
        .me()
        .cluster
        .unwrap_or_else(|| (mint_cluster_id(node), Epoch::FIRST));
    let assignment = Assignment {
        cluster,
        epoch,
        id: own,
    };
    // All members are checked before any of them is changed.
    for (id, record) in &others {
        if let Some((other_cluster, _)) = record.cluster
            && !is_enlisted_as(record, *id, &assignment)
        {
            return Err(Obstacle::InUnfinishedCluster {
                id: *id,
                cluster: other_cluster,
            });
        }
    }
    check_list(node, &assignment, &others)?;
    // This writes the assignment to this controller's disk, and starts Raft, which `initialize` needs.
    node.assign(assignment)
        .await
        .map_err(|reason| Obstacle::Disk { reason })?;
    for (id, record) in others.iter().filter(|(_, record)| record.is_blank()) {
        // The address from `initial_members` is the one that is known to work.
        let configured = members.iter().filter(|member| member.id == *id);
        let peer = configured.map(|member| member.peer.clone()).collect();
        let member = Member {
            peer,
            ..record.member(*id)
        };
        node.enlist(&member)
            .await
            .map_err(|reason| Obstacle::Unreachable(vec![(*id, reason)]))?;
    }
    // No member may have lost or changed its data directory since it was first identified.
    let enlisted = identify_all(node, members).await?;
    for ((id, record), (_, before)) in enlisted.iter().zip(&others) {
        if record.incarnation != before.incarnation || !is_enlisted_as(record, *id, &assignment) {
            return Err(Obstacle::Replaced { id: *id });
        }
    }
    // The list is checked again, because a member may have been restarted with other addresses.
    check_list(node, &assignment, &enlisted)?;
    initialize(node, all_members(node, own, &enlisted), cluster).await
}

/// Whether the controller with this record has the id `id` in the founder's cluster.
fn is_enlisted_as(record: &PeerRecord, id: ControllerId, founder: &Assignment) -> bool {
    record.cluster == Some((founder.cluster, founder.epoch)) && record.id == Some(id)
}

/// The member records of the other initial members and of this controller.
fn all_members(node: &Node, own: ControllerId, others: &[(ControllerId, PeerRecord)]) -> Vec<Member> {
    let mut members: Vec<_> = others.iter().map(|(id, record)| record.member(*id)).collect();
    members.push(node.record().member(own));
    members
}

/// Draws a random cluster id. It is never 0, which means absent on the wire.
fn mint_cluster_id(node: &Node) -> ClusterId {
    let random = (0..4).fold(0_u128, |bits, _| bits << 32 | u128::from(node.random()));
    ClusterId::from_u128(random.max(1))
}

/// Checks that the records make a valid controller list. With an invalid one, the new cluster could never be repaired.
fn check_list(node: &Node, founder: &Assignment, others: &[(ControllerId, PeerRecord)]) -> Result<(), Obstacle> {
    let mut members = all_members(node, founder.id, others);
    members.sort_by_key(|member| member.id);
    let identity = ClusterIdentity {
        cluster: founder.cluster,
        epoch: founder.epoch,
        recovery: None,
    };
    membership_change::found(&identity, members, &*node.inner.seams.check_list)?;
    Ok(())
}

async fn initialize(node: &Node, members: Vec<Member>, cluster: ClusterId) -> Result<(), Obstacle> {
    let raft = node.running().map_err(|reason| Obstacle::NotInitialized {
        reason: reason.to_owned(),
    })?;
    let count = members.len();
    let nodes: BTreeMap<u64, NodeRecord> = members
        .into_iter()
        .map(|member| (member.id.get(), member.into()))
        .collect();
    match raft.initialize(nodes).await {
        Ok(()) => {
            tracing::info!(%cluster, controllers = count, "founded a cluster");
            Ok(())
        }
        Err(_) if raft.is_initialized().await.unwrap_or(false) => Ok(()),
        Err(error) => Err(Obstacle::NotInitialized {
            reason: error.to_string(),
        }),
    }
}

/// Returns the records of all other initial members. It asks all of them at once, because a silent member must not hide
/// another member that already has a cluster.
async fn ask_others<'a>(
    node: &Node,
    members: &'a [InitialMember],
) -> Result<Vec<(&'a InitialMember, PeerRecord)>, Obstacle> {
    let others = Vec::from_iter(members.iter().filter(|member| node.settings().id != Some(member.id)));
    let responses = join_all(others.iter().map(|member| node.identify(&member.peer, Some(member.id)))).await;
    let mut records = Vec::new();
    let mut missing = Vec::new();
    for (member, response) in others.into_iter().zip(responses) {
        if let Some(running) = RunningFounder::of(member, &response) {
            return Err(Obstacle::AlreadyFormed(running));
        }
        match response {
            Ok(record) => records.push((member, record)),
            Err(reason) => missing.push((member.id, reason)),
        }
    }
    for (member, record) in &records {
        if let Some(old) = OldPeer::of(record) {
            return Err(Obstacle::TooOld(old));
        }
        check_initial_members(member.id, members, record)?;
    }
    if missing.is_empty() {
        Ok(records)
    } else {
        Err(Obstacle::Unreachable(missing))
    }
}

/// Identifies all other initial members, and checks each against the configuration.
async fn identify_all(node: &Node, members: &[InitialMember]) -> Result<Vec<(ControllerId, PeerRecord)>, Obstacle> {
    let mut records = Vec::with_capacity(members.len());
    let mut seen = BTreeSet::from([node.me().incarnation]);
    for (member, record) in ask_others(node, members).await? {
        let id = member.id;
        // A repeated incarnation means that two of the addresses lead to the same controller.
        if !seen.insert(record.incarnation) {
            return Err(Obstacle::SameProcess);
        }
        if record.name != member.name {
            return Err(Obstacle::WrongName {
                at: member.peer.to_string(),
                found: record.name.as_str().to_owned(),
                expected: member.name.as_str().to_owned(),
            });
        }
        if record.joins && record.is_blank() {
            return Err(Obstacle::Joins { id });
        }
        records.push((id, record));
    }
    Ok(records)
}

/// Checks that the controller `id` has the same ids and names in its `initial_members`, because otherwise the two would
/// form different clusters. Addresses are not compared, because their spelling may differ. A controller that joins
/// sends an empty list and passes.
fn check_initial_members(id: ControllerId, own: &[InitialMember], record: &PeerRecord) -> Result<(), Obstacle> {
    let theirs = &record.initial_members;
    if theirs.is_empty() || ids_and_names(theirs) == ids_and_names(own) {
        return Ok(());
    }
    Err(Obstacle::WrongMembers {
        id,
        theirs: describe_members(theirs),
        own: describe_members(own),
    })
}

fn ids_and_names(members: &[InitialMember]) -> BTreeSet<(ControllerId, &str)> {
    members.iter().map(|member| (member.id, member.name.as_str())).collect()
}

fn describe_members(members: &[InitialMember]) -> String {
    let descriptions: Vec<_> = members
        .iter()
        .map(|member| format!("{} ({} at {})", member.id, member.name, member.peer))
        .collect();
    descriptions.join(", ")
}

/// Returns `Ok` if this controller has been enlisted, and otherwise what it waits for. The caller repeats the call. A
/// member whose data directory was wiped waits in vain; the returned obstacle says so.
async fn check_enlisted(node: &Node, founder: ControllerId, members: &[InitialMember]) -> Result<(), Obstacle> {
    if !node.me().is_blank() {
        return Ok(());
    }
    let asked = ask_others(node, members).await;
    // The cluster may have formed with this controller while it asked.
    if !node.me().is_blank() {
        return Ok(());
    }
    asked?;
    Err(Obstacle::NotEnlisted { founder })
}
