//! Turns a page of the guide into text for a terminal. Names stay in backticks, as in all messages.

use crate::shell::output::console::{Style, Tone, paint};
use crate::shell::output::table::Table;
use pilothouse_guide::PAGES;

pub(super) fn readable(markdown: &'static str, style: Style) -> String {
    let cells = |line: &'static str| line.trim_matches('|').split('|').map(str::trim);
    // Comments mark commands for the tests.
    let is_shown = |line: &&str| !line.starts_with("<!--") && !line.starts_with("![");
    let mut lines = markdown.lines().filter(is_shown).peekable();
    let mut text = String::new();
    while let Some(line) = lines.next() {
        if line.starts_with("```") {
            for code in lines.by_ref().take_while(|line| !line.starts_with("```")) {
                text.extend([if code.is_empty() { "" } else { "    " }, code, "\n"]);
            }
        } else if line.starts_with('#') {
            text += &heading(line, style);
        } else if lines.next_if(|rule| rule.starts_with("|-")).is_some() {
            let mut table = Table::new(&cells(line).collect::<Vec<_>>());
            while let Some(row) = lines.next_if(|row| row.starts_with('|')) {
                table.row(Tone::Plain, cells(row).map(plain).collect());
            }
            text += &table.render(style);
        } else {
            text += &(plain(line) + "\n");
        }
    }
    text
}

fn heading(line: &str, style: Style) -> String {
    let title = line.trim_start_matches(['#', ' ']);
    let rule = if line.starts_with("##") { "-" } else { "=" };
    let rule = rule.repeat(title.chars().count().min(style.columns));
    format!("{}\n{rule}\n", paint(style.colour, Tone::Strong, title))
}

/// A line without emphasis, in which each link names the command that shows its page.
fn plain(line: &str) -> String {
    let mut line = line.replace("**", "");
    while let Some((before, words, target, after)) = link(&line) {
        let page = target
            .split_once(".md")
            .map(|(name, _)| name.replace("events", "alerts").replace("health-checks", "checks"));
        line = match page.filter(|name| PAGES.iter().any(|page| page.topic == name)) {
            Some(topic) => format!("{before}{words} (`pilothouse help {topic}`){after}"),
            None if target.starts_with('#') => format!("{before}{words}{after}"),
            None => format!("{before}{words} ({}){after}", target.trim_start_matches("../")),
        };
    }
    line
}

/// The parts of a line around its first link.
fn link(line: &str) -> Option<(&str, &str, &str, &str)> {
    let (start, rest) = line.split_once("](")?;
    let (before, words) = start.rsplit_once('[')?;
    let (target, after) = rest.split_once(')')?;
    Some((before, words, target, after))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renders_headings_links_code_and_tables() {
        let page = "# A\n**b** [c](events.md#d)\n<!-- e -->\n```sh\n# f\n```\n| g | h |\n|---|--:|\n| 1 | [2](#i) |";
        let text = "A\n=\nb c (`pilothouse help alerts`)\n    # f\ng  h\n1  2\n";
        assert_eq!(readable(page, Style::PLAIN), text);
    }

    #[test]
    fn no_page_keeps_markup_and_tables_fit_a_narrow_terminal() {
        let style = Style {
            columns: 60,
            ..Style::PLAIN
        };
        for page in PAGES {
            let text = readable(page.text, style);
            for markup in ["](", "```", "**", "\n#", "\n|", "<!--"] {
                assert!(!text.contains(markup), "{}: {markup}", page.topic);
            }
            let prose: Vec<_> = page
                .text
                .lines()
                .filter(|line| !line.starts_with('|'))
                .map(plain)
                .collect();
            let is_prose = |line: &str| prose.iter().any(|own| own.ends_with(line.trim_start()));
            let wide = text.lines().find(|line| line.chars().count() > 60 && !is_prose(line));
            assert_eq!(wide, None, "{}", page.topic);
        }
    }
}
