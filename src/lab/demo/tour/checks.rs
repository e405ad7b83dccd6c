//! Checks of the tour's steps on the observed state. Pure functions that return a description of the result, or the
//! reason why the step failed.
//!
//! The scenarios use some of these checks too. A `ClusterView` is what the controllers report, and a `RouterSelf` is
//! what a router reports about itself.
//!
//! Terms: hold in `guide/concepts.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, ensure};

use crate::demo::view::{ClusterView, Offers, RouterSelf};

/// Longest allowed gap between acknowledged writes while a leader is replaced. The old leader's lease and the election
/// usually take at most 1 s together, and the rest is a margin for busy machines.
pub(crate) const WRITE_GAP_MAX: Duration = Duration::from_secs(5);

/// Checks that the cluster has exactly `controllers` members, which are all voters and respond. There must also be a
/// leader, a committed list, no change of the voters in progress, and the failure tolerance that this size allows.
pub(crate) fn formed(view: &ClusterView, controllers: usize) -> anyhow::Result<String> {
    let leader = view.leader.context("there is no leader")?;
    let list = view.list.as_ref().context("no list is committed")?;
    ensure!(
        view.members.len() == controllers,
        "{} members instead of {controllers}",
        view.members.len()
    );
    ensure!(
        view.voters() == controllers,
        "{} voters instead of {controllers}",
        view.voters()
    );
    let silent: Vec<&str> = view
        .members
        .values()
        .filter(|member| !member.up)
        .map(|member| member.name.as_str())
        .collect();
    ensure!(silent.is_empty(), "{} do not respond", silent.join(", "));
    ensure!(!view.joint, "a change is in progress");
    let tolerance = controllers.saturating_sub(1) / 2;
    ensure!(
        view.tolerance as usize == tolerance,
        "{} may fail instead of {tolerance}",
        view.tolerance
    );
    let name = view.name(leader);
    Ok(format!(
        "{name} leads {controllers} voters, of which {tolerance} may fail; list {list} is committed"
    ))
}

/// Checks that the routers in `selves` are registered and connected, and hold and have acknowledged the committed list.
/// `selves` has each router's own report, by its name.
pub(crate) fn agreed(view: &ClusterView, selves: &BTreeMap<String, RouterSelf>) -> anyhow::Result<String> {
    let list = view.list.as_ref().context("no list is committed")?;
    ensure!(!selves.is_empty(), "there are no routers");
    let ids: BTreeSet<u64> = view.members.keys().copied().collect();
    for (name, router) in selves {
        let reported = view
            .routers
            .get(name)
            .with_context(|| format!("{name} is not listed"))?;
        ensure!(reported.registered, "{name} is not registered");
        ensure!(!reported.controllers.is_empty(), "{name} has no session");
        ensure!(
            reported.held == *list,
            "{name} acknowledged {:?} instead of {list}",
            reported.held
        );
        ensure!(
            router.version() == list,
            "{name} holds {:?} instead of {list}",
            router.version()
        );
        let held = router.held.as_ref().map(|held| &held.controllers);
        ensure!(
            held == Some(&ids),
            "{name} holds the controllers {held:?} instead of {ids:?}"
        );
    }
    let names: Vec<&str> = selves.keys().map(String::as_str).collect();
    Ok(format!("{} hold list {list} and acknowledged it", names.join(" and ")))
}

/// Checks that another controller leads, and that the gap between acknowledged writes was short enough.
pub(crate) fn failed_over(killed: u64, view: &ClusterView, acks_ms: &[u64], ended_ms: u64) -> anyhow::Result<String> {
    let leader = view.leader.context("there is no leader")?;
    ensure!(leader != killed, "controller {killed} still leads");
    let gap = longest_gap(acks_ms, ended_ms).context("no registration was acknowledged")?;
    ensure!(
        gap <= WRITE_GAP_MAX,
        "no registration was acknowledged for {gap:?}, the limit is {WRITE_GAP_MAX:?}"
    );
    let was = view.name(killed);
    let is = view.name(leader);
    let count = acks_ms.len();
    Ok(format!(
        "{was} was killed, {is} leads; the longest gap between {count} writes was {} ms",
        gap.as_millis()
    ))
}

/// The longest time between two acknowledgements, or from the last one to the end of the measurement; `None` if there
/// was no acknowledgement. The times may be in any order.
pub(crate) fn longest_gap(acks_ms: &[u64], ended_ms: u64) -> Option<Duration> {
    if acks_ms.is_empty() {
        return None;
    }
    let mut times = acks_ms.to_vec();
    times.sort_unstable();
    times.push(ended_ms);
    times
        .windows(2)
        .map(|pair| Duration::from_millis(pair[1].saturating_sub(pair[0])))
        .max()
}

/// Checks that a controller is a member with this role.
pub(crate) fn member(view: &ClusterView, id: u64, voter: bool) -> anyhow::Result<String> {
    let member = view
        .members
        .get(&id)
        .with_context(|| format!("controller {id} is not a member"))?;
    ensure!(member.up, "{} does not respond", member.name);
    ensure!(
        member.voter == voter,
        "{} is {}",
        member.name,
        if member.voter { "a voter" } else { "a learner" }
    );
    ensure!(!view.joint, "the change is half done");
    let role = if voter { "voter" } else { "learner" };
    Ok(format!(
        "{} is a {role} (id {id}), {} voters",
        member.name,
        view.voters()
    ))
}

