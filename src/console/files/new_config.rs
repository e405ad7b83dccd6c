//! Writes the first configuration of a daemon or an operator, with absolute paths. An existing file is never
//! overwritten.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::config_layers::{FlagValue, quoted};
use crate::output::failure::Failure;
use pilothouse_ops::host::files::NewFile;

/// Makes a path absolute, because a daemon may be started in any directory.
pub fn absolute(path: &Path) -> Result<PathBuf, Failure> {
    let absolute =
        std::path::absolute(path).map_err(|why| Failure::from(why).doing("cannot determine the current directory"))?;
    let absolute = without_parent_steps(&absolute).unwrap_or(absolute);
    if absolute.to_str().is_none() {
        return Err(Failure::usage(format!("{} is not valid UTF-8", path.display())).hint("use a path in UTF-8"));
    }
    Ok(absolute)
}

/// Resolves the part of a path up to its last `..`. Such a path stops working if a directory before the `..`, usually
/// the working directory, is deleted. Returns `None` if there is no `..`, or if that part does not exist.
fn without_parent_steps(path: &Path) -> Option<PathBuf> {
    let up_to_last_step = path.ancestors().find(|ancestor| ancestor.ends_with(".."))?;
    let rest = path.strip_prefix(up_to_last_step).ok()?;
    Some(up_to_last_step.canonicalize().ok()?.join(rest))
}

/// A path in the same directory as another one.
pub fn beside(path: &Path, name: &str) -> Result<PathBuf, Failure> {
    let parent = path.parent().ok_or_else(|| {
        Failure::usage(format!("{} has no parent directory", path.display())).hint("use a directory below it")
    })?;
    Ok(parent.join(name))
}

pub fn refuse_existing(path: &Path) -> Result<(), Failure> {
    if path.symlink_metadata().is_ok() {
        return Err(
            Failure::new(format!("{} already exists and is not overwritten", path.display()))
                .hint("choose another file with --config-out, or move the existing one away"),
        );
    }
    Ok(())
}

/// A line of TOML for each value.
pub fn toml_lines(values: &[FlagValue]) -> String {
    let mut lines = String::new();
    for FlagValue { key, value, .. } in values {
        lines += &format!("{key} = {}\n", inline_toml(value));
    }
    lines
}

/// Formats a value as TOML on one line. Fields that are null are left out, because TOML has no null.
fn inline_toml(value: &Value) -> String {
    match value {
        Value::Array(elements) => {
            let elements: Vec<_> = elements.iter().map(inline_toml).collect();
            format!("[{}]", elements.join(", "))
        }
        Value::Object(table) => {
            let mut fields = Vec::new();
            for (key, value) in table.iter().filter(|(_, value)| !value.is_null()) {
                let needs_quotes = key.is_empty() || !key.bytes().all(|byte| byte.is_ascii_alphanumeric());
                let key = if needs_quotes { quoted(key) } else { key.clone() };
                fields.push(format!("{key} = {}", inline_toml(value)));
            }
            format!("{{ {} }}", fields.join(", "))
        }
        other => other.to_string(),
    }
}

/// Writes a new file; fails if it exists.
pub fn write_new(path: &Path, text: &str) -> Result<(), Failure> {
    refuse_existing(path)?;
    write_atomically(path, text).map_err(|why| {
        Failure::from(why)
            .doing(format!("cannot write the configuration {}", path.display()))
            .hint("make its directory writable, and repeat the command; the earlier steps are complete and are not repeated")
    })
}

/// The file must never be seen half written, because a daemon that finds it at its start takes it for complete.
fn write_atomically(path: &Path, text: &str) -> std::io::Result<()> {
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    NewFile::begin(path, 0o666)?.replace_with(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn absolute_path_does_not_lead_through_another_directory() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("else")).unwrap();
        let found = absolute(&folder.path().join("else/../new/home")).unwrap();
        assert_eq!(found, folder.path().canonicalize().unwrap().join("new/home"));
    }
}
