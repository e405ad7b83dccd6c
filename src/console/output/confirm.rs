//! Asks the operator before a dangerous change.

use std::io::{BufRead as _, IsTerminal as _};

use super::console::Console;
use super::failure::Failure;

pub fn confirm(console: Console) -> Result<(), Failure> {
    if !std::io::stdin().is_terminal() {
        return Err(Failure::usage(
            "this change needs a confirmation, but stdin is not a terminal, so it was not made",
        )
        .hint("confirm with --yes"));
    }
    console.note("continue? [y/N]");
    let mut answer = String::new();
    std::io::stdin().lock().read_line(&mut answer)?;
    if matches!(answer.trim(), "y" | "Y" | "yes") {
        Ok(())
    } else {
        Err(Failure::new("this change was not made"))
    }
}
