//! A cluster of whole controllers in this process.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use pilothouse_controller::config::{
    ControllerConfig, ControllerFile, InitialMemberFile, ListenFile, RaftFile, UpgradeFile,
};
use pilothouse_controller::health::findings::Patience;
use pilothouse_controller::transport::listeners::{AdminSocket, Listeners};
use pilothouse_controller::{ControllerParts, RunningController};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::ControllerId;
use pilothouse_ops::config::AlertsConfig;
use pilothouse_proto::admin::{ChangeProgress, ChangeRequest, change_request};
use pilothouse_raft::Seams;
use pilothouse_router::config::RouterFile;
use pilothouse_rpc::client::{AdminClient, ClientError};
use pilothouse_storage::OnFatal;
use pilothouse_tls::{ControllerTlsFile, Security, TlsFile};
use tempfile::TempDir;
use tokio::net::TcpListener;

pub use super::waiting::eventually;
use crate::clocks::Clocks;
use crate::fleet::{Answer, run};
use crate::network::Network;
use crate::pki::Pki;
use crate::ports::free_port;
use crate::{SOON, STEADY};

/// Longest wait for anything that a test expects.
pub const PATIENCE: Duration = SOON;

/// One controller and where it listens.
pub struct Controller {
    pub peer: SocketAddr,
    pub router: SocketAddr,
    pub admin: SocketAddr,
    pub http: SocketAddr,
    config: ControllerConfig,
    pub running: Option<RunningController>,
}

impl Controller {
    pub fn running(&self) -> &RunningController {
        self.running.as_ref().expect("this controller runs")
    }

    pub fn id(&self) -> Option<ControllerId> {
        self.running().node().me().id
    }

    pub fn leads(&self) -> bool {
        self.running
            .as_ref()
            .is_some_and(|running| running.node().status().leads())
    }

    pub fn last_log(&self) -> Option<u64> {
        self.running().node().status().last_log
    }

    pub async fn admin_client(&self) -> AdminClient {
        AdminClient::connect(&[endpoint(self.admin)], None, Security::default())
            .await
            .unwrap()
    }
}

pub fn endpoint(address: SocketAddr) -> Endpoint {
    format!("http://{address}").parse().unwrap()
}

/// Controllers, their directories, and the network between them.
pub struct Cluster {
    pub controllers: Vec<Controller>,
    pub network: Network,
    pub clocks: Clocks,
    /// `None` for plain text.
    pub pki: Option<Pki>,
    parts: ControllerParts,
    upgrade: UpgradeFile,
    directory: TempDir,
}

impl Cluster {
    /// Founds a cluster and waits until every controller serves routers.
    pub async fn of(size: usize) -> Self {
        Self::with(size, ControllerParts::default()).await
    }

    pub async fn with(size: usize, parts: ControllerParts) -> Self {
        Self::speaking(size, parts, None, UpgradeFile::default()).await
    }

    /// The same, with upgrades that are finalized automatically after this many seconds.
    pub async fn finalizing(size: usize, parts: ControllerParts, after_s: u64) -> Self {
        Self::speaking(
            size,
            parts,
            None,
            UpgradeFile {
                finalize_after_s: Some(after_s),
            },
        )
        .await
    }

    /// The same over TLS, with a CA of its own. Its controllers dial past `network`, with the product's dialer.
    pub async fn secure(size: usize) -> Self {
        Self::speaking(
            size,
            ControllerParts::default(),
            Some(Pki::new()),
            UpgradeFile::default(),
        )
        .await
    }

    async fn speaking(size: usize, parts: ControllerParts, pki: Option<Pki>, upgrade: UpgradeFile) -> Self {
        crate::turns::take();
        let network = Network::default();
        let directory = TempDir::new().unwrap();
        let clocks = Clocks::default();
        let mut cluster = Self {
            controllers: Vec::new(),
            network,
            clocks,
            pki,
            parts,
            upgrade,
            directory,
        };
        let mut bound = Vec::new();
        for _ in 0..size {
            bound.push(ports().await);
        }
        let members: Vec<_> = (1..)
            .zip(&bound)
            .map(|(id, ports)| InitialMemberFile {
                id,
                name: format!("controller-{id}"),
                peer: cluster.at(ports.0.local_addr().unwrap()).to_string(),
            })
            .collect();
        for (id, ports) in (1..).zip(bound) {
            let file = ControllerFile {
                id: Some(id),
                initial_members: Some(members.clone()),
                ..Default::default()
            };
            cluster.start(&format!("controller-{id}"), file, ports).await;
        }
        for controller in 0..size {
            cluster.serves(controller).await;
        }
        cluster
    }

    /// Starts a controller that founds a cluster of its own, without waiting for it. Returns its place.
    pub async fn founder_alone(&mut self) -> usize {
        self.founder_with(None).await
    }

