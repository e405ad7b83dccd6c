//! Wire and disk formats are append-only: everything that the older builds use is unchanged.
//!
//! `tests/tidy` compares the protocols with a list of their fields. These tests compare that list, and the golden
//! bytes, with their state in the older builds' commits.

use std::path::Path;
use std::process::Command;

use super::builds;

/// Append-only files and folders, compared by line.
const PROMISES: [&str; 5] = [
    "tests/data/wire.txt",
    "tests/data/protocol-1.txt",
    "tests/data/list-1.hex",
    "tests/data/list-2.hex",
    "tests/data/store/",
];

fn git(arguments: &[&str]) -> String {
    let done = Command::new("git")
        .args(arguments)
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .unwrap();
    assert!(
        done.status.success(),
        "git {arguments:?}: {}",
        String::from_utf8_lossy(&done.stderr)
    );
    String::from_utf8(done.stdout).unwrap()
}

/// Lines that no longer exist. `tests/tidy/wire.rs` checks which lines may be retired.
fn broken(then: &str, now: &str) -> Vec<String> {
    then.lines()
        .filter(|line| {
            !now.lines()
                .any(|other| other == *line || other.strip_prefix("retired ") == Some(line))
        })
        .map(str::to_owned)
        .collect()
}

#[test]
fn formats_of_older_builds_are_unchanged() {
    let mut looked_at = 0;
    for commit in builds::commits() {
        let listed = [&["ls-tree", "-r", "--name-only", commit, "--"], &PROMISES[..]].concat();
        for path in git(&listed).lines() {
            let then = git(&["show", &format!("{commit}:{path}")]);
            let now = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path));
            let now = now.unwrap_or_else(|why| panic!("{path} of {commit} cannot be read: {why}"));
            assert_eq!(
                broken(&then, &now),
                Vec::<String>::new(),
                "{path} lacks lines of {commit}"
            );
            looked_at += then.lines().count();
        }
    }
    assert!(looked_at > 300, "only {looked_at} lines were compared");
}

#[test]
fn edited_lines_are_found() {
    assert_eq!(broken("a 1\nb 2\n", "a 1\nb 3\nc 4\n"), ["b 2"]);
}
