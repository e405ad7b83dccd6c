//! Looks names up in the hosts file, then in DNS. The only module that uses hickory.
//!
//! It uses hickory for single queries to one nameserver: hickory repeats them over UDP and falls back to TCP for long
//! answers. It does not use hickory's resolver, which caches, waits for both address families and stops at the first
//! nameserver that refuses.
//!
//! A *full name* is the name as given, or with a search domain of `resolv.conf` appended. A *family* is IPv4 or IPv6.
//! Addresses are not returned: they go to the `AddressSink` called `found` as they arrive.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{StreamExt as _, stream};
use hickory_resolver::config::{NameServerConfig, ResolverOpts};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::net::xfer::DnsHandle as _;
use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::op::{DnsRequestOptions, Query};
use hickory_resolver::proto::rr::{Name, Record, RecordType};
use hickory_resolver::{NameServerPool, PoolContext, TlsConfig};
use tokio::time::timeout;

use super::host_files::ResolvConf;
use super::resolver::{AddressSink, Family, Lookup, RESOLVE_MS_MAX, Resolver};
use super::shortcuts::{Shortcuts, read};
use super::stagger::{self, Schedule};

/// Delay before the next nameserver is queried too. The first one normally answers sooner.
const NAMESERVER_INTERVAL: Duration = Duration::from_millis(300);
/// Timeout of one query, including its repetitions over UDP. It is sent again until the deadline of the look-up.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// After an answer for one address family, how long to wait for the other. Some nameservers ignore queries for IPv6,
/// and each search domain costs this time.
const OTHER_FAMILY_TIMEOUT: Duration = Duration::from_secs(1);
/// Least time for each full name.
const NAME_TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// Looks names up with the files of this host. Changes to them take effect immediately.
#[derive(Debug, Clone)]
pub(super) struct HostLookup {
    pub(super) hosts: PathBuf,
    pub(super) resolv_conf: PathBuf,
    pub(super) port: u16,
    shortcuts: Arc<Shortcuts>,
}

impl Default for HostLookup {
    fn default() -> Self {
        Self {
            hosts: "/etc/hosts".into(),
            resolv_conf: "/etc/resolv.conf".into(),
            port: 53,
            shortcuts: Arc::default(),
        }
    }
}

impl Lookup for HostLookup {
    fn resolve(&self, name: String, found: AddressSink) -> BoxFuture<'static, Result<(), String>> {
        let host = self.clone();
        Box::pin(host.look_up(name, found))
    }
}

impl HostLookup {
    async fn look_up(self, name: String, found: AddressSink) -> Result<(), String> {
        // All files are read in one blocking task, because each such task may start another thread.
        let files = tokio::task::spawn_blocking({
            let host = self.clone();
            let name = name.clone();
            move || (host.shortcuts.listed(&host.hosts, &name), read(&host.resolv_conf))
        });
        let (listed, resolv_conf) = files.await.map_err(|why| why.to_string())?;
        if !listed.is_empty() {
            found.add(&listed);
            return Ok(());
        }
        // The host's name is not read from /proc/sys, which the router's unit hides.
        let host_name = nix::unistd::gethostname().unwrap_or_default();
        let conf = ResolvConf::parse(&resolv_conf).on_host(&host_name.to_string_lossy());
        self.ask_nameservers(&conf, &name, &found).await
    }

    /// Asks for each full name that `name` may stand for, until one has addresses.
    async fn ask_nameservers(&self, conf: &ResolvConf, name: &str, found: &AddressSink) -> Result<(), String> {
        let servers: Vec<_> = conf
            .nameservers
            .iter()
            .map(|ip| server(*ip, self.port, conf.only_tcp))
            .collect();
        let search_order = conf.absolute(name);
        let names = self.shortcuts.order(name, &search_order);
        // Why the latest failed query has failed. It stays `None` while the nameservers answer, even without addresses.
        let mut refused = None;
        // A domain without answers must leave time for the names after it.
        let share = Duration::from_millis(RESOLVE_MS_MAX / names.len() as u64).max(NAME_TIMEOUT_MIN);
        for (index, absolute) in names.iter().enumerate() {
            let within = if index + 1 == names.len() { Duration::MAX } else { share };
            match timeout(within, ask_both(&servers, absolute, found)).await {
                Ok(Ok(true)) => {
                    // After a failed query, an earlier domain may be the right one.
                    if refused.is_none() {
                        self.shortcuts.answered(name, absolute, &search_order);
                    }
                    return Ok(());
                }
                Ok(Ok(false)) => {}
                Ok(Err(why)) => refused = Some(why),
                Err(_late) => refused = Some(format!("no nameserver answered for {absolute} within {share:?}")),
            }
        }
        if refused.is_none() {
            // The nameservers have answered for each full name, and know no address.
            found.note_no_address();
        }
        Err(refused.unwrap_or_else(|| "the nameservers know no address of this name".to_owned()))
    }
}

