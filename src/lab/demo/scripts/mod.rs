//! Writes the files that the demo suggests to try. They keep long paths and flags off the screen.
//!
//! The scripts are in the folder `try` of the interactive demo. `./register` and `./request` call this binary again
//! with the command `demo-trial`, so `run` executes in another process than the demo.

mod register;
mod request;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::{Args, ValueEnum};

use super::layout::{Layout, names};
use super::{credentials, home, negotiation};
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::process::runtime::wait_for;
use pilothouse_domain::text::shell_word;
use pilothouse_tls::connections::config::file_names::{CA_CONTROLLERS, CERTIFICATE, KEY};

/// The id under which `./register` registers a router.
const MANUAL_ROUTER: &str = "by-hand";

/// Arguments of `demo-trial`, which only the demo's scripts call.
#[derive(Debug, Clone, Args)]
pub struct ScriptArguments {
    /// The script that calls this command
    trial: Trial,
    /// Folder of the running demo
    folder: PathBuf,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Trial {
    Register,
    Request,
}

pub fn run(arguments: ScriptArguments, console: Console) -> Result<ExitStatus, Failure> {
    wait_for(run_script(arguments, console))
}

async fn run_script(arguments: ScriptArguments, console: Console) -> Result<ExitStatus, Failure> {
    let layout = home::layout_of_running(arguments.folder)?;
    match arguments.trial {
        Trial::Register => register::run(&layout, console).await?,
        Trial::Request => request::run(&layout, console).await?,
    }
    Ok(ExitStatus::Done)
}

/// Writes the scripts. `binary` is the path of this program.
pub(super) fn write_scripts(layout: &Layout, binary: &Path) -> anyhow::Result<()> {
    // This call issues the certificate whose files `./watch` passes to grpcurl.
    credentials::of_router(layout, MANUAL_ROUTER)?;
    let folder = layout.folder.join(names::TRIALS);
    fs::create_dir_all(&folder).with_context(|| format!("create {}", folder.display()))?;
    for (name, body) in [
        ("pilothouse", command_line(layout, binary)),
        ("request", built_in(layout, binary, "request", request::PURPOSE)),
        ("register", built_in(layout, binary, "register", register::PURPOSE)),
        ("enroll", enroll(layout, binary)),
        ("watch", watch(layout)),
    ] {
        let path = folder.join(name);
        fs::write(&path, format!("#!/bin/sh\n{body}"))
            .and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(0o700)))
            .with_context(|| format!("write {}", path.display()))?;
    }
    Ok(())
}

/// Saves what a controller sends to an old and to a new router, or why it sent nothing.
pub(super) async fn write_negotiation(layout: &Layout) -> anyhow::Result<()> {
    let lists = match negotiation::compare(layout).await {
        Ok(lists) => lists,
        Err(error) => format!("they got no list: {error:#}"),
    };
    let text = format!(
        "A router offers the protocol versions that it knows, and the controller picks\n\
         the newest. When the demo started, it asked for the list as two routers:\n\n\
         {lists}\n\n\
         `./watch 1` and `./watch 2` make the same two calls with grpcurl.\n"
    );
    let path = layout.folder.join(names::TRIALS).join("negotiation.txt");
    fs::write(&path, text).with_context(|| format!("write {}", path.display()))
}

fn command_line(layout: &Layout, binary: &Path) -> String {
    let config = shell_word(layout.client_config_path().display());
    let binary = shell_word(binary.display());
    format!(
        "# Runs any command against the demo's cluster, as in `./pilothouse routers list`.\n\
         PILOTHOUSE_CONFIG={config} exec {binary} \"$@\"\n"
    )
}

/// A script that leaves its work to this binary, so that it needs no other program.
fn built_in(layout: &Layout, binary: &Path, name: &str, comment: &str) -> String {
    let folder = shell_word(layout.folder.display());
    let binary = shell_word(binary.display());
    format!("# {comment}\nexec {binary} demo-trial {name} {folder}\n")
}

