//! Finds the older binary of an upgrade and its version.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use pilothouse_console::output::failure::Failure;

/// Path of the newest older binary that `.ci/compat.sh` built, relative to the target directory.
const NEWEST: &str = "compat/newest/pilothouse";

/// Returns `named`, the value of `--older`, or else the older binary that was built in this checkout. `own` is the path
/// of this program. Cargo's target directory is taken to be two levels above it.
///
/// # Errors
/// If the binary is missing. The error has a hint on how to get one.
pub(crate) fn find(named: Option<&Path>, own: &Path) -> Result<PathBuf, Failure> {
    if let Some(named) = named {
        let found = named.canonicalize();
        return found.map_err(|why| {
            Failure::usage(format!("{} cannot be run: {why}", named.display()))
                .hint("give an older `pilothouse` with --older")
        });
    }
    let built = own.parent().and_then(Path::parent).map(|target| target.join(NEWEST));
    built.filter(|built| built.exists()).ok_or_else(|| {
        Failure::usage("no older binary was found")
            .hint("give one with --older, or build one in a checkout with `.ci/compat.sh`")
    })
}

/// Runs a binary to get its version.
///
/// # Errors
/// If it is not a `pilothouse` binary.
pub(crate) fn version(program: &Path) -> Result<String, Failure> {
    let asked = Command::new(program).arg("--version").stdin(Stdio::null()).output();
    let said = asked
        .map(|said| String::from_utf8_lossy(&said.stdout).into_owned())
        .unwrap_or_default();
    said.trim()
        .strip_prefix("pilothouse ")
        .map(str::to_owned)
        .ok_or_else(|| {
            Failure::usage(format!(
                "{} is not a pilothouse binary: it prints no version",
                program.display()
            ))
            .hint("give an older `pilothouse` with --older")
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_given_binary_or_that_of_the_checkout() {
        let target = tempfile::tempdir().unwrap();
        let own = target.path().join("release").join("pilothouse");
        let none = find(None, &own).unwrap_err();
        assert!(none.into_error().to_string().contains(".ci/compat.sh"));
        let built = target.path().join(NEWEST);
        std::fs::create_dir_all(built.parent().unwrap()).unwrap();
        std::fs::write(&built, "").unwrap();
        assert_eq!(find(None, &own).unwrap(), built);
        let named = target.path().join("named");
        assert!(find(Some(&named), &own).is_err());
        std::fs::write(&named, "").unwrap();
        assert_eq!(find(Some(&named), &own).unwrap(), named.canonicalize().unwrap());
    }

    #[test]
    fn rejects_a_binary_that_prints_no_version() {
        assert!(version(Path::new("/bin/true")).is_err());
        assert!(version(Path::new("/nowhere")).is_err());
    }
}
