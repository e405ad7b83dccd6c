//! Polls all routers during a scenario, and records which lists they held.
//!
//! A list's version is `EPOCH.INDEX`, and versions compare as that pair of numbers.
//!
//! Terms: hold in `guide/concepts.md`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval};

use super::Routers;
use crate::demo::layout::{Layout, Unit};
use crate::demo::observe;
use crate::demo::view::HeldSelf;
use pilothouse_domain::timing::millis;

const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Largest number of recorded changes per router, ten times as many as a scenario causes.
const CHANGES_MAX: usize = 1_000;

/// The lists that one router held. All times are in milliseconds since the start.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct HeldLists {
    /// Each list with the time at which it was first seen; `None` if the router had no list.
    pub(super) lists: Vec<(u64, Option<HeldSelf>)>,
    /// The longest time without a response.
    pub(super) silent_ms: u64,
    /// Time of the last response.
    pub(super) answered_ms: u64,
}

/// Histories by the names of the routers.
pub(super) type Histories = BTreeMap<String, HeldLists>;

impl HeldLists {
    fn record(&mut self, at_ms: u64, held: Option<HeldSelf>) {
        self.update_silence(at_ms);
        self.answered_ms = at_ms;
        let changed = self.lists.last().is_none_or(|(_, last)| *last != held);
        if changed && self.lists.len() < CHANGES_MAX {
            self.lists.push((at_ms, held));
        }
    }

    /// Whether the last recorded list is `held` or a newer one. With `None`, any list will do.
    fn includes(&self, held: Option<&HeldSelf>) -> bool {
        let last = self.lists.last().and_then(|(_, last)| version(last.as_ref()?));
        last.is_some() && last >= held.and_then(version)
    }

    /// Updates the longest time without a response.
    fn update_silence(&mut self, now_ms: u64) {
        self.silent_ms = self.silent_ms.max(now_ms.saturating_sub(self.answered_ms));
    }
}

/// Polls all routers until it is dropped.
#[derive(Debug)]
pub(super) struct ListWatcher {
    began: Instant,
    histories: Arc<Mutex<Histories>>,
    tasks: Vec<JoinHandle<()>>,
}

impl ListWatcher {
    /// Starts to poll all routers of a layout. Times are relative to `began`.
    pub(super) fn of(layout: &Layout, began: Instant) -> Self {
        let mut histories = Histories::new();
        for number in 1..=layout.routers {
            let history = HeldLists {
                answered_ms: millis(began.elapsed()),
                ..HeldLists::default()
            };
            histories.insert(Unit::Router(number).to_string(), history);
        }
        let histories = Arc::new(Mutex::new(histories));
        let tasks = (1..=layout.routers)
            .map(|number| tokio::spawn(watch(layout.clone(), number, began, Arc::clone(&histories))))
            .collect();
        Self {
            tasks,
            began,
            histories,
        }
    }

    /// Fails unless the histories have caught up with the lists that these routers hold. Callers poll it, because a
    /// router can get a list after the watcher's last poll.
    pub(super) fn has_seen(&self, routers: &Routers) -> anyhow::Result<()> {
        let histories = self.histories();
        for (name, router) in routers {
            let history = histories.get(name).with_context(|| format!("{name} is not watched"))?;
            ensure!(
                history.includes(router.held.as_ref()),
                "{name} has not responded with its newest list"
            );
        }
        Ok(())
    }

    /// A copy of the histories, in which `silent_ms` also covers the time since each router's last response.
    pub(super) fn histories(&self) -> Histories {
        let mut histories = self.histories.lock().clone();
        for history in histories.values_mut() {
            history.update_silence(millis(self.began.elapsed()));
        }
        histories
    }
}

impl Drop for ListWatcher {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

async fn watch(layout: Layout, number: u16, began: Instant, histories: Arc<Mutex<Histories>>) {
    let name = Unit::Router(number).to_string();
    let mut ticks = interval(LOOK_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        // A router does not respond during its restart. From its first response on, it must have a list.
        let Ok(router) = observe::router(&layout, number).await else {
            continue;
        };
        let mut histories = histories.lock();
        histories
            .entry(name.clone())
            .or_default()
            .record(millis(began.elapsed()), router.held);
    }
}

/// Describes each time at which a router had no usable list, or an older one than before.
pub(super) fn faults(histories: &Histories) -> Vec<String> {
    let mut faults = Vec::new();
    for (name, history) in histories {
        let mut newest = (0, 0);
        for (_, held) in &history.lists {
            match usable(held.as_ref(), newest) {
                Ok(version) => newest = version,
                Err(why) => faults.push(format!("{name}: {why:#}")),
            }
        }
    }
    faults
}

/// Returns the epoch and index of a list. Fails if it is missing, empty, or older than `newest`.
fn usable(held: Option<&HeldSelf>, newest: (u32, u64)) -> anyhow::Result<(u32, u64)> {
    let held = held.context("it holds no list")?;
    ensure!(!held.controllers.is_empty(), "its list names no controller");
    let version = version(held).with_context(|| format!("its list has the version {:?}", held.version_text))?;
    ensure!(version >= newest, "it holds {version:?} after {newest:?}");
    Ok(version)
}

/// Epoch and index of a list.
pub(super) fn version(held: &HeldSelf) -> Option<(u32, u64)> {
    let (epoch, index) = held.version_text.split_once('.')?;
    Some((epoch.parse().ok()?, index.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(version: &str, controllers: &[u64]) -> Option<HeldSelf> {
        Some(HeldSelf {
            version_text: version.to_owned(),
            controllers: controllers.iter().copied().collect(),
        })
    }

    #[test]
    fn reports_missing_empty_and_older_lists() {
        let good = [list("1.9", &[1]), list("1.10", &[1]), list("2.10", &[1])];
        for (bad, count) in [
            (list("2.11", &[2]), 0),
            (None, 1),
            (list("2.11", &[]), 1),
            (list("1.11", &[1]), 1),
        ] {
            let mut history = HeldLists::default();
            for (at_ms, held) in (0..).zip(good.iter().chain([&bad])) {
                history.record(at_ms, held.clone());
            }
            let faults = faults(&[("router-1".to_owned(), history)].into());
            assert_eq!(faults.len(), count, "{bad:?}: {faults:?}");
        }
        assert!(usable(list("", &[1]).as_ref(), (0, 0)).is_err());
    }

    #[test]
    fn includes_a_list_only_after_it_was_seen() {
        let mut history = HeldLists::default();
        assert!(!history.includes(None));
        history.record(10, list("1.9", &[1]));
        for (held, included) in [(None, true), (list("1.9", &[1]), true), (list("2.3", &[1]), false)] {
            assert_eq!(history.includes(held.as_ref()), included, "{held:?}");
        }
    }

    #[test]
    fn records_each_change_and_the_longest_silence() {
        let mut history = HeldLists::default();
        for (at_ms, held) in [
            (10, list("1.1", &[1])),
            (90, list("1.1", &[1])),
            (100, None),
            (110, list("1.1", &[1])),
        ] {
            history.record(at_ms, held);
        }
        assert_eq!(
            history.lists.iter().map(|(at_ms, _)| *at_ms).collect::<Vec<_>>(),
            [10, 100, 110]
        );
        assert_eq!(history.silent_ms, 80);
        history.update_silence(300);
        assert_eq!(history.silent_ms, 190);
    }
}
