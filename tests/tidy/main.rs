//! Checks the rules for this repository, so that reviewers do not have to.
//!
//! Each rule for Rust files is a function in [`rules`], with samples in [`samples`]. Exceptions are listed in
//! [`exceptions`].
#![allow(clippy::unwrap_used, reason = "a test that cannot go on must stop")]

mod api;
mod circles;
mod exceptions;
mod guards;
mod limits;
mod log_fields;
mod manifests;
mod pages;
mod rules;
mod samples;
mod source;
mod terms;
mod wire;

use exceptions::EXCEPTIONS;
use rules::RULES;

#[test]
fn all_files_follow_the_rules_and_every_exception_is_needed() {
    let (mut broken, mut needed) = (Vec::new(), Vec::new());
    for source in source::all() {
        for (name, rule) in RULES {
            let found = rule(&source);
            let excuse = EXCEPTIONS
                .iter()
                .find(|(rule, path, _)| rule == name && source.path == *path);
            match excuse {
                Some(exception) if !found.is_empty() => needed.push(exception),
                _ => broken.extend(
                    found
                        .iter()
                        .map(|(line, why)| format!("{}:{line}: [{name}] {why}", source.path)),
                ),
            }
        }
    }
    assert!(
        broken.is_empty(),
        "{} rules are violated:\n{}",
        broken.len(),
        broken.join("\n")
    );
    let idle: Vec<_> = EXCEPTIONS
        .iter()
        .filter(|exception| !needed.contains(exception))
        .collect();
    assert!(
        idle.is_empty(),
        "delete these exceptions, which are no longer needed: {idle:?}"
    );
}
