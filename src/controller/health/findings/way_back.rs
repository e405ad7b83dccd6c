//! Finds routers whose way back to their cluster is in danger: they can use only this controller, or they belong to
//! another cluster and find this controller at its address. Each controller judges the routers that come to it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::cluster::context::ControllerContext;
use crate::list_publisher::{IdRange, ListPublisher};
use crate::transport::peers::count_request;
use pilothouse_domain::acceptance::RefusalKind;
use pilothouse_domain::ids::{ClusterId, ControllerId, RouterId};
use pilothouse_domain::placement::strands;
use pilothouse_ops::events::Event;
use pilothouse_rpc::fleet::EXAMPLES;

/// A search goes through all sessions, so it does not run with every check.
const SEARCH_INTERVAL: Duration = Duration::from_secs(3);
/// How long a router must have failed to reach another controller, while that controller was serving. Such a router
/// tries at least twice a minute, and reports its success within 10 s.
const DEPENDENT_AFTER: Duration = Duration::from_secs(60);
/// How long a refusal of this cluster counts. A router that lacks a session repeats it within seconds.
const FOREIGN_REFUSAL_COUNTS_FOR: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct WayBack {
    next_search: Duration,
    dependence: Dependence,
    /// The result of the last search, which the checks between two searches repeat.
    found: Vec<Event>,
}

impl WayBack {
    pub(super) async fn look(&mut self, context: &ControllerContext, now: Duration) -> Vec<Event> {
        let Ok((cluster, me)) = context.serving.check() else {
            *self = Self::default();
            return Vec::new();
        };
        if now >= self.next_search {
            self.next_search = now + SEARCH_INTERVAL;
            let routers = routers_without_another(&context.publisher);
            let serving = if routers.is_empty() {
                BTreeSet::new()
            } else {
                others_in_service(context).await
            };
            self.found.clear();
            self.found.extend(self.dependence.judge(me, &routers, &serving, now));
            self.found.extend(foreign_routers(&context.publisher, cluster));
        }
        self.found.clone()
    }
}

/// For each router, the controllers with which it has a session.
type Reach = BTreeMap<RouterId, BTreeSet<ControllerId>>;

/// The connected routers that report failed attempts at all other controllers.
fn routers_without_another(publisher: &ListPublisher) -> Reach {
    let mut routers = Reach::new();
    for session in publisher.sessions() {
        if let Some(reached) = session.read(|facts| facts.reaches_no_other.then(|| facts.reached.clone())) {
            routers.insert(
                session.router.clone(),
                reached.into_iter().filter_map(ControllerId::new).collect(),
            );
        }
    }
    routers
}

/// The other members that respond, serve routers, and are not drained.
async fn others_in_service(context: &ControllerContext) -> BTreeSet<ControllerId> {
    let drained = context.serving.node().read(|state| state.drained.clone());
    let mut serving = BTreeSet::new();
    for (id, response) in context.ask_members(count_request()).await {
        // A controller states its priority only while it serves routers.
        if response.is_some_and(|response| response.priority.is_some()) && !drained.contains(&id) {
            serving.insert(id);
        }
    }
    serving
}

/// Since when routers have had only this controller, and since when other controllers have been serving.
#[derive(Debug, Default)]
struct Dependence {
    routers: BTreeMap<RouterId, Duration>,
    serving: BTreeMap<ControllerId, Duration>,
}

impl Dependence {
    /// Updates both times. Returns a finding if routers have had only this controller for `DEPENDENT_AFTER`, while
    /// another controller has been `serving` for as long.
    fn judge(
        &mut self,
        me: ControllerId,
        routers: &Reach,
        serving: &BTreeSet<ControllerId>,
        now: Duration,
    ) -> Option<Event> {
        // `strands` says whether the router would have no serving controller left without this one.
        let at_risk = routers.keys().filter(|router| strands(&routers[*router], me, serving));
        let dependent = long_lasting(&mut self.routers, at_risk, now);
        let unreached = long_lasting(&mut self.serving, serving.iter(), now);
        if dependent.is_empty() || unreached.is_empty() {
            return None;
        }
        Some(Event::RoutersDependent {
            controller: me,
            routers: dependent.len(),
            examples: examples(&dependent),
            after_s: DEPENDENT_AFTER.as_secs(),
        })
    }
}

/// Keeps in `since` only the `present` keys. Returns the keys that have been present for [`DEPENDENT_AFTER`].
fn long_lasting<'a, K: Ord + Clone + 'a>(
    since: &mut BTreeMap<K, Duration>,
    present: impl Iterator<Item = &'a K>,
    now: Duration,
) -> Vec<K> {
    let before = std::mem::take(since);
    let mut lasting = Vec::new();
    for key in present {
        let began = before.get(key).copied().unwrap_or(now);
        since.insert(key.clone(), began);
        if now >= began + DEPENDENT_AFTER {
            lasting.push(key.clone());
        }
    }
    lasting
}

/// Finds routers of another cluster. Such a router leaves right after it has refused the list, so only ended sessions
/// count.
fn foreign_routers(publisher: &ListPublisher, cluster: ClusterId) -> Option<Event> {
    // The empty id asks for the ended sessions of all routers.
    let (ended, _) = publisher.departures(IdRange::default());
    let mut routers = Vec::new();
    for session in ended {
        let has_refused = session.read(|facts| facts.last_refusal.parse() == Ok(RefusalKind::ForeignCluster));
        if !has_refused || session.silence() > FOREIGN_REFUSAL_COUNTS_FOR {
            continue;
        }
        // A router that has come back, and now holds a list of this cluster, no longer counts.
        let held_now = publisher.session_of(&session.router).and_then(|open| open.held());
        if held_now.is_none_or(|held| held.cluster != cluster) {
            routers.push(session.router.clone());
        }
    }
    (!routers.is_empty()).then(|| Event::RoutersForeign {
        cluster,
        routers: routers.len(),
        examples: examples(&routers),
    })
}

fn examples(routers: &[RouterId]) -> String {
    Vec::from_iter(routers.iter().take(EXAMPLES).map(RouterId::as_str)).join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(numbers: &[u64]) -> BTreeSet<ControllerId> {
        numbers.iter().copied().filter_map(ControllerId::new).collect()
    }

    #[test]
    fn warns_once_a_router_has_had_time_to_try_a_serving_controller() {
        // The second, what the router reaches, which other controllers serve, and whether controller 1 warns.
        let timeline: [(u64, &[u64], &[u64], bool); 11] = [
            (0, &[1], &[], false),
            (100, &[1], &[], false),
            // The others take turns, as in a rolling restart.
            (110, &[1], &[2], false),
            (150, &[1], &[3], false),
            (190, &[1], &[2], false),
            (249, &[1], &[2, 3], false),
            (250, &[1], &[2, 3], true),
            (260, &[1, 3], &[2, 3], false),
            (270, &[1], &[2, 3], false),
            (330, &[1], &[2, 3], true),
            (340, &[1], &[], false),
        ];
        let mut dependence = Dependence::default();
        let me = ControllerId::new(1).unwrap();
        for (second, reached, serving, warns) in timeline {
            let routers = Reach::from([("edge-1".parse().unwrap(), ids(reached))]);
            let found = dependence.judge(me, &routers, &ids(serving), Duration::from_secs(second));
            assert_eq!(found.is_some(), warns, "after {second} s");
        }
    }
}
