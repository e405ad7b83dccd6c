//! `help`: the pages of the guide, and clap's help of each command.

use clap::CommandFactory as _;

use crate::arguments::Arguments;
use crate::console::Console;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use pilothouse_guide::{PAGES, Page};

pub(super) fn print(topic: &[String], console: Console) -> Result<ExitStatus, Failure> {
    let text = match topic {
        [] => Arguments::command().render_help().to_string() + &pages(),
        [name] if page(name).is_some() => page(name).map(readable).unwrap_or_default(),
        path => help_of(path)?,
    };
    console.data(&text)?;
    Ok(ExitStatus::Done)
}

fn page(name: &str) -> Option<&'static Page> {
    PAGES.iter().find(|page| page.topic == name)
}

fn pages() -> String {
    let lines: String = PAGES
        .iter()
        .map(|page| format!("  {:<14} {}\n", page.topic, page.about))
        .collect();
    format!("\nPages of the guide, for `pilothouse help TOPIC`:\n{lines}")
}

/// The text without the HTML comments, which mark commands for the tests.
fn readable(page: &Page) -> String {
    let lines = page.text.lines().filter(|line| !line.starts_with("<!--"));
    lines.flat_map(|line| [line, "\n"]).collect()
}

fn help_of(path: &[String]) -> Result<String, Failure> {
    let mut command = Arguments::command();
    command.build();
    let mut found = &mut command;
    for name in path {
        let unknown = || {
            Failure::usage(format!("no guide page or command is called {:?}", path.join(" ")))
                .hint("`pilothouse help` lists all pages and commands")
        };
        found = found.find_subcommand_mut(name).ok_or_else(unknown)?;
    }
    Ok(found.render_long_help().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prints_pages_without_marks_and_the_help_of_commands() {
        let recovery = readable(page("recovery").unwrap());
        assert!(
            recovery.starts_with("# Controllers are lost") && !recovery.contains("<!--"),
            "{recovery}"
        );
        let path = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        assert!(help_of(&path("cluster add")).unwrap().contains("--peer"));
        assert!(help_of(&path("cluster nonsense")).is_err());
    }
}
