//! The older builds listed in `builds.txt`, with the binaries that `.ci/compat.sh` compiled.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::negotiation::ProtocolRange;
use pilothouse_domain::release::Release;

use support::process::{binary, write_script};

/// The list of builds, oldest first.
const LISTED: &str = include_str!("builds.txt");

/// An older build, or the current one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Build {
    /// Path of its binary.
    pub(crate) program: PathBuf,
    /// Version that its binary reports.
    pub(crate) version: String,
    /// The lowest and the highest feature level that it supports.
    pub(crate) levels: (u32, u32),
    /// The newest router protocol that it supports.
    pub(crate) protocol_max: u32,
}

/// A line of the list.
#[derive(Debug, PartialEq, Eq)]
struct Line<'a> {
    commit: &'a str,
    version: &'a str,
    levels: (u32, u32),
    protocols: (u32, u32),
}

fn parse(line: &str) -> Option<Line<'_>> {
    let mut words = line.split_whitespace();
    let (commit, version, levels, protocols) = (words.next()?, words.next()?, words.next()?, words.next()?);
    let range = |text: &str| {
        let (min, max) = text.split_once('-')?;
        let range = (min.parse().ok()?, max.parse().ok()?);
        (0 < range.0 && range.0 <= range.1).then_some(range)
    };
    let whole = commit.len() == 40 && commit.bytes().all(|byte| byte.is_ascii_hexdigit());
    let line = Line {
        commit,
        version,
        levels: range(levels)?,
        protocols: range(protocols)?,
    };
    (whole && words.next().is_none()).then_some(line)
}

fn listed() -> Vec<Line<'static>> {
    let lines = LISTED.lines().filter(|line| !line.starts_with('#') && !line.is_empty());
    lines
        .map(|line| parse(line).unwrap_or_else(|| panic!("builds.txt: {line:?} is malformed")))
        .collect()
}

/// The commits of all listed builds, oldest first.
pub(crate) fn commits() -> impl Iterator<Item = &'static str> {
    listed().into_iter().map(|line| line.commit)
}

/// The current build.
pub(crate) fn this() -> Build {
    Build {
        program: PathBuf::from(binary()),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        levels: (FeatureLevel::ONE.get(), FeatureLevel::SUPPORTED.get()),
        protocol_max: ProtocolRange::SUPPORTED.max().get(),
    }
}

/// The previous release, which is the only one that mixes with this build.
pub(crate) fn previous() -> Build {
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().unwrap();
    let line = listed().pop().unwrap();
    let program = target.join("compat").join(line.commit).join("pilothouse");
    assert!(
        program.exists(),
        "{} is not built: run .ci/compat.sh newest",
        program.display()
    );
    Build {
        program,
        version: line.version.to_owned(),
        levels: line.levels,
        protocol_max: line.protocols.1,
    }
}

fn output(command: &mut Command) -> (bool, String) {
    let done = command.stdin(Stdio::null()).output().unwrap();
    let text = [done.stdout, done.stderr].concat();
    (done.status.success(), String::from_utf8_lossy(&text).into_owned())
}

#[test]
fn the_window_begins_with_the_last_listed_release() {
    let previous = previous();
    let said = output(Command::new(&previous.program).arg("--version"));
    assert_eq!(said, (true, format!("pilothouse {}\n", previous.version)));
    assert_eq!(Release::of(&previous.version), Some(Release::PREVIOUS));
    assert_eq!(previous.levels.1, FeatureLevel::OF_PREVIOUS_RELEASE.get());
    let this = this();
    for line in listed() {
        assert!(
            line.levels.1 <= this.levels.1 && line.protocols.1 <= this.protocol_max,
            "{line:?} is newer"
        );
    }
}

#[test]
fn malformed_lines_are_rejected() {
    let commit = "9d346723fae6246d148d4132fee9b8a5da0c1767";
    let good = format!("{commit} 0.1.0 1-2 1-2");
    assert_eq!(
        parse(&good),
        Some(Line {
            commit,
            version: "0.1.0",
            levels: (1, 2),
            protocols: (1, 2)
        })
    );
    for bad in [
        format!("{} 0.1.0 1-2 1-2", &commit[..8]),
        format!("{commit} 0.1.0 1-2"),
        format!("{commit} 0.1.0 2-1 1-2"),
        format!("{commit} 0.1.0 0-2 1-2"),
        format!("{good} more"),
    ] {
        assert_eq!(parse(&bad), None, "{bad}");
    }
}

#[test]
fn shallow_clones_and_unrelated_commits_are_rejected_with_a_hint() {
    let root = env!("CARGO_MANIFEST_DIR");
    let folder = tempfile::tempdir().unwrap();
    let clone = folder.path().join("clone");
    let (done, said) = output(
        Command::new("git")
            .args(["clone", "-q", "--depth", "1"])
            .arg(format!("file://{root}"))
            .arg(&clone),
    );
    assert!(done, "{said}");
    // Copy the working tree's version, committed or not.
    for file in [".ci/compat.sh", "tests/compat/builds.txt"] {
        std::fs::create_dir_all(clone.join(file).parent().unwrap()).unwrap();
        std::fs::copy(Path::new(root).join(file), clone.join(file)).unwrap();
    }
    let script = || {
        output(
            Command::new("bash")
                .arg(clone.join(".ci/compat.sh"))
                .env_remove("CARGO_TARGET_DIR"),
        )
    };
    let git = |arguments: &[&str]| output(Command::new("git").arg("-C").arg(&clone).args(arguments));
    assert!(git(&["remote", "remove", "origin"]).0);
    let (done, said) = script();
    assert!(!done && said.contains("git fetch --unshallow"), "{said}");

    // With a remote, the script fetches the history.
    assert!(git(&["remote", "add", "origin", &format!("file://{root}")]).0);
    let who = ["-c", "user.name=a", "-c", "user.email=a@example.org"];
    let (done, foreign) = git(&[&who[..], &["commit-tree", "-m", "foreign", "HEAD^{tree}"]].concat());
    assert!(done, "{foreign}");
    let line = format!("{} 0.1.0 1-2 1-2\n", foreign.trim());
    std::fs::write(clone.join("tests/compat/builds.txt"), line).unwrap();
    let (done, said) = script();
    assert!(!done && said.contains("not an ancestor of HEAD"), "{said}");
    assert_eq!(git(&["rev-parse", "--is-shallow-repository"]).1.trim(), "false");
}

#[test]
fn the_older_image_copies_only_files_that_its_sources_have() {
    // The real build pulls an image and takes minutes. This `docker` only lists what the Dockerfile copies.
    let docker = r#"file=Dockerfile
        for word; do
            [ "$last" != --file ] || file=$word
            last=$word
        done
        cd "$last" && ls -d $(awk '/^COPY/ && !/--from|\[/ { for (i = 2; i < NF; i++) print $i }' "$file")"#;
    let folder = tempfile::tempdir().unwrap();
    write_script(&folder.path().join("docker"), docker);
    let path = format!("{}:{}", folder.path().display(), std::env::var("PATH").unwrap());
    let (done, said) = output(
        Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/docker/older.sh"))
            .arg("pilothouse:older")
            .env("PATH", path)
            .env_remove("PILOTHOUSE_TARGET"),
    );
    assert!(done && said.contains("Cargo.lock"), "{said}");
}
