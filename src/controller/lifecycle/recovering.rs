//! Recovers from a lost majority, on stopped controllers. A survey shows what each of them still has. Then one of them,
//! or a new one with a snapshot, continues alone in a later epoch. The others are added again as new members.
//!
//! Routers take the lists of a later epoch for newer than all earlier ones. A *recovery* continues from a controller's
//! own data directory, or from a newer backup beside it. A *restore* continues from a snapshot that an operator chooses.
//!
//! Nothing is written before a plan is carried out, and even then nothing is deleted.
//!
//! Terms: epoch in `guide/concepts.md`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::newer_backups::newest_after;
use crate::balancing::checker::saved::prepare_for_new_epoch;
use crate::config::{Advertise, Bootstrap, ControllerConfig};
use crate::transport::dialer::Dialer;
use pilothouse_domain::controller_list::Epoch;
use pilothouse_domain::endpoint::{Endpoint, Scheme};
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::ids::{ControllerId, Incarnation};
use pilothouse_domain::membership::{Member, next_id};
use pilothouse_domain::recovery::{NotRecoverable, Survivor, recovered_state, without_stale_grants};
use pilothouse_domain::state::ClusterState;
use pilothouse_ops::events::since_1970;
use pilothouse_proto::store;
use pilothouse_raft::Dial;
use pilothouse_raft::recovery::{self, answering, make_directory, salvaged_state, state_in, state_of};
use pilothouse_raft::state::snapshot;
use pilothouse_storage::SnapshotFile;
use pilothouse_storage::recovery::Stopped;
use pilothouse_storage::{Marker, OpenError};
use pilothouse_tls::CredentialsError;

/// Why a survey, a plan or its execution has failed. The data directory is unchanged, unless the error comes from
/// `Plan::carry_out`, after which the directory has either the old data or the new.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// The existing data cannot be read, or the new data cannot be written.
    #[error(transparent)]
    Data(#[from] recovery::Error),
    #[error(transparent)]
    State(#[from] NotRecoverable),
    #[error(transparent)]
    Tls(#[from] CredentialsError),
    #[error("{} is missing or belongs to no cluster: check the path, recover a controller that has data, or restore a snapshot, such as one in the home's folder `backups`", .0.display())]
    Blank(PathBuf),
    #[error("{} already belongs to controller {id}: restore into an empty data directory", path.display())]
    NotBlank { path: PathBuf, id: ControllerId },
    #[error(
        "{} still respond{}: if the members that are left are a majority, start them all and remove the lost ones with \
         `pilothouse cluster remove`; if not, stop them and compare their data with `pilothouse controller recover --survey`",
        listed(.0), if .0.len() == 1 { "s" } else { "" }
    )]
    Answering(Vec<ControllerId>),
    #[error(
        "the backup {} is newer than the data, and shows that controller {id} was removed: recover another controller, \
         or restore that backup with `pilothouse cluster restore`",
        backup.display()
    )]
    RemovedSince { backup: PathBuf, id: ControllerId },
    #[error("the configuration has no {0} address for others: set advertise.{0}, or a listen.{0} with a port")]
    NoAddress(&'static str),
    #[error("cannot replace the data directory {}: {source}", path.display())]
    Replace { path: PathBuf, source: std::io::Error },
}

impl From<OpenError> for RecoveryError {
    fn from(error: OpenError) -> Self {
        Self::Data(error.into())
    }
}

fn listed(ids: &[ControllerId]) -> String {
    let names: Vec<_> = ids.iter().map(ToString::to_string).collect();
    format!(
        "controller{} {}",
        if ids.len() == 1 { "" } else { "s" },
        names.join(", ")
    )
}

#[derive(Debug, Clone)]
pub struct RecoveryOutcome {
    /// The state with which the controller continues.
    pub state: ClusterState,
    pub id: ControllerId,
    /// Path of its previous data directory, if that was kept.
    pub kept: Option<PathBuf>,
}

