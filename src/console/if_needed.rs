//! The flag `--if-needed`, with which a script can repeat a change.

use clap::Args;

use super::flags::{Output, Reach};
use super::output::console::Console;
use super::output::exit::ExitStatus;
use super::output::failure::Failure;
use super::output::text::json;

#[derive(Debug, Clone, Copy, Default, Args)]
pub struct IfNeeded {
    /// If this is already done, print `unchanged` and exit with 0
    #[arg(id = "if_needed", long = "if-needed")]
    pub is_given: bool,
}

impl IfNeeded {
    /// The end of a command that has found nothing to do.
    pub fn end(self, refusal: Failure, reach: &Reach, console: Console) -> Result<ExitStatus, Failure> {
        if self.is_given {
            unchanged(reach, console)
        } else {
            Err(refusal)
        }
    }
}

pub fn unchanged(reach: &Reach, console: Console) -> Result<ExitStatus, Failure> {
    console.data(&match reach.output.output {
        Output::Json => json(&serde_json::json!({ "unchanged": true })),
        Output::Table => "unchanged\n".to_owned(),
    })?;
    Ok(ExitStatus::Done)
}
