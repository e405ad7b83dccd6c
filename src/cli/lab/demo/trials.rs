//! Writes the files that the demo suggests to try. They keep long paths and flags off the screen.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::Context as _;

use super::layout::{Layout, names};
use super::{credentials, negotiation};
use crate::shell::output::text::shell_word;
use pilothouse_tls::config::file_names::{CA_CONTROLLERS, CERTIFICATE, KEY};

/// The id under which the user registers with grpcurl.
const MANUAL_ROUTER: &str = "by-hand";

/// Writes the scripts. `binary` is the path of this program.
pub(super) fn write_scripts(layout: &Layout, binary: &Path) -> anyhow::Result<()> {
    credentials::of_router(layout, MANUAL_ROUTER)?;
    let folder = layout.folder.join(names::TRIALS);
    fs::create_dir_all(&folder).with_context(|| format!("create {}", folder.display()))?;
    for (name, body) in [
        ("pilothouse", command_line(layout, binary)),
        ("request", request(layout)),
        ("register", register(layout)),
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
    let config = shell_word(&layout.client_config_path());
    let binary = shell_word(binary);
    format!(
        "# Runs any command against the demo's cluster, as in `./pilothouse routers list`.\n\
         PILOTHOUSE_CONFIG={config} exec {binary} \"$@\"\n"
    )
}

fn request(layout: &Layout) -> String {
    let mut curl = "curl --silent --show-error --max-time 10".to_owned();
    if layout.secure {
        curl += &format!(" --cacert {}", shell_word(&layout.admin_tls().join(CA_CONTROLLERS)));
    }
    let forwarder = layout.endpoint(layout.forwarder());
    format!(
        "# The controllers' own HTTP ports stand in for an application: they are the service `web`.\n\
         echo 'router-1 forwards {forwarder} to a healthy server, which answers:'\n\
         {curl} {forwarder}/livez\n"
    )
}

fn register(layout: &Layout) -> String {
    let request = format!(
        r#"{{"router_id": "{MANUAL_ROUTER}", "software_version": "1.0", "boot_id": "AQIDBAUGBwgJCgsMDQ4PEA==", "sequence": 1}}"#
    );
    format!(
        "# Registers the router `{MANUAL_ROUTER}`. `./pilothouse routers list` then shows it.\n{}\
         grpcurl {} \\\n    -d '{request}' \\\n    \"$controller\" pilothouse.router.v1.RouterControl/Register\n",
        find_controller(layout),
        security_flags(layout)
    )
}

/// The field `list` is an encoded message, which grpcurl shows as Base64. The script picks the names and addresses out.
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
        lines += &format!("cd {} || exit\n", shell_word(&folder));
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