/// A planned recovery. Nothing has been changed yet.
#[derive(Debug)]
pub struct Plan {
    /// The state before the recovery.
    pub from: ClusterState,
    /// The controller that continues.
    pub member: Member,
    /// The state with which it continues.
    pub recovered: ClusterState,
    /// The backup that `from` was read from, because it is newer than the data.
    pub backup: Option<PathBuf>,
    /// Holds the lock until the data is replaced.
    directory: Stopped,
    data_dir: PathBuf,
    /// What the snapshot says about the kinds of the services.
    kinds: store::Primaries,
    damage: Option<String>,
}

/// What an operator accepts to make a recovery possible.
#[derive(Debug, Clone, Copy, Default)]
pub struct Accepted {
    /// A damaged log is used up to the damage. All later writes are lost.
    pub loss: bool,
    /// Other members may still respond. What only they have is lost.
    pub answers: bool,
}

/// The data of a stopped controller.
struct Found {
    /// The directory's `FORMAT` file, which says to which cluster and controller it is assigned.
    marker: Marker,
    state: ClusterState,
    /// The damage, if the data could only be salvaged.
    damage: Option<String>,
    /// The backup that `state` comes from.
    backup: Option<SnapshotFile>,
}

/// The newest state that a stopped controller's host has.
#[derive(Debug)]
pub struct Surveyed {
    /// `None` if the data directory has no id yet.
    pub id: Option<ControllerId>,
    pub state: ClusterState,
    /// The backup that `state` was read from, because it is newer than the data.
    pub backup: Option<PathBuf>,
}

/// Reads the data, or a newer backup in the folder `backups`.
fn read_newest(
    directory: &Stopped,
    data_dir: &Path,
    backups: Option<&Path>,
    accepted: Accepted,
) -> Result<Found, RecoveryError> {
    let mut found = read(directory, data_dir, accepted)?;
    if let Some((assignment, dir)) = found.marker.assignment.zip(backups)
        && let Some((file, state)) = newest_after(&found.state, assignment, dir)
    {
        found.state = state;
        found.backup = Some(file);
    }
    if found.damage.is_some() && found.state.identity.is_none() {
        return Err(NotRecoverable::NotFounded.into());
    }
    Ok(found)
}

fn read(directory: &Stopped, data_dir: &Path, accepted: Accepted) -> Result<Found, RecoveryError> {
    if directory.is_blank() {
        return Err(RecoveryError::Blank(data_dir.to_path_buf()));
    }
    let whole = directory.read(|copy| state_of(copy).map(|state| (copy.marker(), state)));
    match whole.map_err(recovery::Error::from).flatten() {
        Ok((marker, state)) => Ok(Found {
            marker,
            state,
            damage: None,
            backup: None,
        }),
        Err(damage) if accepted.loss && damage.is_damage() => {
            let salvaged = directory.salvage(|remains| salvaged_state(&remains).map(|state| (remains.marker, state)));
            let (marker, state) = salvaged??;
            Ok(Found {
                marker,
                state,
                damage: Some(damage.while_salvaging()),
                backup: None,
            })
        }
        Err(error) => Err(error.into()),
    }
}

/// Finds the state from which a recovery would continue, and leaves the data unchanged. Its controller must not run.
/// `backups` is that controller's folder of backups.
pub fn survey(data_dir: &Path, backups: Option<&Path>, accepted: Accepted) -> Result<Surveyed, RecoveryError> {
    let found = read_newest(&Stopped::at(data_dir)?, data_dir, backups, accepted)?;
    Ok(Surveyed {
        id: found.marker.assignment.map(|assignment| assignment.id),
        state: found.state,
        backup: found.backup.map(|file| file.path().to_owned()),
    })
}

