//! How a node starts, and how a blank controller gets its identity: it forms a cluster, or it is enlisted by one.
//!
//! Only the initial member with the lowest id forms the cluster, and only once all others have responded as blank. If
//! each controller initialized Raft with its own view, all would succeed, and there would be several clusters. Every
//! step is durable before the next one and can be repeated: identify all -> assign a new cluster id here -> enlist the
//! others (each writes it to disk before it responds) -> identify all again -> initialize Raft. After a restart, the
//! founder continues where it stopped. If it finds any trace of another cluster, it does not form one.

use std::collections::BTreeSet;

use futures::future::join_all;
use tokio::time::Duration;

use crate::errors::{EnlistRefusal, StartError};
use crate::network::founders::{Obstacle, RunningFounder};
use crate::network::peer_record::PeerRecord;
use crate::node::Node;
use crate::node::inner::NodeInner;
use crate::peers::identity;
use crate::peers::identity::{MembershipView, ParsedHeader, PeerRejected};
use crate::settings::{Bootstrap, InitialMember, NodeSettings, Seams};
use pilothouse_domain::access::Caller;
use pilothouse_domain::controller_list::{ClusterIdentity, Epoch};
use pilothouse_domain::ids::{ClusterId, ControllerId};
use pilothouse_domain::membership::Member;
use pilothouse_domain::membership_change;
use pilothouse_domain::retry::{self, Backoff};
use pilothouse_proto::peer::Header;
use pilothouse_storage::{Assignment, Directory};

/// The same obstacle is logged at most this often.
const OBSTACLE_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Founders never start at the same instant, so a missing one is no warning for this long.
const FOUNDERS_START_WITHIN: Duration = Duration::from_secs(10);

impl Node {
    /// Starts a node on an open data directory. Raft starts now if the directory has an identity, else once the node
    /// has joined or formed a cluster.
    pub async fn start(settings: NodeSettings, directory: Directory, seams: Seams) -> Result<Self, StartError> {
        settings.check()?;
        directory.check_owner(settings.id, None)?;
        let node = Self {
            inner: NodeInner::new(settings, directory, seams)?.into(),
        };
        if node.me().is_blank() {
            log_blank(&node);
        } else {
            node.start_raft().await?;
        }
        node.spawn("bootstrap", run(node.clone()));
        Ok(node)
    }

    /// Why the cluster of this founder is not formed yet.
    #[doc(hidden)]
    #[must_use]
    pub fn founding_obstacle(&self) -> Option<Obstacle> {
        // The latest attempt may be some seconds older than this controller's enlistment.
        let is_waiting = self.me().is_blank() || self.is_first_founder() && self.status().last_log.is_none();
        self.inner.obstacle.lock().clone().filter(|_| is_waiting)
    }

