//! Tests of the output of `cluster`.

use super::*;
use crate::golden::golden;
use pilothouse_console::output::text::json;
use pilothouse_proto::admin::{View, VoterSet};

fn member(id: u64, state: &str, contact: Option<u64>) -> MemberStatus {
    MemberStatus {
        id,
        name: format!("controller-{id}"),
        role: if id == 4 { "learner" } else { "voter" }.into(),
        state: state.into(),
        software_version: if state == "down" { "" } else { "0.1.0" }.into(),
        applied_index: 42,
        lag_entries: if state == "down" { 40 } else { 0 },
        last_contact_ms: contact,
        peer: vec![format!("http://127.0.0.1:70{id}1")],
        router: vec![format!("http://127.0.0.1:70{id}2")],
        admin: vec![format!("http://127.0.0.1:70{id}3")],
        sessions: 2,
        transfer: None,
        conditions: Vec::new(),
        drained: false,
        zone: String::new(),
        ..Default::default()
    }
}

fn answer() -> StatusResponse {
    StatusResponse {
        cluster_id: 0x1111_2222_3333_4444_5555_6666_7777_8888_u128.to_be_bytes().to_vec(),
        epoch: 1,
        list_index: 7,
        leader: 1,
        term: 3,
        answered_by: 2,
        failure_tolerance: 1,
        feature_level: 1,
        routers: 2,
        members: vec![
            member(4, "unknown", None),
            member(1, "up", None),
            member(2, "up", Some(35)),
            member(3, "down", Some(90_000)),
        ],
        voter_sets: vec![VoterSet { ids: vec![1, 2, 3] }],
        committed_index: 42,
        next_id: 6,
        routers_ahead: 0,
        view: Some(View {
            controller: 2,
            respondent: "leader".into(),
            leader_heard_ms: Some(35),
        }),
        ..Default::default()
    }
}

#[test]
fn formats_the_status_for_people() {
    golden("status.txt", &status(&answer(), Style::PLAIN));
}

#[test]
fn status_shows_the_progress_of_snapshot_transfers() {
    let mut answer = answer();
    let transfer = admin::Transfer {
        received_bytes: 41,
        total_bytes: 100,
        bytes_per_second: 125_000,
    };
    answer.members[0].transfer = Some(transfer);
    let text = status(&answer, Style::PLAIN);
    assert!(
        text.ends_with("\n\ncontroller 4 receives a snapshot: 41 %, 1.0 Mbit/s\n"),
        "{text}"
    );
}

#[test]
fn formats_members_for_people() {
    golden("members.txt", &members(&answer(), Style::PLAIN));
}

#[test]
fn formats_the_status_as_json() {
    golden("status.json", &json(&status_json(&answer())));
}

#[test]
fn a_blank_controller_has_null_fields_and_a_readable_status() {
    let blank = StatusResponse::default();
    let value = serde_json::to_value(status_json(&blank)).unwrap();
    for absent in ["leader", "cluster_id", "list_version", "next_id"] {
        assert!(value[absent].is_null(), "{absent}");
    }
    let text = status(&blank, Style::PLAIN);
    assert!(text.contains("not formed yet") && text.contains("none"), "{text}");
}

#[test]
fn status_explains_why_writes_are_blocked() {
    let of = |states: [&str; 3]| {
        let members = (1..).zip(states).map(|(id, state)| member(id, state, None)).collect();
        let view = Some(View {
            respondent: "without_leader".into(),
            ..View::default()
        });
        StatusResponse {
            leader: 0,
            failure_tolerance: 0,
            members,
            view,
            ..answer()
        }
    };
    assert_eq!(
        write_blocker(&of(["up", "unreachable", "unreachable"])),
        "only 1 of 3 voters is up"
    );
    assert_eq!(
        write_blocker(&of(["up", "unknown", "unreachable"])),
        "an election is pending"
    );
    let text = status(&of(["up", "down", "down"]), Style::PLAIN);
    assert!(text.contains("0 (no leader, only 1 of 3 voters is up; "), "{text}");
}

#[test]
fn a_removal_lists_the_remaining_manual_steps() {
    let text = |change| {
        changed(&MembershipChange {
            change,
            member: 3,
            others: Vec::new(),
            failure_tolerance: 0,
        })
    };
    assert!(text("remove").ends_with("\nstop its process; remove it from endpoints and seeds\n"));
    assert!(text("demote").ends_with("\nfailure tolerance: 0\n"));
}

#[test]
fn a_joint_change_shows_both_sets_and_their_union() {
    let mut answer = answer();
    answer.voter_sets.push(VoterSet { ids: vec![1, 2, 4] });
    assert_eq!(voters(&answer), BTreeSet::from([1, 2, 3, 4]));
    assert!(status(&answer, Style::PLAIN).contains("1, 2, 3 -> 1, 2, 4 (change in progress)"));
}

#[test]
fn remote_text_cannot_break_a_table_row() {
    let mut answer = answer();
    answer.members[0].name = "evil\n\x1b[31mred".into();
    let text = status(&answer, Style::PLAIN);
    assert!(!text.contains('\x1b') && text.contains("evil  [31mred"), "{text}");
}

#[test]
fn formats_the_status_that_a_router_reports() {
    let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/data/cli");
    let reported = std::fs::read_to_string(folder.join("host-router.json")).unwrap();
    let own = serde_json::from_str(&reported).unwrap();
    golden(
        "host-router.txt",
        &crate::cluster::render_daemon::router(&own, Style::PLAIN),
    );
}
