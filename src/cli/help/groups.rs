//! The list of commands in `--help`, in groups. clap has one heading for all.

use clap::{Command, CommandFactory as _};

use crate::arguments::Arguments;
use crate::shell::output::console::Style;
use crate::shell::output::table::fold;

const GROUPS: [(&str, &[&str]); 6] = [
    ("Run the daemons", &["controller", "router", "config", "health"]),
    (
        "Look at a cluster",
        &["status", "check", "members", "events", "dashboard", "debug"],
    ),
    ("Change a cluster", &["cluster", "routers", "snapshot"]),
    ("Grant and revoke access", &["token", "pki", "admins"]),
    ("Try and measure", &["demo", "bench", "conformance"]),
    ("Learn", &["help", "man", "completions"]),
];

/// The command line, with its commands in groups.
pub(crate) fn program(style: Style) -> Command {
    let program = Arguments::command();
    let mut listing = String::new();
    for (heading, names) in GROUPS {
        let line = |one: &Command| {
            let about = one.get_about().map(ToString::to_string).unwrap_or_default();
            fold(style, &format!("  {:<12} ", one.get_name()), &about) + "\n"
        };
        // A build may lack the laboratory.
        let lines: String = names
            .iter()
            .filter_map(|name| program.find_subcommand(name))
            .map(line)
            .collect();
        if !lines.is_empty() {
            listing += &format!("{heading}:\n{lines}\n");
        }
    }
    let usage = "{about-with-newline}\n{usage-heading} {usage}";
    program.help_template(format!("{usage}\n\n{listing}Options:\n{{options}}{{after-help}}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_is_in_one_group() {
        let help = program(Style::PLAIN).render_help().to_string();
        for command in Arguments::command().get_subcommands() {
            assert_eq!(
                help.matches(&format!("\n  {} ", command.get_name())).count(),
                1,
                "{help}"
            );
        }
    }
}
