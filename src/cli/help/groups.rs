//! The list of commands in `--help`, in groups. clap itself has only one heading for all commands.

use clap::{Command, CommandFactory as _};

use crate::arguments::Arguments;
use pilothouse_console::output::console::Style;
use pilothouse_console::output::table::fold;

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

const FIRST_CLUSTER: &str = "\
A first cluster (on one machine, use 127.0.0.1 to 127.0.0.3):
  pilothouse cluster init 10.0.0.1 10.0.0.2 10.0.0.3
  pilothouse controller run --invitation FILE    # on each, as `init` prints it
  pilothouse cluster services set api 10.0.0.1:8080 10.0.0.2:8080
  pilothouse token create --prefix edge- --uses 300 --out token
  pilothouse router run --token-file token --forward api=127.0.0.1:9000
`set --check URL` adds a health check. `pilothouse demo` runs all this for you.";

/// The commands that `-h` shows. Each summary fits one line of 80 columns.
const EVERYDAY: [(&str, &str); 8] = [
    ("demo", "Run a cluster with routers on this machine"),
    ("cluster", "Create, show and change the cluster and its services"),
    ("controller", "Run a controller"),
    ("router", "Run the router of this host"),
    ("routers", "Show, forget and ban the routers of the cluster"),
    ("token", "Create the tokens with which routers enroll"),
    ("status", "Show what the daemons on this host are doing"),
    ("check", "Find what needs repair in the cluster"),
];

/// The command line, with a help text that fits a terminal of 80 by 24.
pub(crate) fn program_with_summary(style: Style) -> Command {
    let program = Arguments::command();
    let mut listing = String::new();
    for (name, summary) in EVERYDAY {
        // A build may lack the commands of the feature `lab`.
        if program.find_subcommand(name).is_some() {
            listing += &(fold(style, &format!("  {name:<12} "), summary) + "\n");
        }
    }
    let more = fold(
        style,
        "",
        "`pilothouse --help` lists all commands, and `pilothouse help` the manual.",
    );
    program.help_template(format!(
        "{{about-with-newline}}\n{FIRST_CLUSTER}\n\nUsage: pilothouse <COMMAND>\n{listing}\n{more}"
    ))
}

/// The command line, with its commands in groups.
pub(crate) fn program(style: Style) -> Command {
    let program = Arguments::command();
    let mut listing = String::new();
    for (heading, names) in GROUPS {
        let mut lines = String::new();
        // A build may lack the commands of the feature `lab`.
        for command in names.iter().filter_map(|name| program.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            lines += &(fold(style, &format!("  {:<12} ", command.get_name()), &about) + "\n");
        }
        if !lines.is_empty() {
            listing += &format!("{heading}:\n{lines}\n");
        }
    }
    let usage = format!("{{about-with-newline}}\n{FIRST_CLUSTER}\n\n{{usage-heading}} {{usage}}");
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
                usize::from(!command.is_hide_set()),
                "{help}"
            );
        }
    }
}
