//! Chooses and locks the folder and ports of a demo, and cleans up at the end.
//!
//! A demo keeps its files in one folder. It is temporary, unless the user gives `--data-dir`. The interactive demo can
//! be started again in a given folder, and then continues with its saved cluster.

use std::fs::{File, OpenOptions, TryLockError};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use rand::RngExt as _;
use serde::{Deserialize, Serialize};
use tokio::net::TcpSocket;

use super::layout::{BASE_PORT_END, Layout, names};

/// Number of random base ports to try.
const BASE_PORT_ATTEMPTS_MAX: usize = 100;
/// Lowest random base port. System services often use ports below.
const FREE_BASE_PORT_MIN: u16 = 10_000;
/// File in the folder with the settings of its demo.
const RECORD: &str = "demo.json";
/// Lock file that is held while a demo runs in the folder.
pub(super) const LOCK: &str = "lock";

/// The requested folder, ports and numbers of processes.
#[derive(Debug, Clone)]
pub(crate) struct HomeRequest {
    /// `None` asks for a temporary folder.
    pub(crate) folder: Option<PathBuf>,
    /// `None` asks for the ports that the folder has recorded, or else for free ones.
    pub(crate) base_port: Option<u16>,
    pub(crate) controllers: u16,
    /// Number of controllers that need their own ports, including controllers that join later.
    pub(crate) places: u16,
    pub(crate) routers: u16,
    /// Whether to use TLS.
    pub(crate) secure: bool,
    /// Whether the folder must not contain an earlier demo.
    pub(crate) fresh: bool,
}

/// Settings that stay the same when a demo is started again in its folder, because the saved cluster contains them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    base_port: u16,
    controllers: u16,
    routers: u16,
    /// Absent in folders of versions without TLS.
    #[serde(default)]
    secure: bool,
}

/// A locked folder with a layout.
#[derive(Debug)]
pub(crate) struct DemoFolder {
    pub(crate) layout: Layout,
    temporary: bool,
    _lock: File,
}

impl DemoFolder {
    /// Opens or creates the folder, locks it, and chooses the ports.
    pub(crate) fn settle(request: &HomeRequest) -> anyhow::Result<Self> {
        match &request.folder {
            Some(folder) => Self::in_folder(request, open_given_folder(folder)?, false),
            None => {
                let folder = temporary()?;
                Self::in_folder(request, folder.clone(), true).inspect_err(|_| {
                    // Report the original error instead.
                    let _ = std::fs::remove_dir_all(folder);
                })
            }
        }
    }

    fn in_folder(request: &HomeRequest, folder: PathBuf, temporary: bool) -> anyhow::Result<Self> {
        let lock = lock(&folder)?;
        let record = read_record(&folder)?;
        if request.fresh && record.is_some() {
            bail!(
                "{} is not empty, but this needs a new cluster: give a new folder",
                folder.display()
            );
        }
        let base_port = base_port(request, record.as_ref(), &folder)?;
        let layout = laid_out(request, folder, base_port);
        let home = Self {
            layout,
            temporary,
            _lock: lock,
        };
        if let Some(taken) = home.layout.all_ports().into_iter().find(|port| !is_free(*port)) {
            bail!("port {taken} is in use: stop the process that uses it, or give another --base-port");
        }
        home.write_record()?;
        Ok(home)
    }

    /// Whether the folder is deleted at the end.
    pub(crate) const fn is_temporary(&self) -> bool {
        self.temporary
    }

    /// Deletes a temporary folder, or else the lock file.
    pub(crate) fn leave(self) -> anyhow::Result<()> {
        let folder = &self.layout.folder;
        let gone = if self.temporary {
            std::fs::remove_dir_all(folder)
        } else {
            std::fs::remove_file(folder.join(LOCK))
        };
        gone.with_context(|| format!("clean up {}", folder.display()))
    }

    fn write_record(&self) -> anyhow::Result<()> {
        let Layout {
            base_port,
            controllers,
            routers,
            secure,
            ..
        } = self.layout;
        let record = Record {
            base_port,
            controllers,
            routers,
            secure,
        };
        let path = self.layout.folder.join(RECORD);
        std::fs::write(&path, serde_json::to_string(&record)?).with_context(|| format!("write {}", path.display()))
    }
}

