//! What programs can rely on in the last release is still there. `tests/data/surface` has the record: each line is a
//! subject, a colon, and its words.
//!
//! At a release, `RECORD_SURFACE=1 cargo test --test slow surface` adds what is new. It never removes a word.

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

    /// Fails if a word of this record has disappeared.
    fn keeps(mut self, name: &str) {
        let path = format!("{}/tests/data/surface/{name}.txt", env!("CARGO_MANIFEST_DIR"));
        let recorded = Self::parse(&std::fs::read_to_string(&path).unwrap());
        let lost = self.lacks(&recorded).join("\n");
        assert!(lost.is_empty(), "programs may rely on these; keep an alias:\n{lost}");
        if std::env::var_os("RECORD_SURFACE").is_some() {
            recorded.0.iter().for_each(|(subject, words)| self.add(subject, words));
            let lines = self.0.into_iter().filter(|(_, words)| !words.is_empty());
            let lines = lines.map(|(subject, words)| format!("{subject}: {}\n", Vec::from_iter(words).join(" ")));
            std::fs::write(path, lines.collect::<String>()).unwrap();
        }
    }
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
