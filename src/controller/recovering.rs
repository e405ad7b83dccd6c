//! Recovery from a lost majority, on stopped controllers: shows what each of them still has, and lets one of them, or a
//! new one with a snapshot, continue alone in a later epoch. The others are added again as new members.
//!
//! The new data directory is created beside the old one and takes its place in one step.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::config::{Advertise, Bootstrap, ControllerConfig};
use super::dialer::Dialer;
use pilothouse_domain::endpoint::{Endpoint, Scheme};
use pilothouse_domain::ids::{ControllerId, Incarnation, RecoveryId};
use pilothouse_domain::membership::{Member, next_id};
use pilothouse_domain::recovery::{NotRecoverable, Survivor, recovered_state};
use pilothouse_domain::state::ClusterState;
use pilothouse_ops::events::since_1970;
use pilothouse_raft::Dial;
use pilothouse_raft::recovery::{self, answering, make_directory, state_in, state_of};
use pilothouse_storage::{Directory, OpenError, replacement};
use pilothouse_tls::CredentialsError;

/// Suffix of a data directory that is being created.
const MADE: &str = ".recovering";
/// Suffix of the replaced data directory, followed by the time.
const KEPT: &str = ".before-recovery";

/// Why nothing was recovered. The data directory is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// The existing data cannot be read, or the new data cannot be written.
    #[error(transparent)]
    Data(#[from] recovery::Error),
    #[error(transparent)]
    State(#[from] NotRecoverable),
    #[error(transparent)]
    Tls(#[from] CredentialsError),
    #[error("{} belongs to no cluster: recover a controller that has data, or restore a snapshot", .0.display())]
    Blank(PathBuf),
    #[error("{} already belongs to controller {id}: restore into an empty data directory", path.display())]
    NotBlank { path: PathBuf, id: ControllerId },
    #[error(
        "controllers {} still respond: while a majority of the members is up, remove the lost ones with \
         `pilothouse cluster remove` instead", listed(.0)
    )]
    Answering(Vec<ControllerId>),
    #[error("the configuration has no {0} address for others: set advertise.{0}, or a listen.{0} with a port")]
    NoAddress(&'static str),
    #[error(
        "cannot replace the data directory {}: {source}; it must not be a mount point itself: use a directory \
         below it", path.display()
    )]
    Replace { path: PathBuf, source: std::io::Error },
}

impl From<OpenError> for RecoveryError {
    fn from(error: OpenError) -> Self {
        Self::Data(error.into())
    }
}

fn listed(ids: &[ControllerId]) -> String {
    ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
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
    data_dir: PathBuf,
    /// Whether the previous data directory is kept.
    keeps: bool,
    /// Holds the lock until the directory is replaced.
    _directory: Option<Directory>,
}

/// Reads the state in a data directory. Its controller must not run.
pub fn survey(data_dir: &Path) -> Result<(Option<ControllerId>, ClusterState), RecoveryError> {
    // Opening creates a missing directory.
    if !data_dir.exists() {
        return Err(RecoveryError::Blank(data_dir.to_path_buf()));
    }
    let directory = Directory::open(data_dir)?;
    let found = (
        directory.marker().assignment.map(|assignment| assignment.id),
        state_of(&directory)?,
    );
    directory.close()?;
    Ok(found)
}

/// Plans to continue alone with everything that this controller has.
///
/// # Errors
/// Among others, [`RecoveryError::Answering`] while a majority of the voters responds.
pub async fn plan_recovery(config: &ControllerConfig) -> Result<Plan, RecoveryError> {
    let data_dir = config.data_dir.clone();
    if !data_dir.exists() {
        return Err(RecoveryError::Blank(data_dir));
    }
    let directory = Directory::open(&data_dir)?;
    let Some(assignment) = directory.marker().assignment else {
        return Err(RecoveryError::Blank(data_dir));
    };
    let from = state_of(&directory)?;
    directory.close()?;
    let before = Some(directory.marker().incarnation);
    let known = from
        .membership
        .as_ref()
        .and_then(|applied| applied.membership.member(assignment.id))
        .cloned();
    let member = member(config, assignment.id, known)?;
    let voters = from
        .membership
        .as_ref()
        .map(|applied| applied.membership.voters())
        .unwrap_or_default();
    let live = others_that_answer(config, &from, assignment.id).await?;
    let live_voters = live.iter().filter(|id| voters.contains(id)).count();
    if 2 * live_voters > voters.len() {
        return Err(RecoveryError::Answering(live));
    }
    let recovered = recovered_state(from.clone(), survivor(member.clone(), before))?;
    Ok(Plan {
        from,
        member,
        recovered,
        data_dir,
        keeps: true,
        _directory: Some(directory),
    })
}

