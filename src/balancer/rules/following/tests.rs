//! Which controller can change a router's primary, in every state.

use super::*;
use crate::checks::tests::{address, name};
use crate::steering::Mode;
use crate::verdicts::RoutingVerdict;

/// A router of a model, whose controllers all have its list and a leader.
#[derive(Debug, Clone, Default)]
pub(crate) struct ModelRouter(Primaries);

impl ModelRouter {
    pub(crate) fn with_saved(address: Option<Address>) -> Self {
        Self(knowing(address.map(|address| Primary { term: 0, address })))
    }

    /// Follows the views of its sessions, and returns the verdicts that it then uses.
    pub(crate) fn hear(&mut self, servers: &[Address], views: &[VerdictSet]) -> Option<ServiceView> {
        let mut views = views.to_vec();
        // A controller that names no primary is too old to say how sure it is.
        for view in views.iter_mut().flat_map(VerdictSet::values_mut) {
            view.is_confirmed |= view.named.is_none();
        }
        let sources = Vec::from_iter(views.iter().map(current));
        self.0 = follow(&self.0, &listing(servers), &sources);
        agreeing_view(&self.0, &listing(servers), &sources)?.remove(&name())
    }

    pub(crate) fn mode(&self) -> Mode {
        match self.0.get(&name()) {
            Some(known) => Mode::Primary(known.primary.as_ref().map(|primary| primary.address.clone())),
            None => Mode::Balanced,
        }
    }
}

fn current(view: &VerdictSet) -> Source<'_> {
    Source {
        view,
        plain: const { &BTreeSet::new() },
        has_held_list: true,
        has_leader: true,
        is_fresh: true,
    }
}

fn listing(servers: &[Address]) -> BTreeMap<ServiceName, ListedService> {
    let service = ListedService {
        servers: servers.to_vec(),
        is_kept: false,
    };
    [(name(), service)].into()
}

fn two_servers() -> BTreeMap<ServiceName, ListedService> {
    listing(&[address(0), address(1)])
}

fn knowing(primary: Option<Primary>) -> Primaries {
    let epoch = Some(Epoch::FIRST);
    [(name(), Known { primary, epoch })].into()
}

