//! `help`: the pages of the guide, and clap's help of each command.

mod commands;
pub(crate) mod completions;
pub(crate) mod groups;
pub(crate) mod guesses;
pub(crate) mod man;
mod markdown;
pub(crate) mod render;
mod search;

use clap::CommandFactory as _;

use crate::arguments::Arguments;
use pilothouse_console::output::console::{Console, Style};
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::table::fold;
use pilothouse_guide::{GROUPS, Page};

pub(crate) fn print(topic: &[String], console: Console) -> Result<ExitStatus, Failure> {
    let text = match topic {
        [] => groups::program(console.style()).render_help().to_string() + &pages(console.style()),
        [name] if name == "commands" => commands::table(console.style()),
        [name] => match page(name) {
            Some(page) => markdown::readable(page.text, console.style()),
            None => help_of(topic)? + &namesake(name),
        },
        path => help_of(path)?,
    };
    console.data(&text)?;
    Ok(ExitStatus::Done)
}

fn page(name: &str) -> Option<&'static Page> {
    // `events.md` is a page, but `events` is a command.
    let is_command = Arguments::command().find_subcommand(name).is_some();
    if is_command { None } else { pilothouse_guide::find(name) }
}

/// Points from the help of a command to the page whose file has the same name.
fn namesake(command: &str) -> String {
    match pilothouse_guide::find(command) {
        Some(page) => format!("\nThe guide has a page on this: pilothouse help {}\n", page.topic),
        None => String::new(),
    }
}

fn pages(style: Style) -> String {
    let mut text = "\nPages of the guide, for `pilothouse help TOPIC`:\n".to_owned();
    for (heading, pages) in GROUPS {
        text += &format!("\n{heading}:\n");
        for page in *pages {
            text += &fold(style, &format!("  {:<16} ", page.topic), page.about);
            text.push('\n');
        }
    }
    text + "\n`pilothouse help commands` lists all commands with their subcommands.\n"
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
    fn finds_a_page_by_its_topic_or_its_file() {
        for name in [
            "checks",
            "health-checks",
            "health-checks.md",
            "src/guide/health-checks.md",
        ] {
            assert_eq!(page(name).unwrap().topic, "checks", "{name}");
        }
        assert_eq!(page("events.md").unwrap().topic, "alerts");
        assert!(page("events").is_none(), "the help of the command comes first");
        assert!(page("proto/README.md").is_none());
    }

    #[test]
    fn unlisted_pages_are_still_printed() {
        for topic in ["architecture", "robustness"] {
            assert!(!pages(Style::PLAIN).contains(&format!("\n  {topic} ")));
            assert_eq!(page(topic).unwrap().topic, topic);
        }
    }

    #[test]
    fn prints_the_help_of_commands() {
        let path = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        assert!(help_of(&path("cluster add")).unwrap().contains("--peer"));
        assert!(help_of(&path("cluster nonsense")).is_err());
    }
}