    /// The same, with an admin socket.
    pub async fn founder_with(&mut self, socket: Option<AdminSocket>) -> usize {
        let ports = ports().await;
        let name = "controller-1".to_owned();
        let members = vec![InitialMemberFile {
            id: 1,
            name: name.clone(),
            peer: self.at(ports.0.local_addr().unwrap()).to_string(),
        }];
        let file = ControllerFile {
            id: Some(1),
            initial_members: Some(members),
            ..Default::default()
        };
        self.start_with(&name, file, ports, socket).await;
        self.controllers.len() - 1
    }

    /// Starts a blank controller that waits to be added. Returns its place.
    pub async fn newcomer(&mut self, name: &str) -> usize {
        self.newcomer_with(name, ControllerFile::default()).await
    }

    /// The same with further settings. Returns its place.
    pub async fn newcomer_with(&mut self, name: &str, file: ControllerFile) -> usize {
        let ports = ports().await;
        self.start(
            name,
            ControllerFile {
                join: Some(true),
                ..file
            },
            ports,
        )
        .await;
        self.controllers.len() - 1
    }

    /// The same, with the certificate of this id. Returns its place.
    pub async fn impostor(&mut self, name: &str, id: u64) -> usize {
        let ports = ports().await;
        let tls = self.tls(id);
        let file = ControllerFile {
            join: Some(true),
            tls,
            ..Default::default()
        };
        self.start(name, file, ports).await;
        self.controllers.len() - 1
    }

    async fn start(&mut self, name: &str, file: ControllerFile, ports: Ports) {
        self.start_with(name, file, ports, None).await;
    }

    async fn start_with(&mut self, name: &str, file: ControllerFile, ports: Ports, socket: Option<AdminSocket>) {
        let [peer, router, admin, http] =
            [&ports.0, &ports.1, &ports.2, &ports.3].map(|port| port.local_addr().unwrap());
        let text = |address: SocketAddr| Some(address.to_string());
        let file = ControllerFile {
            name: Some(name.to_owned()),
            data_dir: Some(self.directory.path().join(peer.port().to_string())),
            listen: ListenFile {
                peer: text(peer),
                router: text(router),
                admin: text(admin),
                http: text(http),
            },
            tls: match file.tls.dir {
                Some(_) => file.tls.clone(),
                None => self.tls(file.id.unwrap_or(self.controllers.len() as u64 + 1)),
            },
            upgrade: self.upgrade.clone(),
            raft: match file.raft.profile {
                Some(_) => file.raft,
                None => RaftFile {
                    heartbeat_ms: Some(STEADY.heartbeat_ms),
                    election_min_ms: Some(STEADY.election_min_ms),
                    election_max_ms: Some(STEADY.election_max_ms),
                    ..file.raft
                },
            },
            ..file
        };
        let config = file.validate().unwrap();
        let listeners = Listeners {
            peer: ports.0,
            router: ports.1,
            admin: ports.2,
            http: ports.3,
            socket,
        };
        let running = RunningController::start(&config, listeners, self.parts(peer))
            .await
            .unwrap();
        self.controllers.push(Controller {
            peer,
            router,
            admin,
            http,
            config,
            running: Some(running),
        });
    }

    fn tls(&self, id: u64) -> ControllerTlsFile {
        match &self.pki {
            Some(pki) => ControllerTlsFile {
                dir: Some(pki.directory(&format!("controller/{id}"))),
                ..ControllerTlsFile::default()
            },
            None => ControllerTlsFile::plain(),
        }
    }

    /// The endpoint of an address, with the scheme of this cluster.
    pub fn at(&self, address: SocketAddr) -> Endpoint {
        let scheme = if self.pki.is_some() { "https" } else { "http" };
        format!("{scheme}://{address}").parse().unwrap()
    }

    /// The configuration of a router whose seeds are these controllers.
    pub fn router_file(&self, id: &str, data: &TempDir, seeds: impl IntoIterator<Item = usize>) -> RouterFile {
        let seeds = seeds
            .into_iter()
            .map(|seed| self.at(self.controllers[seed].router).to_string());
        RouterFile {
            id: Some(id.to_owned()),
            data_dir: Some(data.path().join(id)),
            seeds: seeds.collect(),
            tls: match &self.pki {
                Some(pki) => TlsFile {
                    dir: Some(pki.directory(&format!("router/{id}"))),
                    ..TlsFile::default()
                },
                None => TlsFile::plain(),
            },
            ..RouterFile::default()
        }
    }

    /// A client of a controller's admin port, with the certificate of an admin.
    pub async fn admin_of(&self, controller: usize) -> AdminClient {
        let security = self
            .pki
            .as_ref()
            .map_or_else(Security::default, |pki| pki.security("admin/alice"));
        AdminClient::connect(&[self.at(self.controllers[controller].admin)], None, security)
            .await
            .unwrap()
    }

    /// Runs a command, given as one line, through a controller and as an admin.
    pub async fn run(&self, through: usize, command: &str) -> Answer {
        let access = self.pki.as_ref().map_or_else(
            || "--insecure".to_owned(),
            |pki| format!("--tls-dir {}", pki.directory("admin/alice").display()),
        );
        let line = format!(
            "{command} {access} --endpoint {}",
            self.at(self.controllers[through].admin)
        );
        run(&line.split(' ').collect::<Vec<_>>(), &[]).await
    }