/// Checks that a controller was removed.
pub(crate) fn removed(view: &ClusterView, name: &str, id: u64, voters: usize) -> anyhow::Result<String> {
    ensure!(!view.members.contains_key(&id), "{name} is still a member");
    ensure!(view.voters() == voters, "{} voters instead of {voters}", view.voters());
    ensure!(!view.joint, "the change is still in progress");
    view.leader.context("there is no leader")?;
    Ok(format!("{name} (id {id}) was removed, {voters} voters remain"))
}

/// Observations of a router that restarted with an unusable list file.
#[derive(Debug, Clone)]
pub(crate) struct Restart {
    pub(crate) name: String,
    /// Names and contents of the files that it set aside after the restart. A router sets an unusable list file aside
    /// by renaming it.
    pub(crate) set_aside: BTreeMap<String, Vec<u8>>,
    /// The damaged content of its newest list file.
    pub(crate) damaged: Vec<u8>,
    /// Its log since the restart.
    pub(crate) log: String,
}

/// Checks that the router set the file aside, logged that, and used another source. [`agreed`] checks that it
/// recovered.
pub(crate) fn fell_back(restart: &Restart) -> anyhow::Result<String> {
    let Restart {
        name,
        set_aside,
        damaged,
        log,
    } = restart;
    let file = set_aside
        .iter()
        .find(|(file, _)| file.starts_with("list.current.rejected-"));
    let (file, content) = file.with_context(|| format!("{name} set no file aside"))?;
    ensure!(
        content == damaged,
        "{file} has {} bytes instead of {}",
        content.len(),
        damaged.len()
    );
    let said = |word: &str| log.lines().find(|line| line.contains(word));
    said(file.as_str()).with_context(|| format!("{name} did not log that it set {file} aside"))?;
    let line = said("fell back to").with_context(|| format!("{name} did not log that it fell back"))?;
    let source = line
        .split("fell back to ")
        .nth(1)
        .and_then(|rest| rest.split([':', ' ']).next())
        .unwrap_or_default();
    Ok(format!(
        "{name} set the file aside ({file}), logged that, and fell back to {source}"
    ))
}

/// Checks that all controllers that the router knew were removed, and that it found the new ones. `knew` has the ids in
/// the list that the router held before it was stopped.
pub(crate) fn rescued(knew: &BTreeSet<u64>, view: &ClusterView, router: &RouterSelf) -> anyhow::Result<String> {
    let still: Vec<&u64> = knew.iter().filter(|id| view.members.contains_key(id)).collect();
    ensure!(
        !knew.is_empty() && still.is_empty(),
        "of the controllers that it knew, {still:?} are still members"
    );
    let list = view.list.as_ref().context("no list is committed")?;
    ensure!(
        router.version() == list,
        "it holds {:?} instead of {list}",
        router.version()
    );
    let reached = router.reached();
    ensure!(!reached.is_empty(), "it has no session");
    ensure!(
        reached.iter().all(|id| view.members.contains_key(id)),
        "it has sessions on {reached:?}"
    );
    Ok(format!(
        "it knew {}, which are all gone; with one live seed it reached {}",
        spoken(knew),
        spoken(&reached)
    ))
}

/// Observations of a router that was offered an empty list.
#[derive(Debug, Clone)]
pub(crate) struct RefusalObservations {
    pub(crate) before: RouterSelf,
    pub(crate) after: RouterSelf,
    /// The reason in the NACK, which is a router's refusal of a list; "ack" if the router accepted the list.
    pub(crate) nack: String,
}

/// Checks that the router refused the empty list and kept its own.
pub(crate) fn refused_empty(seen: &RefusalObservations) -> anyhow::Result<String> {
    ensure!(
        seen.nack == "empty",
        "it responded {:?} instead of a NACK with the reason \"empty\"",
        seen.nack
    );
    let count = seen.after.offers.refused.get("empty").copied().unwrap_or_default();
    ensure!(count > 0, "it did not count the refusal");
    ensure!(seen.before.held.is_some(), "it held no list before");
    ensure!(
        seen.after.held == seen.before.held,
        "it holds {:?} instead of {:?}",
        seen.after.held,
        seen.before.held
    );
    Ok(format!(
        "it responded with NACK (empty), and still holds list {}",
        seen.after.version()
    ))
}

/// Checks the counters of the whole tour: lists were adopted, and an empty one was refused.
pub(crate) fn offered(total: &Offers) -> anyhow::Result<()> {
    ensure!(total.adopted > 0, "no router counted an adopted list");
    ensure!(
        total.refused.get("empty").is_some_and(|count| *count > 0),
        "no router counted a refused empty list"
    );
    Ok(())
}

fn spoken(ids: &BTreeSet<u64>) -> String {
    let ids: Vec<String> = ids.iter().map(u64::to_string).collect();
    format!("controllers {}", ids.join(", "))
}

#[cfg(test)]
#[path = "checks_tests.rs"]
mod tests;
