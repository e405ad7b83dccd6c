//! The checks of a host, which find problems of a start without starting the daemon. Each function adds its results to
//! the `Findings`. `controller check` and `router check` choose among them, and a router runs some of them at a start
//! or reload too.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::net::IpAddr;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::unistd::{AccessFlags, access};

use pilothouse_console::output::checks::grade;
use pilothouse_console::output::text::instant;
use pilothouse_controller::config::InitialMember;
use pilothouse_controller::health::findings::ELECTION_PARTS;
use pilothouse_controller::list_publisher::SESSIONS_MAX;
use pilothouse_controller::transport::listeners::backlog_shortage;
use pilothouse_domain::disk_space::lacks_inodes;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::timing::{Profile, Timing, millis};
use pilothouse_net::{Handshake, Resolver, Stage};
use pilothouse_ops::Findings;
use pilothouse_ops::events::Severity;
use pilothouse_ops::host::descriptors;
use pilothouse_storage::{FreeSpace, free_inodes};
use pilothouse_tls::files::store::unix_now;
use pilothouse_tls::{Credentials, Expiry, TlsConfig};

/// The round trip to a member is not measured if connecting takes longer.
const CONNECTS_WITHIN: Duration = Duration::from_secs(1);

/// Most syncs that are measured, and the time after which no further one begins.
const SYNCS_MAX: usize = 100;
const SYNCS_WITHIN: Duration = Duration::from_secs(1);
/// Fewest syncs, however long they take: one stall must not be the median.
const SYNCS_MIN: usize = 3;
/// The beginning of 2026, before this program existed, in seconds since 1970.
const EARLIEST_S: i64 = 1_767_225_600;
const MIB: u64 = 1024 * 1024;

/// State of a listening socket in `/proc/PID/net/tcp`.
const LISTENING: &str = "0A";

/// Checks whether a port can be bound. It may be in use by the running daemon, whose process id is `running_pid`.
pub(crate) fn port(findings: &mut Findings, what: &str, address: SocketAddr, running_pid: Option<u32>) {
    if let Some(process) = running_pid.filter(|process| listens(*process, address.port())) {
        let text = format!("{address} is in use by the running daemon (process {process})");
        findings.add(what, Ok::<_, String>(text));
        return;
    }
    let bound = TcpListener::bind(address);
    findings.add(
        what,
        bound.map(|_| format!("{address} is free")).map_err(|why| {
            let remedy = match why.kind() {
                io::ErrorKind::AddrNotAvailable => "choose an address of this host",
                _ => "stop the process that uses it, or choose another address",
            };
            format!("{address} cannot be bound ({why}): {remedy}")
        }),
    );
}

/// Checks whether the Raft timing fits the round trips to the other members. Members that do not respond are
/// skipped, because they may not run yet.
pub(crate) async fn links(findings: &mut Findings, timing: Timing, members: impl Iterator<Item = &InitialMember>) {
    let measured = members.map(async |member| Some((member.name.to_string(), round_trip_ms(&member.peer).await?)));
    let measured = futures::future::join_all(measured).await;
    if let Some(slowest) = measured
        .into_iter()
        .flatten()
        .max_by_key(|(_, round_trip_ms)| *round_trip_ms)
    {
        findings.add("links", suits(timing, &slowest.0, slowest.1));
    }
}

/// Checks whether the certificates can be read, match each other and are valid.
pub(crate) fn certificates(findings: &mut Findings, tls: &TlsConfig) {
    let security = match tls.open() {
        Ok(security) => security,
        Err(why) => {
            findings.add("certificates", Err::<String, _>(why.to_string()));
            return;
        }
    };
    let Some(credentials) = security.store().map(|store| store.current()) else {
        findings.add("certificates", Ok::<_, String>("plain text (tls.insecure)".to_owned()));
        return;
    };
    let finding = certificate(&credentials);
    let expires_soon = credentials.leaf().validity().expiry(unix_now()) != Expiry::Far;
    match finding {
        Ok(text) if expires_soon => findings.push(
            Severity::Warning,
            "certificates",
            &text,
            "renew it: `pilothouse pki renew`",
        ),
        finding => findings.add("certificates", finding),
    }
}

/// Checks whether this user can create a missing directory.
pub(crate) fn creatable(findings: &mut Findings, what: &str, directory: &Path) {
    let at = existing(directory);
    let found = access(at, AccessFlags::W_OK | AccessFlags::X_OK);
    findings.add(
        what,
        found
            .map(|()| format!("{} will be created at the first start", directory.display()))
            .map_err(|why| {
                format!(
                    "{} cannot be created ({why}): let this user write to {}",
                    directory.display(),
                    at.display()
                )
            }),
    );
}

