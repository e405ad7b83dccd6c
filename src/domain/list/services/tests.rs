//! Tests of the rules for services.

use proptest::prelude::*;

use super::*;
use crate::change::membership_change::{Current, Refusal, Request, plan};
use crate::fixtures::{self, id, identity, ids, membership};
use crate::list::controller_list::{Backend, Catalog, ControllerList};
use crate::list::membership::{Member, Membership};
use crate::replicated::state::LogPosition;

fn name(text: &str) -> ServiceName {
    text.parse().unwrap()
}

/// The named services, each at one address of this member.
fn on(member: u64, names: &[&str]) -> ServiceAddresses {
    let at = [format!("10.0.0.{member}:80")];
    ServiceAddresses::lenient(names.iter().map(|name| (*name, &at[..])))
}

fn services(members: &[(u64, &[&str])]) -> Services {
    members.iter().fold(Services::default(), |all, (member, names)| {
        all.with_addresses(id(*member), on(*member, names))
    })
}

fn list(services: &Services) -> ControllerList {
    fixtures::Draft::new(&[&[1, 2, 3]], &[]).list().with_services(services)
}

#[test]
fn names_and_addresses_cannot_become_syntax() {
    for bad in ["", "Api", "1a", "a b", "a;", "a.b", "a\n", "$(x)", &"a".repeat(64)] {
        assert_eq!(bad.parse::<ServiceName>(), Err(InvalidService::Name), "{bad:?}");
    }
    for bad in [
        "h",
        "h:0",
        ":1",
        "tcp://h:1",
        "h:1/",
        "h;x:1",
        "h\n:1",
        "0.0.0.0:1",
        "-h:1",
        "::1:1",
        "`h`:1",
    ] {
        assert!(bad.parse::<Address>().is_err(), "{bad:?}");
    }
    assert_eq!("h/path:1".parse::<Address>(), Err(InvalidService::Form));
    assert!(matches!("h;x:1".parse::<Address>(), Err(InvalidService::Host(_))));
    assert_eq!("[0::1]:80".parse::<Address>().unwrap().to_string(), "[::1]:80");
}

#[test]
fn services_of_a_controller_have_limits() {
    let made = |services: usize, addresses: usize, host: &str| {
        let at = vec![format!("{host}:1").parse::<Address>().unwrap(); addresses];
        ServiceAddresses::new((0..services).map(|n| (name(&format!("s{n}")), at.clone())).collect())
    };
    assert!(made(16, 2, "h").is_ok() && made(3, 0, "h").unwrap().is_empty());
    assert!(made(1, 32, &"h".repeat(61)).is_ok());
    for too_large in [made(17, 1, "h"), made(1, 33, "h"), made(1, 32, &"h".repeat(62))] {
        assert_eq!(too_large, Err(InvalidService::TooLarge));
    }
}

#[test]
fn services_of_several_members_are_joined() {
    let other = services(&[(2, &["web"])]).with_drained(ids(&[2]));
    let both = services(&[(1, &["api"])]).merged(other);
    assert_eq!(both, services(&[(1, &["api"]), (2, &["web"])]).with_drained(ids(&[2])));
    assert!(!both.is_empty() && Services::default().is_empty());
    let texts: Vec<_> = both.of(id(2)).texts().collect();
    assert_eq!(texts, [("web".into(), vec!["10.0.0.2:80".into()])]);
}

#[test]
fn last_address_is_held_back_until_the_service_is_retired() {
    let before = services(&[(1, &["api"]), (2, &["api", "web"])]);
    let (first, held_back) = before.configured(&[(id(1), on(1, &[]))].into());
    assert_eq!((&first, held_back.len()), (&services(&[(2, &["api", "web"])]), 0));
    let lost = [(id(2), on(2, &["new", "web"]))].into();
    let (second, held_back) = first.configured(&lost);
    assert_eq!(second, services(&[(2, &["api", "new", "web"])]));
    assert_eq!(held_back, [name("api")].into());
    let (third, held_back) = second.with_retired([name("api")].into()).configured(&lost);
    assert_eq!((third.of(id(2)), held_back.len()), (on(2, &["new", "web"]), 0));
}

proptest! {
    #![proptest_config(crate::tests::cases(256))]
    #[test]
    fn no_configuration_costs_a_service(masks in prop::collection::vec(any::<[u32; 2]>(), 1..4)) {
        let of = |member, mask: u32| {
            let names: Vec<_> = (0..32).filter(|bit| mask >> bit & 1 == 1).map(|bit| format!("s{bit}")).collect();
            (id(member), on(member, &names.iter().take(16).map(String::as_str).collect::<Vec<_>>()))
        };
        let round = |nth: usize| (1..).zip(&masks).map(|(member, masks)| of(member, masks[nth])).collect();
        let before = Services::default().configured(&round(0)).0;
        prop_assert_eq!(before.lost_in(&before.configured(&round(1)).0), BTreeSet::new());
    }
}

/// Plans a change of the services of a cluster with one member.
fn planned(before: &Services, next: Services) -> Result<(), Refusal> {
    let current = Current {
        membership: &membership(&[&[1]], &[]).with_services(before.clone()),
        position: LogPosition { term: 1, index: 9 },
        identity: &identity(),
        used_ids: &ids(&[1]),
        leader: id(1),
        live: &ids(&[1]),
        lag_entries: &BTreeMap::new(),
    };
    plan(&current, &Request::SetServices(next), &|_| Ok(())).map(drop)
}

#[test]
fn plan_refuses_to_take_the_last_address() {
    let before = services(&[(1, &["api"])]);
    assert_eq!(
        planned(&before, Services::default()),
        Err(Refusal::LastAddress { service: name("api") })
    );
    assert_eq!(
        planned(&before, before.clone().with_retired([name("api")].into())),
        Ok(())
    );
}

