//! How a node starts, and how a blank controller gets its identity: it forms a cluster, or it is enlisted by one.
//!
//! Only the initial member with the lowest id forms the cluster, and only once all others have responded as blank. If
//! each controller initialized Raft with its own view, all would succeed, and there would be several clusters. Every
//! step is durable before the next one and can be repeated: identify all -> assign a new cluster id here -> enlist the
//! others (each writes it to disk before it responds) -> identify all again -> initialize Raft. After a restart, the
//! founder continues where it stopped. If it finds any trace of another cluster, it does not form one.

use std::collections::BTreeSet;

use tokio::time::Duration;

use crate::errors::{EnlistRefusal, PeerError, StartError};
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
use pilothouse_domain::membership_change::{self, Unfoundable};
use pilothouse_domain::retry::{self, Backoff};
use pilothouse_proto::peer::Header;
use pilothouse_storage::{Assignment, Directory};

/// The same obstacle is logged at most this often.
const OBSTACLE_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Founders never start at the same instant, so a missing one is no warning for this long.
const FOUNDERS_START_WITHIN: Duration = Duration::from_secs(10);

/// Why the cluster cannot be formed yet. The controller retries.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
enum Obstacle {
    #[error("waiting for controller {id}: {reason}")]
    Unreachable { id: ControllerId, reason: PeerError },
    #[error("{at} responds as {found}, but initial_members has {expected}: correct initial_members on all members")]
    WrongName {
        at: String,
        found: String,
        expected: String,
    },
    #[error(
        "initial_members differs, so no cluster is formed: controller {id} has {theirs}; this one has {own}: give all of \
         them the same list"
    )]
    WrongMembers {
        id: ControllerId,
        theirs: String,
        own: String,
    },
    #[error("controller {id} is configured with `join = true`: give it the same initial_members as the others")]
    Joins { id: ControllerId },
    #[error("two of initial_members are the same process: give each its own address")]
    SameProcess,
    #[error(
        "controller {id} already belongs to cluster {cluster}, so no new one is formed: if this controller was a \
         member of it, remove its old id there and add it again with `join = true`; if cluster {cluster} was never \
         completed, wipe the data directory of controller {id}"
    )]
    InOtherCluster { id: ControllerId, cluster: ClusterId },
    #[error("controller {id} was replaced while the cluster was formed: starting over")]
    Replaced { id: ControllerId },
    #[error("{0}; no cluster is formed until this is corrected")]
    Unfoundable(#[from] Unfoundable),
    #[error("cannot write the new cluster to disk: {reason}")]
    Disk { reason: String },
}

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
    let founds = node.settings().id == Some(founder);
    let mut last_logged: Option<(tokio::time::Instant, Obstacle)> = None;
    let began = tokio::time::Instant::now();
    for attempt in 0.. {
        let result = if founds {
            form_cluster(&node, &members).await
        } else {
            await_enlistment(&node, &members).await
        };
        let Err(obstacle) = result else { return };
        let repeated = last_logged
            .as_ref()
            .is_some_and(|(at, logged)| *logged == obstacle && at.elapsed() < OBSTACLE_LOG_INTERVAL);
        if !repeated {
            if let Obstacle::Unreachable { id, .. } = &obstacle
                && began.elapsed() < FOUNDERS_START_WITHIN
            {
                tracing::info!("waiting for controller {id}, to form the cluster");
            } else {
                tracing::warn!(%obstacle, "the cluster is not formed yet");
            }
            last_logged = Some((tokio::time::Instant::now(), obstacle));
        }
        tokio::time::sleep(retry::delay(Backoff::DIAL, attempt, node.random())).await;
    }
}

async fn form_cluster(node: &Node, members: &[InitialMember]) -> Result<(), Obstacle> {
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
            Some(theirs) if theirs != cluster || record.id != Some(*id) || record.last_log.is_some() => {
                return Err(Obstacle::InOtherCluster {
                    id: *id,
                    cluster: theirs.0,
                });
            }
            _ => {}
        }
    }
    let own = node.settings().id.ok_or_else(|| Obstacle::Disk {
        reason: "no id is configured".to_owned(),
    })?;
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
        let unreachable = |reason| Obstacle::Unreachable { id: *id, reason };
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
        if !same || record.last_log.is_some() {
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
    let disk = |reason: String| Obstacle::Disk { reason };
    let raft = node.running().map_err(|reason| disk(reason.to_owned()))?;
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
        Err(error) => Err(disk(error.to_string())),
    }
}

/// Identifies all other initial members, and checks each against the configuration.
async fn identify_all(node: &Node, members: &[InitialMember]) -> Result<Vec<(ControllerId, PeerRecord)>, Obstacle> {
    let mut records = Vec::with_capacity(members.len());
    let mut seen = BTreeSet::from([node.me().incarnation]);
    for member in members.iter().filter(|member| node.settings().id != Some(member.id)) {
        let id = member.id;
        let unreachable = |reason| Obstacle::Unreachable { id, reason };
        let record = node.identify(&member.peer, Some(id)).await.map_err(unreachable)?;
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
        check_initial_members(id, members, &record)?;
        records.push((id, record));
    }
    Ok(records)
}

/// Controllers with different `initial_members` would form different clusters. Only the spelling of addresses may
/// differ.
fn check_initial_members(id: ControllerId, own: &[InitialMember], record: &PeerRecord) -> Result<(), Obstacle> {
    let theirs = &record.initial_members;
    if record.last_log.is_some() {
        // It is a member already, so its list no longer matters.
        return Ok(());
    }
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
async fn await_enlistment(node: &Node, members: &[InitialMember]) -> Result<(), Obstacle> {
    if !node.me().is_blank() {
        return Ok(());
    }
    let mut formed = None;
    for member in members.iter().filter(|member| node.settings().id != Some(member.id)) {
        let id = member.id;
        let unreachable = |reason| Obstacle::Unreachable { id, reason };
        let record = node.identify(&member.peer, Some(id)).await.map_err(unreachable)?;
        check_initial_members(id, members, &record)?;
        // While a cluster is being formed, its members have its id but no log entry.
        formed = formed.or(record
            .cluster
            .filter(|_| record.last_log.is_some())
            .map(|(cluster, _)| (id, cluster)));
    }
    match formed {
        Some((id, cluster)) if node.me().is_blank() => Err(Obstacle::InOtherCluster { id, cluster }),
        _ => Err(Obstacle::Unreachable {
            id: members.iter().map(|member| member.id).min().unwrap_or(members[0].id),
            reason: PeerError::Unreachable {
                at: "the founder".to_owned(),
                reason: "it has not enlisted this controller yet".to_owned(),
            },
        }),
    }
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
