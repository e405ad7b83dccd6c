//! Formats two timelines side by side, within the width of the terminal. Pure functions.

use std::time::Duration;

use pilothouse_console::output::console::Style;
use pilothouse_console::output::table::fold;

/// Width of each of the two columns in a wide terminal or a pipe, in characters.
const COLUMN_MAX: usize = 44;
/// Width of the time at the start of each line.
const TIME: usize = 10;
/// The space between the columns.
const GAP: &str = "  ";

/// The column of a router.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    /// The router of 1.3.1.
    Left,
    /// The Pilothouse router.
    Right,
}

/// An event of a router.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    /// Time since the start.
    pub(super) at: Duration,
    pub(super) side: Side,
    pub(super) what: String,
}

/// Two columns of equal width.
#[derive(Debug, Clone, Copy)]
pub(super) struct Columns {
    width: usize,
}

impl Columns {
    pub(super) fn within(terminal_columns: usize) -> Self {
        let room = terminal_columns.saturating_sub(TIME + GAP.len());
        Self {
            width: COLUMN_MAX.min(room / 2),
        }
    }

    pub(super) fn heading(self, left: &str, right: &str) -> String {
        self.line("", left, right) + &self.line("", &rule(left), &rule(right))
    }

    /// Formats the events of both routers in order of time.
    pub(super) fn rows(self, mut entries: Vec<Entry>) -> String {
        entries.sort_by_key(|entry| entry.at);
        entries.iter().map(|entry| self.row(entry)).collect()
    }

    fn row(self, entry: &Entry) -> String {
        let style = Style {
            columns: self.width,
            ..Style::PLAIN
        };
        let mut time = format!("{:>6.1} s", entry.at.as_secs_f64());
        let mut lines = String::new();
        for text in fold(style, "", &entry.what).lines() {
            lines += &match entry.side {
                Side::Left => self.line(&time, text, ""),
                Side::Right => self.line(&time, "", text),
            };
            time.clear();
        }
        lines
    }

    fn line(self, time: &str, left: &str, right: &str) -> String {
        let line = format!("{time:TIME$}{left:width$}{GAP}{right}", width = self.width);
        format!("{}\n", line.trim_end())
    }
}

fn rule(text: &str) -> String {
    "-".repeat(text.chars().count())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(at_ms: u64, side: Side, what: &str) -> Entry {
        Entry {
            at: Duration::from_millis(at_ms),
            side,
            what: what.to_owned(),
        }
    }

    #[test]
    fn events_appear_in_their_column_in_order_of_time() {
        let text = Columns::within(usize::MAX).rows(vec![
            entry(2_500, Side::Right, "holds list 1.1"),
            entry(1_240, Side::Left, "took a list"),
        ]);
        assert_eq!(
            text,
            format!("   1.2 s  took a list\n   2.5 s  {}holds list 1.1\n", " ".repeat(46))
        );
        let head = Columns::within(usize::MAX).heading("theirs", "ours");
        assert_eq!(
            head.lines().next().unwrap(),
            format!("{}theirs{}ours", " ".repeat(10), " ".repeat(40))
        );
    }

    #[test]
    fn wraps_long_sentences_within_100_columns() {
        let long = "a newer list with 0 controllers came in and it closed each control connection that it had";
        let text =
            Columns::within(usize::MAX).rows(vec![entry(99_999, Side::Left, long), entry(99_999, Side::Right, long)]);
        assert_eq!(text.lines().count(), 6, "{text}");
        assert!(text.lines().all(|line| line.chars().count() <= 100), "{text}");
        assert_eq!(text.matches("100.0 s").count(), 2, "{text}");
    }
}
