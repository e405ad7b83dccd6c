//! A process that writes a log and reports on stderr what was acknowledged: this test binary, started with a role.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use pilothouse_proto::store::Vote;
use pilothouse_storage::{Directory, DirectoryOptions, MetaKey, OnFatal};
use prost::Message as _;

pub(super) use support::storage::entry;
use support::storage::vote;

/// The role of the process.
const ROLE: &str = "STORING_ROLE";
const DIRECTORY: &str = "STORING_DIRECTORY";

/// Starts this test binary with a role, optionally under another program.
pub(super) fn command(under: &[&str], role: &str, directory: &Path) -> Command {
    let this = std::env::current_exe().unwrap();
    let mut command = match under.split_first() {
        Some((program, arguments)) => {
            let mut command = Command::new(program);
            command.args(arguments).arg(this);
            command
        }
        None => Command::new(this),
    };
    command
        .args([
            "--exact",
            "storage::writer::in_its_role",
            "--nocapture",
            "--test-threads=1",
        ])
        .env(ROLE, role)
        .env(DIRECTORY, directory)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    command
}

pub(super) fn start(role: &str, directory: &Path) -> Child {
    command(&[], role, directory).spawn().unwrap()
}

/// Without a role, it tests that this binary can be started with one.
#[test]
fn in_its_role() {
    let Ok(role) = std::env::var(ROLE) else {
        let folder = tempfile::tempdir().unwrap();
        assert!(command(&[], "a few", folder.path()).output().unwrap().status.success());
        return assert_eq!(Directory::open(folder.path()).unwrap().log().last_index(), Some(19));
    };
    let directory = PathBuf::from(std::env::var_os(DIRECTORY).expect("set together with the role"));
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    match role.as_str() {
        "for ever" => runtime.block_on(write_for_ever(&directory)),
        "a few" => runtime.block_on(write_a_few(&directory)),
        "until full" => runtime.block_on(super::full_disk::write_until_full(&directory)),
        "without snapshots" => runtime.block_on(super::full_disk::go_on_without_snapshots(&directory)),
        other => panic!("no role {other}"),
    }
}

/// The term of a saved vote.
pub(super) fn term(vote: &[u8]) -> u64 {
    Vote::decode(vote).unwrap().term
}

pub(super) fn say(line: &str) {
    // One write per line, so that a line is written completely or not at all.
    std::io::stderr().write_all(format!("{line}\n").as_bytes()).unwrap();
}

/// Appends batches of one to eight entries, votes and purges, and reports each acknowledgement, until it is killed.
async fn write_for_ever(directory: &Path) {
    let directory = Directory::open(directory).unwrap();
    let (log, flusher) = (directory.log(), directory.flusher());
    let mut next = log.last_index().map_or(0, |last| last + 1);
    for round in 0_u64.. {
        let count = 1 + (next ^ round) % 8;
        let batch: Vec<_> = (next..next + count).map(entry).collect();
        log.append(&batch).unwrap();
        next += count;
        flusher.sync().await.unwrap();
        say(&format!("ack {}", next - 1));
        if round % 3 == 0 {
            log.save(MetaKey::Vote, &vote(next)).unwrap();
            flusher.sync().await.unwrap();
            say(&format!("vote {next}"));
        }
        if round % 50 == 49 {
            let index = next.saturating_sub(100);
            log.purge_to(pilothouse_domain::state::LogPosition { term: 1, index })
                .unwrap();
        }
    }
}

/// Appends and votes a few times, each between a `begin` and an `ack` line.
async fn write_a_few(directory: &Path) {
    let directory = Directory::open(directory).unwrap();
    let (log, flusher) = (directory.log(), directory.flusher());
    for index in 0_u64..20 {
        say("begin append");
        log.append(&[entry(index)]).unwrap();
        flusher.sync().await.unwrap();
        say("ack append");
        say("begin vote");
        log.save(MetaKey::Vote, &vote(index)).unwrap();
        flusher.sync().await.unwrap();
        say("ack vote");
    }
}

/// Opens a directory without ending this process if its disk fails.
pub(super) fn open_gently(directory: &Path) -> Result<Directory, pilothouse_storage::OpenError> {
    Directory::open_with(
        directory,
        DirectoryOptions {
            on_fatal: OnFatal::call(|_| {}),
            ..DirectoryOptions::default()
        },
    )
}
