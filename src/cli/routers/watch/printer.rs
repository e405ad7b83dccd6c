//! Prints the events of `routers watch`, for people or as JSON lines.

use std::io;

use super::copy::Event;
use crate::events::render::rfc3339;
use crate::routers::render::labels;
use pilothouse_console::flags::Output;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::text::{json_line, known, object};
use pilothouse_domain::text::{counted, is_unprintable};
use pilothouse_domain::timing::millis;
use pilothouse_ops::events::since_1970;

/// Lines are written at the latest when this many bytes wait.
const BUFFERED_BYTES_MAX: usize = 64 * 1024;

pub(super) struct Printer {
    output: Output,
    console: Console,
    lines: String,
    /// The result of the writes since the last `flush`.
    written: io::Result<bool>,
}

impl Printer {
    pub(super) const fn new(output: Output, console: Console) -> Self {
        Self {
            output,
            console,
            lines: String::new(),
            written: Ok(true),
        }
    }

    pub(super) fn event(&mut self, event: &Event<'_>) {
        let router = event.router;
        self.add(&match self.output {
            Output::Json => json_line(&object! {
                event: event.kind,
                id: &router.id,
                labels: &router.labels,
                version: known(&router.software_version),
                connected: event.is_connected,
            }),
            Output::Table => {
                let connection = if event.is_connected {
                    "connected"
                } else {
                    "not connected"
                };
                let details = format!("{}  ({connection})  {}", router.id, labels(&router.labels));
                line(event.kind.into(), details.trim_end_matches("  -"))
            }
        });
    }

    pub(super) fn synced(&mut self, routers: usize) {
        self.add(&match self.output {
            Output::Json => json_line(&object! { event: "synced", routers: routers, }),
            Output::Table => line("synced", &counted(routers, "router")),
        });
    }

    pub(super) fn stale(&mut self, reason: &str) {
        self.add(&match self.output {
            Output::Json => json_line(&object! { event: "stale", reason: reason, }),
            Output::Table => line("stale", &format!("reconnecting: {reason}")),
        });
    }

    /// Returns false once stdout is closed.
    pub(super) fn flush(&mut self) -> io::Result<bool> {
        self.write();
        std::mem::replace(&mut self.written, Ok(true))
    }

    fn add(&mut self, line: &str) {
        self.lines += line;
        if self.lines.len() >= BUFFERED_BYTES_MAX {
            self.write();
        }
    }

    fn write(&mut self) {
        if matches!(self.written, Ok(true)) && !self.lines.is_empty() {
            self.written = self.console.more_data(&self.lines);
        }
        self.lines.clear();
    }
}

fn line(kind: &str, details: &str) -> String {
    let now = rfc3339(millis(since_1970()));
    format!("{now:24}  {kind:12}  {}\n", details.replace(is_unprintable, " "))
}
