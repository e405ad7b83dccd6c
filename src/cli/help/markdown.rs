//! Turns a page of the guide into text for a terminal. Names stay in backticks, as in all messages.

use pilothouse_console::output::console::{Style, Tone, paint};
use pilothouse_console::output::table::{Table, fold};

/// Prose is hard to read in longer lines, however wide the terminal is.
const PROSE_COLUMNS_MAX: usize = 100;
/// A pipe has no width, but often ends in a pager.
const PIPE_COLUMNS: usize = 80;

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
            // `line` is the header of a table, and the condition has consumed the rule below it.
            let mut table = Table::new(&cells(line).collect::<Vec<_>>());
            while let Some(row) = lines.next_if(|row| row.starts_with('|')) {
                table.row(Tone::Plain, cells(row).map(plain).collect());
            }
            text += &table.render(style);
        } else if line.is_empty() {
            text.push('\n');
        } else {
            let mut joined = line.to_owned();
            while let Some(next) = lines.next_if(|next| continues_paragraph(next)) {
                joined.push(' ');
                joined.push_str(next.trim_start());
            }
            text += &paragraph(&joined, style);
        }
    }
    text
}

fn continues_paragraph(line: &str) -> bool {
    !line.is_empty() && !line.starts_with(['#', '|']) && !line.starts_with("```") && list_marker(line).is_empty()
}

/// The start of an item in a list, such as `- ` or `2. `. It is empty for any other line.
fn list_marker(line: &str) -> &str {
    let item = line.trim_start();
    let after_number = item.trim_start_matches(|character: char| character.is_ascii_digit());
    let rest = item.strip_prefix("- ").or(after_number.strip_prefix(". "));
    rest.map_or("", |rest| &line[..line.len() - rest.len()])
}

/// Wraps a paragraph, or an item of a list below its marker.
fn paragraph(joined: &str, mut style: Style) -> String {
    // The width of `Style::PLAIN` stands for an output without a width, such as a pipe.
    style.columns = if style.columns == Style::PLAIN.columns {
        PIPE_COLUMNS
    } else {
        style.columns.min(PROSE_COLUMNS_MAX)
    };
    let marker = list_marker(joined);
    fold(style, marker, &plain(&joined[marker.len()..])) + "\n"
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
        let file = target.split('#').next().unwrap_or(target);
        // A file in another folder is no page of the guide, even if it has the name of one.
        let page = pilothouse_guide::find(file).filter(|_| !file.contains('/'));
        line = match page {
            Some(page) => format!("{before}{words} (`pilothouse help {}`){after}", page.topic),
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
    use pilothouse_guide::PAGES;

    #[test]
    fn renders_headings_links_code_and_tables() {
        let page = "# A\n**b** [c](events.md#d)\n<!-- e -->\n```sh\n# f\n```\n| g | h |\n|---|--:|\n| 1 | [2](#i) |";
        let text = "A\n=\nb c (`pilothouse help alerts`)\n    # f\ng  h\n1  2\n";
        assert_eq!(readable(page, Style::PLAIN), text);
    }

    #[test]
    fn joins_and_wraps_paragraphs_and_items_of_lists() {
        let style = Style {
            columns: 16,
            ..Style::PLAIN
        };
        let page = "one [two\nthree](#a) four five\n\n- six seven eight\n  nine\n10. ten eleven twelve";
        let text = "one two three\nfour five\n\n- six seven\n  eight nine\n10. ten eleven\n    twelve\n";
        assert_eq!(readable(page, style), text);
    }

    #[test]
    fn no_page_keeps_markup_and_all_but_code_fits_a_narrow_terminal() {
        let style = Style {
            columns: 60,
            ..Style::PLAIN
        };
        for page in PAGES {
            let text = readable(page.text, style);
            for markup in ["](", "```", "**", "\n#", "\n|", "<!--"] {
                assert!(!text.contains(markup), "{}: {markup}", page.topic);
            }
            let code = String::from_iter(page.text.split("```").skip(1).step_by(2));
            let is_code = |line: &str| line.strip_prefix("    ").is_some_and(|line| code.contains(line));
            let wide = text.lines().find(|line| line.chars().count() > 60 && !is_code(line));
            assert_eq!(wide, None, "{}", page.topic);
        }
    }
}
