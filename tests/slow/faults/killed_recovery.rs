//! Interrupted recoveries: the process is killed at one system call after another. Afterwards the directory is either
//! the complete old one or the complete new one, and the old data is never lost.

use std::path::{Path, PathBuf};
use std::process::Command;

use pilothouse_controller::lifecycle::recovering::survey;

use support::fleet::Fleet;
use support::process::binary;

/// System calls that change the disk or make changes durable.
const CALLS: &str =
    "?mkdir,?mkdirat,?rename,?renameat,?renameat2,?unlink,?unlinkat,?rmdir,fsync,fdatasync,syncfs,ftruncate";
/// How many moments are tried before the renames that exchange the data, of which each is tried.
const TRIED: usize = 8;

/// A stopped controller of three, and its recovery on copies of its data.
struct Stopped {
    config: PathBuf,
    data: PathBuf,
    folder: tempfile::TempDir,
}

impl Stopped {
    /// Runs a recovery of this directory, under strace if there are options for it. Returns whether it succeeded.
    fn recover(&self, data: &Path, options: &[&str]) -> bool {
        let mut command = Command::new(binary());
        if !options.is_empty() {
            command = Command::new("strace");
            command
                .args(["-f", "-qq", "-e", &format!("trace={CALLS}")])
                .args(options)
                .arg(binary());
        }
        command
            .args(["controller", "recover", "--yes", "--config"])
            .arg(&self.config)
            .arg("--data-dir")
            .arg(data);
        let ended = command.output().expect("strace is installed, as CI requires it");
        let log = String::from_utf8_lossy(&ended.stderr).into_owned();
        assert!(
            ended.status.success() || options.iter().any(|option| option.contains("signal=KILL")),
            "{log}"
        );
        ended.status.success()
    }

    fn copy(&self, name: &str) -> PathBuf {
        let host = self.folder.path().join(name);
        std::fs::create_dir(&host).unwrap();
        let copied = Command::new("cp")
            .arg("-a")
            .arg(&self.data)
            .arg(host.join("data"))
            .status()
            .unwrap();
        assert!(copied.success());
        host.join("data")
    }
}

/// The complete data directories on a host, by name, each with its number of members.
fn members_in(host: &Path) -> Vec<(String, usize)> {
    let inside = |folder: PathBuf| std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let directories = inside(host.to_owned()).chain(inside(host.join("data")).filter(|path| path.is_dir()));
    let whole = directories.filter_map(|path| {
        let state = survey(&path, None, Default::default()).ok()?.state;
        let name = path.file_name().unwrap().to_str().unwrap().to_owned();
        Some((name, state.membership?.membership.members().count()))
    });
    whole.collect()
}

/// The strace option that kills the process at one call of a trace. strace counts calls by name and thread.
fn killing(calls: &[&str], at: usize) -> String {
    let of = |line: &&str| line.split('(').next().unwrap_or_default().to_owned();
    let this = of(&calls[at]);
    let number = calls[..=at].iter().filter(|line| of(line) == this).count();
    format!(
        "inject={}:signal=KILL:when={number}",
        this.split_whitespace().last().unwrap()
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_recovery_leaves_either_the_old_or_the_new_data() {
    let mut fleet = Fleet::found(3).await;
    for (_, unit) in &mut fleet.controllers {
        unit.kill().await;
    }
    let (config, data) = (fleet.controllers[0].1.config.clone(), fleet.data("controller-1"));
    let stopped = Stopped {
        config,
        data,
        folder: tempfile::tempdir().unwrap(),
    };

    let trace = stopped.folder.path().join("trace");
    assert!(stopped.recover(&stopped.copy("whole"), &["-o", trace.to_str().unwrap()]));
    let trace = std::fs::read_to_string(trace).unwrap();
    // strace splits a call that another thread interrupts into two lines.
    let begins_a_call = |line: &&str| line.contains('(') && !line.contains("resumed>");
    let calls: Vec<_> = trace.lines().filter(begins_a_call).collect();
    let exchange = calls
        .iter()
        .position(|line| line.contains(".pilothouse-recovered"))
        .unwrap();
    let synced = calls[..exchange]
        .iter()
        .rposition(|line| line.contains("syncfs"))
        .unwrap();
    let between = &calls[synced + 1..exchange];
    // A store that was dropped may still sync in the background.
    let harmless = |line: &&str| line.contains("fsync(");
    assert!(
        between.iter().all(harmless),
        "written after the last sync: {between:#?}"
    );

    let last = (exchange..calls.len()).filter(|at| calls[*at].contains("rename"));
    let others = (0..exchange).step_by((exchange / TRIED).max(1));
    let (mut old, mut new) = (0, 0);
    for at in others.chain(last) {
        let name = format!("at-{at}");
        let data = stopped.copy(&name);
        let kill = killing(&calls, at);
        stopped.recover(&data, &["-o", "/dev/null", "-e", &kill]);
        let host = data.parent().unwrap();
        let found = members_in(host);
        let in_place = found
            .iter()
            .find(|(name, _)| name == "data")
            .map(|(_, members)| *members);
        match in_place {
            Some(3) => old += 1,
            Some(1) => new += 1,
            other => panic!("killed at {}: {other:?} in {found:?}", calls[at]),
        }
        // Another attempt succeeds, and the controller's old data is still there.
        assert!(stopped.recover(&data, &[]));
        let found = members_in(host);
        assert!(
            found.iter().any(|(_, members)| *members == 3),
            "killed at {}: {found:?}",
            calls[at]
        );
        std::fs::remove_dir_all(host).unwrap();
    }
    println!("{} steps: the old data {old} times, the new {new} times", calls.len());
    assert!(old > 0 && new > 0);
}