fn enroll(layout: &Layout, binary: &Path) -> String {
    if !layout.secure {
        return "echo 'enrollment needs TLS: start a new demo without --insecure' >&2\nexit 1\n".to_owned();
    }
    let folder = shell_word(layout.folder.join(names::TRIALS).display());
    let binary = shell_word(binary.display());
    let lock = home::LOCK;
    format!(
        r#"# `./enroll ID` gets a certificate for a router of your own, and writes ID/router.toml beside this script.
[ $# = 1 ] && [ "$1" = "${{1#-}}" ] || {{ echo "usage: $0 ID" >&2; exit 2; }}
fail() {{ echo "$1" >&2; exit 1; }}
# After a success, both commands would suggest Pilothouse's own router as the next step.
quietly() {{ report=$("$@" 2>&1) || fail "$report"; }}
cd {folder} || exit
if [ ! -e "./$1/router.toml" ]; then
    [ -e ../{lock} ] || fail 'the demo has stopped: start it again'
    [ ! -e "../$1/config.toml" ] || fail "the demo itself runs $1: choose another id, such as edge-1"
    trap 'rm -f "token-$$"' EXIT
    quietly ./pilothouse token create --id="$1" --out "token-$$"
    quietly {binary} router enroll --token-file "token-$$" --home "$PWD/$1"
fi
echo "$1 is enrolled: $PWD/$1/router.toml"
"#
    )
}

/// The script `./watch`. The field `list` is an encoded message, which grpcurl shows as Base64, so the script picks the
/// names and addresses out of it.
fn watch(layout: &Layout) -> String {
    let connect = find_controller(layout);
    let flags = security_flags(layout);
    format!(
        r#"# `./watch N` offers the protocols 1 to N, and prints the names and addresses in the list that it gets.
{connect}# The stream has no end, so grpcurl always reports its time limit.
update=$(grpcurl {flags} -max-time 2 \
    -d '{{"router_id": "{MANUAL_ROUTER}", "protocol_min": 1, "protocol_max": '"${{1:-2}}"'}}' \
    "$controller" pilothouse.router.v1.RouterControl/Watch 2>&1)
protocol=$(echo "$update" | sed -n 's/^  "protocol": \([0-9]*\).*/\1/p' | head -n 1)
[ -n "$protocol" ] || {{ echo "$update" >&2; exit 1; }}
echo "protocol: $protocol"
echo "$update" | sed -n 's/^  "list": "\(.*\)".*/\1/p' | head -n 1 | base64 -d |
    LC_ALL=C grep -aoE 'controller-[0-9]+|https?://127.0.0.1:[0-9]+'
"#
    )
}

/// Shell lines that set `controller` to a router port that responds, because the user may have killed a controller.
fn find_controller(layout: &Layout) -> String {
    let mut lines = "command -v grpcurl >/dev/null ||\n    \
                     { echo 'install grpcurl first: https://github.com/fullstorydev/grpcurl' >&2; exit 1; }\n"
        .to_owned();
    if layout.secure {
        let folder = credentials::folder_of_router(layout, MANUAL_ROUTER);
        lines += &format!("cd {} || exit\n", shell_word(folder.display()));
    }
    let ports = layout.founders().map(|number| layout.ports(number).router);
    let addresses = Vec::from_iter(ports.map(|port| format!("127.0.0.1:{port}"))).join(" ");
    let flags = security_flags(layout);
    lines
        + &format!(
            "for controller in {addresses}; do\n    \
             grpcurl {flags} -connect-timeout 2 \"$controller\" list >/dev/null 2>&1 && break\ndone\n"
        )
}

fn security_flags(layout: &Layout) -> String {
    if layout.secure {
        format!("-cacert {CA_CONTROLLERS} -cert {CERTIFICATE} -key {KEY}")
    } else {
        "-plaintext".to_owned()
    }
}
