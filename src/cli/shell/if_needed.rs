//! The flag `--if-needed`, with which a script can repeat a change. It is not a field of the parsed arguments, because
//! other programs construct those.

use clap::{Arg, ArgAction};

use super::flags::{Output, Reach};
use super::output::console::Console;
use super::output::exit::ExitStatus;
use super::output::failure::Failure;
use super::output::text::json;

pub(crate) const IF_NEEDED: &str = "if_needed";

/// What a command does if its goal already holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfDone {
    /// It fails. This is the default.
    Refuse,
    /// It prints `unchanged` and exits with 0, because `--if-needed` was given.
    Succeed,
}

pub(crate) fn flag() -> Arg {
    Arg::new(IF_NEEDED)
        .long("if-needed")
        .action(ArgAction::SetTrue)
        .help("If this is already done, print `unchanged` and exit with 0")
}

impl IfDone {
    /// The end of a command that has found nothing to do.
    pub(crate) fn end(self, refusal: Failure, reach: &Reach, console: Console) -> Result<ExitStatus, Failure> {
        match self {
            Self::Refuse => Err(refusal),
            Self::Succeed => unchanged(reach, console),
        }
    }
}

pub(crate) fn unchanged(reach: &Reach, console: Console) -> Result<ExitStatus, Failure> {
    console.data(&match reach.output.output {
        Output::Json => json(&serde_json::json!({ "unchanged": true })),
        Output::Table => "unchanged\n".to_owned(),
    })?;
    Ok(ExitStatus::Done)
}
