//! What programs can rely on in the last release is still there. `tests/data/surface` has the record: each line is a
//! subject, a colon, and its words.
//!
//! A word may disappear if a row in the changelog's newest table of breaks names it as gone. At a release,
//! `RECORD_SURFACE=1 cargo test --test slow surface` adds what is new, and drops those words.

mod declared;
mod reference;
mod running;
mod rust;
mod services;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

/// Words by their subject.
#[derive(Debug, Default)]
struct Surface(BTreeMap<String, BTreeSet<String>>);

impl Surface {
    fn add(&mut self, subject: &str, words: impl IntoIterator<Item = impl ToString>) {
        let words = words.into_iter().map(|word| word.to_string());
        self.0.entry(subject.to_owned()).or_default().extend(words);
    }

    fn parse(text: &str) -> Self {
        let mut surface = Self::default();
        for (subject, words) in text.lines().map(|line| line.split_once(": ").unwrap()) {
            surface.add(subject, words.split(' '));
        }
        surface
    }

    /// The recorded words that this surface lacks.
    fn lacks(&self, recorded: &Self) -> Vec<String> {
        let is_kept = |subject, word: &String| {
            let mut words = self.0.get(subject).into_iter().flatten();
            words.any(|own| own == word || may_hold(own, word))
        };
        let all = recorded
            .0
            .iter()
            .flat_map(|(subject, words)| words.iter().map(move |word| (subject, word)));
        let lost = all.filter(|(subject, word)| !is_kept(*subject, word));
        lost.map(|(subject, word)| format!("{subject}: {word}")).collect()
    }

    /// Drops the words that are among the names in `gone`, such as `routers forget --ban` or `raft.profile`.
    fn drop_named(&mut self, gone: &[&str], now: &Self) {
        for (subject, words) in &mut self.0 {
            let command = subject.strip_prefix("pilothouse").map(str::trim_start);
            if !now.0.contains_key(subject) && gone.contains(&command.unwrap_or(subject)) {
                words.clear();
            }
            words.retain(|word| {
                let name = word.trim_matches(['[', ']']).split('=').next().unwrap();
                let whole = format!("{} {name}", command.unwrap_or_default());
                !gone.contains(&whole.trim_start())
            });
        }
    }

    /// Fails if a word of this record has disappeared, and the changelog does not name it.
    fn keeps(mut self, name: &str) {
        let path = format!("{}/tests/data/surface/{name}.txt", env!("CARGO_MANIFEST_DIR"));
        let mut recorded = Self::parse(&std::fs::read_to_string(&path).unwrap());
        recorded.drop_named(&named_as_gone(include_str!("../../../src/guide/changelog.md")), &self);
        let lost = self.lacks(&recorded).join("\n");
        assert!(
            lost.is_empty(),
            "programs may rely on these; keep them, or name them as gone in the changelog:\n{lost}"
        );
        if std::env::var_os("RECORD_SURFACE").is_some() {
            recorded.0.iter().for_each(|(subject, words)| self.add(subject, words));
            let lines = self.0.into_iter().filter(|(_, words)| !words.is_empty());
            let lines = lines.map(|(subject, words)| format!("{subject}: {}\n", Vec::from_iter(words).join(" ")));
            std::fs::write(path, lines.collect::<String>()).unwrap();
        }
    }
}

/// The quoted names in those rows of the newest release whose first cell says that something is gone.
fn named_as_gone(changelog: &str) -> Vec<&str> {
    let newest = changelog.split("\n## ").nth(1).unwrap();
    let changes = newest.lines().filter_map(|row| row.split('|').nth(1));
    let removals = changes.filter(|change| change.contains(" gone"));
    removals
        .flat_map(|change| change.split('`').skip(1).step_by(2))
        .collect()
}

/// Whether two words of [`shape`] agree because one of them is a null or an empty list, which depends on the moment.
fn may_hold(own: &str, recorded: &str) -> bool {
    let covers = |open: &str, other: &str| {
        let rest = open.strip_suffix('?').and_then(|path| other.strip_prefix(path));
        rest.is_some_and(|rest| rest.starts_with(['=', '.', '[']))
    };
    covers(own, recorded) || covers(recorded, own)
}

/// The path and type of each value, as in `.members[].id=number`. A null and an empty list end with `?`.
fn shape(path: &str, value: &Value) -> Vec<String> {
    // The keys of these objects are data.
    let is_map = [".facts", ".labels", ".refused", ".failures", ".value"]
        .iter()
        .any(|name| path.ends_with(name));
    match value {
        Value::Object(_) if is_map => vec![format!("{path}=object")],
        Value::Object(fields) => fields
            .iter()
            .flat_map(|(key, value)| shape(&format!("{path}.{key}"), value))
            .collect(),
        Value::Array(list) if list.is_empty() => vec![format!("{path}[]?")],
        Value::Array(list) => list
            .iter()
            .flat_map(|value| shape(&format!("{path}[]"), value))
            .collect(),
        Value::Null => vec![format!("{path}?")],
        Value::Bool(_) => vec![format!("{path}=bool")],
        Value::Number(_) => vec![format!("{path}=number")],
        Value::String(_) => vec![format!("{path}=string")],
    }
}

#[test]
fn finds_lost_words_keys_and_types_but_not_additions() {
    let of = |value: Value| {
        let mut surface = Surface::parse("flags: --old --new");
        surface.add("json", shape("", &value));
        surface
    };
    assert_eq!(
        of(Value::Null).lacks(&Surface::parse("flags: --old --gone")),
        ["flags: --gone"]
    );
    let recorded = of(serde_json::json!({ "id": 1, "ids": [{ "n": 1 }], "lag": null, "name": "a", "zone": null }));
    let now = of(serde_json::json!({ "id": "1", "ids": [], "lag": 2, "names": null, "new": true }));
    assert_eq!(
        now.lacks(&recorded),
        ["json: .id=number", "json: .name=string", "json: .zone?"]
    );
}

#[test]
fn accepts_only_the_removals_that_the_newest_release_names() {
    let changelog = "# Changelog\n## 2\n| `a --old`, `b` and `key` are gone. | Use `other`. |\n\
                     | `a --changed` differs. | |\n## 1\n| `earlier` is gone. | |";
    let mut recorded = Surface::parse(
        "pilothouse: a b\npilothouse a: --changed --old= [--old]\npilothouse b: --old\npilothouse c: --old\n\
         keys: earlier key other",
    );
    let now = Surface::parse("pilothouse: a");
    recorded.drop_named(&named_as_gone(changelog), &now);
    let lost = [
        "keys: earlier",
        "keys: other",
        "pilothouse a: --changed",
        "pilothouse c: --old",
    ];
    assert_eq!(now.lacks(&recorded), lost);
}