/// The layout of the interactive demo that another process runs in this folder. The demo counts as running if its lock
/// file exists, because `DemoFolder::leave` deletes that file.
pub(super) fn layout_of_running(folder: PathBuf) -> anyhow::Result<Layout> {
    let Some(record) = read_record(&folder)?.filter(|_| folder.join(LOCK).exists()) else {
        bail!(
            "no demo runs in {}: start it with this folder as its --data-dir",
            folder.display()
        );
    };
    Ok(Layout {
        folder,
        base_port: record.base_port,
        controllers: record.controllers,
        places: record.controllers,
        routers: record.routers,
        secure: record.secure,
    })
}

fn laid_out(request: &HomeRequest, folder: PathBuf, base_port: u16) -> Layout {
    let HomeRequest {
        controllers,
        places,
        routers,
        secure,
        ..
    } = *request;
    Layout {
        folder,
        base_port,
        controllers,
        places,
        routers,
        secure,
    }
}

/// Creates the folder that the user has named, and fails if it contains files that are not a demo's.
fn open_given_folder(folder: &Path) -> anyhow::Result<PathBuf> {
    std::fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))?;
    let folder = folder
        .canonicalize()
        .with_context(|| format!("find {}", folder.display()))?;
    anyhow::ensure!(
        folder.to_str().is_some(),
        "{} is not a UTF-8 path: give another --data-dir",
        folder.display()
    );
    for entry in std::fs::read_dir(&folder).with_context(|| format!("read {}", folder.display()))? {
        let name = entry?.file_name();
        if !belongs_to_a_demo(&name.to_string_lossy()) {
            bail!(
                "{} contains {:?}, which is not part of a demo: give an empty folder",
                folder.display(),
                name
            );
        }
    }
    Ok(folder)
}

fn belongs_to_a_demo(name: &str) -> bool {
    let known = [
        RECORD,
        LOCK,
        names::AUTHORITY,
        names::UNFINISHED_AUTHORITY,
        names::ADMIN,
        names::UNGUARDED,
        names::BACKUPS,
        names::TRIALS,
        names::PORTS,
    ];
    let child = name
        .strip_prefix("controller-")
        .or_else(|| name.strip_prefix("router-"));
    known.contains(&name) || child.is_some_and(|number| number.parse::<u16>().is_ok())
}

fn temporary() -> anyhow::Result<PathBuf> {
    use std::os::unix::fs::DirBuilderExt as _;
    let folder = std::env::temp_dir().join(format!("pilothouse-demo-{:08x}", rand::rng().random::<u32>()));
    std::fs::DirBuilder::new()
        .mode(0o700)
        .create(&folder)
        .with_context(|| format!("create {}", folder.display()))?;
    Ok(folder)
}

fn lock(folder: &Path) -> anyhow::Result<File> {
    let path = folder.join(LOCK);
    let file = OpenOptions::new().create(true).truncate(false).write(true).open(&path);
    let file = file.with_context(|| format!("open {}", path.display()))?;
    match pilothouse_ops::host::files::lock(&file) {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => {
            bail!(
                "another demo runs in {}: stop it, or give another --data-dir",
                folder.display()
            )
        }
        Err(TryLockError::Error(error)) => Err(error).with_context(|| format!("lock {}", path.display())),
    }
}

fn read_record(folder: &Path) -> anyhow::Result<Option<Record>> {
    let path = folder.join(RECORD);
    match std::fs::read_to_string(&path) {
        Ok(text) => serde_json::from_str(&text)
            .map(Some)
            .with_context(|| format!("{} is damaged: give a new folder", path.display())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("read {}", path.display())),
    }
}

/// Chooses the base port: the recorded one, the requested one, or a free one. Fails if the request differs from the
/// folder's record.
fn base_port(request: &HomeRequest, record: Option<&Record>, folder: &Path) -> anyhow::Result<u16> {
    if let Some(record) = record {
        let asked = Record {
            base_port: request.base_port.unwrap_or(record.base_port),
            controllers: request.controllers,
            routers: request.routers,
            secure: request.secure,
        };
        anyhow::ensure!(
            asked == *record,
            "{} contains a demo of {} controllers and {} routers on base port {}, {}: use the same values, or give \
             a new folder",
            folder.display(),
            record.controllers,
            record.routers,
            record.base_port,
            if record.secure {
                "with TLS (without --insecure)"
            } else {
                "without TLS (--insecure)"
            }
        );
        return Ok(record.base_port);
    }
    match request.base_port {
        Some(port) => Ok(port),
        None => free_base_port(request),
    }
}

