//! `help`: the pages of the guide, and clap's help of each command.

pub(crate) mod groups;
pub(crate) mod man;
mod markdown;
pub mod render;
mod search;

use clap::CommandFactory as _;

use crate::arguments::Arguments;
use crate::shell::output::console::{Console, Style};
use crate::shell::output::exit::ExitStatus;
use crate::shell::output::failure::Failure;
use crate::shell::output::table::fold;
use pilothouse_guide::{PAGES, Page};

pub(crate) fn print(topic: &[String], console: Console) -> Result<ExitStatus, Failure> {
    let text = match topic {
        [] => groups::program(console.style()).render_help().to_string() + &pages(console.style()),
        [name] => match page(name) {
            Some(page) => markdown::readable(page.text, console.style()),
            None => help_of(topic)?,
        },
        path => help_of(path)?,
    };
    console.data(&text)?;
    Ok(ExitStatus::Done)
}

fn page(name: &str) -> Option<&'static Page> {
    PAGES.iter().find(|page| page.topic == name)
}

fn pages(style: Style) -> String {
    let line = |page: &Page| fold(style, &format!("  {:<14} ", page.topic), page.about) + "\n";
    let lines: String = PAGES.iter().map(line).collect();
    format!("\nPages of the guide, for `pilothouse help TOPIC`:\n{lines}")
}

fn help_of(path: &[String]) -> Result<String, Failure> {
    let mut command = Arguments::command();
    command.build();
    let mut found = &mut command;
    for name in path {
        found = found
            .find_subcommand_mut(name)
            .ok_or_else(|| unknown(&path.join(" ")))?;
    }
    Ok(found.render_long_help().to_string())
}

fn unknown(topic: &str) -> Failure {
    let failure = Failure::usage(format!("no guide page or command is called {topic:?}"));
    let found = search::pages_about(topic);
    if found.is_empty() {
        return failure.hint("`pilothouse help` lists all pages and commands");
    }
    let lines = found
        .iter()
        .map(|page| format!("\n  pilothouse help {:<16} {}", page.topic, page.about));
    failure.hint(format!("these pages mention it:{}", String::from_iter(lines)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prints_the_help_of_commands() {
        let path = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        assert!(help_of(&path("cluster add")).unwrap().contains("--peer"));
        assert!(help_of(&path("cluster nonsense")).is_err());
    }
}
