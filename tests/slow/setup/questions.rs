//! Questions that an operator gets at a terminal, and that a script must answer with `--yes`.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;

use nix::fcntl::OFlag;

use super::Site;
use support::SOON;
use support::fleet::Answer;

/// Runs a command at a terminal, whose user answers a question with no.
pub(super) async fn declining(site: &Site, line: &str) -> Answer {
    let (mut keyboard, _terminal) = support::terminal::open();
    let path = nix::pty::ptsname_r(&keyboard).unwrap();
    let input = File::options()
        .read(true)
        .custom_flags(OFlag::O_NOCTTY.bits())
        .open(path)
        .unwrap();
    keyboard.write_all(b"n\n").unwrap();
    let mut command = tokio::process::Command::from(site.command(line));
    let ended = tokio::time::timeout(SOON, command.stdin(input).kill_on_drop(true).output()).await;
    ended.unwrap().unwrap().into()
}

#[tokio::test]
async fn asks_before_an_unreachable_invitation_and_a_ban_of_the_caller() {
    let (site, _founder) = Site::running().await;
    let near = format!("cluster invite {}", site.host(2));
    for (harmless, risky, warning) in [
        (near.as_str(), "cluster invite 192.0.2.1", "cluster set-address 1"),
        ("admins ban other", "admins ban admin", "locks you out"),
    ] {
        declining(&site, harmless).await.is(0, "");
        declining(&site, risky)
            .await
            .is(1, warning)
            .is(1, "this change was not made");
        site.run(risky).await.is(2, "confirm with --yes");
        site.run(&format!("{risky} --yes")).await.is(0, warning);
    }
}