/// Plans to continue alone with the newest state that this controller has. All join tokens and invitations are dropped, and
/// new ids follow a gap.
///
/// # Errors
/// Among others, [`RecoveryError::Answering`] while any other member responds, unless that is `accepted`.
pub async fn plan_recovery(config: &ControllerConfig, accepted: Accepted) -> Result<Plan, RecoveryError> {
    let directory = Stopped::at(&config.data_dir)?;
    let backups = config.backup.as_ref().map(|backup| backup.dir.as_path());
    let Found {
        marker,
        state: from,
        damage,
        backup,
    } = read_newest(&directory, &config.data_dir, backups, accepted)?;
    let kinds = backup.as_ref().map(snapshot::kinds).transpose();
    let kinds = kinds.map_err(recovery::Error::from)?.unwrap_or_default();
    let backup = backup.map(|file| file.path().to_owned());
    let Some(assignment) = marker.assignment else {
        return Err(RecoveryError::Blank(config.data_dir.clone()));
    };
    let known = from
        .membership
        .as_ref()
        .and_then(|applied| applied.membership.member(assignment.id))
        .cloned();
    if let Some(backup) = backup
        .clone()
        .filter(|_| known.is_none() && from.used_ids.contains(&assignment.id))
    {
        let id = assignment.id;
        return Err(RecoveryError::RemovedSince { backup, id });
    }
    let member = member(config, assignment.id, known)?;
    let live = others_that_answer(config, &from, assignment.id).await?;
    if !live.is_empty() && !accepted.answers {
        return Err(RecoveryError::Answering(live));
    }
    // No survivor knows what it has missed: its disk may be older than the last backup. So this drops the tokens and
    // invitations, which may have been used or revoked since, and skips the ids that may have been given out.
    let start = without_stale_grants(from.clone());
    let recovered = continued(start, survivor(member.clone(), Some(marker.incarnation)), config)?;
    Ok(Plan {
        from,
        member,
        recovered,
        directory,
        data_dir: config.data_dir.clone(),
        backup,
        kinds,
        damage,
    })
}

/// Plans to start a new epoch from a snapshot, on a controller without data. The snapshot may be a pipe. All join tokens
/// are dropped, and new ids follow a gap.
///
/// # Errors
/// Among others, [`RecoveryError::Answering`] while any member in the snapshot responds, unless `despite_answers`.
pub async fn plan_restore(
    config: &ControllerConfig,
    snapshot: &Path,
    despite_answers: bool,
) -> Result<Plan, RecoveryError> {
    let (file, from) = state_in(snapshot)?;
    let plan = plan_restore_of(config, &file, from, None)?;
    let live = others_that_answer(config, &plan.from, plan.member.id).await?;
    if !live.is_empty() && !despite_answers {
        return Err(RecoveryError::Answering(live));
    }
    Ok(plan)
}

/// Like [`plan_restore`], for a snapshot that is already read. The caller must make sure that the snapshot's cluster no
/// longer runs. `epoch` is the new epoch, if an invitation has fixed it.
pub fn plan_restore_of(
    config: &ControllerConfig,
    file: &SnapshotFile,
    from: ClusterState,
    epoch: Option<Epoch>,
) -> Result<Plan, RecoveryError> {
    let directory = Stopped::at(&config.data_dir)?;
    if !directory.is_blank()
        && let Some(assignment) = directory.read(|copy| copy.marker().assignment)?
    {
        return Err(RecoveryError::NotBlank {
            path: config.data_dir.clone(),
            id: assignment.id,
        });
    }
    let start = without_stale_grants(from.clone());
    let id = own_id(config)?.unwrap_or_else(|| next_id(&start.used_ids));
    let member = member(config, id, None)?;
    let mut survivor = survivor(member.clone(), None);
    if let Some(epoch) = epoch {
        survivor.now_s = epoch.get().into();
    }
    let recovered = continued(start, survivor, config)?;
    Ok(Plan {
        from,
        member,
        recovered,
        directory,
        data_dir: config.data_dir.clone(),
        backup: None,
        kinds: snapshot::kinds(file).map_err(recovery::Error::from)?,
        damage: None,
    })
}

impl Plan {
    /// The damage at which the salvaged log ends; `None` if the data is whole.
    pub fn damage(&self) -> Option<&str> {
        self.damage.as_deref()
    }

    /// Replaces the controller's data. The old data stays in a folder inside the data directory.
    ///
    /// # Errors
    /// After an error, the directory has either the old data or the new.
    pub async fn carry_out(mut self) -> Result<RecoveryOutcome, RecoveryError> {
        let staged = self.directory.stage()?;
        let making = async {
            make_directory(&staged, self.member.incarnation, self.member.id, &self.recovered).await?;
            // The former members are saved, so that the recovered controller notices if they come back.
            match &self.from.membership {
                Some(before) => recovery::save_former(&staged, &before.membership),
                None => Ok(()),
            }
        };
        making.await.inspect_err(|_| self.directory.discard())?;
        if let Err(source) = prepare_for_new_epoch(&self.data_dir, &self.kinds) {
            self.directory.discard();
            let path = self.data_dir;
            return Err(RecoveryError::Replace { path, source });
        }
        Ok(RecoveryOutcome {
            id: self.member.id,
            kept: self.directory.install()?,
            state: self.recovered,
        })
    }
}

