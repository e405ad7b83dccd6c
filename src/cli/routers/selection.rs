//! Finds, prints and counts the routers that match a filter, page by page.
//!
//! A *selector* is a condition on a router's labels, as in `site=north,rack!=a7`.
//!
//! A response can be imperfect in two ways. Its view is not `current` unless it comes from a leader that a majority has
//! confirmed. Its `unreachable` lists the controllers that did not report their sessions, so their routers may look
//! disconnected.
//!
//! Terms: silence in `controller/admin/fleet.rs`.

use std::collections::BTreeMap;

use super::filter::Filter;
use super::listing::Listing;
use pilothouse_console::flags::{Output, Reach};
use pilothouse_console::input::selector::Selector;
use pilothouse_console::output::console::{Console, Style, Tone};
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::staleness;
use pilothouse_console::output::text::json;
use pilothouse_console::output::view::View;
use pilothouse_console::reach::{ANSWER_MAX, connect, request, within};
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::text::time_span;
use pilothouse_domain::timing::millis;
use pilothouse_proto::admin::{FindRoutersRequest, ListRoutersResponse, RouterFilter, RouterStatus, RouterSummary};
use pilothouse_rpc::fleet::RouterCounts;

/// The conditions of a command. Controllers apply `filter`, and the command checks the selectors itself.
#[derive(Default)]
pub(crate) struct RouterSelection {
    pub(super) filter: RouterFilter,
    pub(super) selectors: Vec<Selector>,
}

/// A part of the selected routers. The default is all of them.
#[derive(Default)]
pub(super) struct Range {
    /// It begins after this id.
    pub(super) after: String,
    pub(super) limit: Option<u32>,
}

impl RouterSelection {
    pub(super) fn by_labels(selectors: Vec<Selector>) -> Self {
        Self {
            selectors,
            ..Self::default()
        }
    }

    /// Narrows the selection to the longest prefix that these sorted ids share, so that a search skips most others.
    pub(super) fn around(mut self, ids: &[String]) -> Self {
        if let (Some(first), Some(last)) = (ids.first(), ids.last()) {
            let shared = first.chars().zip(last.chars()).take_while(|(one, other)| one == other);
            self.filter.id_prefix = shared.map(|(one, _)| one).collect();
        }
        self
    }

    /// Whether `filter` expresses all selectors, so that the controllers can limit the result.
    fn has_only_plain_selectors(&self) -> bool {
        self.filter.labels.len() == self.selectors.len()
    }

    pub(super) fn matches_name(&self, id: &str, labels: &BTreeMap<String, String>) -> bool {
        id.starts_with(&self.filter.id_prefix) && self.selectors.iter().all(|selector| selector.matches(labels))
    }

    /// Passes each page of matching routers to `visit`, until that returns false. Each page has the command's time
    /// limit. Returns what the pages say beside their routers.
    pub(super) async fn scan_range(
        &self,
        range: &Range,
        reach: &Reach,
        mut visit: impl FnMut(Vec<RouterStatus>) -> Result<bool, Failure>,
    ) -> Result<ListRoutersResponse, Failure> {
        let deadline = reach.deadline_or(ANSWER_MAX);
        let mut client = within(deadline, Box::pin(connect(reach))).await?;
        let mut overall = ListRoutersResponse::default();
        let mut after = range.after.clone();
        let mut left = range.limit.unwrap_or(u32::MAX);
        loop {
            let asked = FindRoutersRequest {
                filter: Some(self.filter.clone()),
                after: after.clone(),
                limit: if self.has_only_plain_selectors() { left } else { 0 },
            };
            let asking = Box::pin(async { Ok(client.find_routers(asked).await?) });
            let mut page = within(deadline, asking).await?;
            let mut routers = std::mem::take(&mut page.routers);
            after = routers.last().map(|last| last.id.clone()).unwrap_or_default();
            let has_next_page = page.more && !routers.is_empty();
            routers.retain(|router| self.matches_name(&router.id, &router.labels));
            add_page(&mut overall, page);
            overall.more = has_next_page || routers.len() > left as usize;
            routers.truncate(left as usize);
            left -= routers.len() as u32;
            if !visit(routers)? || !has_next_page || left == 0 {
                return Ok(overall);
            }
        }
    }

    /// Passes each matching router to `visit`. Returns what the pages say beside their routers.
    pub(crate) async fn scan(
        &self,
        reach: &Reach,
        mut visit: impl FnMut(RouterStatus),
    ) -> Result<ListRoutersResponse, Failure> {
        let visit_page = |routers: Vec<RouterStatus>| {
            routers.into_iter().for_each(&mut visit);
            Ok(true)
        };
        self.scan_range(&Range::default(), reach, visit_page).await
    }

