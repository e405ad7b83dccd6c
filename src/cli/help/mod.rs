//! `help`: the pages of the guide, and clap's help of each command.

pub(crate) mod man;
pub mod render;

use clap::CommandFactory as _;

use crate::arguments::Arguments;
use crate::shell::output::console::{Console, Style, Tone};
use crate::shell::output::exit::ExitStatus;
use crate::shell::output::failure::Failure;
use crate::shell::output::table::{Table, fold};
use pilothouse_guide::{PAGES, Page};

pub(crate) fn print(topic: &[String], console: Console) -> Result<ExitStatus, Failure> {
    let text = match topic {
        [] => Arguments::command().render_help().to_string() + &pages(console.style()),
        [name] if let Some(page) = page(name) => readable(page.text, console.style()),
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

/// The text with tables that fit the terminal, and without the HTML comments, which mark commands for the tests.
fn readable(markdown: &'static str, style: Style) -> String {
    let cells = |line: &'static str| line.trim_matches('|').split('|').map(str::trim);
    let mut lines = markdown.lines().filter(|line| !line.starts_with("<!--")).peekable();
    let mut text = String::new();
    while let Some(line) = lines.next() {
        if lines.next_if(|rule| rule.starts_with("|-")).is_none() {
            text.extend([line, "\n"]);
            continue;
        }
        let mut table = Table::new(&cells(line).collect::<Vec<_>>());
        while let Some(row) = lines.next_if(|row| row.starts_with('|')) {
            table.row(Tone::Plain, cells(row).map(str::to_owned).collect());
        }
        text += &table.render(style);
    }
    text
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
        let recovery = readable(page("recovery").unwrap().text, Style::PLAIN);
        assert!(
            recovery.starts_with("# Controllers are lost") && !recovery.contains("<!--"),
            "{recovery}"
        );
        let path = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        assert!(help_of(&path("cluster add")).unwrap().contains("--peer"));
        assert!(help_of(&path("cluster nonsense")).is_err());
    }

    #[test]
    fn tables_of_all_pages_fit_a_narrow_terminal() {
        let style = Style {
            columns: 60,
            ..Style::PLAIN
        };
        let table = "a\n| b | c |\n|---|--:|\n| 1 | 2 |\nd";
        assert_eq!(readable(table, style), "a\nb  c\n1  2\nd\n");
        for page in PAGES {
            let text = readable(page.text, style);
            let prose = |line: &&str| !line.starts_with('|') && page.text.lines().any(|own| own == *line);
            let wide = text.lines().find(|line| line.chars().count() > 60 && !prose(line));
            assert_eq!(wide, None, "{}", page.topic);
        }
    }
}
