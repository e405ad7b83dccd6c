//! Filters and counts routers, for the commands and pages that show a fleet. Nothing here does I/O.
//!
//! A router's *source* says whether it uses its newest list or a fallback, such as the addresses in its configuration.
//!
//! Terms: hold, output in `guide/concepts.md`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use pilothouse_proto::admin::{RouterFilter, RouterGroup, RouterStatus, RouterSummary};

/// Most names in one grouping. Routers choose these names, so their number needs a limit. Routers with further names
/// are counted as `other`.
pub const GROUPS_MAX: usize = 32;
/// Number of routers that a group or a message names.
pub const EXAMPLES: usize = 3;

/// Where a router stands. The names are stable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::EnumString, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "lowercase")]
pub enum RouterState {
    /// It holds the committed list, and its outputs use it.
    Current,
    /// It has a session, but does not hold the committed list or has not applied it, and no refusal is recorded.
    Behind,
    /// It holds another list, and rejected the last offer.
    Refusing,
    /// It gets the lists with `Watch`, and so never reports which one it holds.
    Watching,
    /// It has neither a session nor a watch with a controller that has reported.
    Disconnected,
    /// It is disconnected, which is no problem, because a token's rule will forget it.
    Departed,
    Banned,
}

impl RouterState {
    pub const NAMES: &[&str] = <Self as strum::VariantNames>::VARIANTS;

    pub const fn of(router: &RouterStatus) -> Self {
        if router.banned {
            Self::Banned
        } else if router.controllers.is_empty() && !router.watches.is_empty() {
            Self::Watching
        } else if router.controllers.is_empty() && router.forget_after_ms.is_some() {
            Self::Departed
        } else if router.controllers.is_empty() {
            Self::Disconnected
        } else if router.current {
            Self::Current
        } else if router.last_refusal.is_empty() {
            Self::Behind
        } else {
            Self::Refusing
        }
    }

    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// Whether a router meets the filter's conditions on its id and its labels. `label` returns the value of a label. An
/// empty text or a 0 in the filter is no condition.
pub fn matches_name<'a>(filter: &RouterFilter, id: &str, label: impl Fn(&str) -> Option<&'a str>) -> bool {
    id.starts_with(&filter.id_prefix)
        && id.contains(&filter.id_contains)
        && filter.labels.iter().all(|(name, value)| label(name) == Some(value))
}

/// Whether a router meets the other conditions. `silent_ms` is the time for which it has certainly not been heard.
pub fn matches_status(filter: &RouterFilter, router: &RouterStatus, silent_ms: u64) -> bool {
    let is = |wanted: &str, actual: &str| wanted.is_empty() || wanted == actual;
    is(&filter.held, &router.held)
        && is(&filter.source, &router.source)
        && is(&filter.software_version, &router.software_version)
        && is(&filter.state, RouterState::of(router).as_str())
        && (filter.controller == 0 || router.controllers.contains(&filter.controller))
        && silent_ms >= filter.silent_ms
}

/// Counts routers by one property, such as their version.
#[derive(Default)]
struct Groups(Vec<RouterGroup>);

impl Groups {
    fn add(&mut self, name: &str, router: &RouterStatus) {
        let name = if name.is_empty() { "unknown" } else { name };
        let fits = self.0.len() < GROUPS_MAX || self.0.iter().any(|group| group.name == name);
        let name = if fits { name } else { "other" };
        let place = self.0.iter().position(|group| group.name == name).unwrap_or_else(|| {
            self.0.push(RouterGroup {
                name: name.to_owned(),
                ..RouterGroup::default()
            });
            self.0.len() - 1
        });
        let group = &mut self.0[place];
        group.count += 1;
        if group.examples.len() < EXAMPLES {
            group.examples.push(router.id.clone());
        }
    }

    fn by_size(mut self) -> Vec<RouterGroup> {
        self.0.sort_by_key(|group| Reverse(group.count));
        self.0
    }
}

/// Counts routers one by one, in memory that does not grow with the fleet.
#[derive(Default)]
pub struct RouterCounts {
    /// The plain numbers of the result.
    summary: RouterSummary,
    controllers: BTreeMap<u64, Groups>,
    states: Groups,
    lists: Groups,
    refusals: Groups,
    sources: Groups,
    software: Groups,
    protocols: Groups,
    conditions: Groups,
    certificates: Groups,
    without_record: Groups,
}