fn free_base_port(request: &HomeRequest) -> anyhow::Result<u16> {
    for _ in 0..BASE_PORT_ATTEMPTS_MAX {
        let base_port = rand::rng().random_range(FREE_BASE_PORT_MIN..BASE_PORT_END);
        let layout = laid_out(request, PathBuf::new(), base_port);
        if layout.all_ports().into_iter().all(is_free) {
            return Ok(base_port);
        }
    }
    bail!("found no free ports in {BASE_PORT_ATTEMPTS_MAX} attempts: give some with --base-port")
}

/// Whether a port can be bound. It does not listen there, because a child that starts meanwhile inherits the socket for
/// a moment, and would keep the port.
fn is_free(port: u16) -> bool {
    let bind = |socket: TcpSocket| {
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::LOCALHOST, port).into())
    };
    TcpSocket::new_v4().and_then(bind).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(folder: Option<PathBuf>) -> HomeRequest {
        HomeRequest {
            folder,
            base_port: None,
            controllers: 3,
            places: 4,
            routers: 2,
            secure: true,
            fresh: false,
        }
    }

    #[test]
    fn deletes_a_temporary_folder_and_keeps_a_given_one() {
        let home = DemoFolder::settle(&request(None)).unwrap();
        let folder = home.layout.folder.clone();
        assert!(home.is_temporary() && folder.is_dir());
        home.leave().unwrap();
        assert!(!folder.exists());

        let given = tempfile::tempdir().unwrap();
        let home = DemoFolder::settle(&request(Some(given.path().to_owned()))).unwrap();
        home.leave().unwrap();
        assert!(given.path().is_dir());
    }

    #[test]
    fn a_folder_keeps_its_ports_and_settings() {
        let given = tempfile::tempdir().unwrap();
        let first = DemoFolder::settle(&request(Some(given.path().to_owned()))).unwrap();
        let port = first.layout.base_port;
        first.leave().unwrap();
        let again = DemoFolder::settle(&request(Some(given.path().to_owned()))).unwrap();
        assert_eq!(again.layout.base_port, port);
        again.leave().unwrap();
        let other = HomeRequest {
            controllers: 5,
            ..request(Some(given.path().to_owned()))
        };
        assert!(
            DemoFolder::settle(&other)
                .unwrap_err()
                .to_string()
                .contains("give a new folder")
        );
        let plain = HomeRequest {
            secure: false,
            ..request(Some(given.path().to_owned()))
        };
        let refused = DemoFolder::settle(&plain).unwrap_err().to_string();
        assert!(
            refused.contains("with TLS") && refused.contains("give a new folder"),
            "{refused}"
        );
        let fresh = HomeRequest {
            fresh: true,
            ..request(Some(given.path().to_owned()))
        };
        assert!(
            DemoFolder::settle(&fresh)
                .unwrap_err()
                .to_string()
                .contains("needs a new cluster")
        );
    }

    #[test]
    fn rejects_folders_and_ports_that_are_in_use() {
        let given = tempfile::tempdir().unwrap();
        let requested = request(Some(given.path().to_owned()));
        let home = DemoFolder::settle(&requested).unwrap();
        assert!(
            DemoFolder::settle(&requested)
                .unwrap_err()
                .to_string()
                .contains("another demo runs")
        );

        let taken = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, home.layout.ports(1).admin)).unwrap();
        let same_ports = HomeRequest {
            base_port: Some(home.layout.base_port),
            ..request(None)
        };
        assert!(
            DemoFolder::settle(&same_ports)
                .unwrap_err()
                .to_string()
                .contains("is in use")
        );
        drop(taken);

        let foreign = tempfile::tempdir().unwrap();
        std::fs::write(foreign.path().join("thesis.tex"), "").unwrap();
        let requested = request(Some(foreign.path().to_owned()));
        assert!(
            DemoFolder::settle(&requested)
                .unwrap_err()
                .to_string()
                .contains("thesis.tex")
        );
    }
}
