//! The daemons of one seed, their configurations, and the ways to call them.

use std::cell::{Cell, RefCell, RefMut};
use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use pilothouse_proto::admin::admin_client::AdminClient;
use pilothouse_proto::admin::{StatusRequest, StatusResponse};
use pilothouse_router::{Connector, TcpConnector};
use pilothouse_tls::Security;
use rand::prelude::*;
use tokio::sync::{RwLock, watch};
use tonic::transport::Channel;

use crate::clock::{pause, within};
use crate::daemon::{Daemon, spawn};
use crate::host::{Host, Setting};
use crate::nameserver::Nameserver;
use crate::network::Network;
use crate::plan::{Names, Plan, pick};
use crate::record::Record;
use support::pki::Pki;

pub(crate) const PEER: u16 = 7001;
pub(crate) const ROUTER: u16 = 7002;
pub(crate) const ADMIN: u16 = 7003;
pub(crate) const HTTP: u16 = 7004;
pub(crate) const CALL_MS_MAX: u64 = 3_000;
/// Disks are unequal even without a fault.
pub(crate) const SYNC_US: [i64; 4] = [100, 500, 3_000, 15_000];
pub(crate) const OPERATOR: &str = "admin/operator";

pub(crate) struct World {
    pub(crate) plan: Plan,
    pub(crate) network: Network,
    pub(crate) nameserver: Nameserver,
    /// The router whose registration was acknowledged last.
    pub(crate) acknowledged: watch::Sender<String>,
    /// Clients hold it for reading. An episode that loses data takes it first.
    pub(crate) clients: RwLock<()>,
    pub(crate) daemons: RefCell<Vec<&'static Daemon>>,
    /// How long a client waits for the answer to a registration.
    pub(crate) registration_wait_ms: Cell<u64>,
    record: RefCell<Record>,
    pki: Option<Pki>,
    identities: RefCell<BTreeMap<String, Security>>,
    admin_channels: RefCell<BTreeMap<String, Channel>>,
    hosts: Cell<u8>,
}

