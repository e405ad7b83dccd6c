//! Checks that sentences use the nouns and verbs of the field instead of words that leave readers guessing.

use super::source::{Source, document, texts};

/// Vague phrases, with what to write instead.
const VAGUE: &[(&[&str], &str)] = &[
    (
        &["whoever", "somebody", "anybody", "everybody", "nobody"],
        "name the caller, peer, router or operator",
    ),
    (&["so many", "what is meant"], "name the number or the thing"),
    (&["is told", "are told"], "is notified, receives"),
    (&["believe", "believes", "believed"], "trust, accept"),
    (&["that is none", "which is none"], "malformed, unknown"),
    (&["in the way"], "blocks"),
    (&["has not what"], "lacks"),
    (&["for the case that"], "in case"),
    (&["exists already"], "already exists"),
    (&["anew"], "again"),
];

/// A case of the conformance tool. Reports and scripts of users have its name.
const CASE_NAME: &str = "removes-everybody";

/// Whether the line contains the phrase outside of longer words.
fn contains(line: &str, phrase: &str) -> bool {
    line.match_indices(phrase).any(|(at, _)| {
        !line[..at].ends_with(char::is_alphanumeric) && !line[at + phrase.len()..].starts_with(char::is_alphanumeric)
    })
}

/// The vague phrases of a file, each with its line and the advice.
fn vague(source: &Source) -> Vec<String> {
    let (text, mut found) = (
        source
            .text
            .to_lowercase()
            .replace(CASE_NAME, "")
            .replace(['_', '-'], " "),
        Vec::new(),
    );
    for (phrases, advice) in VAGUE {
        for phrase in phrases.iter().filter(|phrase| text.contains(**phrase)) {
            let lines = (1..).zip(text.lines()).filter(|(_, line)| contains(line, phrase));
            found.extend(lines.map(|(number, _)| format!("{}:{number}: {phrase} -> {advice}", source.path)));
        }
    }
    found
}

#[test]
fn sentences_use_the_words_of_the_field() {
    let mut sources = texts(&["src", "proto", "tests", "docker", ".ci", ".cargo"], |_| true);
    assert!(sources.len() > 500, "only {} files were found", sources.len());
    sources.retain(|source| source.path != file!() && !source.path.starts_with("docker/packages/licences/"));
    sources.extend(["README.md", "Cargo.toml", ".clippy.toml"].map(|path| Source::new(path, &document(path))));
    let found: Vec<String> = sources.iter().flat_map(vague).collect();
    assert!(found.is_empty(), "reword these:\n{}", found.join("\n"));
}

#[test]
fn only_whole_words_are_vague_also_in_names() {
    assert_eq!(
        vague(&Source::new("a", "x\nIn_the-way.")),
        ["a:2: in the way -> blocks"]
    );
    assert_eq!(vague(&Source::new("a", "removes-everybody, also many")), [""; 0]);
}
