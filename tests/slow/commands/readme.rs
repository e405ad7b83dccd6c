//! The README's lines as printed, on hosts that are network namespaces.

use support::process::{binary, command};

const NAMESPACES: [&str; 7] = [
    "--user",
    "--map-root-user",
    "--net",
    "--mount",
    "--pid",
    "--fork",
    "--mount-proc",
];

#[tokio::test]
async fn lines_of_the_readme_put_an_application_behind_a_router() {
    let folder = tempfile::tempdir().unwrap();
    let (_, section) = include_str!("../../../README.md")
        .split_once("## Start your own cluster")
        .unwrap();
    let section = section.split_once("\n## ").unwrap().0;
    std::os::unix::fs::symlink(binary(), folder.path().join("pilothouse")).unwrap();
    let mut hosts = tokio::process::Command::from(command("unshare".as_ref()));
    hosts.args(NAMESPACES).args([
        "timeout",
        "180",
        "bash",
        "-euxc",
        include_str!("readme.sh"),
        "readme.sh",
    ]);
    hosts.args(section.lines().filter(|line| line.starts_with("pilothouse ")));
    let timing = support::fleet::steady_variables().map(|(name, value)| format!("{name}={value}"));
    let ended = hosts
        .env("TIMING", timing.join(" "))
        .current_dir(&folder)
        .output()
        .await
        .unwrap();
    assert!(
        ended.status.success(),
        "{}",
        String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat())
    );
}
