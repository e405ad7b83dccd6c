//! Writes the first configuration of a daemon; never overwrites an existing one.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::config_layers::{FlagValue, quoted};
use super::output::failure::Failure;
use pilothouse_ops::files::NewFile;

/// Makes a path absolute, because a daemon may be started in any directory.
pub(crate) fn absolute(path: &Path) -> Result<PathBuf, Failure> {
    let absolute =
        std::path::absolute(path).map_err(|why| Failure::from(why).doing("cannot determine the current directory"))?;
    // The way back from the working directory ends when that directory is deleted.
    let back = absolute.ancestors().find(|part| part.ends_with(".."));
    let resolved = back.and_then(|back| Some(back.canonicalize().ok()?.join(absolute.strip_prefix(back).ok()?)));
    let absolute = resolved.unwrap_or(absolute);
    if absolute.to_str().is_none() {
        return Err(Failure::usage(format!("{} is not valid UTF-8", path.display())).hint("use a path in UTF-8"));
    }
    Ok(absolute)
}

/// A path in the same directory as another one.
pub(crate) fn beside(path: &Path, name: &str) -> Result<PathBuf, Failure> {
    let parent = path.parent().ok_or_else(|| {
        Failure::usage(format!("{} has no parent directory", path.display())).hint("use a directory below it")
    })?;
    Ok(parent.join(name))
}

pub(crate) fn refuse_existing(path: &Path) -> Result<(), Failure> {
    if path.symlink_metadata().is_ok() {
        return Err(
            Failure::new(format!("{} already exists and is not overwritten", path.display()))
                .hint("choose another file with --config-out, or move the existing one away"),
        );
    }
    Ok(())
}

/// A line of TOML for each value.
pub(crate) fn toml_lines(values: &[FlagValue]) -> String {
    fn toml(value: &Value) -> String {
        let joined = |parts: Vec<String>| parts.join(", ");
        let field = |(key, value): (&String, _)| match key.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            true if !key.is_empty() => format!("{key} = {}", toml(value)),
            _ => format!("{} = {}", quoted(key), toml(value)),
        };
        let is_set = |(_, value): &(&String, &Value)| !value.is_null();
        match value {
            Value::Array(all) => format!("[{}]", joined(all.iter().map(toml).collect())),
            Value::Object(fields) => format!("{{ {} }}", joined(fields.iter().filter(is_set).map(field).collect())),
            other => other.to_string(),
        }
    }
    let line = |one: &FlagValue| format!("{} = {}\n", one.key, toml(&one.value));
    values.iter().map(line).collect()
}

/// Writes a new file; fails if it exists.
pub(crate) fn write_new(path: &Path, text: &str) -> Result<(), Failure> {
    refuse_existing(path)?;
    let written = || {
        if let Some(parent) = path.parent() {
            fs::create_dir_all(parent)?;
        }
        // A start that finds the file takes it for complete.
        let new = NewFile::begin(path, 0o666)?;
        new.file().write_all(text.as_bytes())?;
        new.file().sync_all()?;
        new.commit().map_err(|error| error.why)
    };
    written().map_err(|why| {
        Failure::from(why)
            .doing(format!("cannot write the configuration {}", path.display()))
            .hint("make its directory writable, and repeat the command; the earlier steps are complete and are not repeated")
    })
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