    /// Prints the matching routers that `is_shown` accepts.
    pub(super) async fn print(
        &self,
        range: &Range,
        mut is_shown: impl FnMut(&RouterStatus) -> bool,
        reach: &Reach,
        console: Console,
    ) -> Result<ExitStatus, Failure> {
        let mut listing = Listing::new(&reach.output, console);
        let mut last = None;
        let print_page = |mut routers: Vec<RouterStatus>| {
            routers.retain(&mut is_shown);
            if let Some(router) = routers.last() {
                last = Some(router.id.clone());
            }
            Ok(listing.add(routers)?)
        };
        let overall = self.scan_range(range, reach, print_page).await?;
        staleness::warn(&View::of(&overall), console);
        listing.finish(&overall)?;
        let none = match self.filter.silent_ms {
            0 if !range.after.is_empty() => "no matching router follows that id",
            0 => "no such router is registered",
            _ => "no matching router is known to have been silent for that long",
        };
        match last {
            None if reach.output.output == Output::Table => console.note(none),
            Some(last) if overall.more && range.limit.is_some() => {
                console.note(&format!("there are more: continue with --after {last}"));
            }
            _ => {}
        }
        warn_of_unknown_silence(&overall, console);
        staleness::warn_of_gaps(&overall.unreachable, console);
        Ok(ExitStatus::Done)
    }

    pub(crate) async fn count(&self, reach: &Reach) -> Result<RouterSummary, Failure> {
        let counted_by_controllers = count(&self.filter, reach).await?;
        if self.has_only_plain_selectors() {
            return Ok(counted_by_controllers);
        }
        let mut counts = RouterCounts::default();
        let overall = self.scan(reach, |router| counts.add(&router)).await?;
        Ok(RouterSummary {
            list: counted_by_controllers.list,
            unreachable: overall.unreachable,
            view: overall.view,
            ..counts.summary()
        })
    }
}

/// If one page may be outdated or incomplete, the whole list may be.
fn add_page(overall: &mut ListRoutersResponse, page: ListRoutersResponse) {
    if overall.view.is_none() || View::of(overall).current {
        overall.view = page.view;
    }
    if overall.unreachable.is_empty() {
        overall.unreachable = page.unreachable;
    }
    overall.silence_known_ms = overall.silence_known_ms.or(page.silence_known_ms);
}

pub(crate) fn selection(filter: Filter) -> Result<RouterSelection, Failure> {
    let Filter {
        selector: selectors,
        prefix,
        state,
        held,
        source,
        software,
        controller,
        silent_for,
    } = filter;
    let [state, held, source, software_version] = [state, held, source, software].map(Option::unwrap_or_default);
    let prefix = prefix.map(String::from).unwrap_or_default();
    let labels = Vec::from_iter(selectors.iter().filter_map(Selector::plain));
    let filter = RouterFilter {
        labels: labels.iter().cloned().collect(),
        id_prefix: prefix,
        state,
        held,
        source,
        software_version,
        controller: controller.map_or(0, ControllerId::get),
        // On the wire, 0 means that there is no condition.
        silent_ms: silent_for.map_or(0, |time| millis(time).max(1)),
        ..RouterFilter::default()
    };
    // The labels of the filter are a map, so a repeated key has made it shorter.
    if filter.labels.len() < labels.len() {
        return Err(Failure::usage("a label is given twice").hint("a router must have all given labels"));
    }
    Ok(RouterSelection { filter, selectors })
}

/// Says that a selection by silence may be incomplete.
pub(super) fn warn_of_unknown_silence(found: &ListRoutersResponse, console: Console) {
    let Some(known_ms) = found.silence_known_ms else { return };
    let reason = if found.unreachable.is_empty() {
        format!(
            "a controller started or was removed {} ago, and for those routers the time counts from then",
            time_span(known_ms)
        )
    } else {
        "a controller does not report, and they may be connected to it".to_owned()
    };
    let label = console.err_paint(Tone::Doubtful, "warning:");
    console.note(&format!(
        "{label} routers are left out because the cluster cannot know for how long they have been silent: {reason}"
    ));
}

pub(crate) async fn count(filter: &RouterFilter, reach: &Reach) -> Result<RouterSummary, Failure> {
    request(reach, async |mut client| client.summarize_routers(filter.clone()).await).await
}

pub(crate) fn print_counts(
    summary: &RouterSummary,
    table: fn(&RouterSummary, Style) -> String,
    reach: &Reach,
    console: Console,
) -> Result<ExitStatus, Failure> {
    staleness::warn(&View::of(summary), console);
    console.data(&match reach.output.output {
        Output::Json => json(summary),
        Output::Table => table(summary, console.style()),
    })?;
    staleness::warn_of_gaps(&summary.unreachable, console);
    Ok(ExitStatus::Done)
}
