//! Finds out which daemon lives in a home, and which files are its own. A home may be damaged, or half reset already.
//!
//! A daemon's first start fills its home with `data`, `tls` and the configuration file.
//!
//! Terms: home in `guide/concepts.md`.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use crate::change::socket;
use crate::router::enroll::FROM_AN_ENROLLMENT;
use pilothouse_console::config_layers::Setting;
use pilothouse_console::host::homes::FROM_AN_INVITATION;
use pilothouse_console::host::homes::{self, CONTROLLER, HISTORY, ROUTER};
use pilothouse_console::output::failure::Failure;
use pilothouse_console::settings::configured::layered;
use pilothouse_controller::config::ControllerFile;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::ClusterId;
use pilothouse_domain::principal::{Principal, Role};
use pilothouse_ops::host::files::{self, open_regular};
use pilothouse_router::config::RouterFile;
use pilothouse_router::list_store;
use pilothouse_storage::OpenError;
use pilothouse_storage::recovery::{Stopped, assignment_of, has_data};
use pilothouse_tls::connections::config::file_names::KEY;
use pilothouse_tls::enrolment::identity::certificate_owner;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Controller,
    Router,
}

impl Kind {
    pub(super) const fn role(self) -> &'static str {
        match self {
            Self::Controller => CONTROLLER,
            Self::Router => ROUTER,
        }
    }

    const fn other(self) -> Self {
        match self {
            Self::Controller => Self::Router,
            Self::Router => Self::Controller,
        }
    }

    fn has_data_in(self, directory: &Path) -> bool {
        match self {
            Self::Controller => has_data(directory),
            Self::Router => list_store::has_list(directory),
        }
    }

    fn is_role_of(self, owner: &Principal) -> bool {
        match self {
            Self::Controller => matches!(owner.role, Role::Controller(_)),
            Self::Router => matches!(owner.role, Role::Router(_)),
        }
    }
}

/// The daemon in a home, as far as its files show it. The home may also be empty.
pub(super) struct Occupant {
    pub(super) kind: Kind,
    pub(super) home: PathBuf,
    /// Whether the configuration was written by hand, and not by a first start.
    pub(super) is_manual: bool,
    /// The identity in its certificate; `None` without a readable certificate for this kind of daemon.
    pub(super) owner: Option<Principal>,
    /// The cluster that its data belongs to; `None` if the data names no cluster, or cannot be read.
    pub(super) cluster: Option<ClusterId>,
    /// A router's seeds with a DNS name. A new token must have them too, or the router would not find new hosts.
    pub(super) named_seeds: Vec<Endpoint>,
    config: PathBuf,
    /// The configured data directory, which is usually `data` in the home.
    data_dir: PathBuf,
    /// The configured directory of the certificates, or their single files.
    tls_paths: Vec<PathBuf>,
}

/// The locks on the data directories, which keep the daemon from starting until this value is dropped.
#[derive(Default)]
pub(super) struct Locks {
    of_controllers: Vec<Stopped>,
    of_routers: Vec<File>,
}

impl Occupant {
    /// Examines the home around a configuration file. `config` is absolute, and may be missing.
    pub(super) fn find(kind: Kind, config: PathBuf) -> Result<Self, Failure> {
        let home = config.parent().unwrap_or(&config).to_owned();
        let is_manual = is_written_by_hand(kind, &config, &home).map_err(|why| {
            Failure::from(why)
                .doing(format!("cannot read {}", config.display()))
                .hint(format!("run this as the {}'s user, or as root", kind.role()))
        })?;
        let other_config = homes::config_in(&home, kind.other().role());
        if !config.exists() && other_config.exists() {
            let other = kind.other().role();
            return Err(Failure::new(format!("{} belongs to a {other}", home.display()))
                .hint(format!("check --home, or use `pilothouse {other} reset`")));
        }
        let settings = match settings_in(kind, &config) {
            Err(failure) if is_manual => return Err(failure),
            // A first start puts everything into the home, so the usual paths serve if its configuration is missing or
            // damaged.
            settings => settings.unwrap_or_default(),
        };
        let data_dir = paths_of(&settings, "data_dir")
            .pop()
            .unwrap_or_else(|| home.join("data"));
        let tls_dir = paths_of(&settings, "tls.dir")
            .pop()
            .filter(|directory| directory.exists());
        let owner = certificate_owner(&tls_dir.unwrap_or_else(|| home.join("tls")));
        let cluster = cluster_in(kind, &data_dir).or_else(|| cluster_in(kind, &home.join("data")));
        Ok(Self {
            kind,
            is_manual,
            owner: owner.ok().flatten().flatten().filter(|owner| kind.is_role_of(owner)),
            cluster,
            named_seeds: named_seeds(&settings),
            tls_paths: paths_of(&settings, "tls."),
            data_dir,
            config,
            home,
        })
    }

    pub(super) fn id(&self) -> Option<String> {
        match &self.owner.as_ref()?.role {
            Role::Controller(id) => Some(id.to_string()),
            Role::Router(id) => Some(id.to_string()),
            Role::Admin(_) | Role::Viewer(_) => None,
        }
    }

    pub(super) fn describe(&self) -> String {
        let role = self.kind.role();
        let identity = match self.id().zip(self.owner.as_ref()) {
            Some((id, owner)) => format!("{role} {id} ({owner})"),
            None => format!("a {role} without a certificate"),
        };
        match self.cluster {
            Some(cluster) => format!("{identity} of cluster {cluster}"),
            None => format!("{identity}, which has no data of a cluster"),
        }
    }

