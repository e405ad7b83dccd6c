//! Asks the operator before a dangerous change.

use std::io::{BufRead as _, IsTerminal as _};

use super::console::{Console, Tone};
use super::failure::Failure;

pub(crate) fn confirm(console: Console) -> Result<(), Failure> {
    if !std::io::stdin().is_terminal() {
        return Err(
            Failure::usage("this needs a confirmation, but stdin is not a terminal; nothing was changed")
                .hint("confirm with --yes"),
        );
    }
    console.note("continue? [y/N]");
    let mut answer = String::new();
    std::io::stdin().lock().read_line(&mut answer)?;
    if matches!(answer.trim(), "y" | "Y" | "yes") {
        Ok(())
    } else {
        Err(Failure::new("nothing was changed"))
    }
}

/// Asks only on a terminal, and otherwise continues with a warning. It serves the questions that an earlier release did
/// not ask, because scripts for that release must keep working.
pub(crate) fn confirm_on_a_terminal(console: Console) -> Result<(), Failure> {
    if std::io::stdin().is_terminal() {
        return confirm(console);
    }
    let warning = console.err_paint(Tone::Doubtful, "warning:");
    console.note(&format!(
        "{warning} continuing without a confirmation, because stdin is not a terminal"
    ));
    Ok(())
}