/// Checks what both daemons need: certificates, the clock, the modes of files, and the names of controllers.
pub(crate) async fn host(findings: &mut Findings, tls: &TlsConfig, data_dir: &Path, controllers: &[&Endpoint]) {
    certificates(findings, tls);
    let grade = if unix_now() < EARLIEST_S {
        Severity::Warning
    } else {
        Severity::Info
    };
    let now = format!("it shows {}", instant(time::OffsetDateTime::now_utc()));
    findings.push(
        grade,
        "clock",
        &now,
        "set the clock, and turn on NTP: certificates and tokens depend on it",
    );
    modes(findings, tls, data_dir);
    let names: BTreeSet<_> = controllers
        .iter()
        .map(|at| at.host())
        .filter(|host| host.trim_matches(['[', ']']).parse::<IpAddr>().is_err())
        .collect();
    let resolve = async |name| {
        Resolver::system()
            .check(name)
            .await
            .err()
            .map(|why| format!("{name}: {why}"))
    };
    let unresolved = futures::future::join_all(names.into_iter().map(resolve))
        .await
        .into_iter()
        .flatten()
        .collect();
    findings.expect_none(
        "names",
        "all configured host names resolve",
        unresolved,
        Severity::Warning,
        "correct the name, or check /etc/resolv.conf",
    );
}

fn modes(findings: &mut Findings, tls: &TlsConfig, data_dir: &Path) {
    // Each file with the permission that other users must lack, and its verb.
    let mut files = vec![(data_dir, 0o002, "change")];
    if let TlsConfig::Files(tls) = tls {
        let keys = tls.router_issuer.iter().map(|(_, key)| key).chain([&tls.key]);
        files.extend(keys.map(|key| (key.as_path(), 0o004, "read")));
        files.push((&tls.ca_controllers, 0o002, "change"));
    }
    files.retain(|(path, forbidden, _)| path.metadata().is_ok_and(|file| file.mode() & forbidden != 0));
    let open = files
        .iter()
        .map(|(path, _, verb)| format!("every user may {verb} {}", path.display()))
        .collect();
    findings.expect_none(
        "file modes",
        "keys and data are protected from other users",
        open,
        Severity::Warning,
        "run `chmod o-rw` on it",
    );
}

/// Fails below `needed_bytes` of free space, and warns below `wanted_bytes`.
pub(crate) fn space(findings: &mut Findings, data_dir: &Path, needed_bytes: u64, wanted_bytes: u64) {
    let (result, finding) = match FreeSpace::of_disk().free_bytes(existing(data_dir)) {
        Ok(free) => (
            grade(free < needed_bytes, free < wanted_bytes),
            format!("{} MiB are free", free / MIB),
        ),
        Err(why) => (Severity::Warning, format!("the free space is unknown: {why}")),
    };
    findings.push(
        result,
        "disk space",
        &finding,
        &format!("keep {} MiB free for data_dir", wanted_bytes / MIB),
    );
    if let Some(free) = free_inodes(existing(data_dir)).filter(|free| lacks_inodes(false, *free)) {
        let finding = format!("only {free} inodes are free, and each new file needs one");
        findings.push(
            grade(free == 0, true),
            "disk space",
            &finding,
            "delete files on the disk of data_dir",
        );
    }
}

/// Measures syncs with a temporary file on the disk of the data directory, and compares them with what an election
/// needs. Fails if the median is too slow, and warns if the longest sync is.
pub(crate) fn syncs(findings: &mut Findings, data_dir: &Path, timing: Timing) {
    // An election takes several syncs in a row, so each may take only a part of the election timeout.
    let allowed = Duration::from_millis(timing.election_min_ms / ELECTION_PARTS);
    let (grade, finding) = match sync_times(existing(data_dir)) {
        Ok((median, longest)) => (
            grade(median > allowed, longest > allowed),
            format!("a sync takes {median:.1?}, at most {longest:.1?}; elections allow {allowed:?}"),
        ),
        Err(why) => {
            return findings.push(
                Severity::Warning,
                "disk speed",
                &format!("not measured: {why}"),
                "run this as the daemon's user",
            );
        }
    };
    findings.push(
        grade,
        "disk speed",
        &finding,
        "use a faster disk, or raft.profile = \"far\" on every controller",
    );
}

/// Checks the limits of the system that a controller with many routers reaches.
pub(crate) fn limits(findings: &mut Findings) {
    // The daemon raises its limit at the start, so this process does the same to see the result.
    let files = descriptors::raise_limit().unwrap_or_else(|_| descriptors::limit());
    let hint = format!("each of up to {SESSIONS_MAX} sessions needs one: raise LimitNOFILE or ulimit -Hn");
    findings.push(
        grade(false, files <= SESSIONS_MAX as u64),
        "limits",
        &format!("{files} files may be open"),
        &hint,
    );
    if let Some(short) = backlog_shortage() {
        findings.push(Severity::Warning, "limits", &short.to_string(), short.hint());
    }
}

