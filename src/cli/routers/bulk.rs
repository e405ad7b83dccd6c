//! Forgets or bans all routers that match a filter. Of each router it keeps only the id.

use super::arguments::Targets;
use super::filter::Filter;
use super::selection::{Range, RouterSelection, selection, warn_of_unknown_silence};
use pilothouse_console::flags::{Output, Reach};
use pilothouse_console::if_needed::{IfNeeded, unchanged};
use pilothouse_console::input::selector::Ambiguity;
use pilothouse_console::output::confirm::confirm;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::progress::Progress;
use pilothouse_console::output::text::{json, listed};
use pilothouse_console::output::view::View;
use pilothouse_console::reach::request;
use pilothouse_console::restoring::notes::{self, Fact};
use pilothouse_domain::text::{counted, routers_that};
use pilothouse_proto::admin::{ForgetRoutersRequest, ListRoutersResponse, RouterFilter, RouterStatus};
use pilothouse_rpc::fleet::EXAMPLES;

/// The note that forgetting a router ends its grace period, in which it may still renew an expired certificate.
pub(super) const ENDS_GRACE: &str =
    "note: a forgotten router cannot renew a certificate that has expired, and another host can enroll under its id";
/// Routers in one request of a bulk change.
pub(super) const CHANGED_AT_ONCE: usize = 250;

/// Passes each selected router to `visit`. Afterwards it refuses a selector that has two readings, if both select
/// routers, and not the same ones. A change must not reach routers by a reading that the operator did not mean.
pub(super) async fn select_for_change(
    selection: &RouterSelection,
    reach: &Reach,
    mut visit: impl FnMut(RouterStatus),
) -> Result<ListRoutersResponse, Failure> {
    let mut ambiguities = Vec::from_iter(selection.selectors.iter().map(Ambiguity::of));
    let observe = |router: RouterStatus| {
        for ambiguity in &mut ambiguities {
            ambiguity.observe(&router.labels);
        }
        visit(router);
    };
    let overall = selection.scan(reach, observe).await?;
    match ambiguities.iter().find_map(Ambiguity::text) {
        None => Ok(overall),
        Some(text) => Err(Failure::usage(format!(
            "{text:?} selects some routers as one label, and others as several conditions"
        ))
        .hint("nothing was changed; name the routers by their ids, or give each condition its own -l")),
    }
}

/// Warns of selected routers that are still connected. An operator who forgets a running router wants to free its id,
/// or to keep it out, and achieves neither.
pub(super) fn warn_of_connected(connected: &[String], console: Console) {
    if connected.is_empty() {
        return;
    }
    console.note(&format!(
        "warning: {} still connected, and will register again; to free its id, stop a router before you forget \
         it; to keep a router out, use `pilothouse routers ban`",
        routers_that(connected.len(), &examples(connected), "is", "are")
    ));
}

fn examples(ids: &[String]) -> String {
    listed(&ids[..ids.len().min(EXAMPLES)])
}

/// The selection of `forget` or `ban`, which must not be the whole fleet by accident.
fn conditional_selection(filter: Filter) -> Result<RouterSelection, Failure> {
    let is_any_silence = filter.silent_for.is_some_and(|time| time.is_zero());
    let selection = selection(filter)?;
    // In an outage, `--silent-for 0s` alone would select the whole fleet, so it counts as no condition. `selection` has
    // turned it into a `silent_ms` of 1.
    let unconditional = RouterFilter {
        silent_ms: is_any_silence.into(),
        ..RouterFilter::default()
    };
    if selection.filter == unconditional && selection.selectors.is_empty() {
        return Err(Failure::usage("this filter can match every router").hint("give a condition, such as --prefix"));
    }
    Ok(selection)
}

/// Deletes the routers that match a filter, and with `ban` also bans them. It changes exactly the routers that the
/// operator has confirmed, even if others match by then.
pub(super) async fn forget(
    targets: Targets,
    ban: bool,
    if_needed: IfNeeded,
    reach: &Reach,
    console: Console,
) -> Result<ExitStatus, Failure> {
    let selection = conditional_selection(targets.filter)?;
    let mut ids = Vec::new();
    let mut connected = Vec::new();
    let mut matches_any = false;
    let collect = |router: RouterStatus| {
        matches_any = true;
        if !router.banned {
            connected.extend((!router.controllers.is_empty()).then(|| router.id.clone()));
            ids.push(router.id);
        }
    };
    let found = select_for_change(&selection, reach, collect).await?;
    if ban && !targets.dry_run && !matches_any {
        return Err(Failure::new("no router matches, so none was banned")
            .hint("`pilothouse routers list -o wide` shows the ids and the labels"));
    }
    let is_complete = View::of(&found).current && found.unreachable.is_empty();
    if ids.is_empty() && is_complete && if_needed.is_given {
        return unchanged(reach, console);
    }
    if !ban {
        warn_of_connected(&connected, console);
    }
    if targets.dry_run || ids.is_empty() {
        let is_selected = |router: &RouterStatus| ids.binary_search(&router.id).is_ok();
        return selection.print(&Range::default(), is_selected, reach, console).await;
    }
    if !View::of(&found).current || (!found.unreachable.is_empty() && !selection.filter.state.is_empty()) {
        return Err(
            Failure::new("a controller did not respond, so routers could be selected by mistake")
                .hint("nothing was changed; run `pilothouse check`"),
        );
    }
    warn_of_unknown_silence(&found, console);
    let all = counted(ids.len(), "router");
    let done = if ban { "banned" } else { "forgotten" };
    if !ban {
        console.note(ENDS_GRACE);
    }
    if !targets.yes {
        console.note(&format!("{all} will be {done}, among them {}", examples(&ids)));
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
            notes::note_change(Fact::Ban(owners), reach, console).await;
        }
    }
    Ok(())
}