/// Plans to start a new epoch from a snapshot, on a controller without data.
///
/// # Errors
/// Among others, [`RecoveryError::Answering`] while any member in the snapshot responds, unless `despite_answers`.
pub async fn plan_restore(
    config: &ControllerConfig,
    snapshot: &Path,
    despite_answers: bool,
) -> Result<Plan, RecoveryError> {
    let data_dir = config.data_dir.clone();
    let (_, from) = state_in(snapshot)?;
    let exists = data_dir.exists() && data_dir.read_dir().is_ok_and(|mut entries| entries.next().is_some());
    let directory = if exists {
        Some(Directory::open(&data_dir)?)
    } else {
        None
    };
    directory.as_ref().map_or(Ok(()), Directory::close)?;
    if let Some(assignment) = directory.as_ref().and_then(|directory| directory.marker().assignment) {
        return Err(RecoveryError::NotBlank {
            path: data_dir,
            id: assignment.id,
        });
    }
    let id = own_id(config)?.unwrap_or_else(|| next_id(&from.used_ids));
    let member = member(config, id, None)?;
    let recovered = recovered_state(from.clone(), survivor(member.clone(), None))?;
    let live = others_that_answer(config, &from, id).await?;
    if !live.is_empty() && !despite_answers {
        return Err(RecoveryError::Answering(live));
    }
    Ok(Plan {
        from,
        member,
        recovered,
        data_dir,
        keeps: false,
        _directory: directory,
    })
}

impl Plan {
    /// Creates the new data directory and replaces the old one with it.
    ///
    /// # Errors
    /// After an error, the old directory is still in place.
    pub async fn carry_out(self) -> Result<RecoveryOutcome, RecoveryError> {
        let Self {
            from,
            member,
            recovered,
            data_dir,
            keeps,
            ..
        } = &self;
        let made = replacement::beside(data_dir, MADE);
        let failed = |source| RecoveryError::Replace {
            path: data_dir.clone(),
            source,
        };
        if made.exists() {
            // An interrupted attempt has left it.
            std::fs::remove_dir_all(&made).map_err(failed)?;
        }
        let making = async {
            make_directory(&made, member.incarnation, member.id, recovered).await?;
            from.membership
                .as_ref()
                .map_or(Ok(()), |before| recovery::save_former(&made, &before.membership))
        };
        if let Err(error) = making.await {
            let _ = std::fs::remove_dir_all(&made);
            return Err(error.into());
        }
        let free = |name: &PathBuf| !name.exists();
        let names = (since_1970().as_secs()..).map(|time| replacement::beside(data_dir, &format!("{KEPT}-{time}")));
        let kept = if *keeps { names.into_iter().find(free) } else { None };
        replacement::replace(&made, data_dir, kept.as_deref()).map_err(failed)?;
        Ok(RecoveryOutcome {
            id: member.id,
            state: self.recovered,
            kept,
        })
    }
}

fn survivor(member: Member, before: Option<Incarnation>) -> Survivor {
    Survivor {
        member,
        before,
        now_s: since_1970().as_secs(),
        recovery: RecoveryId::from_u128(rand::random()),
    }
}

/// The id in this controller's certificate or configuration. Without TLS, a controller that joins has neither.
fn own_id(config: &ControllerConfig) -> Result<Option<ControllerId>, RecoveryError> {
    let security = config.tls.open()?;
    let certified = super::certified(&security, &Bootstrap::Join).ok().flatten();
    let configured = super::configured_id(&config.bootstrap);
    Ok(certified.or(configured))
}

/// The member record of this controller, for a new data directory. Addresses that are not configured are taken from the
/// known record.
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
    own: ControllerId,
) -> Result<Vec<ControllerId>, RecoveryError> {
    let dialer: Arc<dyn Dial> = Arc::new(Dialer(config.tls.open()?));
    let members = state.membership.iter().flat_map(|applied| applied.membership.members());
    let others: Vec<_> = members.filter(|member| member.id != own).cloned().collect();
    Ok(answering(&dialer, state, &others).await)
}
