//! Commands for many routers at once: filters, counts, convergence, and bulk changes.
//!
//! A *selector* is a condition on a router's labels, as in `site=north,rack!=a7`. A router's *silence* is the time for
//! which no controller has heard from it. To *forget* a router is to delete its registration.
//!
//! A response can be imperfect in two ways. Its view is not `current` unless it comes from a leader that a majority has
//! confirmed. Its `unreachable` lists the controllers that did not report their sessions, so their routers may look
//! disconnected.

use tokio::time::Instant;

use super::arguments::Targets;
use super::filter::Filter;
use super::render::{list, list_json, wide_list};
use super::render_fleet::spread;
use crate::shell::flags::{Output, Reach};
use crate::shell::if_needed::{IfNeeded, unchanged};
use crate::shell::input::selector::Selector;
use crate::shell::output::confirm::confirm;
use crate::shell::output::console::{Console, Style, Tone};
use crate::shell::output::exit::ExitStatus;
use crate::shell::output::failure::Failure;
use crate::shell::output::progress::Progress;
use crate::shell::output::staleness;
use crate::shell::output::text::json;
use crate::shell::output::text::listed;
use crate::shell::output::view::View;
use crate::shell::reach::{CHANGE_MAX, REPEAT_EVERY, request};
use crate::shell::restore_notes::{self, Fact};
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::text::{counted, routers_that, time_span};
use pilothouse_domain::timing::millis;
use pilothouse_proto::admin::{
    FindRoutersRequest, ForgetRoutersRequest, ListRoutersResponse, RouterFilter, RouterStatus, RouterSummary,
};
use pilothouse_rpc::fleet::{EXAMPLES, RouterState, summarize};

/// The note that forgetting a router ends its grace period, in which it may still renew an expired certificate.
pub(crate) const ENDS_GRACE: &str =
    "note: a forgotten router cannot renew a certificate that has expired, and another host can enroll under its id";
/// Routers in one request of a bulk change.
const CHANGED_AT_ONCE: usize = 250;

/// The conditions of a command. Controllers apply `filter`, and the command checks the selectors and the prefix itself.
pub(crate) struct Selection {
    filter: RouterFilter,
    selectors: Vec<Selector>,
    /// The prefix of the ids. Controllers can only check that an id contains it.
    prefix: String,
}

impl Selection {
    /// Whether `filter` expresses all conditions, so that the controllers can also limit and count the result.
    fn is_left_to_controllers(&self) -> bool {
        self.filter.labels.len() == self.selectors.len() && self.prefix.is_empty()
    }

    /// Finds the matching routers whose ids follow `after`. An empty `after` begins with the first router.
    pub(crate) async fn find(
        &self,
        reach: &Reach,
        after: &str,
        limit: Option<u32>,
    ) -> Result<ListRoutersResponse, Failure> {
        let mut found = find(
            reach,
            &self.filter,
            after,
            limit.filter(|_| self.is_left_to_controllers()),
        )
        .await?;
        found
            .routers
            .retain(|router| self.selectors.iter().all(|selector| selector.matches(&router.labels)));
        found.routers.retain(|router| router.id.starts_with(&self.prefix));
        let limit = limit.map_or(usize::MAX, |limit| limit as usize);
        found.more |= found.routers.len() > limit;
        found.routers.truncate(limit);
        Ok(found)
    }

    pub(crate) fn print(
        &self,
        found: &ListRoutersResponse,
        reach: &Reach,
        console: Console,
    ) -> Result<ExitStatus, Failure> {
        staleness::warn(&View::of(found), console);
        console.data(&match reach.output.output {
            Output::Json => json(&list_json(found)),
            Output::Table if reach.output.wide => wide_list(&found.routers, console.style()),
            Output::Table => list(&found.routers, console.style()),
        })?;
        let none = match self.filter.silent_ms {
            0 => "no such router is registered",
            _ => "no matching router is known to have been silent for that long",
        };
        match found.routers.last() {
            None if reach.output.output == Output::Table => console.note(none),
            Some(last) if found.more => console.note(&format!("there are more: continue with --after {}", last.id)),
            _ => {}
        }
        warn_of_unknown_silence(found, console);
        staleness::warn_of_gaps(&found.unreachable, console);
        Ok(ExitStatus::Done)
    }

    pub(crate) async fn count(&self, reach: &Reach) -> Result<RouterSummary, Failure> {
        let counted_by_controllers = count(&self.filter, reach).await?;
        if self.is_left_to_controllers() {
            return Ok(counted_by_controllers);
        }
        let found = self.find(reach, "", None).await?;
        Ok(RouterSummary {
            list: counted_by_controllers.list,
            unreachable: found.unreachable,
            view: found.view,
            ..summarize(found.routers.into_iter())
        })
    }
}

