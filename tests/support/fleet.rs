//! Controllers and routers as real processes that are observed and changed only through the command line.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Output};

use serde_json::Value;
use tempfile::TempDir;

use super::process::{Process, binary, command};
use super::{SOON, STEADY, eventually, expect, http, ports};

/// The ports of a controller.
#[derive(Debug, Clone, Copy)]
pub struct Ports {
    pub peer: u16,
    pub router: u16,
    pub admin: u16,
    pub http: u16,
}

impl Ports {
    pub fn free() -> Self {
        let [peer, router, admin, http] = [(); 4].map(|()| ports::free_port());
        Self {
            peer,
            router,
            admin,
            http,
        }
    }

    /// The table `[listen]`, on loopback.
    fn listen(self) -> String {
        let Self {
            peer,
            router,
            admin,
            http,
        } = self;
        let keys = [("peer", peer), ("router", router), ("admin", admin), ("http", http)];
        format!(
            "[listen]\n{}",
            keys.map(|(key, port)| format!("{key} = \"127.0.0.1:{port}\"\n"))
                .concat()
        )
    }
}

/// The configuration of a founder. `peers` are the addresses of all founders in the order of their ids, `tls` is the
/// content of that table.
pub fn founder(folder: &Path, id: usize, peers: &[String], ports: Ports, tls: &str) -> String {
    let member = |(id, peer)| format!("{{ id = {id}, name = \"controller-{id}\", peer = \"{peer}\" }}");
    let members: Vec<String> = (1..).zip(peers).map(member).collect();
    let bootstrap = format!("id = {id}\ninitial_members = [{}]", members.join(", "));
    controller(folder, &format!("controller-{id}"), &bootstrap, ports, tls)
}

fn controller(folder: &Path, name: &str, bootstrap: &str, ports: Ports, tls: &str) -> String {
    let (data, listen) = (folder.join(name), ports.listen());
    format!("name = \"{name}\"\ndata_dir = {data:?}\n{bootstrap}\n{listen}[tls]\n{tls}\n")
}

/// The table `[raft]` with the timeouts of [`STEADY`].
pub fn steady() -> String {
    let (heartbeat, min, max) = (STEADY.heartbeat_ms, STEADY.election_min_ms, STEADY.election_max_ms);
    format!("[raft]\nheartbeat_ms = {heartbeat}\nelection_min_ms = {min}\nelection_max_ms = {max}\n")
}

