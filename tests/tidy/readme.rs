//! What the documentation claims: its promises have tests. README.md stays short.

use super::source::{self, document};

/// Most lines of README.md, so that a newcomer can read all of it. Details belong in the guide.
const README_LINES_MAX: usize = 200;

/// The sections `## P1: …` of a page, each as its number and its text.
fn promises(page: &str) -> Vec<(&str, &str)> {
    let sections = page.split("\n## ").filter_map(|section| section.strip_prefix('P'));
    sections.filter_map(|section| section.split_once(": ")).collect()
}

#[test]
fn every_promise_names_tests_that_exist() {
    let page = document("src/guide/promises.md");
    let promises = promises(&page);
    let numbers: Vec<String> = (1..=14).map(|number| number.to_string()).collect();
    assert_eq!(
        promises
            .iter()
            .map(|(number, _)| (*number).to_owned())
            .collect::<Vec<_>>(),
        numbers
    );
    let sources = source::all();
    let exists = |test: &str| {
        let (path, name) = test.split_once("::").unwrap_or(("", test));
        let mut files = sources.iter().filter(|file| file.path.contains(path));
        let declaration = format!("fn {name}(");
        files.any(|file| file.text.contains(&declaration))
    };
    for (number, text) in promises {
        let items: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("- ")).collect();
        assert!(!items.is_empty(), "P{number} names no test");
        for item in items {
            assert!(exists(item.trim_matches('`')), "P{number}: there is no test {item}");
        }
    }
}

#[test]
fn readme_stays_short() {
    let lines = document("README.md").lines().count();
    assert!(
        lines <= README_LINES_MAX,
        "README.md has {lines} lines: move details into src/guide"
    );
}
