//! Checks that all routers had a list throughout two disasters, and followed the recovered cluster. Pure functions.
//!
//! A router has joined the recovered cluster once it holds a list with the higher epoch.
//!
//! Terms: epoch in `guide/concepts.md`.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, ensure};

use crate::demo::scenario::Routers;
use crate::demo::scenario::list_watcher::{HeldLists, Histories, faults, version};
use crate::demo::tour::checks;
use crate::demo::tour::checks::longest_gap;
use crate::demo::view::ClusterView;

/// Longest allowed time without a response of a router. It is a hundred polling intervals, for busy machines.
const SILENT_MAX_MS: u64 = 5_000;

/// All observations. Times are in milliseconds since the start.
#[derive(Debug, Clone)]
pub(super) struct Observations {
    /// Times at which the majority of the controllers was lost, and all of them.
    pub(super) lost_ms: [u64; 2],
    /// The lists that each router held over time.
    pub(super) histories: Histories,
    /// Times of acknowledged writes, and the end of the measurement.
    pub(super) acks_ms: Vec<u64>,
    pub(super) ended_ms: u64,
    /// The cluster at the end, as its controllers report it.
    pub(super) after: ClusterView,
    /// Each router at the end, as it reports itself.
    pub(super) routers: Routers,
}

/// Checks that all routers always had a list, and got one with a new epoch after each loss.
pub(super) fn verdict(seen: &Observations) -> anyhow::Result<String> {
    let faults = faults(&seen.histories);
    ensure!(faults.is_empty(), "a router had no usable list: {}", faults.join("; "));
    for (name, history) in &seen.histories {
        let silent_ms = history.silent_ms;
        ensure!(
            silent_ms <= SILENT_MAX_MS,
            "{name} did not respond for {silent_ms} ms, the limit is {SILENT_MAX_MS} ms"
        );
    }
    let [majority_ms, all_ms] = seen.lost_ms;
    let majority = way_back(seen, majority_ms, all_ms).context("after the loss of the majority")?;
    let all = way_back(seen, all_ms, seen.ended_ms).context("after the loss of all controllers")?;
    let agreed = checks::agreed(&seen.after, &seen.routers)?;
    let epochs: BTreeSet<u32> = seen
        .histories
        .values()
        .flat_map(|history| epochs(history).map(|(_, epoch)| epoch))
        .collect();
    let epochs: Vec<String> = epochs.iter().map(u32::to_string).collect();
    Ok(format!(
        "all routers always had a list, and never an older one than before;\n\
         the lists had the epochs {};\n\
         two of three controllers lost: {majority};\n\
         all controllers lost: {all};\n\
         {agreed}",
        epochs.join(", "),
    ))
}

/// Describes how long writes were blocked after a loss, and when the last router got a list with a new epoch.
/// `until_ms` is included, because the scenario goes on as soon as it has seen both, often in the same millisecond.
fn way_back(seen: &Observations, lost_ms: u64, until_ms: u64) -> anyhow::Result<String> {
    let acks_ms = seen
        .acks_ms
        .iter()
        .copied()
        .filter(|ack_ms| (lost_ms..=until_ms).contains(ack_ms));
    let mut times_ms: Vec<u64> = acks_ms.collect();
    ensure!(!times_ms.is_empty(), "no write was acknowledged");
    // The first gap begins at the loss. `longest_gap` sorts the times.
    times_ms.push(lost_ms);
    let writes = longest_gap(&times_ms, until_ms).unwrap_or_default();
    let mut lists_ms = 0;
    for (name, history) in &seen.histories {
        let followed_ms = followed_ms(history, lost_ms, until_ms);
        lists_ms = lists_ms.max(followed_ms.with_context(|| format!("{name} got no list with a new epoch"))?);
    }
    let lists = Duration::from_millis(lists_ms - lost_ms);
    Ok(format!(
        "{:.1} s without writes, {:.1} s until the last router followed",
        writes.as_secs_f64(),
        lists.as_secs_f64(),
    ))
}

/// Time at which a router first held a list with a later epoch after a loss.
fn followed_ms(history: &HeldLists, lost_ms: u64, until_ms: u64) -> Option<u64> {
    let (_, before) = epochs(history).take_while(|(at_ms, _)| *at_ms <= lost_ms).last()?;
    epochs(history)
        .find(|(at_ms, epoch)| (lost_ms..=until_ms).contains(at_ms) && *epoch > before)
        .map(|(at_ms, _)| at_ms)
}