impl Resolver {
    /// The resolver of this process, which reads the hosts file and `resolv.conf`.
    pub fn system() -> &'static Self {
        static HOST: LazyLock<Resolver> =
            LazyLock::new(|| Resolver::new(Arc::new(HostLookup::default()), Duration::from_millis(RESOLVE_MS_MAX)));
        &HOST
    }
}

fn server(ip: IpAddr, port: u16, only_tcp: bool) -> NameServerConfig {
    let mut server = if only_tcp {
        NameServerConfig::tcp(ip)
    } else {
        NameServerConfig::udp_and_tcp(ip)
    };
    server
        .connections
        .iter_mut()
        .for_each(|connection| connection.port = port);
    server
}

/// Queries IPv6 and IPv4 addresses in parallel and reports each answer as it arrives. Returns whether there are any
/// addresses.
async fn ask_both(servers: &[NameServerConfig], name: &str, found: &AddressSink) -> Result<bool, String> {
    let name = Name::from_ascii(name).map_err(|why| why.to_string())?;
    let questions = [RecordType::AAAA, RecordType::A].into_iter();
    let mut answers: FuturesUnordered<_> = questions
        .map(async |kind| (kind, ask_family(servers, &name, kind, found).await))
        .collect();
    let (kind, first) = answers.next().await.expect("two questions were asked");
    let second = match (kind, &first) {
        // That a name has no IPv6 address says nothing about IPv4.
        (RecordType::AAAA, Ok(false)) | (_, Err(_)) => answers.next().await,
        _ => timeout(OTHER_FAMILY_TIMEOUT, answers.next()).await.ok().flatten(),
    };
    let second = second.map(|(_, answer)| answer);
    let families = if kind == RecordType::A {
        [Family::Ipv4, Family::Ipv6]
    } else {
        [Family::Ipv6, Family::Ipv4]
    };
    // `note_unanswered` records a family without an answer, so that its earlier addresses can stay in use.
    if first.is_err() {
        found.note_unanswered(families[0]);
    }
    if !matches!(second, Some(Ok(_))) {
        found.note_unanswered(families[1]);
    }
    match (first, second) {
        (Ok(one), Some(Ok(other))) => Ok(one || other),
        (Ok(one), None) => Ok(one),
        (Ok(true), Some(Err(_))) | (Err(_), Some(Ok(true))) => Ok(true),
        (Err(why), _) | (_, Some(Err(why))) => Err(why),
    }
}

/// Queries the addresses of one family, and returns whether there are any.
async fn ask_family(
    servers: &[NameServerConfig],
    name: &Name,
    kind: RecordType,
    found: &AddressSink,
) -> Result<bool, String> {
    let records = ask(servers, name, kind).await?;
    let addresses: Vec<_> = records.iter().filter_map(|record| record.data.ip_addr()).collect();
    // The shortest TTL of the records counts, including those of aliases (CNAME).
    for record in &records {
        found.limit_ttl(Duration::from_secs(record.ttl.into()));
    }
    found.add(&addresses);
    Ok(!addresses.is_empty())
}

/// Queries the nameservers, staggered, and returns the first answer.
async fn ask(servers: &[NameServerConfig], name: &Name, kind: RecordType) -> Result<Vec<Record>, String> {
    let questions = servers
        .iter()
        .map(|server| ask_one(server.clone(), Query::query(name.clone(), kind)));
    let schedule = Schedule {
        interval: NAMESERVER_INTERVAL,
        concurrent_max: servers.len(),
    };
    match stagger::first(stream::iter(questions), schedule).await {
        Ok((records, _)) => Ok(records),
        Err(refusals) => Err(refusals.join("; ")),
    }
}

/// Queries one nameserver. An empty answer means that the name has no such address. While the server is silent, it
/// repeats the query after each `QUERY_TIMEOUT`, until the caller drops the future.
async fn ask_one(server: NameServerConfig, question: Query) -> Result<Vec<Record>, String> {
    let ip = server.ip;
    let failed = |why: NetError| format!("nameserver {ip}: {why}");
    let mut options = ResolverOpts::default();
    options.timeout = QUERY_TIMEOUT;
    let context = Arc::new(PoolContext::new(options, TlsConfig::new().map_err(failed)?));
    let pool = NameServerPool::from_config([server], context, TokioRuntimeProvider::new());
    loop {
        let answer = pool.lookup(question.clone(), DnsRequestOptions::default()).next().await;
        return match answer {
            Some(Ok(answer)) => Ok(answer.answers.clone()),
            Some(Err(NetError::Dns(DnsError::NoRecordsFound(_)))) => Ok(Vec::new()),
            Some(Err(NetError::Timeout)) => continue,
            Some(Err(why)) => Err(failed(why)),
            None => Err(failed(NetError::ConnectionClosed)),
        };
    }
}

#[cfg(test)]
mod tests;
