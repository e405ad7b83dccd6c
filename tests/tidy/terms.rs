//! Checks that each term is defined once: in `concepts.md` if operators use it, and otherwise in one comment.
//!
//! A comment defines a term by putting it between asterisks. A header that uses the term names that place in a last
//! paragraph, as in "Terms: floor, seed in `guide/concepts.md`; offer in `domain/list/acceptance/mod.rs`."

use std::collections::BTreeMap;

use super::source::{self, Source, document};

/// A term without its capitals and its plural.
fn stem(term: &str) -> String {
    term.to_lowercase().trim_end_matches('s').to_owned()
}

/// The text of a file's documentation comments, in one line.
fn comments(source: &Source) -> String {
    let mut text = String::new();
    for line in source.text.lines().map(str::trim) {
        let comment = line.strip_prefix("//!").or(line.strip_prefix("///"));
        text += comment.unwrap_or("\n");
    }
    text
}

fn defined_in_comments(source: &Source) -> Vec<String> {
    let is_term =
        |text: &&str| text.trim() == *text && text.chars().all(|c| c.is_ascii_alphabetic() || " -".contains(c));
    let comments = comments(source);
    let marked = comments.split(" *").skip(1).filter_map(|rest| rest.split_once('*'));
    let terms = marked.map(|(term, _)| term).filter(|term| !term.is_empty());
    terms.filter(is_term).map(stem).collect()
}

/// The bold words of the page, and the first words of the rows of its table.
fn defined_in_page(page: &str) -> Vec<String> {
    let bold = page.split("**").skip(1).step_by(2);
    let rows = page
        .lines()
        .filter_map(|line| line.strip_prefix("| ")?.split([',', '|']).next());
    bold.chain(rows).map(|term| stem(term.trim())).collect()
}

fn faults(page: &str, sources: &[Source]) -> Vec<String> {
    let mut faults = Vec::new();
    let mut places = BTreeMap::new();
    for term in defined_in_page(page) {
        places.insert(term, "src/guide/concepts.md");
    }
    for source in sources {
        for term in defined_in_comments(source) {
            if let Some(first) = places.get(&term) {
                faults.push(format!("{}: {first} already defines \"{term}\"", source.path));
            }
            places.entry(term).or_insert(&source.path);
        }
    }
    for source in sources {
        let comments = comments(source);
        let Some((_, rest)) = comments.split_once(" Terms: ") else {
            continue;
        };
        for link in rest.split("`.").next().unwrap().split("`; ") {
            let (terms, place) = link.rsplit_once(" in `").unwrap();
            for term in terms.split(", ") {
                if places
                    .get(&stem(term))
                    .is_none_or(|path| *path != format!("src/{place}"))
                {
                    faults.push(format!("{}: {place} does not define \"{term}\"", source.path));
                }
            }
        }
    }
    faults
}

#[test]
fn each_term_is_defined_once_and_headers_name_its_place() {
    let mut sources = source::all();
    sources.retain(|source| source.path.starts_with("src/"));
    let faults = faults(&document("src/guide/concepts.md"), &sources);
    assert!(faults.is_empty(), "{faults:#?}");
}

#[test]
fn finds_second_definitions_and_wrong_places() {
    let page = "A **seed** is an address.\n| floor, as in a status | a version |\n";
    let first = Source::new("src/a.rs", "//! An *offer* is a list.\n");
    for (text, count) in [
        ("//! A *probe* is a test, and 2 * 3 * 4 is **not** a term.\n", 0),
        (
            "//! Terms: floor, seed in `guide/concepts.md`; offer in\n//! `a.rs`.\n",
            0,
        ),
        ("//! *Offers* are lists.\n", 1),
        ("/// The *floor* and the *seeds*.\n", 2),
        ("//! Terms: offer, seed in `a.rs`.\n", 1),
        ("//! Terms: probe in `a.rs`.\n", 1),
    ] {
        let found = faults(page, &[first.clone(), Source::new("src/b.rs", text)]);
        assert_eq!(found.len(), count, "{text}: {found:?}");
    }
}
