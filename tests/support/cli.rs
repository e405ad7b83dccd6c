//! Runs the built binary once, without a cluster.

use super::fleet::Answer;
use super::process::{binary, command};

/// Runs the built binary.
pub fn pilothouse(arguments: &[&str]) -> Answer {
    with_environment(arguments, &[])
}

pub fn with_environment(arguments: &[&str], environment: &[(&str, &str)]) -> Answer {
    let mut command = command(binary().as_ref());
    command
        .args(arguments)
        .envs(environment.iter().copied())
        .output()
        .unwrap()
        .into()
}

/// Expects that the checks of a host pass, except that the disk of a busy machine may really be too slow.
#[track_caller]
pub fn passes_but_for_disk_speed(answer: &Answer) {
    let failed: Vec<_> = answer.out.lines().filter(|line| line.starts_with("fail")).collect();
    assert!(failed.iter().all(|line| line.contains("disk speed")), "{answer:?}");
    assert_eq!(answer.code, i32::from(!failed.is_empty()), "{answer:?}");
}
