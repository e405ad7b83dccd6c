//! Checks that each promise has a patch in `tests/guards`, and each patch a promise. `.ci/guards.sh` applies them.

use std::collections::BTreeSet;

use super::source::{document, texts};

#[test]
fn promises_and_guards_name_each_other() {
    let page = document("src/guide/promises.md");
    let headings = page
        .lines()
        .filter_map(|line| line.strip_prefix("## ")?.split_once(": "));
    let promises: BTreeSet<_> = headings.map(|(number, _)| format!("promise: {number}")).collect();
    let patches = texts(&["tests/guards"], |text| text.contains("\n+++ "));
    let mut guarded = BTreeSet::new();
    for patch in patches {
        let mut lines = patch.text.lines();
        let (test, promise) = (lines.next().unwrap(), lines.next().unwrap());
        assert!(
            test.starts_with("test: ") && promises.contains(promise),
            "{}: see tests/guards/README.md",
            patch.path
        );
        guarded.insert(promise.to_owned());
    }
    assert!(!promises.is_empty());
    assert_eq!(guarded, promises);
}
