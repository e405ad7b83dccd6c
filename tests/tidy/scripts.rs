//! Checks that no command in a shell pipe exits before it has read all of its input.
//!
//! `docker logs x | grep -q y` sometimes fails under `pipefail`: grep exits at its first match, and then SIGPIPE kills
//! docker if it still has output. This is a race, which tests rarely find.

use super::source::{Source, texts};

/// Whether a command may exit before the end of its input.
fn exits_early(reader: &str) -> bool {
    let mut words = reader.split_whitespace();
    match (words.next(), words.next()) {
        (Some("head"), _) => true,
        (Some("grep"), Some(flags)) => flags.starts_with('-') && flags.contains(['q', 'm', 'l']),
        _ => false,
    }
}

/// Lines with a pipe into such a command, as `path:line: text`.
fn early_exits(script: &Source) -> Vec<String> {
    let leaves = |line: &str| line.replace("||", ";").split('|').skip(1).any(exits_early);
    let lines = (1..).zip(script.text.lines()).filter(|(_, line)| leaves(line));
    lines
        .map(|(number, line)| format!("{}:{number}: {}", script.path, line.trim()))
        .collect()
}

#[test]
fn commands_in_pipes_read_all_of_their_input() {
    let scripts = texts(&[".ci", "docker"], |text| {
        text.lines().take(2).any(|line| line.contains("bash"))
    });
    assert!(scripts.len() > 15, "only {} scripts were found", scripts.len());
    let found: Vec<String> = scripts.iter().flat_map(early_exits).collect();
    assert!(
        found.is_empty(),
        "use commands that read all of their input (`grep x >/dev/null`, `sed -n 1p`):\n{}",
        found.join("\n")
    );
}

#[test]
fn only_commands_that_exit_early_are_found() {
    let bad = [
        "docker logs x | grep -q y",
        "a | b | head -n 1",
        "a |\thead",
        "a | grep -xq y",
        "a | grep -m1 y",
    ];
    let good = [
        "grep -q y <<<\"$told\"",
        "a | grep y >/dev/null",
        "a || head x",
        "head -n 1 file",
        "a | sed -n 1p",
    ];
    for (lines, count) in [(bad, 5), (good, 0)] {
        let script = Source::new("x.sh", &lines.join("\n"));
        assert_eq!(early_exits(&script).len(), count, "{lines:?}");
    }
}
