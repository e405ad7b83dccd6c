//! All commands with their subcommands, as one flat list.

use clap::{Command, CommandFactory as _};

use crate::arguments::Arguments;
use pilothouse_console::output::console::{Style, Tone};
use pilothouse_console::output::table::Table;

/// A command, or a group of commands.
pub(super) struct Entry {
    /// The words after `pilothouse`, such as `cluster` and `drain`.
    pub(super) path: Vec<String>,
    about: String,
    /// A group such as `cluster` does nothing without a subcommand.
    is_runnable: bool,
}

/// Every command that is not hidden, each before its subcommands.
pub(super) fn all() -> Vec<Entry> {
    let mut entries = Vec::new();
    add_subcommands(&Arguments::command(), &[], &mut entries);
    entries
}

fn add_subcommands(parent: &Command, parent_path: &[String], entries: &mut Vec<Entry>) {
    for command in parent.get_subcommands().filter(|command| !command.is_hide_set()) {
        let mut path = parent_path.to_vec();
        path.push(command.get_name().to_owned());
        entries.push(Entry {
            path: path.clone(),
            about: command.get_about().map(ToString::to_string).unwrap_or_default(),
            is_runnable: !command.has_subcommands() || command.get_arguments().next().is_some(),
        });
        add_subcommands(command, &path, entries);
    }
}

/// The text of `help commands`.
pub(super) fn table(style: Style) -> String {
    let mut table = Table::new(&["command", "what it does"]);
    for entry in all() {
        if entry.is_runnable {
            table.row(Tone::Plain, vec![entry.path.join(" "), entry.about]);
        }
    }
    table.render(style) + "\n`pilothouse help COMMAND` shows a command's flags.\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_commands_of_every_depth_but_no_mere_group() {
        let table = table(Style::PLAIN);
        let names = Vec::from_iter(table.lines().filter_map(|line| line.split("  ").next()));
        for name in ["check", "cluster drain", "cluster services", "cluster services set"] {
            assert!(names.contains(&name), "{name} is missing from\n{table}");
        }
        assert!(!names.contains(&"cluster"), "{table}");
    }
}