    /// Repeats a command until it prints these words.
    pub async fn shows(&self, through: usize, command: &str, words: &str) -> Answer {
        crate::eventually(words, PATIENCE, || async {
            let answer = self.run(through, command).await;
            if answer.out.contains(words) {
                Ok(answer)
            } else {
                Err(format!("{answer:?}"))
            }
        })
        .await
    }

    fn parts(&self, peer: SocketAddr) -> ControllerParts {
        let dialer = match self.pki {
            None => Some(self.network.dialer(peer.port())),
            Some(_) => self.parts.dialer.clone(),
        };
        // A test that ends deletes the directories of controllers that still run.
        let on_fatal = Some(OnFatal::call(|_| {}));
        let raft = Seams {
            clock: self.clocks.of(peer.port(), self.parts.raft.clock.clone()),
            ..self.parts.raft.clone()
        };
        ControllerParts {
            raft,
            dialer,
            on_fatal,
            ..self.parts.clone()
        }
    }

    /// The configuration that a controller starts with.
    pub fn config(&self, controller: usize) -> &ControllerConfig {
        &self.controllers[controller].config
    }

    /// The data directory of a controller.
    pub fn data_dir(&self, controller: usize) -> &Path {
        &self.controllers[controller].config.data_dir
    }

    /// Waits until a controller accepts router sessions.
    pub async fn serves(&self, controller: usize) {
        let running = self.controllers[controller].running();
        eventually("a controller serves routers", async || running.serves().then_some(())).await;
    }

    pub async fn leader(&self) -> usize {
        eventually("a member leads", async || {
            self.controllers.iter().position(Controller::leads)
        })
        .await
    }

    pub async fn follower(&self) -> usize {
        let leader = self.leader().await;
        (0..self.controllers.len())
            .find(|controller| *controller != leader)
            .unwrap()
    }

    /// Hands a running controller over to the test.
    pub fn take(&mut self, controller: usize) -> RunningController {
        self.controllers[controller]
            .running
            .take()
            .expect("this controller runs")
    }

    pub async fn stop(&mut self, controller: usize) {
        if let Some(running) = self.controllers[controller].running.take() {
            running.stop().await;
        }
    }

    /// Restarts a controller with this webhook for its alerts.
    pub async fn restart_with_webhook(&mut self, controller: usize, url: &str) {
        self.restart_with(controller, |config| {
            config.alerts = vec![AlertsConfig::to(url.parse().unwrap())]
        })
        .await;
    }

    /// Restarts a controller with a changed configuration, and waits until it serves.
    pub async fn restart_with(&mut self, controller: usize, change: impl FnOnce(&mut ControllerConfig)) {
        change(&mut self.controllers[controller].config);
        self.restart(controller).await;
        self.serves(controller).await;
    }

    /// Restarts a controller with TLS, so that it dials through `network`.
    pub async fn restart_on_network(&mut self, controller: usize) {
        let Controller { config, peer, .. } = &self.controllers[controller];
        self.parts.dialer = Some(self.network.tls_dialer(config.tls.open().unwrap(), peer.port()));
        self.restart(controller).await;
        self.parts.dialer = None;
        self.serves(controller).await;
    }

    pub async fn restart(&mut self, controller: usize) {
        self.stop(controller).await;
        let config = self.controllers[controller].config.clone();
        let running = eventually("ports and directory are free again", async || {
            let listeners = Listeners::bind(&config).await.ok()?;
            RunningController::start(&config, listeners, self.parts(self.controllers[controller].peer))
                .await
                .ok()
        })
        .await;
        self.controllers[controller].running = Some(running);
    }

    /// Makes a membership change through a controller. Returns its last progress message or the rejection.
    pub async fn change(&self, through: usize, change: change_request::Change) -> Result<ChangeProgress, ClientError> {
        let mut client = self.admin_of(through).await;
        let mut progress = client
            .change(ChangeRequest {
                change: Some(change),
                wait: true,
                accept_stranded_routers: true,
                voters_min: 0,
            })
            .await?;
        let mut last = ChangeProgress::default();
        while let Some(next) = progress.next().await? {
            last = next;
        }
        Ok(last)
    }
}

type Ports = (TcpListener, TcpListener, TcpListener, TcpListener);

async fn ports() -> Ports {
    let port = || async { TcpListener::bind(("127.0.0.1", free_port())).await.unwrap() };
    (port().await, port().await, port().await, port().await)
}

/// Reports conditions almost at once.
pub fn fast_reports() -> ControllerParts {
    let soon = Duration::from_millis(500);
    ControllerParts {
        patience: Patience {
            no_leader: soon,
            member_down: soon,
            member_behind: soon,
            steady: soon,
            router_lost: soon,
        },
        ..ControllerParts::default()
    }
}
