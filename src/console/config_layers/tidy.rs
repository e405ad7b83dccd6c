//! Corrects harmless slips in a configuration: a path that is relative to the file, a URL with a final slash or in
//! capitals, and a second line `http`.

use std::path::Path;

use serde_json::Value;

/// The keys of files and directories that may exist before a start, as JSON pointers. [`paths`] adds those of `[tls]`,
/// of checks and of templates.
const PATHS: [&str; 5] = [
    "/data_dir",
    "/backup/dir",
    "/alerts/ca",
    "/alerts/authorization_file",
    "/traces/ca",
];

/// Turns the line `http` that `router enroll` writes into a comment. Version 0.5 wrote no such line, so scripts for it
/// append their own, and the file then has the key twice.
pub fn without_enrolled_http(text: &str) -> String {
    let mut result = String::new();
    for line in text.split_inclusive('\n') {
        if line.starts_with("http = \"unix:") && line.trim_end().ends_with("/http.sock\"") {
            result.push('#');
        }
        result.push_str(line);
    }
    result
}

/// Where a relative path in a file leads, if it exists both in the working directory and beside that file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathBase {
    /// For a daemon, which is always started in the same place.
    WorkingDirectory,
    /// For an operator's commands, which run anywhere.
    File,
}

/// Resolves the relative paths in the values of `file`. A path that exists in only one of the two places leads there.
pub(super) fn paths(values: &mut Value, file: &Path, base: PathBase) {
    for pointer in PATHS {
        if let Some(value) = values.pointer_mut(pointer) {
            look_beside(file, base, value);
        }
    }
    if let Some(Value::Object(tls)) = values.get_mut("tls") {
        for (key, value) in tls {
            if key != "trust_domain" {
                look_beside(file, base, value);
            }
        }
    }
    if let Some(Value::Object(checks)) = values.get_mut("checks") {
        for (key, value) in checks.values_mut().filter_map(Value::as_object_mut).flatten() {
            if ["ca", "cert", "key"].contains(&key.as_str()) {
                look_beside(file, base, value);
            }
        }
    }
    if let Some(Value::Array(templates)) = values.pointer_mut("/output/template") {
        for source in templates.iter_mut().filter_map(|template| template.get_mut("source")) {
            look_beside(file, base, source);
        }
    }
}

fn look_beside(file: &Path, base: PathBase, value: &mut Value) {
    let Some(path) = value.as_str().map(Path::new) else {
        return;
    };
    if path.as_os_str().is_empty() || (base == PathBase::WorkingDirectory && path.exists()) {
        return;
    }
    let beside = file.with_file_name(path);
    if beside.exists()
        && let Some(beside) = beside.to_str()
    {
        *value = beside.into();
    }
}

/// Gives every endpoint in `value` its usual spelling. Labels stay as they are, because they are free text.
pub(super) fn urls(value: &mut Value) {
    match value {
        Value::String(text) => {
            if let Some(url) = crate::input::url(text) {
                *text = url;
            }
        }
        Value::Array(elements) => elements.iter_mut().for_each(urls),
        Value::Object(table) => {
            for (key, inner) in table {
                if key != "labels" {
                    urls(inner);
                }
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_daemon_prefers_a_path_in_the_working_directory() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name| folder.path().join(name);
        ["data", "keys", "lib.rs"]
            .map(at)
            .iter()
            .for_each(|dir| std::fs::create_dir(dir).unwrap());
        let written = |data, keys| json!({ "data_dir": data, "tls": { "dir": keys, "key": "lib.rs", "ca": "none" } });
        let mut values = written("data".into(), "keys".into());
        paths(&mut values, &at("c.toml"), PathBase::WorkingDirectory);
        assert_eq!(values, written(at("data"), at("keys")));
        paths(&mut values, &at("c.toml"), PathBase::File);
        assert_eq!(values["tls"]["key"], json!(at("lib.rs")));
    }

    #[test]
    fn cleans_urls_but_no_labels() {
        let written = |seed| json!({ "seeds": [seed], "labels": { "a": "HTTPS://c:1/" } });
        let mut values = written(" HTTPS://c:1/");
        urls(&mut values);
        assert_eq!(values, written("https://c:1"));
    }
}