/// The recovered state. Its first list has the survivor's configured services and all stored ones.
fn continued(
    state: ClusterState,
    survivor: Survivor,
    config: &ControllerConfig,
) -> Result<ClusterState, RecoveryError> {
    let configured = [(survivor.member.id, config.services.clone())].into();
    let mut state = recovered_state(state, survivor)?;
    let services = crate::admin::membership::services::wanted(&state, &configured);
    // Below level 7, a membership has no services.
    if state.level >= Some(FeatureLevel::SEVEN)
        && let Some(applied) = &mut state.membership
    {
        applied.membership = applied.membership.clone().with_services(services);
    }
    Ok(state)
}

/// Describes the controller that continues alone. `before` is the incarnation, which is the random id, of the data
/// directory that the state comes from. It is `None` for a state from a snapshot.
fn survivor(member: Member, before: Option<Incarnation>) -> Survivor {
    Survivor {
        member,
        before,
        now_s: since_1970().as_secs(),
        random: rand::random(),
    }
}

/// The id in this controller's certificate or configuration. Without TLS, a controller that joins has neither.
fn own_id(config: &ControllerConfig) -> Result<Option<ControllerId>, RecoveryError> {
    let security = config.tls.open()?;
    // With `Bootstrap::Join`, `certified` does not compare the certificate's id with a configured one.
    let certified = super::certified(&security, &Bootstrap::Join).ok().flatten();
    let configured = super::configured_id(&config.bootstrap);
    Ok(certified.or(configured))
}

/// The member record of this controller, for a new data directory. `known` is its record in the old membership, if it
/// has one, and is the last resort for its addresses.
fn member(config: &ControllerConfig, id: ControllerId, known: Option<Member>) -> Result<Member, RecoveryError> {
    let Advertise { peer, router, admin } = &config.advertise;
    let scheme = config.tls.scheme();
    let known = known.as_ref();
    Ok(Member {
        id,
        name: config.name.clone(),
        incarnation: Incarnation::from_u128(rand::random()),
        peer: addresses("peer", peer, config.listen.peer, scheme, known.map(|known| &known.peer))?,
        router: addresses(
            "router",
            router,
            config.listen.router,
            scheme,
            known.map(|known| &known.router),
        )?,
        admin: addresses(
            "admin",
            admin,
            config.listen.admin,
            scheme,
            known.map(|known| &known.admin),
        )?,
        keys: Vec::new(),
        zone: None,
    })
}

/// The configured addresses of one kind, or else the listen address if others can use it, or else the known addresses.
fn addresses(
    kind: &'static str,
    configured: &[Endpoint],
    listen: std::net::SocketAddr,
    scheme: Scheme,
    known: Option<&Vec<Endpoint>>,
) -> Result<Vec<Endpoint>, RecoveryError> {
    if !configured.is_empty() {
        return Ok(configured.to_vec());
    }
    let listened = format!("{}://{listen}", scheme.as_str()).parse();
    match (listened, known) {
        (Ok(endpoint), _) if listen.port() != 0 && !listen.ip().is_unspecified() => Ok(vec![endpoint]),
        (_, Some(known)) => Ok(known.clone()),
        _ => Err(RecoveryError::NoAddress(kind)),
    }
}

async fn others_that_answer(
    config: &ControllerConfig,
    state: &ClusterState,
    own_id: ControllerId,
) -> Result<Vec<ControllerId>, RecoveryError> {
    let dialer: Arc<dyn Dial> = Arc::new(Dialer(config.tls.open()?));
    let members = state.membership.iter().flat_map(|applied| applied.membership.members());
    let others: Vec<_> = members.filter(|member| member.id != own_id).cloned().collect();
    Ok(answering(&dialer, state, &others).await)
}