    /// Whether this is the initial member with the lowest id, which forms the cluster.
    #[doc(hidden)]
    #[must_use]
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
        header: Option<&Header>,
    ) -> Result<(), EnlistRefusal> {
        let assignment = check_enlistment(self, caller, header)?;
        self.assign(assignment)
            .await
            .map_err(|reason| EnlistRefusal::Disk { reason })?;
        let (cluster, id) = (assignment.cluster, assignment.id);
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
async fn run(node: Node) {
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
            await_enlistment(&node, founder, &members).await
        };
        *node.inner.obstacle.lock() = result.clone().err();
        let Err(obstacle) = result else { return };
        let repeated = last_logged
            .as_ref()
            .is_some_and(|(at, logged)| *logged == obstacle && at.elapsed() < OBSTACLE_LOG_INTERVAL);
        if !repeated {
            if let Some(id) = awaited(&obstacle)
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

/// The controller that only needs to start, or to take its next step.
fn awaited(obstacle: &Obstacle) -> Option<ControllerId> {
    match obstacle {
        Obstacle::Unreachable(missing) => missing.first().map(|(id, _)| *id),
        Obstacle::NotEnlisted { founder } => Some(*founder),
        _ => None,
    }
}

async fn form_cluster(node: &Node, own: ControllerId, members: &[InitialMember]) -> Result<(), Obstacle> {
    if let Ok(raft) = node.running()
        && raft.is_initialized().await.unwrap_or(false)
    {
        return Ok(());
    }
    let others = identify_all(node, members).await?;
    let cluster = node
        .me()
        .cluster
        .unwrap_or_else(|| (mint_cluster_id(node), Epoch::FIRST));
    // Check all of them before changing any.
    for (id, record) in &others {
        match record.cluster {
            Some(theirs) if theirs != cluster || record.id != Some(*id) => {
                return Err(Obstacle::InUnfinishedCluster {
                    id: *id,
                    cluster: theirs.0,
                });
            }
            _ => {}
        }
    }
    check_list(node, cluster, own, &others)?;
    let assignment = Assignment {
        cluster: cluster.0,
        epoch: cluster.1,
        id: own,
    };
    node.assign(assignment)
        .await
        .map_err(|reason| Obstacle::Disk { reason })?;
    for (id, record) in others.iter().filter(|(_, record)| record.is_blank()) {
        let unreachable = |reason| Obstacle::Unreachable(vec![(*id, reason)]);
        let peer = members
            .iter()
            .filter(|member| member.id == *id)
            .map(|member| member.peer.clone())
            .collect();
        node.enlist(&Member {
            peer,
            ..record.member(*id)
        })
        .await
        .map_err(unreachable)?;
    }
    let enlisted = identify_all(node, members).await?;
    for ((id, record), (_, before)) in enlisted.iter().zip(&others) {
        let same =
            record.incarnation == before.incarnation && record.cluster == Some(cluster) && record.id == Some(*id);
        if !same {
            return Err(Obstacle::Replaced { id: *id });
        }
    }
    // Check again: a member may have been restarted with other addresses.
    check_list(node, cluster, own, &enlisted)?;
    let all = enlisted
        .iter()
        .map(|(id, record)| record.member(*id))
        .chain([node.record().member(own)]);
    initialize(node, all.collect(), cluster.0).await
}

/// Never 0, which means absent on the wire.
fn mint_cluster_id(node: &Node) -> ClusterId {
    let random = (0..4).fold(0_u128, |bits, _| bits << 32 | u128::from(node.random()));
    ClusterId::from_u128(random.max(1))
}

/// Checks that the records make a valid controller list. With an invalid one, the new cluster could never be repaired.
fn check_list(
    node: &Node,
    (cluster, epoch): (ClusterId, Epoch),
    own: ControllerId,
    others: &[(ControllerId, PeerRecord)],
) -> Result<(), Obstacle> {
    let members = others
        .iter()
        .map(|(id, record)| record.member(*id))
        .chain([node.record().member(own)]);
    let mut members: Vec<_> = members.collect();
    members.sort_by_key(|member| member.id);
    let identity = ClusterIdentity {
        cluster,
        epoch,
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
    let nodes = members.into_iter().map(|member| (member.id.get(), member.into()));
    match raft
        .initialize(nodes.collect::<std::collections::BTreeMap<_, crate::types::NodeRecord>>())
        .await
    {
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

/// The records of all other initial members. A silent member must not hide another member that already has a cluster.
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
        if !seen.insert(record.incarnation) {
            return Err(Obstacle::SameProcess);
        }
        if record.name != member.name {
            let (found, expected) = (record.name.as_str().to_owned(), member.name.as_str().to_owned());
            return Err(Obstacle::WrongName {
                at: member.peer.to_string(),
                found,
                expected,
            });
        }
        if record.joins && record.is_blank() {
            return Err(Obstacle::Joins { id });
        }
        records.push((id, record));
    }
    Ok(records)
}

/// Controllers with different `initial_members` would form different clusters. Only the spelling of addresses may
/// differ.
fn check_initial_members(id: ControllerId, own: &[InitialMember], record: &PeerRecord) -> Result<(), Obstacle> {
    let theirs = &record.initial_members;
    let named = |members: &[InitialMember]| members.iter().map(|m| (m.id, m.name.clone())).collect::<BTreeSet<_>>();
    if theirs.is_empty() || named(theirs) == named(own) {
        return Ok(());
    }
    let shown = |members: &[InitialMember]| {
        let one = |member: &InitialMember| format!("{} ({} at {})", member.id, member.name, member.peer);
        members.iter().map(one).collect::<Vec<_>>().join(", ")
    };
    Err(Obstacle::WrongMembers {
        id,
        theirs: shown(theirs),
        own: shown(own),
    })
}

/// Waits to be enlisted. A member whose data directory was wiped waits in vain; the returned obstacle says so.
async fn await_enlistment(node: &Node, founder: ControllerId, members: &[InitialMember]) -> Result<(), Obstacle> {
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

/// Decides whether this controller accepts an enlistment, and returns its assignment.
fn check_enlistment(node: &Node, caller: &Caller, header: Option<&Header>) -> Result<Assignment, EnlistRefusal> {
    let ParsedHeader {
        sender,
        target: (id, incarnation),
    } = ParsedHeader::new(header)?;
    if !caller.may_speak_for_controller(sender.id) {
        return Err(PeerRejected::WrongCertificate {
            caller: caller.to_string(),
            id: sender.id,
        }
        .into());
    }
    let me = node.me();
    if incarnation != me.incarnation {
        return Err(PeerRejected::WrongIncarnation {
            id,
            meant: incarnation,
            own: me.incarnation,
        }
        .into());
    }
    let (cluster, epoch) = sender.cluster;
    let assignment = Assignment { cluster, epoch, id };
    if let Some((own_cluster, own_epoch)) = me.cluster {
        if (own_cluster, own_epoch) != sender.cluster || me.id != Some(id) {
            return Err(EnlistRefusal::Taken {
                cluster: own_cluster,
                epoch: own_epoch,
            });
        }
        // The response to an earlier request was lost. The sender must now pass the same checks as any peer.
        let leader = node.live_leader();
        node.read(|state| identity::admit(&me, MembershipView::new(state, leader), caller, header))?;
        return Ok(assignment);
    }
    if let Some(configured) = node.settings().id.filter(|configured| *configured != id) {
        return Err(EnlistRefusal::OtherId {
            configured,
            offered: id,
        });
    }
    if let Bootstrap::InitialMembers(members) = &node.settings().bootstrap
        && let Some(founder) = members.iter().map(|member| member.id).min()
        && (sender.id != founder || id == founder)
    {
        return Err(EnlistRefusal::NotTheFounder {
            sender: sender.id,
            founder,
        });
    }
    Ok(assignment)
}