impl World {
    pub(crate) fn new(plan: Plan) -> &'static Self {
        fs::create_dir("undo").unwrap();
        Box::leak(Box::new(Self {
            network: Network::default(),
            nameserver: Nameserver {
                names: plan.setup.names,
                seed: Host(1).into(),
                wrong: false.into(),
            },
            acknowledged: watch::Sender::default(),
            clients: RwLock::new(()),
            daemons: RefCell::default(),
            registration_wait_ms: CALL_MS_MAX.into(),
            record: RefCell::default(),
            pki: plan.setup.tls.then(Pki::new),
            identities: RefCell::default(),
            admin_channels: RefCell::default(),
            hosts: 0.into(),
            plan,
        }))
    }

    pub(crate) fn record(&self) -> RefMut<'_, Record> {
        self.record.borrow_mut()
    }

    pub(crate) fn controllers(&self) -> Vec<&'static Daemon> {
        self.of_kind("controller")
            .into_iter()
            .filter(|daemon| !daemon.abandoned.get())
            .collect()
    }

    pub(crate) fn routers(&self) -> Vec<&'static Daemon> {
        self.of_kind("router")
    }

    fn of_kind(&self, kind: &str) -> Vec<&'static Daemon> {
        self.daemons
            .borrow()
            .iter()
            .copied()
            .filter(|daemon| daemon.kind == kind)
            .collect()
    }

    /// The daemon of a member.
    pub(crate) fn member(&self, status: &StatusResponse, id: u64) -> Option<&'static Daemon> {
        let member = status.members.iter().find(|member| member.id == id)?;
        self.of_kind("controller")
            .into_iter()
            .find(|daemon| daemon.name == member.name)
    }

    pub(crate) fn new_host(&self, rng: &mut StdRng) -> Host {
        self.hosts.update(|hosts| hosts + 1);
        let host = Host(self.hosts.get());
        host.set(Setting::SyncUs, pick(rng, &SYNC_US));
        host.set(Setting::ClockOffsetMs, rng.random_range(-500..500));
        host
    }

    pub(crate) fn new_controller(&'static self, host: Host) -> &'static Daemon {
        let number = self.of_kind("controller").len() as u8 + 1;
        let daemon = Daemon::new("controller", number, host, &self.plan.choices.binary);
        self.daemons.borrow_mut().push(daemon);
        self.place(daemon, host);
        daemon
    }

    /// Configures a controller for a host.
    pub(crate) fn place(&self, controller: &Daemon, host: Host) {
        let Daemon { name, number, .. } = controller;
        let peer = |n| self.url(if n == *number { host } else { Host(n) }, PEER);
        let founder = |n| format!("{{ id = {n}, name = 'controller-{n}', peer = '{}' }},", peer(n));
        let founders = 1..=self.plan.setup.founders;
        let mut text = match founders.contains(number) {
            true => format!(
                "id = {number}\ninitial_members = [{}]\n",
                founders.map(founder).collect::<String>()
            ),
            false => "join = true\n".to_owned(),
        };
        for (key, port) in [("peer", PEER), ("router", ROUTER), ("admin", ADMIN)] {
            text += &format!(
                "listen.{key} = '{}'\nadvertise.{key} = ['{}']\n",
                host.port(port),
                self.url(host, port)
            );
        }
        text += &format!("name = '{name}'\nlisten.http = '{}'\n", host.port(HTTP));
        text += &format!(
            "raft.snapshot_every_entries = {}\n",
            self.plan.setup.snapshot_every_entries
        );
        controller.host.set(host);
        self.admin_channels.borrow_mut().remove(name);
        self.configure(controller, &format!("controller/{number}"), &text);
    }

    /// Router N has N sessions.
    pub(crate) fn new_router(&'static self, number: u8, rng: &mut StdRng) -> &'static Daemon {
        let host = Host(100 + number);
        host.set(Setting::SyncUs, pick(rng, &SYNC_US));
        let daemon = Daemon::new("router", number, host, &self.plan.choices.binary);
        let mut seeds = vec![self.url(Host(rng.random_range(1..=3)), ROUTER)];
        seeds.extend(self.plan.setup.outsider.then(|| self.url(Host::OUTSIDER, ROUTER)));
        seeds.extend((!self.plan.choices.real).then(|| format!("{}://seed.test:{ROUTER}", self.scheme())));
        let (name, http) = (&daemon.name, host.port(HTTP));
        let text = format!("id = '{name}'\nseeds = {seeds:?}\nsessions = {number}\nhttp = '{http}'\n");
        self.configure(
            daemon,
            &format!("router/{name}"),
            &format!("{text}output.json_file = '/dev/shm/{name}.json'\n"),
        );
        self.daemons.borrow_mut().push(daemon);
        daemon
    }

    fn configure(&self, daemon: &Daemon, role: &str, text: &str) {
        let tls = self.pki.as_ref().map_or("insecure = true".to_owned(), |pki| {
            format!("dir = {:?}", pki.directory(role))
        });
        let text = format!(
            "{text}data_dir = {:?}\ntls.{tls}\nlog.level = '{}'\n",
            daemon.data(),
            self.plan.choices.log
        );
        fs::write(format!("{}.toml", daemon.name), text).unwrap();
    }

    fn scheme(&self) -> &'static str {
        if self.plan.setup.tls { "https" } else { "http" }
    }

    /// An address as daemons know it.
    pub(crate) fn url(&self, host: Host, port: u16) -> String {
        match self.plan.setup.names {
            Names::Unused => self.numeric_url(host, port),
            _ => format!("{}://host-{}.test:{port}", self.scheme(), host.0),
        }
    }

    fn numeric_url(&self, host: Host, port: u16) -> String {
        format!("{}://{}", self.scheme(), host.port(port))
    }

    /// The credentials of a role such as `router/edge-1`.
    pub(crate) fn identity(&self, role: &str) -> Security {
        let issue = || self.pki.as_ref().map(|pki| pki.security(role)).unwrap_or_default();
        self.identities
            .borrow_mut()
            .entry(role.to_owned())
            .or_insert_with(issue)
            .clone()
    }

    pub(crate) async fn connect(&self, role: &str, to: &Daemon, port: u16) -> Option<Channel> {
        let endpoint = self.numeric_url(to.host.get(), port).parse().unwrap();
        let connected = TcpConnector(self.identity(role)).connect(endpoint, Duration::from_secs(1));
        Some(within(CALL_MS_MAX, connected).await?.channel)
    }

    pub(crate) async fn admin(&self, controller: &Daemon) -> Option<AdminClient<Channel>> {
        if !self.admin_channels.borrow().contains_key(&controller.name) {
            let host = controller.host.get();
            let channel = self
                .connect(OPERATOR, controller, ADMIN)
                .await
                .filter(|_| host == controller.host.get())?;
            self.admin_channels
                .borrow_mut()
                .insert(controller.name.clone(), channel);
        }
        self.admin_channels
            .borrow()
            .get(&controller.name)
            .cloned()
            .map(AdminClient::new)
    }

    /// The status from a confirmed leader.
    pub(crate) async fn status(&self) -> Result<StatusResponse, String> {
        let ask = async |(controller, turn): (&'static Daemon, u64)| {
            pause(turn * 60).await;
            let status = within(CALL_MS_MAX, self.admin(controller).await?.status(StatusRequest {}))
                .await?
                .into_inner();
            (status.view.as_ref()?.respondent == "leader").then_some(status)
        };
        let answers: FuturesUnordered<_> = self.controllers().into_iter().zip(0..).map(ask).collect();
        let status = answers
            .filter_map(std::future::ready)
            .next()
            .await
            .ok_or("there is no leader")?;
        self.record().statuses.push(status.clone());
        Ok(status)
    }

    /// Runs a command of the operator that calls the cluster.
    pub(crate) async fn command(&self, line: &str) -> Result<(), String> {
        let mut endpoints: Vec<_> = self
            .controllers()
            .iter()
            .map(|one| self.numeric_url(one.host.get(), ADMIN))
            .collect();
        endpoints.shuffle(&mut rand::rng());
        let tls = self
            .pki
            .as_ref()
            .map(|pki| format!("--tls-dir {}", pki.directory(OPERATOR).display()));
        let line = format!(
            "{line} --timeout 10 --endpoint {} {}",
            endpoints.join(","),
            tls.as_deref().unwrap_or("--insecure")
        );
        self.command_on(Host::OPERATOR, &line).await
    }

    pub(crate) async fn command_on(&self, host: Host, line: &str) -> Result<(), String> {
        let mut process = spawn(&self.plan.choices.binary, host, line);
        while process.try_wait().unwrap().is_none() {
            pause(20).await;
        }
        let status = process.wait().unwrap();
        assert!(
            matches!(status.code(), Some(0 | 1 | 3..100)),
            "`{line}` ended with {status}"
        );
        let name: Vec<_> = line.split(' ').take(2).collect();
        self.record().count(
            format!("command that succeeded: {}", name.join(" ")),
            status.success().into(),
        );
        if status.success() {
            Ok(())
        } else {
            Err(format!("`{line}` failed"))
        }
    }
}