/// The same as environment variables.
pub fn steady_variables() -> [(&'static str, String); 3] {
    [
        ("PILOTHOUSE_RAFT__HEARTBEAT_MS", STEADY.heartbeat_ms.to_string()),
        ("PILOTHOUSE_RAFT__ELECTION_MIN_MS", STEADY.election_min_ms.to_string()),
        ("PILOTHOUSE_RAFT__ELECTION_MAX_MS", STEADY.election_max_ms.to_string()),
    ]
}

/// A process with its configuration, running or not.
#[derive(Debug)]
pub struct Unit {
    /// The executable: this build, unless a test uses another one.
    pub program: PathBuf,
    kind: &'static str,
    pub config: PathBuf,
    log: PathBuf,
    variables: Vec<(&'static str, String)>,
    process: Option<Process>,
}

impl Unit {
    pub fn start(kind: &'static str, folder: &Path, name: &str, config: &str) -> Self {
        Self::start_by(Path::new(binary()), kind, folder, name, config)
    }

    /// The same, with environment variables.
    pub fn start_with(
        variables: Vec<(&'static str, String)>,
        kind: &'static str,
        folder: &Path,
        name: &str,
        config: &str,
    ) -> Self {
        Self {
            variables,
            ..Self::ready(Path::new(binary()), kind, folder, name, config)
        }
        .running()
    }

    fn start_by(program: &Path, kind: &'static str, folder: &Path, name: &str, config: &str) -> Self {
        Self::ready(program, kind, folder, name, config).running()
    }

    fn ready(program: &Path, kind: &'static str, folder: &Path, name: &str, config: &str) -> Self {
        let (path, log) = (folder.join(format!("{name}.toml")), folder.join(format!("{name}.log")));
        fs::write(&path, config).unwrap();
        Self {
            program: program.to_owned(),
            kind,
            config: path,
            log,
            variables: Vec::new(),
            process: None,
        }
    }

    fn running(mut self) -> Self {
        self.run();
        self
    }

    /// Starts or restarts the process.
    pub fn run(&mut self) {
        assert!(self.process.is_none(), "it runs already");
        self.process = Some(Process::run_by(
            &self.program,
            self.kind,
            &self.config,
            &self.log,
            &self.variables,
        ));
    }

    /// Its process id.
    pub fn id(&self) -> u32 {
        self.process.as_ref().expect("it runs").id()
    }

    pub fn process(&mut self) -> &mut Process {
        self.process.as_mut().expect("it runs")
    }

    /// Waits until the process has ended.
    pub async fn ended(&mut self) -> ExitStatus {
        let status = self.process().exited().await;
        self.process = None;
        status
    }

    /// Everything that it logged, in all of its runs.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap()).into_owned()
    }

    /// Waits until its log contains these words.
    pub async fn says(&self, words: &str) {
        let what = format!("{} says {words:?}", self.config.display());
        eventually(&what, SOON, || async {
            expect(self.log().contains(words), || self.log())
        })
        .await;
    }

    /// Sends SIGKILL and waits for the end.
    pub async fn kill(&mut self) {
        self.process().kill().await;
        self.process = None;
    }

    pub fn runs(&self) -> bool {
        self.process.is_some()
    }
}

/// The result of a command.
#[derive(Debug)]
pub struct Answer {
    pub code: i32,
    pub out: String,
    pub err: String,
}

impl Answer {
    /// Expects this exit code, and these words on stdout or stderr.
    #[track_caller]
    pub fn is(self, code: i32, words: &str) -> Self {
        assert!(
            self.code == code && (self.out.contains(words) || self.err.contains(words)),
            "expected {code}, {words:?}: {self:?}"
        );
        self
    }

    pub fn json(&self) -> Value {
        serde_json::from_str(&self.out).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}

impl From<Output> for Answer {
    fn from(Output { status, stdout, stderr }: Output) -> Self {
        let text = |bytes| String::from_utf8(bytes).expect("text");
        Self {
            code: status.code().expect("no signal"),
            out: text(stdout),
            err: text(stderr),
        }
    }
}

/// A cluster of processes and its routers.
#[derive(Debug)]
pub struct Fleet {
    pub controllers: Vec<(Ports, Unit)>,
    pub routers: Vec<(u16, Unit)>,
    /// The executable of new processes.
    pub program: PathBuf,
    /// Additional tables in the configurations of controllers. `{n}` stands for the number of each.
    tables: String,
    folder: TempDir,
}

impl Fleet {
    /// Founds a cluster and waits until it has a leader and every controller is up.
    pub async fn found(count: usize) -> Self {
        Self::found_by(Path::new(binary()), &steady(), count).await
    }

    /// The same, with any build and these tables in the configurations. Without `[raft]`, it has the default timeouts.
    pub async fn found_by(program: &Path, tables: &str, count: usize) -> Self {
        super::turns::take();
        let (controllers, routers, folder) = (Vec::new(), Vec::new(), TempDir::new().unwrap());
        let mut fleet = Self {
            controllers,
            routers,
            program: program.to_owned(),
            tables: tables.to_owned(),
            folder,
        };
        let all: Vec<_> = (0..count).map(|_| Ports::free()).collect();
        let peers: Vec<_> = all
            .iter()
            .map(|ports| format!("http://127.0.0.1:{}", ports.peer))
            .collect();
        for (id, ports) in (1..).zip(all) {
            let config = founder(fleet.folder.path(), id, &peers, ports, "insecure = true");
            fleet.start(&format!("controller-{id}"), ports, config);
        }
        fleet.settled(count).await;
        // The leader is known a moment before all members have the identity of the cluster.
        for (ports, _) in &fleet.controllers {
            let ready = || async {
                http::get(ports.http, "/readyz")
                    .await
                    .and_then(|(status, why)| expect(status == 200, || why))
            };
            eventually("a ready controller", SOON, ready).await;
        }
        fleet
    }

    fn start(&mut self, name: &str, ports: Ports, config: String) {
        let config = config + &self.tables.replace("{n}", &(self.controllers.len() + 1).to_string());
        let unit = Unit::start_by(&self.program, "controller", self.folder.path(), name, &config);
        self.controllers.push((ports, unit));
    }

    /// Starts a blank controller that waits to be added. Returns its peer address.
    pub async fn newcomer(&mut self) -> String {
        let (name, ports) = (format!("controller-{}", self.controllers.len() + 1), Ports::free());
        let config = controller(self.folder.path(), &name, "join = true", ports, "insecure = true");
        self.start(&name, ports, config);
        eventually("the newcomer is up", SOON, || async {
            http::get(ports.http, "/livez").await
        })
        .await;
        format!("http://127.0.0.1:{}", ports.peer)
    }

    /// Starts a router whose seeds are all controllers.
    pub fn router(&mut self, id: &str) {
        self.router_with(id, "");
    }

    /// The same, with further keys before its tables.
    pub fn router_with(&mut self, id: &str, keys: &str) {
        let seeds: Vec<_> = self
            .controllers
            .iter()
            .map(|(ports, _)| format!("\"http://127.0.0.1:{}\"", ports.router))
            .collect();
        let port = ports::free_port();
        let data = self.folder.path().join(id);
        let config = format!(
            "id = \"{id}\"\ndata_dir = \"{}\"\nseeds = [{}]\nhttp = \"127.0.0.1:{port}\"\n{keys}\n[labels]\nzone = \"north\"\n[tls]\ninsecure = true\n",
            data.display(),
            seeds.join(", ")
        );
        let unit = Unit::start_by(&self.program, "router", self.folder.path(), id, &config);
        self.routers.push((port, unit));
    }

    /// Starts a controller outside of the fleet, with a changed copy of another one's configuration.
    pub fn stray(&self, like: usize, name: &str, change: impl FnOnce(String) -> String) -> Unit {
        let config = change(fs::read_to_string(&self.controllers[like].1.config).unwrap());
        Unit::start("controller", self.folder.path(), name, &config)
    }

    /// Starts a controller outside of the fleet with another one's configuration, but with its own ports and directory.
    pub fn double(&self, of: usize, name: &str) -> (Ports, Unit) {
        let ports = Ports::free();
        let unit = self.stray(of, name, |config| {
            let (keys, _) = config.split_once("[listen]").unwrap();
            let [own, theirs] = [name, &format!("controller-{}", of + 1)].map(|name| self.data(name));
            let keys = keys.replace(theirs.to_str().unwrap(), own.to_str().unwrap());
            keys + &ports.listen() + "[tls]\ninsecure = true\n" + &self.tables
        });
        (ports, unit)
    }

    /// Starts a router outside of the fleet, with a changed copy of another one's configuration.
    pub fn stray_router(&self, like: usize, name: &str, change: impl FnOnce(String) -> String) -> Unit {
        let config = change(fs::read_to_string(&self.routers[like].1.config).unwrap());
        Unit::start("router", self.folder.path(), name, &config)
    }

    /// The data directory of the controller or router with this name.
    pub fn data(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub fn router_ports(&self) -> Vec<u16> {
        self.controllers.iter().map(|(ports, _)| ports.router).collect()
    }

    /// Runs a command with the endpoints of all running controllers.
    pub async fn cli(&self, arguments: &[&str]) -> Answer {
        let endpoints: Vec<_> = self
            .controllers
            .iter()
            .filter(|(_, unit)| unit.runs())
            .map(|(ports, _)| format!("http://127.0.0.1:{}", ports.admin))
            .collect();
        cli(arguments, &endpoints.join(",")).await
    }

    /// Runs a command with the endpoint of this controller only.
    pub async fn cli_at(&self, controller: usize, arguments: &[&str]) -> Answer {
        cli(
            arguments,
            &format!("http://127.0.0.1:{}", self.controllers[controller].0.admin),
        )
        .await
    }

    /// `cluster status -o json`.
    pub async fn status(&self) -> Value {
        let answer = self.cli(&["cluster", "status", "-o", "json"]).await;
        serde_json::from_str(&answer.out).unwrap_or(Value::Null)
    }

    /// The same, from this controller only. A controller with the data of another cluster reports that cluster.
    pub async fn status_of(&self, controller: usize) -> Value {
        let answer = self.cli_at(controller, &["cluster", "status", "-o", "json"]).await;
        serde_json::from_str(&answer.out).unwrap_or(Value::Null)
    }

    /// Waits until there is a leader and this many members are up. Returns the status.
    pub async fn settled(&self, up: usize) -> Value {
        eventually(&format!("a leader, and {up} members up"), SOON, || async {
            let status = self.status().await;
            let members = status["members"].as_array().cloned().unwrap_or_default();
            let alive = members.iter().filter(|member| member["state"] == "up").count();
            expect(status["leader"].is_u64() && alive == up, || status.to_string()).map(|()| status)
        })
        .await
    }

    /// Place of the leader among the controllers.
    pub async fn leader(&self) -> usize {
        let leader = self.settled_leader().await;
        usize::try_from(leader).unwrap() - 1
    }

    async fn settled_leader(&self) -> u64 {
        eventually("a leader", SOON, || async {
            let status = self.status().await;
            status["leader"].as_u64().ok_or_else(|| status.to_string())
        })
        .await
    }

    /// Waits until `routers list` shows that every router of this fleet holds the committed list.
    pub async fn routers_are_current(&self) {
        eventually("every router holds the committed list", SOON, || async {
            let version = self.status().await["list_version"].clone();
            let list = self.cli(&["routers", "list", "-o", "json"]).await;
            let list: Value = serde_json::from_str(&list.out).unwrap_or(Value::Null);
            let shown = list["routers"].as_array().cloned().unwrap_or_default();
            let current = |router: &&Value| router["held"] == version && router["last_heard_ms"].is_u64();
            let alive = shown.iter().filter(current).count();
            expect(version.is_string() && alive == self.routers.len(), || {
                format!("{version}: {list}")
            })
        })
        .await;
    }
}

/// Runs a command with these endpoints.
pub async fn cli(arguments: &[&str], endpoints: &str) -> Answer {
    run(
        arguments,
        &[("PILOTHOUSE_ENDPOINT", endpoints), ("PILOTHOUSE_INSECURE", "yes")],
    )
    .await
}

/// Runs a command with these environment variables.
pub async fn run(arguments: &[&str], variables: &[(&str, &str)]) -> Answer {
    let mut command = tokio::process::Command::from(command(binary().as_ref()));
    command
        .args(arguments)
        .envs(variables.iter().copied())
        .kill_on_drop(true);
    command.output().await.unwrap().into()
}
