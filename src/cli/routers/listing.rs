//! Prints routers while their pages arrive, so that the memory of a command does not grow with the fleet.

use std::io;

use super::render::{columns, fitted, list_json, router_json};
use pilothouse_console::flags::{Output, OutputFlag};
use pilothouse_console::output::console::Console;
use pilothouse_console::output::table::Layout;
use pilothouse_console::output::text::json;
use pilothouse_proto::admin::{ListRoutersResponse, RouterStatus};

/// The routers are printed in blocks of about this many. The first block sets the columns of a table.
const BLOCK_ROUTERS: usize = 2_000;
/// How `json` prints a listing without routers.
const NO_ROUTERS: &str = "\"routers\": []";
const ROUTER_INDENT: &str = "\n    ";

pub(super) struct Listing<'a> {
    format: &'a OutputFlag,
    console: Console,
    block: Vec<RouterStatus>,
    has_begun: bool,
    layout: Option<Layout>,
}

impl<'a> Listing<'a> {
    pub(super) const fn new(format: &'a OutputFlag, console: Console) -> Self {
        Self {
            format,
            console,
            block: Vec::new(),
            has_begun: false,
            layout: None,
        }
    }

    /// Returns false once stdout is closed.
    pub(super) fn add(&mut self, routers: Vec<RouterStatus>) -> io::Result<bool> {
        self.block.extend(routers);
        if self.block.len() < BLOCK_ROUTERS {
            return Ok(true);
        }
        let text = self.take_block(true);
        self.console.more_data(&text)
    }

    /// Prints the rest. Only this completes the JSON, so that a failure halfway leaves no valid document. `overall`
    /// has what the pages say beside their routers.
    pub(super) fn finish(mut self, overall: &ListRoutersResponse) -> io::Result<()> {
        let mut text = self.take_block(self.has_begun);
        if self.format.output == Output::Json {
            let empty = json(&list_json(overall));
            match empty.split_once(NO_ROUTERS).filter(|_| self.has_begun) {
                Some((_, after_routers)) => text += &format!("\n  ]{after_routers}"),
                None => text = empty,
            }
        }
        self.console.data(&text)
    }

    fn take_block(&mut self, is_partial: bool) -> String {
        let routers = std::mem::take(&mut self.block);
        if self.format.output == Output::Json {
            return routers.iter().map(|router| self.json_element(router)).collect();
        }
        self.has_begun = true;
        let style = self.console.style();
        let all = columns(&routers, self.format.wide, is_partial);
        let table = match &self.layout {
            Some(above) => all.below(above),
            None if self.format.wide => all,
            None => fitted(all, style),
        };
        self.layout.get_or_insert_with(|| table.layout());
        table.render(style)
    }

    fn json_element(&mut self, router: &RouterStatus) -> String {
        let before = if self.has_begun { "," } else { "{\n  \"routers\": [" };
        self.has_begun = true;
        // JSON escapes the line breaks within a text, so this indents only the structure.
        let element = json(&router_json(router)).trim_end().replace('\n', ROUTER_INDENT);
        format!("{before}{ROUTER_INDENT}{element}")
    }
}
