//! The rules for single source files. Each returns its findings, including those in [`super::exceptions`].

use super::log_fields::log_fields;
use super::source::Source;

/// Longest file, in lines.
pub(crate) const FILE_LINES_MAX: usize = 500;

/// A violation: the line number, and the problem with its remedy.
pub(crate) type Finding = (usize, String);

/// Checks one file. Parsing is slow without optimization, so a rule parses only files that might break it.
pub(crate) type Rule = fn(&Source) -> Vec<Finding>;

/// All rules, by name.
pub(crate) const RULES: &[(&str, Rule)] = &[
    ("opening", opening),
    ("file-length", file_length),
    ("domain-purity", domain_purity),
    ("unfinished", unfinished),
    ("timed-test", timed_test),
    ("log-fields", log_fields),
];

/// The crates that have the decisions, and are free of side effects.
const PURE_CRATES: [&str; 2] = ["src/domain/", "src/balancer/rules/"];

/// Names that must not occur in those crates.
const IMPURE: &[&str] = &[
    "async",
    "await",
    "Instant",
    "SystemTime",
    "fs",
    "File",
    "TcpListener",
    "TcpStream",
    "UdpSocket",
    "UnixStream",
    "thread",
    "process",
    "env",
];

fn opening(source: &Source) -> Vec<Finding> {
    if source.text.starts_with("//! ") {
        return Vec::new();
    }
    vec![(
        1,
        "start the file with `//!`: its purpose, and what it does not know".to_owned(),
    )]
}

fn file_length(source: &Source) -> Vec<Finding> {
    let lines = source.text.lines().count();
    if lines <= FILE_LINES_MAX {
        return Vec::new();
    }
    vec![(
        lines,
        format!("{lines} lines, the limit is {FILE_LINES_MAX}: split it by topic"),
    )]
}

fn domain_purity(source: &Source) -> Vec<Finding> {
    let is_pure = PURE_CRATES.iter().any(|folder| source.path.starts_with(folder));
    if !is_pure || !IMPURE.iter().any(|word| source.text.contains(word)) {
        return Vec::new();
    }
    let code = source.code();
    let impure = |(word, line): &&(String, usize)| IMPURE.contains(&word.as_str()) && !code.is_test(*line);
    let found = code.words.iter().filter(impure);
    found
        .map(|(word, line)| {
            (
                *line,
                format!("a decision must not use `{word}`: pass its result as an argument"),
            )
        })
        .collect()
}

fn unfinished(source: &Source) -> Vec<Finding> {
    let marks = [concat!("TO", "DO"), concat!("FIX", "ME"), concat!("XX", "X:")];
    let mut findings = Vec::new();
    // rustfmt leaves no space after the bracket.
    if source.text.contains("[ignore") {
        for line in source.code().ignored {
            findings.push((line, "run or delete this ignored test".to_owned()));
        }
    }
    for mark in marks {
        for (at, _) in source.text.match_indices(mark) {
            let number = source.text[..=at].lines().count();
            findings.push((number, format!("{mark}: finish it, or explain why not")));
        }
    }
    findings
}

/// Tests outside of `cargo test` may measure. `SOON` is the deadline of a wait, and a `while` only lets time pass.
fn timed_test(source: &Source) -> Vec<Finding> {
    let measuring = ["bench", "chaos", "compat", "sim", "timing"];
    if measuring
        .iter()
        .any(|folder| source.path.starts_with(&format!("tests/{folder}/")))
    {
        return Vec::new();
    }
    let limits = |line: &str| {
        let compared = line
            .split_once(concat!(".elapsed", "()"))
            .is_some_and(|(_, rest)| rest.contains(" < "));
        compared && !line.contains("SOON") && !line.trim_start().starts_with("while ")
    };
    let message = "a busy machine breaks this limit: assert the order, pause the clock, or measure in tests/timing";
    let found = (1..)
        .zip(source.text.lines())
        .filter(|(number, line)| limits(line) && source.code().is_test(*number));
    found.map(|(number, _)| (number, message.to_owned())).collect()
}
