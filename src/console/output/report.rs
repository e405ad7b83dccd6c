//! Prints the results of checks.

use super::checks;
use super::console::Console;
use super::exit::ExitStatus;
use super::failure::Failure;
use crate::flags::{Output, OutputFlag};
use crate::host::host_daemons;
use pilothouse_ops::Findings;

/// Prints the findings, as text if `format` is `None`. Then it fails if a check has failed. Warnings do not count.
pub fn report(findings: &Findings, format: Option<OutputFlag>, console: Console) -> Result<ExitStatus, Failure> {
    console.data(&match format {
        Some(OutputFlag { junit: true, .. }) => checks::junit(findings),
        Some(OutputFlag {
            output: Output::Json, ..
        }) => checks::json(findings),
        _ => checks::text(findings, console.style()),
    })?;
    let sudo = findings
        .failures()
        .find_map(|line| host_daemons::hint_after_denial(&line.message));
    match findings.failures().count() {
        0 => Ok(ExitStatus::Done),
        failed => Err(
            Failure::new(format!("{failed} of {} checks found a problem", findings.checks.len()))
                .hint(sudo.unwrap_or("begin with the lines that say `fail`; nothing was changed")),
        ),
    }
}
