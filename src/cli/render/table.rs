//! Tables without borders that are readable without colour.

use comfy_table::presets::NOTHING;

use crate::console::{Tone, paint};
use pilothouse_domain::text::is_unprintable;

/// A table with a header. Each row has one tone.
#[derive(Debug, Clone, Default)]
pub struct Table {
    header: Vec<&'static str>,
    rows: Vec<(Tone, Vec<String>)>,
}

impl Table {
    #[must_use]
    pub fn new(header: &[&'static str]) -> Self {
        Self { header: header.to_vec(), rows: Vec::new() }
    }

    pub fn row(&mut self, tone: Tone, cells: Vec<String>) {
        self.rows.push((tone, cells));
    }

    /// Adds a column to the rows so far.
    pub fn column(&mut self, name: &'static str, cells: impl Iterator<Item = String>) {
        self.header.push(name);
        self.rows.iter_mut().zip(cells).for_each(|((_, row), cell)| row.push(cell));
    }

    #[must_use]
    pub fn render(&self, colour: bool) -> String {
        let mut table = comfy_table::Table::new();
        table.load_preset(NOTHING).set_header(self.header.clone());
        for (_, cells) in &self.rows {
            // Remote text may contain line breaks and escape sequences.
            table.add_row(cells.iter().map(|cell| cell.replace(is_unprintable, " ")).collect::<Vec<_>>());
        }
        for column in table.column_iter_mut() {
            column.set_padding((0, 2));
        }
        let tones = std::iter::once(Tone::Strong).chain(self.rows.iter().map(|(tone, _)| *tone));
        let lines = table.lines().zip(tones).map(|(line, tone)| paint(colour, tone, line.trim_end()) + "\n");
        lines.collect()
    }
}

/// Formats names with their values, one per line, in two aligned columns.
#[must_use]
pub fn facts(facts: &[(&str, String)]) -> String {
    let width = facts.iter().map(|(name, _)| name.len()).max().unwrap_or(0) + 2;
    facts.iter().map(|(name, value)| format!("{name:width$}{value}\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aligns_columns_with_and_without_colour() {
        let mut table = Table::new(&["ID", "STATE"]);
        table.row(Tone::Plain, vec!["1".into(), "up".into()]);
        table.row(Tone::Bad, vec!["22".into(), "down\nfor long".into()]);
        assert_eq!(table.render(false), "ID  STATE\n1   up\n22  down for long\n");
        assert_eq!(table.render(true), "\x1b[1mID  STATE\x1b[0m\n1   up\n\x1b[31m22  down for long\x1b[0m\n");
    }
}
