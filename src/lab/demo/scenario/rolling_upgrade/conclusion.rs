//! Checks that an upgrade did not disturb routers or writes. Pure functions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, ensure};

use crate::demo::layout::Unit;
use crate::demo::tour::checks;
use crate::demo::tour::checks::{WRITE_GAP_MAX, longest_gap};
use crate::demo::view::{ClusterView, RouterSelf};

#[derive(Debug, Clone)]
pub(super) struct Observations {
    /// The cluster before the first upgrade.
    pub(super) before: ClusterView,
    /// Versions of the older binary and of this one.
    pub(super) versions: [String; 2],
    /// The processes that ran from the start. Each of them must be in `upgraded`.
    pub(super) units: BTreeSet<Unit>,
    pub(super) upgraded: BTreeSet<Unit>,
    /// Times of acknowledged writes, in milliseconds since the start of the measurement, which ended at `ended_ms`.
    pub(super) acks_ms: Vec<u64>,
    pub(super) ended_ms: u64,
    /// Descriptions of the times at which a router had no usable list.
    pub(super) without_list: Vec<String>,
    /// The cluster at the end, as its controllers report it.
    pub(super) after: ClusterView,
    /// Each router at the end, as it reports itself.
    pub(super) routers: BTreeMap<String, RouterSelf>,
}

/// Checks that all processes were upgraded, that writes continued, that no router lost its list, and that all got the
/// new one.
pub(super) fn verdict(seen: &Observations) -> anyhow::Result<String> {
    let Observations {
        before,
        versions: [older, newer],
        units,
        upgraded,
        after,
        ..
    } = seen;
    runs(before, older).context("before the first upgrade")?;
    runs(after, newer).context("at the end")?;
    let left: Vec<String> = units.difference(upgraded).map(Unit::to_string).collect();
    ensure!(left.is_empty(), "{} were not upgraded", left.join(", "));
    let gap = writes_went_on(&seen.acks_ms, seen.ended_ms)?;
    ensure!(
        seen.without_list.is_empty(),
        "a router had no usable list: {}",
        seen.without_list.join("; ")
    );
    ensure!(after.list != before.list, "the list did not change");
    let agreed = checks::agreed(after, &seen.routers)?;
    let writes = seen.acks_ms.len();
    let count = units.len();
    Ok(format!(
        "{count} processes were upgraded from {older} to {newer}; all routers always had a list;\n\
         the longest gap between {writes} writes was {} ms;\n{agreed}",
        gap.as_millis(),
    ))
}

/// Returns the longest gap between acknowledged writes; fails if it is too long.
pub(super) fn writes_went_on(acks_ms: &[u64], ended_ms: u64) -> anyhow::Result<Duration> {
    let gap = longest_gap(acks_ms, ended_ms).context("no write was acknowledged")?;
    ensure!(
        gap <= WRITE_GAP_MAX,
        "no write was acknowledged for {gap:?}, the limit is {WRITE_GAP_MAX:?}"
    );
    Ok(gap)
}

/// Checks that all controllers report this version.
pub(super) fn runs(view: &ClusterView, version: &str) -> anyhow::Result<()> {
    ensure!(!view.members.is_empty(), "there are no controllers");
    for member in view.members.values() {
        ensure!(
            member.version == version,
            "{} runs {:?} instead of {version}",
            member.name,
            member.version
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::demo::view::{HeldSelf, MemberView};
    use pilothouse_proto::admin::RouterStatus;

    fn view(list: &str, version: &str) -> ClusterView {
        let member = |id: u64| {
            let (name, version) = (format!("controller-{id}"), version.to_owned());
            (
                id,
                MemberView {
                    name,
                    voter: true,
                    up: true,
                    version,
                },
            )
        };
        let router = RouterStatus {
            registered: true,
            held: list.to_owned(),
            controllers: vec![1],
            ..RouterStatus::default()
        };
        ClusterView {
            leader: Some(1),
            list: Some(list.to_owned()),
            members: (1..=3).map(member).collect(),
            routers: [("router-1".to_owned(), router)].into(),
            ..ClusterView::default()
        }
    }

    fn as_it_should_be() -> Observations {
        let held = Some(HeldSelf {
            version_text: "1.9".to_owned(),
            controllers: (1..=3).collect(),
        });
        let units: BTreeSet<Unit> = [Unit::Controller(1), Unit::Router(1)].into();
        Observations {
            before: view("1.1", "0.1.0"),
            versions: ["0.1.0".to_owned(), "0.2.0".to_owned()],
            upgraded: units.clone(),
            units,
            acks_ms: vec![10, 400],
            ended_ms: 420,
            without_list: Vec::new(),
            after: view("1.9", "0.2.0"),
            routers: [(
                "router-1".to_owned(),
                RouterSelf {
                    held,
                    ..RouterSelf::default()
                },
            )]
            .into(),
        }
    }

    #[test]
    fn accepts_an_undisturbed_upgrade() {
        let said = verdict(&as_it_should_be()).unwrap();
        assert!(
            said.contains("from 0.1.0 to 0.2.0") && said.contains("between 2 writes was 390 ms"),
            "{said}"
        );
    }

    #[test]
    fn fails_after_any_single_change_to_the_expected_result() {
        type Change = fn(&mut Observations);
        let table: [(&str, Change); 11] = [
            ("it began with another version", |seen| {
                seen.before = view("1.1", "0.2.0")
            }),
            ("there was no controller before", |seen| seen.before.members.clear()),
            ("one controller is an older one", |seen| {
                seen.after = view("1.9", "0.1.0")
            }),
            ("there is no controller", |seen| seen.after.members.clear()),
            ("a router was not upgraded", |seen| {
                seen.upgraded.remove(&Unit::Router(1));
            }),
            ("nothing was written", |seen| seen.acks_ms.clear()),
            ("writes were blocked", |seen| {
                seen.ended_ms = 401 + WRITE_GAP_MAX.as_millis() as u64
            }),
            ("a router had no list", |seen| {
                seen.without_list.push("router-1: it holds no list".to_owned())
            }),
            ("the list never changed", |seen| {
                seen.before.list = Some("1.9".to_owned())
            }),
            ("a router holds the first list", |seen| {
                let held = Some(HeldSelf {
                    version_text: "1.1".to_owned(),
                    controllers: (1..=3).collect(),
                });
                seen.routers.get_mut("router-1").unwrap().held = held;
            }),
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
