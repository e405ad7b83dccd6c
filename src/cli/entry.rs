//! Runs a command line: parses its words, runs the command, and reports a failure.

use std::ffi::OsString;

use clap::FromArgMatches as _;
use clap::parser::ValueSource;
use tracing::Level;

use crate::arguments::{Arguments, Command};
use crate::{commands, help};
use pilothouse_console::host::host_daemons;
use pilothouse_console::output::console::{Console, Tone};
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;

pub(crate) fn run(words: Vec<OsString>) -> ExitStatus {
    let console = Console::detect();
    let matches = program(&words, console).try_get_matches_from(&words);
    let parsed = matches.and_then(|matches| Ok((Arguments::from_arg_matches(&matches)?, matches)));
    let (arguments, matches) = match parsed {
        Ok(parsed) => parsed,
        Err(error) => return print_usage(error, &words, console),
    };
    execute(arguments.command, &matches, console).unwrap_or_else(|failure| report(&failure, console))
}

/// Prints the help, the version or a usage error. clap sends the first two to stdout, and errors to stderr.
fn print_usage(mut error: clap::Error, words: &[OsString], console: Console) -> ExitStatus {
    help::guesses::add_tips(&mut error, words);
    let printed = error.print();
    if error.use_stderr() {
        return ExitStatus::Usage;
    }
    match printed {
        Err(why) if why.kind() != std::io::ErrorKind::BrokenPipe => {
            console.note(&format!("error: {why}"));
            ExitStatus::Failed
        }
        _ => ExitStatus::Done,
    }
}

/// The parser of the command line. Its help text is the short summary if there are no arguments or the first is `-h`.
fn program(words: &[OsString], console: Console) -> clap::Command {
    without_empty_variables(match words.get(1) {
        Some(first) if first != "-h" => help::groups::program(console.style()),
        _ => help::groups::program_with_summary(console.style()),
    })
}

fn report(failure: &Failure, console: Console) -> ExitStatus {
    let text = failure.rendered(|label| {
        let tone = if label == "error:" { Tone::Bad } else { Tone::Strong };
        console.err_paint(tone, label)
    });
    console.note_at(Level::ERROR, text.trim_end());
    if let Some(hint) = host_daemons::hint_after_denial(&text) {
        console.note(&format!("{} {hint}", console.err_paint(Tone::Strong, "hint:")));
    }
    failure.status()
}

/// Runs a command. `matches` supplies what the parsed command lacks: whether `--dir` was typed.
fn execute(mut command: Command, matches: &clap::ArgMatches, console: Console) -> Result<ExitStatus, Failure> {
    // Without `--dir`, a command uses the CA that belongs to its configuration. The parsed arguments cannot tell the
    // default directory from the same path given on purpose.
    if !was_typed(matches, "dir") {
        commands::choose_authority(&mut command)?;
    }
    commands::execute(command, console)
}

fn was_typed(matches: &clap::ArgMatches, flag: &str) -> bool {
    if let Some((_, below)) = matches.subcommand() {
        return was_typed(below, flag);
    }
    matches.ids().any(|id| id == flag) && matches.value_source(flag) == Some(ValueSource::CommandLine)
}

/// An empty variable counts as unset. clap would parse it as the value of its flag.
fn without_empty_variables(command: clap::Command) -> clap::Command {
    let is_empty = |flag: &clap::Arg| {
        flag.get_env()
            .and_then(std::env::var_os)
            .is_some_and(|value| value.is_empty())
    };
    command
        .mut_args(|flag| if is_empty(&flag) { flag.env(None) } else { flag })
        .mut_subcommands(without_empty_variables)
}
