//! Formats the listen addresses, the suggestions for the user, and the result of the tour. Pure functions.

use super::layout::{Layout, Unit};
use super::view::Offers;
use super::{RESTART_DELAY, credentials};
use crate::shell::output::console::{Style, Tone};
use crate::shell::output::table::Table;
use crate::shell::output::text::shell_word;
use pilothouse_tls::config::file_names::{CA_CONTROLLERS, CERTIFICATE, KEY};

/// The id under which the user registers with grpcurl.
pub(super) const MANUAL_ROUTER: &str = "by-hand";

/// Formats a table of all listen addresses.
pub(crate) fn listeners(layout: &Layout) -> String {
    let mut table = Table::new(&["NAME", "PEER", "ROUTER", "ADMIN", "HTTP", "FOLDER"]);
    for unit in layout.units() {
        let folder = layout.folder_of(unit).display().to_string();
        let ports = match unit {
            Unit::Controller(number) => {
                let ports = layout.ports(number);
                [ports.peer, ports.router, ports.admin, ports.http].map(|port| port.to_string())
            }
            Unit::Router(number) => [
                "-".into(),
                "-".into(),
                "-".into(),
                layout.router_http(number).to_string(),
            ],
        };
        table.row(Tone::Plain, [&[unit.to_string()], &ports[..], &[folder]].concat());
    }
    let how = if layout.secure {
        format!(
            "mutual TLS with the authority in {}; routers' HTTP without TLS",
            layout.authority().display()
        )
    } else {
        "without TLS".to_owned()
    };
    format!("{}\nall ports on 127.0.0.1, {how}\n", table.render(Style::PLAIN))
}

/// Suggests commands to try. `program` is the name with which the user started this program.
pub(crate) fn suggestions(layout: &Layout, program: &str) -> String {
    let client = shell_word(&layout.client_config_path());
    let http = layout.endpoint(layout.ports(1).http);
    let trust = shell_word(&layout.admin_tls().join(CA_CONTROLLERS));
    let trust = if layout.secure {
        format!("--cacert {trust} ")
    } else {
        String::new()
    };
    let first = Unit::Controller(1);
    let mut lines = vec![
        (
            "show the cluster",
            format!("{program} cluster status --config {client}"),
        ),
        (
            "show the routers and their lists",
            format!("{program} routers list --config {client}"),
        ),
        ("check a controller", format!("curl {trust}{http}/readyz")),
        (
            "kill one, and reach the others",
            format!("kill -9 $(cat {})", shell_word(&layout.pid_file_of(first))),
        ),
    ];
    lines.push(("check everything", format!("{program} check --config {client}")));
    lines.push(("open the dashboard", format!("{program} dashboard --config {client}")));
    if layout.routers > 0 {
        let status = format!("curl http://127.0.0.1:{}/api/v1/status", layout.router_http(1));
        lines.insert(2, ("show the status of a router", status));
        let through = format!("curl {trust}{}/livez", layout.endpoint(layout.forwarder()));
        lines.insert(4, ("reach any controller through a router", through));
        lines.push((
            "follow the log of a router",
            format!("tail -f {}", shell_word(&layout.log_of(Unit::Router(1)))),
        ));
    }
    let width = lines.iter().map(|(what, _)| what.len()).max().unwrap_or_default();
    let lines: String = lines
        .iter()
        .map(|(what, how)| format!("  {what:width$}  {how}\n"))
        .collect();
    let again = RESTART_DELAY.as_secs();
    let grpc = grpc_by_hand(layout);
    format!(
        "Try, in another terminal:\n{lines}\n{grpc}\nEnded processes restart after {again} s. Ctrl-C stops everything.\n\n"
    )
}

/// The text format shows the addresses in a list, which JSON would hide in Base64.
fn grpc_by_hand(layout: &Layout) -> String {
    let mut text = "Register a router over gRPC, and read its list in protocol 1 and in protocol 2:\n".to_owned();
    let tls = if layout.secure {
        text += &format!(
            "  cd {}\n",
            shell_word(&credentials::folder_of_router(layout, MANUAL_ROUTER))
        );
        format!("-cacert {CA_CONTROLLERS} -cert {CERTIFICATE} -key {KEY}")
    } else {
        "-plaintext".to_owned()
    };
    let service = format!(
        "127.0.0.1:{} pilothouse.router.v1.RouterControl",
        layout.ports(1).router
    );
    let id = format!("router_id: \"{MANUAL_ROUTER}\"");
    let boot = r#"software_version: "1.0" boot_id: "0123456789abcdef" sequence: 1"#;
    text += &format!("  grpcurl {tls} -format text -d '{id} {boot}' {service}/Register\n");
    // The rest of a watch is mostly certificates.
    let filter = "2>&1 | grep -E '^ *(protocol|list):|Failed|not found'";
    for newest in [1, 2] {
        let hello = format!("{id} protocol_min: 1 protocol_max: {newest}");
        text += &format!("  grpcurl {tls} -max-time 2 -format text -d '{hello}' {service}/Watch {filter}\n");
    }
    text
}

/// Summarizes the results of all offered lists.
pub(crate) fn offers(total: &Offers, router_runs: usize) -> String {
    let reasons: Vec<String> = total
        .refused
        .iter()
        .map(|(reason, count)| format!("{reason} {count}"))
        .collect();
    let reasons = if reasons.is_empty() {
        String::new()
    } else {
        format!(" ({})", reasons.join(", "))
    };
    format!(
        "lists offered to routers in {router_runs} runs: {}; adopted {}, already held {}, refused {}{reasons}\n",
        total.offered(),
        total.adopted,
        total.unchanged + total.merged,
        total.refused(),
    )
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    fn layout(folder: &str) -> Layout {
        Layout {
            folder: PathBuf::from(folder),
            base_port: 20_000,
            controllers: 3,
            places: 3,
            routers: 2,
            secure: true,
        }
    }

    #[test]
    fn table_lists_each_process_with_its_ports_and_folder() {
        let table = listeners(&layout("/d"));
        let row = |name: &str| {
            table
                .lines()
                .find(|line| line.trim_start().starts_with(name))
                .unwrap_or_default()
        };
        let cells = |name: &str| row(name).split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(
            cells("controller-3"),
            ["controller-3", "20030", "20031", "20032", "20033", "/d/controller-3"]
        );
        assert_eq!(cells("router-2"), ["router-2", "-", "-", "-", "20502", "/d/router-2"]);
    }

    #[test]
    fn suggested_commands_are_quoted_for_a_shell() {
        let text = suggestions(&layout("/it's here"), "pilothouse");
        assert!(
            text.contains("cluster status --config '/it'\\''s here/admin/client.toml'"),
            "{text}"
        );
        assert!(
            text.contains("here/admin/tls/ca-controllers.pem' https://127.0.0.1:20013/"),
            "{text}"
        );
        assert!(
            text.contains("kill -9 $(cat '/it'\\''s here/controller-1/pid')"),
            "{text}"
        );
    }

    #[test]
    fn offers_are_counted_by_result() {
        let total = Offers {
            adopted: 3,
            merged: 0,
            unchanged: 2,
            refused: [("empty".to_owned(), 1)].into(),
        };
        let text = offers(&total, 4);
        assert!(
            text.contains("in 4 runs: 6; adopted 3, already held 2, refused 1 (empty 1)"),
            "{text}"
        );
    }
}