pub(crate) fn selection(filter: Filter) -> Result<Selection, Failure> {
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
        id_contains: prefix.clone(),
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
    Ok(Selection {
        filter,
        selectors,
        prefix,
    })
}

/// Fetches pages until `limit` routers are found, or all. It begins after the id `after`, or with the first router if
/// that is empty.
pub(crate) async fn find(
    reach: &Reach,
    filter: &RouterFilter,
    after: &str,
    limit: Option<u32>,
) -> Result<ListRoutersResponse, Failure> {
    request(reach, async |mut client| {
        let mut found = ListRoutersResponse::default();
        let mut left = limit.unwrap_or(u32::MAX);
        loop {
            let after = found.routers.last().map_or(after, |last| &last.id).to_owned();
            let asked = FindRoutersRequest {
                filter: Some(filter.clone()),
                after,
                limit: left,
            };
            let mut page = client.find_routers(asked).await?;
            // If one page may be outdated or incomplete, the whole list may be.
            if found.routers.is_empty() || View::of(&found).current {
                found.view = page.view;
            }
            if found.unreachable.is_empty() {
                found.unreachable = page.unreachable;
            }
            found.silence_known_ms = found.silence_known_ms.or(page.silence_known_ms);
            left = left.saturating_sub(page.routers.len() as u32);
            found.more = page.more && !page.routers.is_empty();
            found.routers.append(&mut page.routers);
            if !found.more || left == 0 {
                return Ok(found);
            }
        }
    })
    .await
}

