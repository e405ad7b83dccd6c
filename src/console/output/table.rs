//! Tables without borders that are readable without colour, also on a narrow terminal.

use comfy_table::presets::NOTHING;

use super::console::{Style, Tone, paint};
use super::wrap;
use pilothouse_domain::text::is_unprintable;

/// A narrower column of text is harder to read than lines that are too long.
const FOLDED_CHARS_MIN: usize = 10;

/// A table with a header. Each row has one tone.
#[derive(Debug, Clone, Default)]
pub struct Table {
    header: Vec<&'static str>,
    rows: Vec<(Tone, Vec<String>)>,
    /// If this table continues another one, the widths of that one's columns. It is then printed without its header.
    widths_above: Option<Vec<usize>>,
}

/// The name and the width of each column of a table.
#[derive(Debug, Clone)]
pub struct Layout(Vec<(&'static str, usize)>);

impl Table {
    pub fn new(header: &[&'static str]) -> Self {
        Self {
            header: header.to_vec(),
            ..Self::default()
        }
    }

    pub fn row(&mut self, tone: Tone, cells: Vec<String>) {
        self.rows.push((tone, cells));
    }

    /// Adds a column. `cells` has one text for each row that the table has so far.
    pub fn column(&mut self, name: &'static str, cells: impl Iterator<Item = String>) {
        self.header.push(name);
        for ((_, row), cell) in self.rows.iter_mut().zip(cells) {
            row.push(cell);
        }
    }

    /// Leaves out as many of the `optional` columns as a narrow terminal requires. The empty ones go first, and then
    /// the others in the given order.
    #[must_use]
    pub fn fitted(mut self, style: Style, optional: &[&str]) -> Self {
        let mut optional = optional.to_vec();
        optional.sort_by_key(|name| self.is_filled(name));
        for name in optional {
            if !self.fits(style) {
                self.remove(name);
            }
        }
        self
    }

    fn remove(&mut self, column: &str) {
        let Some(index) = self.position(column) else { return };
        self.header.remove(index);
        for (_, cells) in &mut self.rows {
            cells.remove(index);
        }
    }

    pub fn layout(&self) -> Layout {
        let mut columns = Vec::new();
        for (index, name) in self.header.iter().enumerate() {
            let widths = self.rows.iter().map(|(_, cells)| cells[index].chars().count());
            columns.push((*name, widths.fold(name.len(), usize::max)));
        }
        Layout(columns)
    }

    /// Makes this table the continuation of one with this layout, whose columns it must have too. A column grows if a
    /// cell needs that.
    #[must_use]
    pub fn below(mut self, above: &Layout) -> Self {
        for name in self.header.clone() {
            if !above.0.iter().any(|(kept, _)| *kept == name) {
                self.remove(name);
            }
        }
        self.widths_above = Some(above.0.iter().map(|(_, width)| *width).collect());
        self
    }

    /// Whether some row has a value in this column. A cell with `-` has none.
    pub fn is_filled(&self, column: &str) -> bool {
        let at = self.position(column);
        at.is_some_and(|at| self.rows.iter().any(|(_, cells)| cells[at] != "-"))
    }

    pub fn fits(&self, style: Style) -> bool {
        style.columns == Style::PLAIN.columns
            || self
                .lines()
                .iter()
                .all(|line| line.trim_end().chars().count() <= style.columns)
    }

    fn position(&self, column: &str) -> Option<usize> {
        self.header.iter().position(|name| *name == column)
    }

    /// One line for each row. If the lines would be too long for the terminal, each row becomes a block with one line
    /// for each cell that is not empty, as `facts` formats it.
    pub fn render(&self, style: Style) -> String {
        if !self.rows.is_empty() && !self.fits(style) {
            return self.blocks(style);
        }
        let tones = std::iter::once(Tone::Strong).chain(self.rows.iter().map(|(tone, _)| *tone));
        let mut text = String::new();
        let hidden_header = usize::from(self.widths_above.is_some());
        for (line, tone) in self.lines().iter().zip(tones).skip(hidden_header) {
            text += &paint(style.colour, tone, &fold(style, "", line.trim_end()));
            text.push('\n');
        }
        text
    }

    fn lines(&self) -> Vec<String> {
        let mut table = comfy_table::Table::new();
        table.load_style(NOTHING);
        match &self.widths_above {
            Some(widths) => table.set_header(widths.iter().map(|width| "-".repeat(*width))),
            None => table.set_header(self.header.clone()),
        };
        for (_, cells) in &self.rows {
            table.add_row(cells.iter().map(|cell| printable(cell)));
        }
        for column in table.column_iter_mut() {
            column.set_padding((0, 2));
        }
        table.lines().collect()
    }

    fn blocks(&self, style: Style) -> String {
        let mut blocks = Vec::new();
        for (tone, cells) in &self.rows {
            let named = self.header.iter().copied().zip(cells.iter().cloned());
            let filled: Vec<_> = named.filter(|(_, cell)| !cell.is_empty()).collect();
            blocks.push(paint(style.colour, *tone, facts(style, &filled).trim_end()) + "\n");
        }
        blocks.join("\n")
    }
}

/// Formats names with their values in two aligned columns. As in a table, a value is one line of printable text.
pub fn facts(style: Style, facts: &[(&str, String)]) -> String {
    let width = facts.iter().map(|(name, _)| name.len()).max().unwrap_or(0) + 2;
    facts
        .iter()
        .map(|(name, value)| fold(style, &format!("{name:width$}"), &printable(value)) + "\n")
        .collect()
}

/// Appends `text` to `label`, and continues it in further lines that are indented by the label's width. A word is
/// broken only if it is longer than a line. A command in backticks that does not fit gets a line with less indentation,
/// unless it is wider than the terminal.
pub fn fold(style: Style, label: &str, mut text: &str) -> String {
    let indent = label.chars().count();
    let room = style.columns.saturating_sub(indent).max(FOLDED_CHARS_MIN);
    let mut folded = label.to_owned();
    let mut is_first = true;
    while !text.is_empty() {
        let (line, rest) = text.split_at(line_end(text, room, style.columns));
        let overhang = line.chars().count().saturating_sub(room);
        if !is_first || (overhang > 0 && indent > 0) {
            folded.truncate(folded.trim_end().len());
            folded += &format!("\n{:1$}", "", indent.saturating_sub(overhang));
        }
        folded += line;
        text = rest.trim_start();
        is_first = false;
    }
    folded
}

/// The length in bytes of the next line of `text`. It has at most `room` characters, unless it is a single command that
/// fits into the terminal's `columns`.
fn line_end(text: &str, room: usize, columns: usize) -> usize {
    let Some((end_of_room, _)) = text.char_indices().nth(room) else {
        return text.len();
    };
    let first = &text[..wrap::first_break(text)];
    let is_command = first.contains(' ') && first.chars().count() <= columns;
    match wrap::last_break(text, room) {
        Some(end) => end,
        None if is_command => first.len(),
        None => text[..end_of_room].rfind(' ').unwrap_or(end_of_room),
    }
}

/// Replaces line breaks and escape sequences, which text from another process may contain.
fn printable(text: &str) -> String {
    text.replace(is_unprintable, " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aligns_columns_with_and_withstyle() {
        let mut table = Table::new(&["ID", "STATE"]);
        table.row(Tone::Plain, vec!["1".into(), "up".into()]);
        table.row(Tone::Bad, vec!["22".into(), "down\nfor long".into()]);
        assert_eq!(table.render(Style::PLAIN), "ID  STATE\n1   up\n22  down for long\n");
        assert_eq!(
            table.render(Style {
                colour: true,
                columns: 17
            }),
            "\x1b[1mID  STATE\x1b[0m\n1   up\n\x1b[31m22  down for long\x1b[0m\n"
        );
    }

    #[test]
    fn prints_blocks_if_a_row_is_too_wide() {
        let mut table = Table::new(&["ID", "STATE"]);
        table.row(Tone::Plain, vec!["1".into(), "down since\nlast week".into()]);
        table.row(Tone::Plain, vec!["2".into(), "é".repeat(12)]);
        let shown = table.render(Style {
            columns: 17,
            ..Style::PLAIN
        });
        assert_eq!(
            shown,
            "ID     1\nSTATE  down since\n       last week\n\nID     2\nSTATE  éééééééééé\n       éé\n"
        );
    }

    #[test]
    fn keeps_a_command_on_one_line() {
        let style = Style {
            columns: 20,
            ..Style::PLAIN
        };
        assert_eq!(
            fold(style, "hint: ", "run `pilothouse check` now"),
            "hint: run\n  `pilothouse check`\n      now"
        );
    }
}
