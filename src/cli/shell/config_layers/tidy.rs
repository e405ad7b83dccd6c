//! Gives paths and URLs the meaning that their author intended.

use std::path::Path;

use serde_json::Value;

/// The keys of files and directories that may exist before a start, besides those in `[tls]`.
const PATHS: [&str; 5] = [
    "/data_dir",
    "/backup/dir",
    "/alerts/ca",
    "/alerts/authorization_file",
    "/traces/ca",
];

/// Turns the line `http` that `router enroll` writes into a comment. Scripts for 0.5, which wrote none, add their own.
pub(crate) fn without_enrolled_http(text: &str) -> String {
    let is_enrolled = |line: &str| line.starts_with("http = \"unix:") && line.trim_end().ends_with("/http.sock\"");
    let mark = |line| if is_enrolled(line) { "#" } else { "" };
    text.split_inclusive('\n').flat_map(|line| [mark(line), line]).collect()
}

/// A relative path follows the working directory, unless it exists only beside the configuration file.
pub(super) fn paths(values: &mut Value, file: &Path) {
    let find = |value: &mut Value| {
        let missing = value
            .as_str()
            .map(Path::new)
            .filter(|path| !path.as_os_str().is_empty() && !path.exists());
        let beside = missing
            .map(|path| file.with_file_name(path))
            .filter(|path| path.exists());
        if let Some(beside) = beside.as_deref().and_then(Path::to_str) {
            *value = beside.into();
        }
    };
    for key in PATHS {
        values.pointer_mut(key).map(find);
    }
    let tls = values
        .get_mut("tls")
        .and_then(Value::as_object_mut)
        .into_iter()
        .flatten();
    tls.filter(|(key, _)| *key != "trust_domain")
        .for_each(|(_, value)| find(value));
    let checks = values
        .get_mut("checks")
        .and_then(Value::as_object_mut)
        .into_iter()
        .flatten();
    let keys = checks.filter_map(|(_, check)| check.as_object_mut()).flatten();
    keys.filter(|(key, _)| ["ca", "cert", "key"].contains(&key.as_str()))
        .for_each(|(_, value)| find(value));
    let templates = values
        .pointer_mut("/output/template")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten();
    templates.filter_map(|one| one.get_mut("source")).for_each(find);
}

pub(super) fn urls(value: &mut Value) {
    match value {
        Value::String(text) => *text = crate::shell::input::url(text).unwrap_or_else(|| std::mem::take(text)),
        Value::Array(all) => all.iter_mut().for_each(urls),
        Value::Object(all) => all
            .iter_mut()
            .filter(|(key, _)| *key != "labels")
            .for_each(|(_, one)| urls(one)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn finds_beside_the_file_only_what_the_working_directory_lacks() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name| folder.path().join(name);
        ["data", "keys", "lib.rs"]
            .map(at)
            .iter()
            .for_each(|dir| std::fs::create_dir(dir).unwrap());
        let written = |data, keys| json!({ "data_dir": data, "tls": { "dir": keys, "key": "lib.rs", "ca": "none" } });
        let mut values = written("data".into(), "keys".into());
        paths(&mut values, &at("c.toml"));
        assert_eq!(values, written(at("data"), at("keys")));
    }

    #[test]
    fn cleans_urls_but_no_labels() {
        let written = |seed| json!({ "seeds": [seed], "labels": { "a": "HTTPS://c:1/" } });
        let mut values = written(" HTTPS://c:1/");
        urls(&mut values);
        assert_eq!(values, written("https://c:1"));
    }
}
