//! Breaks text into lines between words. A command in backticks stays on one line, so that an operator can copy it.

/// The position of the last space at which `text` can end a line of `room` characters.
pub(super) fn last_break(text: &str, room: usize) -> Option<usize> {
    let end = text.char_indices().nth(room).map_or(text.len(), |(at, _)| at);
    breaks(text).take_while(|at| *at <= end).last()
}

/// The length in bytes of the first word or command.
pub(super) fn first_break(text: &str) -> usize {
    breaks(text).next().unwrap_or(text.len())
}

fn breaks(text: &str) -> impl Iterator<Item = usize> {
    let mut is_in_command = false;
    text.match_indices([' ', '`']).filter_map(move |(at, found)| {
        if found == "`" {
            // A backtick without a partner begins no command.
            is_in_command = !is_in_command && text[at + 1..].contains('`');
            return None;
        }
        (!is_in_command).then_some(at)
    })
}

/// Wraps a note or an error. It breaks no word, because a long word is usually a path or an address.
pub(super) fn note(text: &str, columns: usize) -> String {
    Vec::from_iter(text.split('\n').map(|line| note_line(line, columns))).join("\n")
}

fn note_line(line: &str, columns: usize) -> String {
    // Such a line has a command without backticks, whose end is unknown.
    if line.contains("pilothouse ") && !line.contains('`') {
        return line.to_owned();
    }
    let mut rest = line.trim_start_matches(' ');
    let first_indent = line.len() - rest.len();
    let mut indent = first_indent;
    let mut lines = Vec::new();
    while !rest.is_empty() {
        let room = columns.saturating_sub(indent);
        let end = match rest.chars().nth(room) {
            None => rest.len(),
            Some(_) => last_break(rest, room).unwrap_or_else(|| first_break(rest)),
        };
        lines.push(format!("{:indent$}{}", "", &rest[..end]));
        rest = rest[end..].trim_start_matches(' ');
        indent = first_indent + 2;
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_breaks_neither_words_nor_commands() {
        for (text, expected) in [
            (
                "hint: run `pilothouse check` now",
                "hint: run\n  `pilothouse check`\n  now",
            ),
            ("see /a/very/long/path/to/a/file", "see\n  /a/very/long/path/to/a/file"),
            (
                "run:\n  pilothouse cluster status\n",
                "run:\n  pilothouse cluster status\n",
            ),
            ("a ` alone begins no command", "a ` alone begins no\n  command"),
            ("ééééééééé éééééééééé é", "ééééééééé éééééééééé\n  é"),
        ] {
            assert_eq!(note(text, 20), expected);
        }
    }
}
