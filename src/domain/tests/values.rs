//! Conversions and comparisons of the small value types, which other crates put on the wire and on the disk.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::fixtures::{Draft, endpoint, id, ids, key, membership, offered};
use crate::identity::labels::Labels;
use crate::identity::principal::Principal;
use crate::limits::timing::millis;
use crate::list::controller_list::{ControllerList, Defect, ListVersion, OfferedList};
use crate::list::services::Services;
use crate::negotiation::ProtocolRange;
use crate::replicated::access::{Bearer, Caller};
use crate::replicated::feature::FeatureLevel;
use crate::replicated::invitation::{Opener, shares_ports};
use crate::replicated::state::{ClusterState, LogPosition};

#[test]
fn verified_caller_has_the_role_and_date_of_its_certificate() {
    let principal: Principal = "spiffe://example.org/viewer/alice".parse().unwrap();
    let (caller, Principal { domain, role }) = (Caller::Verified(principal.clone(), 7), principal);
    assert_eq!((caller.role(), caller.made_s()), (Some(&role), Some(7)));
    assert_eq!(caller.bearer(), Some(Bearer { role, made_s: 7 }));
    assert!(!caller.is_stranger() && Caller::Anonymous.is_stranger());
    assert_eq!(domain.as_str(), "example.org");
    assert_eq!(String::from(domain), "example.org");
}

#[test]
fn endpoint_keeps_its_host_and_port_in_plain_text() {
    let plain = endpoint("https://ctl.test:7002").plain();
    assert_eq!((plain.port(), plain.authority()), (7002, "ctl.test:7002".into()));
    assert!(
        plain <= endpoint("http://ctl.test.:7002"),
        "the trailing dot does not count"
    );
    assert_eq!(String::from(plain), "http://ctl.test:7002");
}

#[test]
fn controllers_on_one_host_need_four_ports_each() {
    let shares = |other: &str| shares_ports(&endpoint("https://a:7001"), &endpoint(&format!("https://{other}")));
    assert_eq!(
        ["a:6998", "a:7004", "a:7005", "b:7001"].map(shares),
        [true, true, false, false]
    );
}

#[test]
fn opener_of_an_invitation_stays_out_of_logs() {
    assert_eq!(format!("{:?}", Opener([7; 32])), "(not shown)");
}

#[test]
fn state_reports_its_newest_member_its_services_and_whether_it_takes_notes() {
    let (mut state, services) = (ClusterState::default(), Services::default().with_drained(ids(&[2])));
    let members = membership(&[&[1, 2]], &[5]).with_services(services.clone());
    state.apply_membership(LogPosition { term: 1, index: 1 }, members);
    assert_eq!((state.newest_controller(), state.services()), (5, services));
    for (level, takes_notes) in [(FeatureLevel::SIX, false), (FeatureLevel::SEVEN, true)] {
        state.level = Some(level);
        assert_eq!(state.takes_notes(), takes_notes);
    }
}

#[test]
fn labels_convert_to_a_map_and_back() {
    let map = BTreeMap::from([("site".to_owned(), "oslo".to_owned())]);
    let labels = Labels::from(map.clone());
    assert!(!labels.is_empty() && Labels::default().is_empty());
    assert_eq!(BTreeMap::from(&labels), map);
}

#[test]
fn flat_index_has_the_epoch_in_its_upper_half() {
    assert_eq!(ListVersion::from_wire(2, 7).unwrap().flat_index(), 0x2_0000_0007);
}

#[test]
fn lists_have_versions_from_protocol_2_on() {
    let versions = ProtocolRange::from_wire(1, 3).unwrap().versions();
    let versioned: Vec<_> = versions
        .map(|version| (version.get(), version.has_versioned_lists()))
        .collect();
    assert_eq!(versioned, [(1, false), (2, true), (3, true)]);
}

#[test]
fn list_survives_being_offered() {
    let list = Draft {
        term: 7,
        previous_log_index: Some(2),
        ..Draft::new(&[&[1]], &[2])
    }
    .list();
    assert_eq!(ControllerList::try_from(offered(&list)), Ok(list));
}

#[test]
fn only_a_list_with_one_voter_has_a_sole_voter() {
    assert_eq!(Draft::new(&[&[1]], &[2]).list().sole_voter(), Some(id(1)));
    assert_eq!(Draft::new(&[&[1, 2]], &[]).list().sole_voter(), None);
}

#[test]
fn offered_list_is_checked_at_its_exact_limits() {
    let defect = |change: &dyn Fn(&mut OfferedList)| {
        let mut list = offered(&Draft::new(&[&[1]], &[]).list());
        change(&mut list);
        ControllerList::try_from(list).err().as_ref().map(Defect::code)
    };
    let keys = |(count, bytes)| defect(&|list| list.controllers[0].keys = vec![key(bytes); count]);
    assert_eq!(
        [(4, 1_024), (5, 1), (1, 1_025)].map(keys),
        [None, Some("too_many_keys"), Some("too_many_keys")]
    );
    // Port 0 is malformed, but the endpoints are counted before they are parsed.
    let from =
        |port| defect(&|list| list.controllers[0].endpoints = (port..9).map(|n| format!("http://a:{n}")).collect());
    assert_eq!([1, 0].map(from), [None, Some("too_many_endpoints")]);
    assert_eq!(
        defect(&|list| list.version.as_mut().unwrap().index = 0),
        Some("no_version")
    );
    assert_eq!(defect(&|list| list.voter_sets.push(Vec::new())), Some("no_voters"));
}

#[test]
fn counts_the_members_that_a_change_removes() {
    assert_eq!(membership(&[&[1, 2]], &[3]).removed_by(&membership(&[&[1, 4]], &[])), 2);
}

#[test]
fn draining_must_leave_a_quorum() {
    let left = |present| crate::change::placement::without(&membership(&[&[1, 2, 3]], &[]), &ids(present), id(1));
    assert_eq!(left(&[1, 2, 3]), Ok(ids(&[2, 3])));
    assert_eq!(left(&[1, 2]).unwrap_err().code(), "loses_quorum");
}

#[test]
fn milliseconds_round_down_and_saturate() {
    assert_eq!(
        [Duration::from_micros(2_003_999), Duration::MAX].map(millis),
        [2_003, u64::MAX]
    );
}

#[test]
fn random_number_spreads_over_the_whole_interval() {
    let spread = |random| crate::limits::retry::spread(Duration::from_secs(8), random).as_secs();
    assert_eq!([0, 1 << 31, u32::MAX].map(spread), [0, 4, 8]);
}
