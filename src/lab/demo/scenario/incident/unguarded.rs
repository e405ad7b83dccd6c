//! **Do not use this code as an example.** It reconstructs a router of version 1.3.1, which failed in the incident,
//! from reports. It speaks protocol 1 and follows all controllers with `Watch`. MISSING marks each missing safety
//! check.
//!
//! Protocol 1 sends a list as plain addresses with an index (`FlatList`). `Watch` is the gRPC call that streams those
//! lists.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use prost::Message as _;
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinHandle, JoinSet};
use tokio::time::{MissedTickBehavior, interval};

use crate::demo::prober::channel;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_proto::router::router_control_client::RouterControlClient;
use pilothouse_proto::router::{FlatList, WatchRequest};
use pilothouse_tls::Security;

/// Capacity of the channel for updates.
const UPDATES_MAX: usize = 64;
/// Number of log lines to keep. The router writes at most two per list.
const LOG_LINES_MAX: usize = 64;
/// Interval between connection attempts.
const RETRY: Duration = Duration::from_millis(200);

#[derive(Debug, Clone)]
pub(super) struct Configuration {
    pub(super) id: String,
    /// Addresses of the configured controllers.
    pub(super) seeds: Vec<String>,
    /// File with the saved list, one address per line.
    pub(super) saved: PathBuf,
    pub(super) security: Security,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct UnguardedState {
    /// Number of connected controllers.
    pub(super) connected: usize,
    /// Number of controllers in its list; `None` before the first list.
    pub(super) named: Option<usize>,
    /// The index of its list, which serves as the version; 0 before the first list.
    pub(super) index: u64,
    /// What the router did and when, for the scenario to print.
    pub(super) log: Vec<(Instant, String)>,
}

/// A running router; dropping it stops it.
#[derive(Debug)]
pub(super) struct UnguardedRouter {
    seen: watch::Receiver<UnguardedState>,
    task: JoinHandle<()>,
}

impl UnguardedRouter {
    /// Starts with the saved list, or with the configured controllers if there is none.
    pub(super) fn start(configuration: &Configuration) -> Result<Self, String> {
        let Configuration { seeds, saved, .. } = configuration;
        let first = match std::fs::read_to_string(saved) {
            Ok(text) => text.lines().map(str::to_owned).collect(),
            Err(error) if error.kind() == ErrorKind::NotFound => seeds.clone(),
            Err(error) => return Err(error.to_string()),
        };
        // MISSING: a fallback. The file exists, so the configured controllers are ignored.
        if first.is_empty() {
            return Err("the saved list names no controller".to_owned());
        }
        let (state, seen) = watch::channel(UnguardedState::default());
        let (sender, updates) = mpsc::channel(UPDATES_MAX);
        let agent = Agent {
            configuration: configuration.clone(),
            connections: BTreeMap::new(),
            tasks: JoinSet::new(),
            state,
        };
        Ok(Self {
            seen,
            task: tokio::spawn(agent.run(first, sender, updates)),
        })
    }

    pub(super) fn seen(&self) -> UnguardedState {
        self.seen.borrow().clone()
    }
}

impl Drop for UnguardedRouter {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// What the task that watches one controller reports: a list, or the end of its stream.
#[derive(Debug)]
enum Update {
    List(FlatList),
    Lost,
}

#[derive(Debug)]
struct Connection {
    handle: AbortHandle,
    /// Whether a list has arrived, and the stream has not ended since.
    is_open: bool,
}

struct Agent {
    configuration: Configuration,
    connections: BTreeMap<String, Connection>,
    tasks: JoinSet<()>,
    state: watch::Sender<UnguardedState>,
}

impl Agent {
    async fn run(mut self, first: Vec<String>, sender: Sender, mut updates: mpsc::Receiver<(String, Update)>) {
        self.connect(&first, &sender);
        while let Some((address, update)) = updates.recv().await {
            // Ignore late updates from closed connections.
            let Some(connection) = self.connections.get_mut(&address) else {
                continue;
            };
            connection.is_open = matches!(update, Update::List(_));
            if let Update::List(list) = update {
                // MISSING: a saved version. After a restart, it adopts the first list, however old.
                // MISSING: a check of the content. It adopts any newer list.
                if list.index > self.state.borrow().index {
                    self.adopt(&list, &sender);
                }
            }
            let connected = self
                .connections
                .values()
                .filter(|connection| connection.is_open)
                .count();
            self.state.send_modify(|seen| seen.connected = connected);
        }
    }