/// The directory, or the nearest one above it that exists.
fn existing(directory: &Path) -> &Path {
    directory
        .ancestors()
        .find(|ancestor| ancestor.exists())
        .unwrap_or(Path::new("."))
}

/// The median and the longest time to append a page and sync it. The file has no name, so nothing is left behind.
fn sync_times(directory: &Path) -> io::Result<(Duration, Duration)> {
    let mut file = tempfile::tempfile_in(directory)?;
    let mut times = Vec::new();
    let began = Instant::now();
    while times.len() < SYNCS_MIN || (times.len() < SYNCS_MAX && began.elapsed() < SYNCS_WITHIN) {
        let began = Instant::now();
        file.write_all(&[1; 4_096]).and_then(|()| file.sync_data())?;
        times.push(began.elapsed());
    }
    times.sort();
    Ok((times[times.len() / 2], times[times.len() - 1]))
}

/// Whether a process listens on a port. Returns false if this user may not see its sockets.
fn listens(process: u32, port: u16) -> bool {
    let descriptors = fs::read_dir(format!("/proc/{process}/fd"))
        .into_iter()
        .flatten()
        .flatten();
    let sockets: BTreeSet<_> = descriptors
        .filter_map(|descriptor| fs::read_link(descriptor.path()).ok())
        .collect();
    let tables = ["tcp", "tcp6"].map(|table| fs::read_to_string(format!("/proc/{process}/net/{table}")));
    tables
        .iter()
        .flatten()
        .flat_map(|table| table.lines().skip(1))
        .any(|line| {
            let fields: Vec<_> = line.split_whitespace().collect();
            let [_, local, _, LISTENING, _, _, _, _, _, inode, ..] = fields.as_slice() else {
                return false;
            };
            let here = local
                .rsplit(':')
                .next()
                .and_then(|port| u16::from_str_radix(port, 16).ok())
                == Some(port);
            here && sockets.contains(Path::new(&format!("socket:[{inode}]")))
        })
}

/// Measures the time to connect, which is one round trip. `None` if the peer does not respond.
async fn round_trip_ms(peer: &Endpoint) -> Option<u64> {
    // The first connection finds an address that responds; the second one measures it.
    let no_handshake: Handshake<SocketAddr> =
        Arc::new(|stream| Box::pin(async move { stream.peer_addr().map_err(|why| (Stage::Connect, why.to_string())) }));
    let address = pilothouse_net::connect(Resolver::system(), peer, CONNECTS_WITHIN, no_handshake)
        .await
        .ok()?;
    let began = Instant::now();
    tokio::time::timeout(CONNECTS_WITHIN, pilothouse_net::connect_to(address))
        .await
        .ok()?
        .ok()?;
    Some(millis(began.elapsed()))
}

/// Judges whether the Raft timing allows for the round trip to `member`. Both variants are the text of a finding.
fn suits(timing: Timing, member: &str, round_trip_ms: u64) -> Result<String, String> {
    let allowed_ms = timing.round_trip_ms_max();
    let measured = format!("{member} responds in {round_trip_ms} ms; the configured times allow {allowed_ms} ms");
    if round_trip_ms <= allowed_ms {
        return Ok(measured);
    }
    Err(match Profile::for_round_trip(round_trip_ms) {
        Some(profile) => format!(
            "{measured}: set raft.profile = \"{}\" on every controller",
            profile.as_str()
        ),
        None => format!(
            "{measured}: set raft.heartbeat_ms to {} or more on every controller",
            2 * round_trip_ms
        ),
    })
}

fn certificate(credentials: &Credentials) -> Result<String, String> {
    let leaf = credentials.leaf();
    let now = unix_now();
    if now < leaf.not_before {
        return Err(format!(
            "the certificate of {} becomes valid in {} s: correct the clock of this host, or of the issuing host",
            leaf.principal,
            leaf.not_before - now
        ));
    }
    match leaf.validity().expiry(now) {
        Expiry::Expired => Err(format!(
            "the certificate of {} has expired: renew it with `pilothouse pki renew`",
            leaf.principal
        )),
        Expiry::Far => Ok(format!("the certificate of {} is valid", leaf.principal)),
        soon => Ok(format!(
            "the certificate of {} is valid, and expires {soon}",
            leaf.principal
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_whether_a_process_listens_on_a_port() {
        let own = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = own.local_addr().unwrap().port();
        assert!(listens(std::process::id(), port) && !listens(u32::MAX, port));
        drop(own);
        assert!(!listens(std::process::id(), port));
    }

    #[test]
    fn recommends_the_profile_for_the_slowest_link() {
        let judged = |round_trip_ms| suits(Profile::Local.timing(), "controller-2", round_trip_ms);
        assert!(judged(50).is_ok());
        assert!(
            judged(130)
                .unwrap_err()
                .ends_with("set raft.profile = \"far\" on every controller")
        );
        assert!(judged(400).unwrap_err().contains("raft.heartbeat_ms to 800"));
    }
}