impl RouterCounts {
    pub fn add(&mut self, router: &RouterStatus) {
        let state = RouterState::of(router);
        self.summary.total += 1;
        self.states.add(state.as_str(), router);
        if let Some(certificate) = router.certificate.as_ref().filter(|_| state != RouterState::Departed) {
            self.certificates.add(&certificate.state, router);
        }
        match state {
            RouterState::Disconnected | RouterState::Departed | RouterState::Banned => {}
            RouterState::Watching => self.protocols.add(&router.protocol.to_string(), router),
            RouterState::Current | RouterState::Behind | RouterState::Refusing => self.add_session(router, state),
        }
    }

    fn add_session(&mut self, router: &RouterStatus, state: RouterState) {
        self.summary.connected += 1;
        self.summary.current += u64::from(state == RouterState::Current);
        if state == RouterState::Refusing {
            self.refusals.add(&router.last_refusal, router);
        }
        if router.session_without_record {
            self.without_record.add("without_record", router);
        }
        // `applied` is present if the router reports outputs.
        self.summary.unapplied += u64::from(router.applied.is_some() && !router.current);
        *self.summary.using_older.get_or_insert(0) += u64::from(router.uses_older);
        for condition in &router.conditions {
            self.conditions.add(&condition.code, router);
        }
        self.lists.add(&router.held, router);
        self.sources.add(&router.source, router);
        self.software.add(&router.software_version, router);
        self.protocols.add(&router.protocol.to_string(), router);
        for controller in &router.controllers {
            self.controllers
                .entry(*controller)
                .or_default()
                .add(&router.held, router);
        }
    }

    /// The caller adds the committed list, and which controller responds.
    pub fn summary(self) -> RouterSummary {
        let mut by_controller = Vec::new();
        for (controller, lists) in self.controllers {
            let groups = lists.by_size().into_iter();
            by_controller.extend(groups.map(|group| RouterGroup { controller, ..group }));
        }
        RouterSummary {
            by_controller,
            by_state: self.states.by_size(),
            by_list: self.lists.by_size(),
            by_refusal: self.refusals.by_size(),
            by_source: self.sources.by_size(),
            by_software: self.software.by_size(),
            by_protocol: self.protocols.by_size(),
            by_condition: self.conditions.by_size(),
            by_certificate: self.certificates.by_size(),
            without_record: self.without_record.by_size().pop(),
            ..self.summary
        }
    }
}

pub fn summarize(routers: impl Iterator<Item = RouterStatus>) -> RouterSummary {
    let mut counts = RouterCounts::default();
    for router in routers {
        counts.add(&router);
    }
    counts.summary()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn router(number: usize) -> RouterStatus {
        RouterStatus {
            id: format!("edge-{number}"),
            software_version: format!("0.{number}"),
            held: "1.7".into(),
            source: "newest".into(),
            controllers: vec![1, 2],
            labels: [("site".into(), "north".into())].into(),
            ..RouterStatus::default()
        }
    }

    fn matches(filter: &RouterFilter, router: &RouterStatus, silent_ms: u64) -> bool {
        let label = |name: &str| router.labels.get(name).map(String::as_str);
        matches_name(filter, &router.id, label) && matches_status(filter, router, silent_ms)
    }

    #[test]
    fn every_condition_of_a_filter_must_hold() {
        let all = RouterFilter {
            labels: router(1).labels,
            id_contains: "ge-1".into(),
            id_prefix: "edge-".into(),
            held: "1.7".into(),
            source: "newest".into(),
            software_version: "0.1".into(),
            controller: 2,
            silent_ms: 50,
            state: "behind".into(),
            drain: None,
        };
        assert!(matches(&all, &router(1), 50) && matches(&RouterFilter::default(), &router(1), 0));
        let changes: [fn(&mut RouterFilter); 9] = [
            |filter| filter.id_prefix = "ge-1".into(),
            |filter| _ = filter.labels.insert("rack".into(), "1".into()),
            |filter| filter.id_contains.push('0'),
            |filter| filter.held.push('0'),
            |filter| filter.source = "seeds".into(),
            |filter| filter.software_version.push('0'),
            |filter| filter.controller = 3,
            |filter| filter.silent_ms = 51,
            |filter| filter.state = "current".into(),
        ];
        for change in changes {
            let mut filter = all.clone();
            change(&mut filter);
            assert!(!matches(&filter, &router(1), 50), "{filter:?}");
        }
    }

    #[test]
    fn routers_cannot_make_a_summary_grow() {
        let summary = summarize((0..1_000).map(router));
        let other = &summary.by_software[0];
        assert_eq!(
            (summary.by_software.len(), summary.by_controller.len()),
            (GROUPS_MAX + 1, 2)
        );
        assert_eq!(
            (other.name.as_str(), other.count, other.examples.len()),
            ("other", 968, EXAMPLES)
        );
    }
}
