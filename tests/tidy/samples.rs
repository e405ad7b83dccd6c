//! Tests every rule with good and bad samples.

use super::rules::{FILE_LINES_MAX, RULES};
use super::source::Source;

/// Rule, path, text, and the lines with findings.
type Sample<'a> = (&'a str, &'a str, &'a str, &'a [usize]);

const DOMAIN: &str = "src/domain/identity/ids.rs";

const LITERAL_SAMPLES: &[Sample<'_>] = &[
    ("opening", "src/a.rs", "use std::fmt;\n", &[1]),
    ("opening", "src/a.rs", "//! What it is.\n", &[]),
    ("domain-purity", DOMAIN, "pub async fn f() {}\n", &[1]),
    ("domain-purity", DOMAIN, "fn f() { std::fs::read(p) }\n", &[1]),
    ("domain-purity", DOMAIN, "use std::net::TcpListener;\n", &[1]),
    (
        "domain-purity",
        DOMAIN,
        "fn f() { a.parse::<std::net::Ipv6Addr>() }\n",
        &[],
    ),
    ("domain-purity", DOMAIN, "use serde::Serialize;\nuse super::ids;\n", &[]),
    (
        "domain-purity",
        DOMAIN,
        "#[cfg(test)]\nmod tests { use proptest::prelude::*; }\n",
        &[],
    ),
    (
        "domain-purity",
        "src/balancer/rules/a.rs",
        "use std::time::Instant;\n",
        &[1],
    ),
    (
        "domain-purity",
        "src/balancer/checks/a.rs",
        "use std::time::Instant;\n",
        &[],
    ),
    ("domain-purity", "src/router/a.rs", "use std::time::Instant;\n", &[]),
    ("log-fields", "src/a.rs", "tracing::info!(%id, %level, \"a\");", &[1]),
    (
        "log-fields",
        "src/a.rs",
        "select! { a => tracing::warn!(message = b, \"c\") }",
        &[1],
    ),
    ("log-fields", "src/a.rs", "tracing::debug!(id = 1, ?id, \"a\");", &[1]),
    ("log-fields", "src/a.rs", "tracing::debug_span!(\"a\", %name);", &[1]),
    ("log-fields", "src/a.rs", "tracing::debug_span!(\"a\", a, level);", &[]),
    (
        "log-fields",
        "src/a.rs",
        "tracing::info!(target: T, a = level, \"{}\", level);",
        &[],
    ),
    ("unfinished", "tests/it/a.rs", "\n#[ignore]\nfn f() {}\n", &[2]),
    ("unfinished", "tests/it/a.rs", "#[ignore = \"slow\"]\nfn f() {}\n", &[1]),
    (
        "timed-test",
        "tests/it/a.rs",
        concat!("fn f() { assert!(a.elapsed", "() < B) }\n"),
        &[1],
    ),
    (
        "timed-test",
        "tests/it/a.rs",
        "fn f() { assert!(a.elapsed() >= B) }\n",
        &[],
    ),
    (
        "timed-test",
        "tests/timing/a.rs",
        concat!("fn f() { assert!(a.elapsed", "() < B) }\n"),
        &[],
    ),
];

fn found(rule: &str, path: &str, text: &str) -> Vec<usize> {
    let (_, rule) = RULES.iter().find(|(name, _)| *name == rule).unwrap();
    let source = Source::new(path, text);
    rule(&source).into_iter().map(|(line, _)| line).collect()
}

#[test]
fn every_rule_finds_bad_samples_and_accepts_good_ones() {
    let long_file = format!("//! x\n{}", "\n".repeat(FILE_LINES_MAX));
    let full_file = format!("//! x\n{}", "\n".repeat(FILE_LINES_MAX - 1));
    let todo = format!("// {}: later\n", concat!("TO", "DO"));
    let generated: &[Sample<'_>] = &[
        ("file-length", "src/a.rs", &long_file, &[FILE_LINES_MAX + 1]),
        ("file-length", "src/a.rs", &full_file, &[]),
        ("unfinished", "src/a.rs", &todo, &[1]),
    ];
    let table = [LITERAL_SAMPLES, generated].concat();
    for (rule, path, text, wrong) in &table {
        assert_eq!(&found(rule, path, text), wrong, "{rule} on {path}:\n{text}");
    }
    for (name, _) in RULES {
        assert!(
            table
                .iter()
                .any(|(rule, _, _, wrong)| rule == name && !wrong.is_empty()),
            "no bad sample for {name}"
        );
    }
}

#[test]
fn comments_and_literals_are_not_code() {
    let text = "fn a() { /* File */ b(\"thread\") } // env\n";
    assert_eq!(found("domain-purity", "src/domain/a.rs", text), Vec::<usize>::new());
}