/// Follows the sources in a cluster that was never restored.
fn follow(before: &Primaries, listed: &BTreeMap<ServiceName, ListedService>, sources: &[Source<'_>]) -> Primaries {
    super::follow(before, listed, Epoch::FIRST, sources)
}

fn using(server: usize, term: u64) -> Primaries {
    let address = address(server);
    knowing(Some(Primary { term, address }))
}

/// The view of a controller that names this server, and sees it pass.
fn naming(server: usize, term: u64) -> VerdictSet {
    let mut view = ServiceView {
        primary: true,
        named: using(server, term)[&name()].primary.clone(),
        ..ServiceView::default()
    };
    for other in 0..2 {
        view.verdicts.insert(address(other), (RoutingVerdict::Failing, 0));
    }
    view.verdicts.insert(address(server), (RoutingVerdict::Passing, 0));
    [(name(), view)].into()
}

/// Whether a router that uses server 1 with the term 5 follows a controller that names server 0. A `-` stands for both
/// values, and the first row that fits counts.
const LEAVING: &str = "
    list    | term    | leader | majority | heard | sees 1 fail | router
    -       | -       | -      | -        | yes   | yes         | follows
    refused | -       | -      | -        | -     | -           | stays
    held    | 6       | -      | -        | -     | -           | follows
    held    | 0       | -      | -        | -     | -           | stays
    held    | -       | yes    | yes      | yes   | -           | follows
    held    | -       | -      | -        | -     | -           | stays
";

#[test]
fn only_the_controllers_of_the_table_take_clients_from_a_primary() {
    let rows = LEAVING.trim().lines().skip(1);
    let rows = Vec::from_iter(rows.map(|row| Vec::from_iter(row.split('|').map(str::trim))));
    for (term, bits) in [0, 4, 5, 6]
        .into_iter()
        .flat_map(|term| (0..32).map(move |bits| (term, bits)))
    {
        let [has_held_list, has_leader, is_confirmed, is_fresh, sees_failure] =
            [1, 2, 4, 8, 16].map(|bit| bits & bit != 0);
        let mut view = naming(0, term);
        let service = view.get_mut(&name()).unwrap();
        service.is_confirmed = is_confirmed;
        service.lost.extend(sees_failure.then(|| address(1)));
        let sources = [Source {
            has_held_list,
            has_leader,
            is_fresh,
            ..current(&view)
        }];
        let word = |is_true| if is_true { "yes" } else { "no" };
        let list = if has_held_list { "held" } else { "refused" };
        let term_text = term.to_string();
        let state = [
            list,
            &term_text,
            word(has_leader),
            word(is_confirmed),
            word(is_fresh),
            word(sees_failure),
        ];
        let fits = |row: &&Vec<&str>| state.iter().zip(*row).all(|(is, cell)| *cell == "-" || cell == is);
        let follows = rows.iter().find(fits).unwrap()[6] == "follows";

        let next = follow(&using(1, 5), &two_servers(), &sources);
        assert_eq!(next, if follows { using(0, term) } else { using(1, 5) }, "{state:?}");
        let verdicts = agreeing_view(&next, &two_servers(), &sources).unwrap();
        assert_eq!(verdicts.contains_key(&name()), follows, "{state:?}: its verdicts");
    }
}

#[test]
fn a_router_leaves_a_failing_primary_only_for_a_passing_one() {
    let mut view = naming(0, 1);
    let service = view.get_mut(&name()).unwrap();
    service.lost.insert(address(1));
    service.verdicts.insert(address(0), (RoutingVerdict::Failing, 0));
    assert_eq!(follow(&using(1, 5), &two_servers(), &[current(&view)]), using(1, 5));
}

#[test]
fn a_refused_controller_yields_to_one_with_the_list_and_names_no_first_primary() {
    let views = [naming(0, 9), naming(1, 6)];
    let refused = Source {
        has_held_list: false,
        ..current(&views[0])
    };
    assert_eq!(
        follow(&using(0, 5), &two_servers(), &[refused, current(&views[1])]),
        using(1, 6)
    );
    let unknown = knowing(None);
    assert_eq!(follow(&unknown, &two_servers(), &[refused]), unknown);
    assert_eq!(follow(&Primaries::new(), &two_servers(), &[refused]), Primaries::new());
}

#[test]
fn only_a_current_controller_that_calls_a_service_plain_ends_its_primary() {
    let view = VerdictSet::new();
    let named = BTreeSet::from([name()]);
    let unnamed = BTreeSet::new();
    for bits in 0..16 {
        let [has_held_list, has_leader, is_fresh, is_listed] = [1, 2, 4, 8].map(|bit| bits & bit != 0);
        let mut listed = two_servers();
        listed.get_mut(&name()).unwrap().is_kept = !is_listed;
        for (plain, may_end) in [(&named, true), (&unnamed, false)] {
            let source = Source {
                view: &view,
                plain,
                has_held_list,
                has_leader,
                is_fresh,
            };
            let ends = may_end && bits == 15;
            let expected = if ends { Primaries::new() } else { using(1, 5) };
            assert_eq!(follow(&using(1, 5), &listed, &[source]), expected, "{source:?}");
        }
    }
}

#[test]
fn a_primary_lasts_without_controllers_until_it_leaves_the_list() {
    assert_eq!(follow(&using(1, 5), &two_servers(), &[]), using(1, 5));
    assert_eq!(follow(&using(1, 5), &listing(&[address(0)]), &[]), knowing(None));
    assert_eq!(follow(&using(1, 5), &BTreeMap::new(), &[]), Primaries::new());
}

#[test]
fn a_new_router_takes_the_named_primary_even_while_it_fails() {
    let mut view = naming(1, 1);
    view.get_mut(&name()).unwrap().verdicts.clear();
    let sources = [current(&view)];
    assert_eq!(follow(&Primaries::new(), &two_servers(), &sources), using(1, 1));
    let without_it = listing(&[address(0)]);
    assert_eq!(follow(&Primaries::new(), &without_it, &sources), knowing(None));
}

#[test]
fn a_snapshot_from_before_a_service_had_a_primary_does_not_end_it() {
    let restored = Epoch::new(2).unwrap();
    let hear = |before: &Primaries, view: &VerdictSet, plain: &[ServiceName]| {
        let plain = BTreeSet::from_iter(plain.iter().cloned());
        let source = Source {
            plain: &plain,
            ..current(view)
        };
        super::follow(before, &two_servers(), restored, &[source])
    };
    assert_eq!(hear(&using(1, 5), &VerdictSet::new(), &[name()]), using(1, 5));
    // The cluster gives the service a primary, or only knows it from a file. Then the operator ends the primary.
    for view in [naming(1, 5), VerdictSet::new()] {
        let next = hear(&using(1, 5), &view, &[]);
        assert_eq!(hear(&next, &VerdictSet::new(), &[name()]), Primaries::new());
    }
}