/// Says that a selection by silence may be incomplete.
fn warn_of_unknown_silence(found: &ListRoutersResponse, console: Console) {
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

/// Whether this share of the routers holds the committed list, which only a confirmed leader knows. Disconnected
/// routers count as behind if a controller did not report, because they may be connected to it, and if no router at all
/// is connected.
fn has_converged(summary: &RouterSummary, percent: f64) -> bool {
    let in_doubt = !summary.unreachable.is_empty() || summary.connected == 0;
    let missing = summary
        .by_state
        .iter()
        .find(|group| in_doubt && group.name == RouterState::Disconnected.as_str())
        .map_or(0, |group| group.count);
    View::of(summary).current && summary.current as f64 * 100.0 >= (summary.connected + missing) as f64 * percent
}

fn name_disconnected(summary: &RouterSummary, console: Console) {
    for group in summary
        .by_state
        .iter()
        .filter(|group| group.name == RouterState::Disconnected.as_str())
    {
        console.note(&format!(
            "note: no session with {}",
            super::render_fleet::some_routers(group)
        ));
    }
}

/// Waits until this share of the connected routers has applied the committed list.
pub(crate) async fn converge(percent: f64, reach: &Reach, console: Console) -> Result<RouterSummary, Failure> {
    let deadline = Instant::now() + reach.deadline_or(CHANGE_MAX);
    let progress = Progress::begin(console, "counting routers …");
    loop {
        match count(&RouterFilter::default(), reach).await {
            Ok(summary) if has_converged(&summary, percent) => {
                drop(progress);
                name_disconnected(&summary, console);
                return Ok(summary);
            }
            last if Instant::now() >= deadline => {
                drop(progress);
                let last = last?;
                name_disconnected(&last, console);
                let message = format!(
                    "{percent} % of the routers were not confirmed in time: {}",
                    spread(&last)
                );
                return Err(Failure::new(message).hint("`pilothouse check --routers` shows why"));
            }
            last => progress.waiting(last.map_or_else(|why| why.into_texts().0, |summary| spread(&summary))),
        }
        tokio::time::sleep(REPEAT_EVERY).await;
    }
}

/// Refuses a selector that has two readings, if both select routers, and not the same ones. A change must not reach
/// routers by a reading that the operator did not mean.
pub(super) fn refuse_ambiguous(selectors: &[Selector], selected: &[RouterStatus]) -> Result<(), Failure> {
    let labels = || selected.iter().map(|router| &router.labels);
    match selectors.iter().find_map(|selector| selector.ambiguous_among(labels())) {
        None => Ok(()),
        Some(text) => Err(Failure::usage(format!(
            "{text:?} selects some routers as one label, and others as several conditions"
        ))
        .hint("nothing was changed; name the routers by their ids, or give each condition its own -l")),
    }
}

/// Warns of selected routers that are still connected. An operator who forgets a running router wants to free its id,
/// or to keep it out, and achieves neither.
pub(super) fn warn_of_connected(selected: &[RouterStatus], console: Console) {
    let connected = Vec::from_iter(selected.iter().filter(|router| !router.controllers.is_empty()));
    if connected.is_empty() {
        return;
    }
    let examples = Vec::from_iter(connected.iter().take(EXAMPLES).map(|router| &router.id));
    console.note(&format!(
        "warning: {} still connected, and will register again; to free its id, stop a router before you forget \
         it; to keep a router out, use `pilothouse routers ban`",
        routers_that(connected.len(), &listed(&examples), "is", "are")
    ));
}

/// Deletes the routers that match a filter, and with `ban` also bans them. It changes exactly the routers that the
/// operator has confirmed, even if others match by then.
pub(crate) async fn forget(
    targets: Targets,
    ban: bool,
    if_needed: IfNeeded,
    reach: &Reach,
    console: Console,
) -> Result<ExitStatus, Failure> {
    let is_any_silence = targets.filter.silent_for.is_some_and(|time| time.is_zero());
    let selection = selection(targets.filter)?;
    let filter = &selection.filter;
    // In an outage, `--silent-for 0s` alone would select the whole fleet, so it counts as no condition. `selection` has
    // turned it into a `silent_ms` of 1.
    let unconditional = RouterFilter {
        silent_ms: is_any_silence.into(),
        ..RouterFilter::default()
    };
    if *filter == unconditional && selection.selectors.is_empty() {
        return Err(Failure::usage("this filter can match every router").hint("give a condition, such as --prefix"));
    }
    let mut found = selection.find(reach, "", None).await?;
    refuse_ambiguous(&selection.selectors, &found.routers)?;
    if ban && !targets.dry_run && found.routers.is_empty() {
        return Err(Failure::new("no router matches, so none was banned")
            .hint("`pilothouse routers list -o wide` shows the ids and the labels"));
    }
    found.routers.retain(|router| !router.banned);
    let is_complete = View::of(&found).current && found.unreachable.is_empty();
    if found.routers.is_empty() && is_complete && if_needed.is_given {
        return unchanged(reach, console);
    }
    if !ban {
        warn_of_connected(&found.routers, console);
    }
    if targets.dry_run || found.routers.is_empty() {
        return selection.print(&found, reach, console);
    }
    if !View::of(&found).current || (!found.unreachable.is_empty() && !filter.state.is_empty()) {
        return Err(
            Failure::new("a controller did not respond, so routers could be selected by mistake")
                .hint("nothing was changed; run `pilothouse check`"),
        );
    }
    warn_of_unknown_silence(&found, console);
    let ids: Vec<_> = found.routers.into_iter().map(|router| router.id).collect();
    let all = counted(ids.len(), "router");
    let done = if ban { "banned" } else { "forgotten" };
    if !ban {
        console.note(ENDS_GRACE);
    }
    if !targets.yes {
        console.note(&format!(
            "{all} will be {done}, among them {}",
            listed(&ids[..ids.len().min(EXAMPLES)])
        ));
        confirm(console)?;
    }
    forget_in_batches(&ids, ban, &format!("{all} are {done}"), reach, console).await?;
    console.data(&match reach.output.output {
        Output::Json => json(&serde_json::json!({ done: ids })),
        Output::Table => format!("{all} {done}\n"),
    })?;
    Ok(ExitStatus::Done)
}

/// `goal` completes the words "at least 100 of" in the progress.
async fn forget_in_batches(
    ids: &[String],
    ban: bool,
    goal: &str,
    reach: &Reach,
    console: Console,
) -> Result<(), Failure> {
    let progress = Progress::begin(console, "changing routers …");
    for (round, batch) in ids.chunks(CHANGED_AT_ONCE).enumerate() {
        let so_far = format!("at least {} of {goal}", round * CHANGED_AT_ONCE);
        progress.so_far(so_far.clone());
        let asked = ForgetRoutersRequest {
            ids: batch.to_vec(),
            ban,
        };
        request(reach, async |mut client| client.forget_routers(asked).await)
            .await
            .map_err(|why| why.doing(format!("stopped when {so_far}")))?;
        if ban {
            let owners = batch.iter().map(|id| format!("router/{id}")).collect();
            restore_notes::note_change(Fact::Ban(owners), reach, console).await;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_proto::admin::{self, RouterGroup};

    #[test]
    fn what_is_unknown_has_not_converged() {
        let by = |respondent: &str| {
            Some(admin::View {
                respondent: respondent.into(),
                ..Default::default()
            })
        };
        let by_state = vec![RouterGroup {
            name: "disconnected".into(),
            count: 5,
            ..Default::default()
        }];
        let known = RouterSummary {
            current: 95,
            connected: 100,
            by_state,
            view: by("leader"),
            ..Default::default()
        };
        assert!(has_converged(&known, 95.0) && !has_converged(&known, 95.1));
        assert!(!has_converged(
            &RouterSummary {
                view: by("follower"),
                ..known.clone()
            },
            95.0
        ));
        assert!(!has_converged(
            &RouterSummary {
                unreachable: vec![3],
                ..known.clone()
            },
            95.0
        ));
        assert!(!has_converged(
            &RouterSummary {
                current: 0,
                connected: 0,
                ..known
            },
            95.0
        ));
    }
}