#[test]
fn retired_services_have_a_limit() {
    let retire = |count| {
        let names = (0..count).map(|n| name(&format!("s{n}"))).collect();
        planned(&Services::default(), Services::default().with_retired(names))
    };
    assert_eq!(retire(RETIRED_SERVICES_MAX), Ok(()));
    assert_eq!(retire(RETIRED_SERVICES_MAX + 1), Err(Refusal::TooManyRetiredServices));
}

#[test]
fn a_service_depends_on_its_last_member_in_service() {
    let both = services(&[(1, &["api"]), (2, &["api"])]);
    assert_eq!(both.depending_on(id(1)), None);
    let drained = both.with_drained(ids(&[2]));
    assert_eq!(
        [1, 2, 3].map(|n| drained.depending_on(id(n))),
        [Some(name("api")), None, None]
    );
    assert_eq!(drained.with_retired([name("api")].into()).depending_on(id(1)), None);
}

#[test]
fn router_keeps_a_missing_service_until_it_returns_or_is_retired() {
    let first = list(&services(&[(1, &["api", "web"])]));
    let web = services(&[(2, &["web"])]);
    let second = list(&web).after(&first);
    let third = list(&web).after(&second);
    assert_eq!(third.kept_services().names(), "api");
    assert_eq!(
        Catalog::of(&third).get(&name("api")),
        Catalog::of(&first).get(&name("api"))
    );
    assert_eq!(Catalog::of(&third).get(&name("web")).unwrap()[0].controller, id(2));
    let returned = list(&services(&[(3, &["api", "web"])])).after(&third);
    let retired = list(&web.with_retired([name("api")].into())).after(&third);
    assert!(returned.kept_services().is_empty() && !third.kept_services().is_empty());
    assert_eq!(Catalog::of(&retired).names(), "web");
}

#[test]
fn shared_address_belongs_to_its_first_member_in_service() {
    let mut draft = fixtures::Draft::new(&[&[1, 2, 3]], &[]);
    let zoned = (1..=3).map(|n| Member {
        zone: format!("zone-{n}").parse().ok(),
        ..fixtures::member(n)
    });
    draft.membership = Membership::new(vec![ids(&[1, 2, 3])], zoned);
    let shared = (1..=3).fold(Services::default(), |all, n| all.with_addresses(id(n), on(9, &["api"])));
    for (drained, owner, is_drained) in [(&[2][..], 1, false), (&[1], 2, false), (&[1, 2, 3], 1, true)] {
        let list = draft.list().with_services(&shared.clone().with_drained(ids(drained)));
        let expected = Backend {
            drained: is_drained,
            ..Backend::new("10.0.0.9:80".parse().unwrap(), id(owner), fixtures::member(owner).name)
        };
        assert_eq!(Catalog::of(&list).get(&name("api")).unwrap(), [expected]);
    }
}

/// How many servers a router keeps of each service, if its next list lacks services with these numbers of servers.
fn kept_servers(servers: &[usize]) -> Vec<usize> {
    let mut listed = Vec::new();
    for (service, &count) in servers.iter().enumerate() {
        for port in 1..=count {
            let backend = Backend::new(format!("h:{port}").parse().unwrap(), id(1), "c".parse().unwrap());
            listed.push((name(&format!("s{service}")), backend));
        }
    }
    let kept = Catalog::from_iter(listed).missing_in(&list(&Services::default()));
    kept.iter().map(|(_, backends)| backends.len()).collect()
}

#[test]
fn router_keeps_every_server_of_a_missing_service() {
    assert_eq!(kept_servers(&[32]), [32]);
    // Each of three controllers has as many servers in its file as it may.
    assert_eq!(kept_servers(&[81, 15]), [81, 15]);
}

#[test]
fn kept_services_are_bounded() {
    assert_eq!(kept_servers(&[19; 70]), [16; 64]);
    assert_eq!(kept_servers(&[2000]), [1024]);
    // A huge service does not push out another.
    assert_eq!(kept_servers(&[2000, 32]), [512, 32]);
}

#[test]
fn an_address_that_members_of_different_zones_list_has_no_zone() {
    let name: ServiceName = "db".parse().unwrap();
    for (zones, expected) in [(["a", "a", "a"], Some("a")), (["a", "b", "a"], None)] {
        let listed = (1..).zip(zones).map(|(member, zone)| {
            let mut backend = Backend::new("h:1".parse().unwrap(), id(member), "one".parse().unwrap());
            backend.zone = zone.parse().ok();
            (name.clone(), backend)
        });
        let zone = listed.collect::<Catalog>().get(&name).unwrap()[0].zone.clone();
        assert_eq!(zone, expected.map(|zone| zone.parse().unwrap()));
    }
}

#[test]
fn a_catalog_names_each_change_of_an_address() {
    let catalog = |servers: &[(&str, bool)]| {
        Catalog::from_iter(servers.iter().map(|(address, is_drained)| {
            let mut backend = Backend::new(address.parse().unwrap(), id(1), "one".parse().unwrap());
            backend.drained = *is_drained;
            (name("api"), backend)
        }))
    };
    let before = catalog(&[("a:1", false), ("b:1", false), ("c:1", true), ("d:1", false)]);
    let after = catalog(&[("b:1", true), ("c:1", false), ("d:1", false), ("e:1", false)]);
    assert_eq!(
        after.changes_since(&before),
        "api loses a:1, api drains b:1, api undrains c:1, api gains e:1"
    );
    assert_eq!(after.changes_since(&after), "");
}
