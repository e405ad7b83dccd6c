//! Starts that must be refused: each exits with 1, names the reason and a remedy, and changes nothing.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use tempfile::TempDir;

use support::fleet::{Fleet, Unit, cli};
use support::process::{binary, write_script};

/// Every file in a directory, with its bytes.
fn content(directory: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(content(&path));
        } else {
            files.insert(path.display().to_string(), fs::read(&path).unwrap());
        }
    }
    files
}

/// Waits for the refusal, and checks that the log contains these words.
async fn refused(mut unit: Unit, words: &[&str]) {
    let status = unit.ended().await;
    let log = unit.log();
    assert_eq!(status.code(), Some(1), "{log}");
    for word in words {
        assert!(log.contains(word), "{word:?} is not in: {log}");
    }
}

/// Every file in a directory, and the directory itself, that other users may open.
fn open_to_others(path: &Path) -> Vec<String> {
    let metadata = fs::symlink_metadata(path).unwrap();
    let mode = metadata.permissions().mode() & 0o777;
    let private = if metadata.is_dir() { 0o700 } else { 0o600 };
    let mut found = if mode == private {
        Vec::new()
    } else {
        vec![format!("{}: {mode:o}", path.display())]
    };
    if metadata.is_dir() {
        found.extend(
            fs::read_dir(path)
                .unwrap()
                .flat_map(|entry| open_to_others(&entry.unwrap().path())),
        );
    }
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_is_private_to_its_owner_for_every_umask() {
    let folder = TempDir::new().unwrap();
    let careless = folder.path().join("pilothouse");
    write_script(&careless, &format!("umask 000\nexec {} \"$@\"", binary()));
    let mut fleet = Fleet::found_by(&careless, "", 1).await;
    fleet.router("edge-1");
    fleet.routers_are_current().await;
    // A running daemon renames files while they are listed.
    fleet.controllers[0].1.kill().await;
    fleet.routers[0].1.kill().await;
    for name in ["controller-1", "edge-1"] {
        assert_eq!(open_to_others(&fleet.data(name)), Vec::<String>::new());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_recognizes_ports_and_data_of_its_running_controller() {
    let fleet = Fleet::found(1).await;
    let config = fleet.controllers[0].1.config.display().to_string();
    let answer = cli(&["controller", "check", "--config", &config], "").await;
    support::cli::passes_but_for_disk_speed(&answer);
    assert_eq!(answer.out.matches("in use by the running").count(), 5, "{}", answer.out);
}

fn without(config: &str, key: &str) -> String {
    config
        .lines()
        .filter(|line| !line.starts_with(key))
        .fold(String::new(), |text, line| text + line + "\n")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn contradictory_configuration_is_refused_with_a_remedy() {
    let mut fleet = Fleet::found(1).await;
    fleet.controllers[0].1.kill().await;
    let data = fleet.data("controller-1");
    let before = content(&data);
    let both = fleet.stray(0, "both", |config| format!("join = true\n{config}"));
    refused(both, &["initial_members", "join", "every later one"]).await;
    let absent = fleet.stray(0, "absent", |config| config.replace("\nid = 1\n", "\nid = 7\n"));
    refused(absent, &["does not contain this controller (id = 7)", "this one too"]).await;
    let neither = fleet.stray(0, "neither", |config| {
        without(&without(&config, "initial_members"), "id =")
    });
    refused(neither, &["initial_members", "join = true"]).await;
    assert!(content(&data) == before, "a refused start changed the data directory");
    // With its original configuration it starts again.
    fleet.controllers[0].1.run();
    fleet.settled(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn port_in_use_and_locked_directory_are_refused_with_a_remedy() {
    let mut fleet = Fleet::found(1).await;
    let peer = fleet.controllers[0].0.peer;
    // The same configuration a second time: the ports are checked first.
    refused(
        fleet.stray(0, "again", |config| config),
        &["listen.peer", &peer.to_string()],
    )
    .await;
    // Other ports, but the same directory.
    let locked = fleet.stray(0, "locked", |config| {
        let (head, _) = config.split_once("[listen]").unwrap();
        let any = "\"127.0.0.1:0\"";
        format!("{head}[listen]\npeer = {any}\nrouter = {any}\nadmin = {any}\nhttp = {any}\n[tls]\ninsecure = true\n")
    });
    refused(locked, &["is in use by another process", "directory of its own"]).await;
    fleet.settled(1).await;

    fleet.controllers[0].1.kill().await;
    let before = content(&fleet.data("controller-1"));
    let taken = TcpListener::bind(("127.0.0.1", fleet.controllers[0].0.admin)).unwrap();
    refused(
        fleet.stray(0, "taken", |config| config),
        &["listen.admin", "another port"],
    )
    .await;
    drop(taken);
    assert!(
        content(&fleet.data("controller-1")) == before,
        "a refused start changed the data directory"
    );
    fleet.controllers[0].1.run();
    fleet.settled(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directory_of_another_controller_is_refused_and_unchanged() {
    let mut fleet = Fleet::found(2).await;
    for (_, unit) in &mut fleet.controllers {
        unit.kill().await;
    }
    let theirs = fleet.data("controller-2");
    let before = content(&theirs);
    let own = fleet.data("controller-1");
    let swapped = fleet.stray(0, "swapped", |config| {
        config.replace(own.to_str().unwrap(), theirs.to_str().unwrap())
    });
    refused(swapped, &["data directory", "controller 2"]).await;
    assert!(content(&theirs) == before, "a refused start changed the data directory");
    for (_, unit) in &mut fleet.controllers {
        unit.run();
    }
    fleet.settled(2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_only_directory_is_refused_with_a_remedy() {
    let mut fleet = Fleet::found(1).await;
    fleet.controllers[0].1.kill().await;
    // Not even root can write there.
    let own = fleet.data("controller-1");
    let readonly = fleet.stray(0, "readonly", |config| {
        config.replace(own.to_str().unwrap(), "/proc/self/fdinfo")
    });
    refused(readonly, &["/proc/self/fdinfo", "permission"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_router_cannot_use_the_directory_of_the_first() {
    let mut fleet = Fleet::found(1).await;
    fleet.router("edge-1");
    fleet.routers_are_current().await;
    let data = fleet.data("edge-1");
    refused(
        fleet.stray_router(0, "again", |config| config),
        &[data.to_str().unwrap(), "in use by another process"],
    )
    .await;
    fleet.routers_are_current().await;
}
