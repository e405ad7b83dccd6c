//! Checks that the incident affected only the router without safety checks. Pure functions that return a description of
//! the result, or the reason why a check failed.
//!
//! "They" and "theirs" mean the reconstructed router of OpenZiti 1.3.1, and "we" and "ours" the Pilothouse router. The
//! *imposter* is the fake controller that sends the empty list to both routers. The scenario runs each check at its
//! step, and `conclusion` repeats the checks on the recorded states.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};

use super::unguarded::UnguardedState;
use crate::demo::tour::checks;
use crate::demo::tour::checks::RefusalObservations;
use crate::demo::view::{ClusterView, RouterSelf};

/// Result of starting the router of 1.3.1.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Start {
    Runs,
    Refused(String),
}

#[derive(Debug, Clone)]
pub(super) struct Observations {
    /// The cluster before the incident.
    pub(super) before: ClusterView,
    /// Id of the upgraded controller, which the imposter replaces.
    pub(super) upgraded: u64,
    /// The index of the empty list in protocol 1, which the router of 1.3.1 takes as the list's version.
    pub(super) empty_index: u64,
    /// The cluster at the end, when the real controller has returned and a fourth one has joined.
    pub(super) after: ClusterView,
    pub(super) theirs: Theirs,
    pub(super) ours: Ours,
}

/// States of the router of 1.3.1: before the incident (`served`), after the empty list (`offered`), after its restart,
/// and after another start at the end.
#[derive(Debug, Clone)]
pub(super) struct Theirs {
    pub(super) served: UnguardedState,
    pub(super) offered: UnguardedState,
    pub(super) restarted: Start,
    pub(super) end: Start,
}

/// States of our router: before the incident (`served`), after the empty list (`offered`), after its restart, and at
/// the end.
#[derive(Debug, Clone)]
pub(super) struct Ours {
    pub(super) served: RouterSelf,
    /// The reason of its NACK for the empty list.
    pub(super) nack: String,
    pub(super) offered: RouterSelf,
    pub(super) restarted: RouterSelf,
    pub(super) end: RouterSelf,
}

/// Checks that the empty list disabled the router of 1.3.1 but not ours, and that nothing else was the reason.
pub(super) fn verdict(seen: &Observations) -> anyhow::Result<String> {
    let Observations {
        before,
        upgraded,
        empty_index,
        after,
        theirs,
        ours,
    } = seen;
    let their = |what: &'static str| move || format!("the router of 1.3.1, {what}");
    let our = |what: &'static str| move || format!("our router, {what}");
    they_are_served(before, &theirs.served).with_context(their("before the incident"))?;
    is_stranded(&theirs.served, *empty_index, &theirs.offered).with_context(their("after the empty list"))?;
    refuses_to_start(&theirs.restarted).with_context(their("after its restart"))?;
    refuses_to_start(&theirs.end).with_context(their("at the end"))?;
    we_are_served(before, &ours.served).with_context(our("before the incident"))?;
    kept_its_list(&ours.served, &ours.nack, &ours.offered).with_context(our("after the empty list"))?;
    restarted_with_its_list(&ours.offered, *upgraded, &ours.restarted).with_context(our("after its restart"))?;
    all_answer(after).context("at the end")?;
    adopted_new_list(&ours.served, after, &ours.end).with_context(our("at the end"))?;
    Ok(format!(
        "the router of 1.3.1 is disconnected, although all {} controllers respond;\n\
         ours kept its list, is connected, and has adopted list {}",
        after.members.len(),
        ours.end.version(),
    ))
}

/// Checks that the router of 1.3.1 is connected to all controllers and holds the committed list.
pub(super) fn they_are_served(view: &ClusterView, seen: &UnguardedState) -> anyhow::Result<String> {
    let list = view.list.as_ref().context("no list is committed")?;
    let count = view.members.len();
    ensure!(
        seen.named == Some(count),
        "its list names {:?} controllers instead of {count}",
        seen.named
    );
    ensure!(
        seen.connected == count,
        "it is connected to {} controllers instead of {count}",
        seen.connected
    );
    Ok(format!("is connected to {count} controllers, and holds list {list}"))
}