    fn adopt(&mut self, list: &FlatList, sender: &Sender) {
        let named = list.addresses.len();
        self.log(format!("adopted a newer list with {named} controllers"));
        let before = self.connections.len();
        // MISSING: a check that some connection remains.
        self.connections.retain(|address, connection| {
            let keep = list.addresses.contains(address);
            if !keep {
                connection.handle.abort();
            }
            keep
        });
        let closed = before - self.connections.len();
        self.connect(&list.addresses, sender);
        // MISSING: a backup of the previous list, a checksum, a cluster id, and an atomic write.
        let text: String = list.addresses.iter().map(|address| format!("{address}\n")).collect();
        let saved =
            std::fs::write(&self.configuration.saved, text).map_or_else(|why| why.to_string(), |()| "saved".into());
        if closed > 0 {
            self.log(format!(
                "closed {closed} control connections; the list is {saved} over the previous one"
            ));
        }
        self.state.send_modify(|seen| {
            seen.named = Some(named);
            seen.index = list.index;
        });
    }

    fn connect(&mut self, addresses: &[String], sender: &Sender) {
        for address in addresses {
            if self.connections.contains_key(address) {
                continue;
            }
            let id = self.configuration.id.clone();
            let security = self.configuration.security.clone();
            let handle = self
                .tasks
                .spawn(watch_controller(id, address.clone(), security, sender.clone()));
            self.connections
                .insert(address.clone(), Connection { handle, is_open: false });
        }
    }

    fn log(&self, line: String) {
        self.state.send_modify(|seen| {
            if seen.log.len() < LOG_LINES_MAX {
                seen.log.push((Instant::now(), line));
            }
        });
    }
}

type Sender = mpsc::Sender<(String, Update)>;

/// Forwards all lists of a controller, and reconnects forever.
async fn watch_controller(id: String, address: String, security: Security, sender: Sender) {
    let Ok(endpoint) = address.parse::<Endpoint>() else {
        return;
    };
    let mut ticks = interval(RETRY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let mut client = RouterControlClient::new(channel(endpoint.clone(), security.clone()));
        let request = WatchRequest {
            router_id: id.clone(),
            ..WatchRequest::default()
        };
        let Ok(answer) = client.watch(request).await else {
            continue;
        };
        let mut updates = answer.into_inner();
        while let Ok(Some(update)) = updates.message().await {
            let Ok(list) = FlatList::decode(&*update.list) else {
                continue;
            };
            if sender.send((address.clone(), Update::List(list))).await.is_err() {
                return;
            }
        }
        if sender.send((address.clone(), Update::Lost)).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn configuration(saved: PathBuf) -> Configuration {
        let seeds = vec!["http://127.0.0.1:9".to_owned()];
        Configuration {
            id: "router-1.3.1".to_owned(),
            seeds,
            saved,
            security: Security::default(),
        }
    }

    #[tokio::test]
    async fn uses_its_configuration_only_without_a_saved_list() {
        let folder = tempfile::tempdir().unwrap();
        let configuration = configuration(folder.path().join("controllers"));
        assert!(UnguardedRouter::start(&configuration).is_ok());
        std::fs::write(&configuration.saved, "http://127.0.0.1:9\n").unwrap();
        assert!(UnguardedRouter::start(&configuration).is_ok());
        std::fs::write(&configuration.saved, "").unwrap();
        assert_eq!(
            UnguardedRouter::start(&configuration).unwrap_err(),
            "the saved list names no controller"
        );
    }

    #[tokio::test]
    async fn adopts_any_newer_list() {
        let folder = tempfile::tempdir().unwrap();
        let configuration = configuration(folder.path().join("controllers"));
        let (state, seen) = watch::channel(UnguardedState::default());
        let (sender, updates) = mpsc::channel(UPDATES_MAX);
        let connections = BTreeMap::new();
        let agent = Agent {
            configuration: configuration.clone(),
            connections,
            tasks: JoinSet::new(),
            state,
        };
        let here = configuration.seeds[0].clone();
        let task = tokio::spawn(agent.run(configuration.seeds.clone(), sender.clone(), updates));
        let offer = async |index, addresses: &[String]| {
            let list = FlatList {
                addresses: addresses.to_vec(),
                index,
            };
            sender.send((here.clone(), Update::List(list))).await.unwrap();
        };
        let saved = || std::fs::read_to_string(&configuration.saved).unwrap();
        let mut heard = seen.clone();
        offer(7, &configuration.seeds).await;
        heard
            .wait_for(|seen| seen.index == 7 && seen.connected == 1)
            .await
            .unwrap();
        assert_eq!(saved(), "http://127.0.0.1:9\n");
        offer(6, &[]).await;
        offer(8, &[]).await;
        heard.wait_for(|seen| seen.connected == 0).await.unwrap();
        let seen = seen.borrow().clone();
        assert_eq!((seen.index, seen.named, saved().as_str()), (8, Some(0), ""));
        assert_eq!(seen.log.len(), 3, "{:?}", seen.log);
        task.abort();
    }
}
