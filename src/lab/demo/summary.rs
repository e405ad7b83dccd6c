//! Formats the listen addresses, the screen of a cluster that is ready, and the result of the tour. Pure functions.

use super::RESTART_DELAY;
use super::layout::{Layout, Unit, names};
use super::view::{ClusterView, Offers};
use pilothouse_console::output::console::{Style, Tone};
use pilothouse_console::output::table::{Table, fold};
use pilothouse_domain::text::{counted, shell_word};

/// Most names in one line of the screen. More would not fit 80 columns.
const NAMES_SHOWN_MAX: usize = 3;
/// With fewer controllers, the cluster does not survive the suggested `kill`.
const CONTROLLERS_TO_KILL_ONE: u16 = 3;

/// Wraps each line of `text` to the terminal. The first follows `label`, and the others keep their own indent below it.
pub(super) fn wrap(style: Style, label: &str, text: &str) -> String {
    let blank = " ".repeat(label.chars().count());
    let mut wrapped = String::new();
    for (number, line) in text.lines().enumerate() {
        let start = if number == 0 { label } else { &blank };
        let words = line.trim_start();
        let indent = &line[..line.len() - words.len()];
        wrapped += &fold(style, &format!("{start}{indent}"), words);
        wrapped.push('\n');
    }
    wrapped
}

/// The first line of every demo.
pub(super) fn opening(layout: &Layout) -> String {
    let security = if layout.secure { "mutual TLS" } else { "without TLS" };
    format!(
        "{} and {}, all ports on 127.0.0.1, {security}\n",
        counted(layout.controllers, "controller"),
        counted(layout.routers, "router")
    )
}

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

/// The screen of the interactive demo: the state of the cluster, and what to try. It fits a terminal of 80 by 24.
/// `dashboard` is the dashboard's address, or a note that it has not started.
pub(super) fn screen(layout: &Layout, view: &ClusterView, dashboard: &str) -> String {
    let leader = view.leader.map_or_else(|| "none yet".to_owned(), |id| view.name(id));
    let members = Vec::from_iter(view.members.values().map(|member| member.name.as_str()));
    let list = match &view.list {
        Some(version) => format!("{} (version {version})", abridged(&members)),
        None => "none yet".to_owned(),
    };
    let registered = view.routers.iter().filter(|(_, router)| router.registered);
    let routers = abridged(&Vec::from_iter(registered.map(|(id, _)| id.as_str())));
    let folder = shell_word(layout.folder.join(names::TRIALS).display());
    let suggestions = suggestions(layout, view);
    let ports = names::PORTS;
    let delay = RESTART_DELAY.as_secs();
    format!(
        "leader              {leader}\n\
         committed list      {list}\n\
         registered routers  {routers}\n\
         dashboard           {dashboard}\n\
         \n\
         Try, in another terminal:\n  cd {folder}\n{suggestions}\
         \n\
         All ports are listed in ../{ports}. New events appear below.\n\
         Ended processes restart after {delay} s. Ctrl-C stops everything.\n"
    )
}

fn abridged(names: &[&str]) -> String {
    match names.len() {
        0 => "none".to_owned(),
        1..=NAMES_SHOWN_MAX => names.join(", "),
        count => format!("{} and {} more", names[0], count - 1),
    }
}

/// The commands for the files that `scripts` writes.
fn suggestions(layout: &Layout, view: &ClusterView) -> String {
    let mut lines = vec![("./pilothouse cluster status".to_owned(), "show the cluster")];
    if layout.routers > 0 {
        lines.push(("./request".to_owned(), "send three requests through router-1"));
    }
    lines.push(("cat negotiation.txt".to_owned(), "the list for an old and a new router"));
    lines.push(("./register".to_owned(), "register a router over gRPC"));
    if let Some(leader) = view.leader
        && layout.controllers >= CONTROLLERS_TO_KILL_ONE
    {
        let kill = format!("kill -9 $(cat ../{}/pid)", view.name(leader));
        lines.push((kill, "kill the leader, and try these again"));
    }
    let width = lines.iter().map(|(command, _)| command.len()).max().unwrap_or_default();
    let mut text = String::new();
    for (command, purpose) in lines {
        text += &format!("  {command:width$}  # {purpose}\n");
    }
    text
}

/// Summarizes what the routers did with the lists that controllers offered them during the tour. `router_runs` is the
/// number of router processes that `total` covers; a restarted router counts again.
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
    fn suggested_folder_is_quoted_for_a_shell() {
        let text = screen(&layout("/it's here"), &ClusterView::default(), "");
        assert!(text.contains("\n  cd '/it'\\''s here/try'\n"), "{text}");
    }

    #[test]
    fn wrapped_lines_keep_their_indent_below_the_label() {
        let style = Style {
            columns: 16,
            ..Style::PLAIN
        };
        assert_eq!(
            wrap(style, "1 s ", "one two three four\n  five six seven"),
            "1 s one two\n    three four\n      five six\n      seven\n"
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