/// The epochs of the lists that a router held, with their times.
fn epochs(history: &HeldLists) -> impl Iterator<Item = (u64, u32)> {
    history
        .lists
        .iter()
        .filter_map(|(at_ms, held)| Some((*at_ms, version(held.as_ref()?)?.0)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::demo::view::{HeldSelf, MemberView, RouterSelf};
    use pilothouse_proto::admin::RouterStatus;

    fn list(version: &str) -> HeldSelf {
        HeldSelf {
            version_text: version.to_owned(),
            controllers: [6, 7].into(),
        }
    }

    fn history(seen: &mut Observations) -> &mut HeldLists {
        seen.histories.get_mut("router-1").unwrap()
    }

    fn as_it_should_be() -> Observations {
        let lists = [(0, "1.1"), (2_000, "20.40"), (2_100, "20.44"), (7_500, "30.60")];
        let lists = lists.map(|(at_ms, version)| (at_ms, Some(list(version)))).to_vec();
        let member = |id: u64| {
            let name = format!("controller-{id}");
            (
                id,
                MemberView {
                    name,
                    voter: true,
                    up: true,
                    version: String::new(),
                },
            )
        };
        let router = RouterStatus {
            registered: true,
            held: "30.60".to_owned(),
            controllers: vec![6],
            ..RouterStatus::default()
        };
        Observations {
            lost_ms: [1_000, 5_000],
            histories: [(
                "router-1".to_owned(),
                HeldLists {
                    lists,
                    silent_ms: 60,
                    ..HeldLists::default()
                },
            )]
            .into(),
            acks_ms: vec![10, 990, 1_900, 3_400, 4_990, 6_200, 7_900],
            ended_ms: 8_000,
            after: ClusterView {
                leader: Some(6),
                list: Some("30.60".to_owned()),
                members: [6, 7].map(member).into(),
                routers: [("router-1".to_owned(), router)].into(),
                ..ClusterView::default()
            },
            routers: [(
                "router-1".to_owned(),
                RouterSelf {
                    held: Some(list("30.60")),
                    ..RouterSelf::default()
                },
            )]
            .into(),
        }
    }

    #[test]
    fn reports_the_duration_of_each_recovery() {
        let said = verdict(&as_it_should_be()).unwrap();
        assert!(said.contains("epochs 1, 20, 30;"), "{said}");
        assert!(
            said.contains("two of three controllers lost: 1.6 s without writes, 1.0 s until the last"),
            "{said}"
        );
        assert!(
            said.contains("all controllers lost: 1.7 s without writes, 2.5 s until the last"),
            "{said}"
        );
    }

    #[test]
    fn counts_what_it_sees_in_the_last_millisecond_of_a_recovery() {
        let mut seen = as_it_should_be();
        history(&mut seen).lists[3].0 = seen.ended_ms;
        verdict(&seen).unwrap();

        seen.acks_ms.truncate(5);
        seen.acks_ms.push(seen.ended_ms);
        verdict(&seen).unwrap();
    }

    #[test]
    fn fails_after_any_single_change_to_the_expected_result() {
        type Change = fn(&mut Observations);
        let table: [(&str, Change); 10] = [
            ("a router was without a list", |seen| {
                history(seen).lists.insert(2, (2_050, None))
            }),
            ("a router held an empty list", |seen| {
                history(seen).lists[1].1.as_mut().unwrap().controllers.clear();
            }),
            ("a router went back to an older epoch", |seen| {
                history(seen).lists.push((7_600, Some(list("20.70"))))
            }),
            ("a router did not answer for long", |seen| {
                history(seen).silent_ms = SILENT_MAX_MS + 1
            }),
            ("a router never followed the survivor", |seen| {
                history(seen).lists.drain(1..3);
            }),
            ("a router never followed the restored cluster", |seen| {
                history(seen).lists.pop();
            }),
            ("no router was watched until it followed", |seen| {
                history(seen).lists.clear()
            }),
            ("nothing was written after the first loss", |seen| {
                seen.acks_ms.retain(|ack_ms| !(1_000..5_000).contains(ack_ms));
            }),
            ("nothing was written in the end", |seen| seen.acks_ms.truncate(5)),
            ("a router has no session", |seen| {
                seen.after.routers.get_mut("router-1").unwrap().controllers.clear()
            }),
        ];
        for (what, change) in table {
            let mut seen = as_it_should_be();
            change(&mut seen);
            assert!(verdict(&seen).is_err(), "the check passed although {what}");
        }
    }
}