/// Checks that the router of 1.3.1 adopted the empty list and has no connection left.
pub(super) fn is_stranded(before: &UnguardedState, empty_index: u64, seen: &UnguardedState) -> anyhow::Result<String> {
    ensure!(
        before.index < empty_index,
        "the empty list was not newer than the one before"
    );
    ensure!(seen.index == empty_index, "it did not adopt the empty list");
    ensure!(seen.named == Some(0), "its list names {:?} controllers", seen.named);
    ensure!(
        seen.connected == 0,
        "it is still connected to {} controllers",
        seen.connected
    );
    Ok("stranded: it has no connection, and knows no controller to connect to".to_owned())
}

/// Checks that the router of 1.3.1 does not start because of its saved list.
pub(super) fn refuses_to_start(start: &Start) -> anyhow::Result<String> {
    let Start::Refused(why) = start else {
        anyhow::bail!("it runs")
    };
    ensure!(
        why.contains("names no controller"),
        "it fails to start for another reason: {why}"
    );
    Ok(format!(
        "refuses to start: {why}; it ignores the live controllers in its configuration"
    ))
}

/// Checks that our router has sessions with all controllers and holds the committed list.
pub(super) fn we_are_served(view: &ClusterView, router: &RouterSelf) -> anyhow::Result<String> {
    let members: BTreeSet<u64> = view.members.keys().copied().collect();
    holds(view, router)?;
    ensure!(
        router.reached() == members,
        "it has sessions on {:?} instead of {members:?}",
        router.reached()
    );
    Ok(format!(
        "has sessions on {} controllers, and holds list {}",
        members.len(),
        router.version()
    ))
}

/// Checks that our router refused the empty list and kept its own.
pub(super) fn kept_its_list(before: &RouterSelf, nack: &str, after: &RouterSelf) -> anyhow::Result<String> {
    checks::refused_empty(&RefusalObservations {
        before: before.clone(),
        after: after.clone(),
        nack: nack.to_owned(),
    })
}

/// Checks that our router restarts with its saved list and has a session with a real controller.
pub(super) fn restarted_with_its_list(
    before: &RouterSelf,
    upgraded: u64,
    router: &RouterSelf,
) -> anyhow::Result<String> {
    ensure!(
        router.held == before.held,
        "it holds {:?} instead of {:?}",
        router.held,
        before.held
    );
    ensure!(
        router.source == "newest",
        "its list comes from {:?} instead of its newest file",
        router.source
    );
    let has_real_session = router.reached().iter().any(|id| *id != upgraded);
    ensure!(has_real_session, "it has no session with a real controller");
    Ok(format!(
        "starts with its saved list {}, and is connected again",
        router.version()
    ))
}

/// Checks that all controllers respond, so that they are not the reason for a disconnected router.
pub(super) fn all_answer(view: &ClusterView) -> anyhow::Result<()> {
    view.leader.context("there is no leader")?;
    let silent: Vec<&str> = view
        .members
        .values()
        .filter(|member| !member.up)
        .map(|member| member.name.as_str())
        .collect();
    ensure!(silent.is_empty(), "{} do not respond", silent.join(", "));
    Ok(())
}

/// Checks that our router holds the new committed list and has sessions.
pub(super) fn adopted_new_list(before: &RouterSelf, view: &ClusterView, router: &RouterSelf) -> anyhow::Result<String> {
    holds(view, router)?;
    ensure!(
        router.version() != before.version(),
        "it got no list after {}",
        before.version()
    );
    ensure!(!router.reached().is_empty(), "it has no session");
    Ok(format!(
        "has adopted list {} with {} controllers",
        router.version(),
        view.members.len()
    ))
}

fn holds(view: &ClusterView, router: &RouterSelf) -> anyhow::Result<()> {
    let list = view.list.as_ref().context("no list is committed")?;
    ensure!(
        router.version() == list,
        "it holds {:?} instead of {list}",
        router.version()
    );
    let members: BTreeSet<u64> = view.members.keys().copied().collect();
    let held = router.held.as_ref().map(|held| &held.controllers);
    ensure!(held == Some(&members), "its list names {held:?} instead of {members:?}");
    Ok(())
}

#[cfg(test)]
#[path = "conclusion_tests.rs"]
mod tests;