    /// The names in the home that a reset moves. The configuration comes last, so that an interrupted reset can still
    /// recognize the home. Without a configuration, a folder must show that it is the daemon's own.
    pub(super) fn own_entries(&self) -> Vec<String> {
        let is_configured = self.config.exists();
        let has_key = self.owner.is_some() && self.home.join("tls").join(KEY).exists();
        let mut entries = Vec::new();
        if is_configured || has_key || self.kind.has_data_in(&self.home.join("data")) {
            entries.push("data".to_owned());
            entries.push(pilothouse_router::list_store::HOME_STARTS.to_owned());
            entries.push(pilothouse_router::list_store::HOME_PRIMARIES.to_owned());
        }
        if is_configured || has_key {
            entries.push("tls".to_owned());
        }
        entries.push(format!("{}.toml", self.kind.role()));
        entries.retain(|name| self.home.join(name).symlink_metadata().is_ok());
        entries
    }

    pub(super) fn configured_paths(&self) -> Vec<&PathBuf> {
        let mut paths = vec![&self.config, &self.data_dir];
        paths.extend(&self.tls_paths);
        paths
    }

    /// The configured paths that a reset leaves alone. In a copied home, they lead to the files of the original.
    pub(super) fn paths_outside(&self) -> Vec<&PathBuf> {
        let mut paths = vec![&self.data_dir];
        paths.extend(&self.tls_paths);
        let home = self.home.canonicalize().unwrap_or_else(|_| self.home.clone());
        paths.retain(|path| path.exists() && !path.starts_with(&self.home) && !path.starts_with(&home));
        paths
    }

    /// Keeps the daemon from starting, and fails if it runs. A daemon whose data was deleted holds no lock any more,
    /// but still has its socket.
    pub(super) fn lock(&self) -> Result<Locks, Failure> {
        if let Some(process) = socket::process_with(self.kind.role(), &self.config) {
            return Err(self.still_runs(Some(format!("process {process}"))));
        }
        let directories = [self.home.join("data"), self.data_dir.clone()];
        let mut directories = Vec::from_iter(directories.iter().flat_map(|directory| directory.canonicalize()));
        directories.dedup();
        let mut locks = Locks::default();
        for directory in directories {
            match self.kind {
                Kind::Controller => locks.of_controllers.push(self.lock_controller_data(&directory)?),
                Kind::Router => locks.of_routers.extend(self.lock_router_data(&directory)?),
            }
        }
        Ok(locks)
    }

    fn lock_controller_data(&self, directory: &Path) -> Result<Stopped, Failure> {
        Stopped::at(directory).map_err(|error| match error {
            OpenError::Locked { holder, .. } => self.still_runs(holder),
            error => Failure::of(error),
        })
    }

    fn lock_router_data(&self, directory: &Path) -> Result<Option<File>, Failure> {
        let path = directory.join(list_store::LOCK);
        let file = match open_regular(&path) {
            Err(why) if why.kind() == ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(|why| Failure::from(why).doing(format!("cannot read {}", path.display())))?,
        };
        files::lock(&file).map_err(|_| self.still_runs(files::lock_holder(&path)))?;
        Ok(Some(file))
    }

    fn still_runs(&self, holder: Option<String>) -> Failure {
        let role = self.kind.role();
        let holder = holder.map(|process| format!(" ({process})")).unwrap_or_default();
        Failure::new(format!(
            "the {role} in {} still runs{holder}, so nothing was moved",
            self.home.display()
        ))
        .hint(format!(
            "stop it first; under systemd, run `systemctl stop pilothouse-{role}`"
        ))
    }
}

/// Whether an existing configuration lacks the signs of a first start, or the file name that a first start gives it.
fn is_written_by_hand(kind: Kind, config: &Path, home: &Path) -> io::Result<bool> {
    let file = match open_regular(config) {
        Err(why) if why.kind() == ErrorKind::NotFound => return Ok(false),
        opened => opened?,
    };
    let text = pilothouse_ops::host::files::text::read(file)?;
    let has_its_mark = match kind {
        Kind::Controller => text.contains(FROM_AN_INVITATION) || home.join(HISTORY).exists(),
        Kind::Router => text.contains(FROM_AN_ENROLLMENT),
    };
    Ok(!has_its_mark || config != homes::config_in(home, kind.role()))
}

fn settings_in(kind: Kind, config: &Path) -> Result<Vec<Setting>, Failure> {
    let file = Some(config.to_owned());
    Ok(match kind {
        Kind::Controller => layered::<ControllerFile>(file, Vec::new())?.settings,
        Kind::Router => layered::<RouterFile>(file, Vec::new())?.settings,
    })
}

/// The paths in the settings whose keys begin with `prefix`.
fn paths_of(settings: &[Setting], prefix: &str) -> Vec<PathBuf> {
    let matching = settings
        .iter()
        .filter(|setting| setting.key.starts_with(prefix) && setting.key != "tls.trust_domain");
    matching
        .filter_map(|setting| setting.value.as_str())
        .map(PathBuf::from)
        .collect()
}

fn named_seeds(settings: &[Setting]) -> Vec<Endpoint> {
    let seeds = settings.iter().find(|setting| setting.key == "seeds");
    let texts = seeds.and_then(|seeds| seeds.value.as_array()).into_iter().flatten();
    let endpoints = texts.filter_map(|text| text.as_str()?.parse::<Endpoint>().ok());
    endpoints.filter(|seed| seed.address().is_none()).collect()
}

fn cluster_in(kind: Kind, data_dir: &Path) -> Option<ClusterId> {
    match kind {
        Kind::Controller => Some(assignment_of(data_dir)?.cluster),
        Kind::Router => list_store::inspect(data_dir).ok()?.cluster,
    }
}
