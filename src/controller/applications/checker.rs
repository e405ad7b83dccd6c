//! Checks every address of the list, each in a task of its own, so that a check that hangs delays no other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use sha2::{Digest as _, Sha256};
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tokio_util::task::AbortOnDropHandle;

use super::attempt::{Attempts, Failed};
use crate::config::checks::{Check, Method};
use crate::list_publisher::ListPublisher;
use pilothouse_domain::controller_list::Catalog;
use pilothouse_domain::retry::spread;
use pilothouse_domain::services::verdicts::{Tally, Verdict};
use pilothouse_domain::services::{Address, ServiceName};
use pilothouse_domain::text::excerpt;
use pilothouse_domain::timing::millis;
use pilothouse_proto::router::{self as wire, ServiceVerdicts, Verdicts};

pub(super) const REASON_CHARS_MAX: usize = 200;
/// Period over which the first checks of new addresses are spread.
const START_INTERVAL: Duration = Duration::from_millis(250);
/// Shortest time between two messages with verdicts, for each session. Flapping addresses must leave time for lists.
const PAUSE_PER_SESSION: Duration = Duration::from_micros(30);

pub(crate) type Checks = BTreeMap<ServiceName, Check>;
type Key = (ServiceName, Address);

#[derive(Debug, Default)]
pub(crate) struct Checker {
    pub(crate) checks: watch::Sender<Checks>,
    /// Receivers are notified when routers have to be.
    judged: watch::Sender<Judged>,
}

#[derive(Debug, Default)]
struct Judged {
    /// Rises with each change that routers see.
    number: u64,
    tallies: BTreeMap<ServiceName, Tally>,
    verdicts: BTreeMap<Key, Dated>,
    /// Why the last failed check of an address failed.
    reasons: BTreeMap<Key, Failed>,
}

#[derive(Debug)]
struct Dated {
    verdict: Verdict,
    changed: Instant,
}

impl Checker {
    /// The number of the verdicts for routers.
    pub(crate) fn number(&self) -> u64 {
        self.judged.borrow().number
    }

    pub(crate) fn verdicts(&self, with_reasons: bool) -> Verdicts {
        let (checks, judged) = (self.checks.borrow(), self.judged.borrow());
        let verdict = |(key, dated): (&Key, &Dated)| {
            let passing = dated.verdict == Verdict::Passing;
            let failed = judged.reasons.get(key).filter(|_| with_reasons && !passing);
            wire::Verdict {
                address: key.1.to_string(),
                passing,
                age_ms: millis(dated.changed.elapsed()),
                reason: failed.map(|one| one.reason.clone()).unwrap_or_default(),
                standby: failed.is_some_and(|one| one.is_standby),
            }
        };
        let service = |(name, check): (&ServiceName, &Check)| ServiceVerdicts {
            name: name.to_string(),
            primary: check.primary,
            verdicts: judged
                .verdicts
                .iter()
                .filter(|((of, _), _)| of == name)
                .map(verdict)
                .collect(),
        };
        let services = checks.iter().map(service).collect();
        Verdicts { services }
    }

    /// A hash of each check. Files may have other paths on other hosts.
    pub(super) fn hashes(&self) -> BTreeMap<String, u64> {
        let hash = |check: &Check| {
            let (Method::Http { url: text, .. } | Method::Command(text)) = &check.method;
            let (interval_s, timeout_s) = (check.interval.as_secs(), check.timeout.as_secs());
            let hash = Sha256::digest(format!("{} {interval_s} {timeout_s} {text}", check.primary));
            u64::from_be_bytes(hash.as_chunks().0[0])
        };
        let checks = self.checks.borrow();
        checks
            .iter()
            .map(|(name, check)| (name.to_string(), hash(check)))
            .collect()
    }

    /// Runs until the controller stops.
    pub(crate) async fn follow(self: Arc<Self>, publisher: Arc<ListPublisher>, random: impl Fn() -> u32) {
        let (mut lists, mut checks) = (publisher.published(), self.checks.subscribe());
        let mut running = BTreeMap::<_, (Check, AbortOnDropHandle<()>)>::new();
        loop {
            let list = lists.borrow_and_update().clone();
            let catalog = list.map(|list| Catalog::of(&list.held().list)).unwrap_or_default();
            let mut before = std::mem::take(&mut running);
            for (name, check) in checks.borrow_and_update().iter() {
                for backend in catalog.get(name).unwrap_or_default() {
                    let key = (name.clone(), backend.address.clone());
                    let kept = before.remove(&key).filter(|(old, _)| old == check);
                    let start = || {
                        let first = Instant::now() + spread(START_INTERVAL, random());
                        let task = tokio::spawn(self.clone().check(key.clone(), check.clone(), first));
                        (check.clone(), AbortOnDropHandle::new(task))
                    };
                    running.insert(key.clone(), kept.unwrap_or_else(start));
                }
            }
            drop(before);
            self.judged
                .send_if_modified(|judged| judged.retain(|key| running.contains_key(key)));
            // Their senders outlive this task.
            tokio::select! {
                _ = lists.changed() => {}
                _ = checks.changed() => self.judged.send_modify(|judged| judged.number += 1),
            }
        }
    }

    /// Lets the sessions send each change. Runs until the controller stops.
    pub(crate) async fn announce(self: Arc<Self>, publisher: Arc<ListPublisher>) {
        let mut judged = self.judged.subscribe();
        while judged.changed().await.is_ok() {
            let sessions = publisher.sessions_in_memory_order();
            sessions.iter().for_each(|session| session.verdicts_changed());
            let pause = PAUSE_PER_SESSION * u32::try_from(sessions.len()).unwrap_or(u32::MAX);
            drop(sessions);
            tokio::time::sleep(pause).await;
        }
    }

    async fn check(self: Arc<Self>, key: Key, check: Check, first: Instant) {
        let mut due = interval_at(first, check.interval);
        due.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut attempts = Attempts::new(key.0.clone(), check);
        loop {
            due.tick().await;
            let result = attempts.run(&key.1).await;
            self.judged.send_if_modified(|judged| judged.record(&key, result));
        }
    }
}

/// Each method returns whether routers have to be told.
impl Judged {
    fn record(&mut self, key: &Key, result: Result<(), Failed>) -> bool {
        let (service, address) = key;
        let tally = self.tallies.entry(service.clone()).or_default();
        let changes = tally.record(address, Verdict::of(result.is_ok()));
        if let Err(mut failed) = result {
            failed.reason = excerpt(&failed.reason, REASON_CHARS_MAX);
            self.reasons.insert(key.clone(), failed);
        }
        let (changed, has_changed) = (Instant::now(), !changes.is_empty());
        for (address, verdict) in changes {
            let key = (service.clone(), address);
            let failed = self.reasons.get(&key).filter(|_| verdict == Verdict::Failing);
            let reason = failed.map(|one| &one.reason);
            tracing::info!(%service, address = %key.1, ?verdict, reason, "a check has a new verdict");
            self.verdicts.insert(key, Dated { verdict, changed });
        }
        self.note(has_changed)
    }

    fn retain(&mut self, is_checked: impl Fn(&Key) -> bool) -> bool {
        let count = self.verdicts.len();
        self.verdicts.retain(|key, _| is_checked(key));
        self.reasons.retain(|key, _| is_checked(key));
        for (service, tally) in &mut self.tallies {
            tally.retain(|address| is_checked(&(service.clone(), address.clone())));
        }
        self.note(self.verdicts.len() != count)
    }

    fn note(&mut self, has_changed: bool) -> bool {
        self.number += u64::from(has_changed);
        has_changed
    }
}
