//! Prints the results of checks.

use crate::arguments::{Output, OutputFlag};
use crate::console::Console;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render::checks::Findings;
use crate::render::json;

/// Fails if a check failed. Warnings do not count.
pub(super) fn report(findings: &Findings, format: Option<OutputFlag>, console: Console) -> Result<ExitStatus, Failure> {
    console.data(&match format {
        Some(OutputFlag { junit: true, .. }) => findings.junit(),
        Some(OutputFlag {
            output: Output::Json, ..
        }) => json(findings),
        _ => findings.text(console.style()),
    })?;
    match findings.failures().count() {
        0 => Ok(ExitStatus::Done),
        failed => Err(
            Failure::new(format!("{failed} of {} checks found a problem", findings.checks.len()))
                .hint("each finding names its remedy; nothing was changed"),
        ),
    }
}
