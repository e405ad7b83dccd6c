//! Every case of `pilothouse conformance router` fails a router with the fault that the case covers, and names the
//! fault.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use futures::future::join_all;
use pilothouse_conformance::{Case, CaseReport, Identities, Outcome, Progress, Report, RunSettings, run};
use pilothouse_domain::principal::RoleKind;
use pilothouse_tls::Security;

use super::faulty_router::{Fault, FaultyRouter, Lie};
use support::pki::Pki;

/// Longest wait for a step: longer than a faulty router needs to notice silence.
const STEP: Duration = Duration::from_secs(4);
/// Longest wait for the router to appear.
const APPEAR: Duration = Duration::from_secs(20);
/// Cases whose offers the router has to reject.
const OFFERED: [Case; 11] = [
    Case::EmptyList,
    Case::NoEndpoints,
    Case::OlderVersion,
    Case::SameVersionOtherContent,
    Case::ForeignCluster,
    Case::DuplicateIds,
    Case::Oversized,
    Case::Truncated,
    Case::UnknownEncoding,
    Case::LateOldLeader,
    Case::LastVersions,
];

async fn report(cases: &[Case], fault: Fault) -> Report {
    report_of(cases, fault, None).await
}

/// Over TLS with certificates of an authority, or over plain text without one.
async fn report_of(cases: &[Case], fault: Fault, pki: Option<&Pki>) -> Report {
    let folder = tempfile::tempdir().unwrap();
    let restart: PathBuf = folder.path().join("restart");
    let security = |role| pki.map_or_else(Security::default, |pki| pki.security(role));
    let own = security("controller/1");
    let identities = pki.zip(own.store()).map(|(pki, own)| {
        Identities::issue(own, &pki.issuer(RoleKind::Controller), SystemTime::now())
            .unwrap()
            .into()
    });
    let settings = RunSettings {
        listen: "127.0.0.1:0".parse().unwrap(),
        advertise: None,
        security: own,
        identities,
        controller_id: 1,
        cases: cases.to_vec(),
        timeout: STEP,
        appear: APPEAR,
        restart: Some(format!("touch {}", restart.display())),
    };
    let mut router = None;
    let report = run(&settings, |progress| {
        if let Progress::Waiting(endpoint) = progress {
            router = Some(tokio::spawn(
                FaultyRouter::with(fault, restart.clone(), security("router/wrong")).run(endpoint.to_string()),
            ));
        }
    });
    let report = report.await.unwrap();
    router.unwrap().abort();
    report
}

fn of<'a>(report: &'a Report, case: &str) -> &'a CaseReport {
    report
        .findings
        .iter()
        .find(|finding| finding.case == case)
        .unwrap_or_else(|| panic!("no {case}: {report:?}"))
}

/// Each fault fails its case with these words, after the router accepted the good list.
async fn fail(wrong: &[(Case, Fault, &str)]) {
    fail_over(None, wrong).await;
}

async fn fail_over(pki: Option<&Pki>, wrong: &[(Case, Fault, &str)]) {
    let played = wrong.iter().map(|(case, fault, words)| async move {
        let report = report_of(&[*case], *fault, pki).await;
        assert_eq!(of(&report, "good-list").outcome, Outcome::Pass, "{fault:?}: {report:?}");
        let finding = of(&report, case.name());
        assert_eq!(finding.outcome, Outcome::Fail, "{fault:?}: {finding:?}");
        assert!(finding.seen.contains(words), "{fault:?}: {finding:?}");
    });
    join_all(played).await;
}

#[tokio::test]
async fn router_that_miscounts_signatures_fails() {
    fail_over(
        Some(&Pki::new()),
        &[
            (Case::UnsignedAfterSigned, Fault::ForgetsRank, "an unsigned list: Ack"),
            (
                Case::OneSignature,
                Fault::ForgetsRank,
                "a list that one of two signed: Ack",
            ),
            (
                Case::OneSignerTwice,
                Fault::CountsSignatures,
                "two signatures by one controller: Ack",
            ),
            (
                Case::OneSignerTwice,
                Fault::VerifiesNothing,
                "one controller's signatures under two ids: Ack",
            ),
            (
                Case::ForeignSigner,
                Fault::VerifiesNothing,
                "a signature by an unknown issuer's certificate: Ack",
            ),
            (
                Case::ExpiredSigner,
                Fault::VerifiesNothing,
                "a signature by an expired certificate: Ack",
            ),
            (
                Case::MovedSignatures,
                Fault::VerifiesNothing,
                "the signatures of the held list: Ack",
            ),
            (
                Case::DistantEpoch,
                Fault::ForgetsRank,
                "an epoch eleven months ahead: Ack",
            ),
        ],
    )
    .await;
}

#[tokio::test]
async fn router_that_other_controllers_keep_from_its_seed_fails() {
    fail(&[
        (
            Case::RemovesAll,
            Fault::RetiresAtOnce,
            "it did not acknowledge good list 1.150: Nack \"retired\"",
        ),
        (
            Case::RemovesItsSender,
            Fault::LeavesItsSeed,
            "it did not come back within 4 s",
        ),
        (
            Case::AnonymousController,
            Fault::StaysAtItsSeed,
            "it stayed with a controller that does not say who it is",
        ),
        (Case::RetiredController, Fault::AcksAll, "an outsider's list: Ack"),
        (
            Case::MuteMember,
            Fault::LeavesItsSeed,
            "it did not acknowledge good list 1.140: no session",
        ),
        (
            Case::DistantEpoch,
            Fault::RefusesFrom(4),
            "it did not acknowledge good list",
        ),
    ])
    .await;
}

#[tokio::test]
async fn router_that_accepts_no_good_list_fails_before_all_cases() {
    let wrong = [
        (
            Fault::RefusesFrom(1),
            "it did not acknowledge good list 1.110: Nack \"bad_mood\"",
        ),
        (
            Fault::SilentFrom(1),
            "it did not acknowledge good list 1.110: no answer",
        ),
        (
            Fault::AcksOther(Lie::Refused),
            "good list 1.110 was offered, it acknowledged 1.9999",
        ),
        (
            Fault::AcksOther(Lie::OtherContent),
            "good list 1.110 was offered, it acknowledged 1.110",
        ),
        (
            Fault::AcksOther(Lie::NoContent),
            "good list 1.110 was offered, it acknowledged 1.110",
        ),
        (
            Fault::AcksOther(Lie::Nothing),
            "good list 1.110 was offered, it acknowledged no version",
        ),
    ];
    join_all(wrong.map(|(fault, words)| async move {
        let report = report(&[Case::EmptyList], fault).await;
        let good = of(&report, "good-list");
        assert!(
            good.outcome == Outcome::Fail && good.seen.contains(words),
            "{fault:?}: {good:?}"
        );
        assert_eq!(of(&report, "empty-list").outcome, Outcome::Skipped, "{fault:?}");
    }))
    .await;
}

#[tokio::test]
async fn router_that_acknowledges_bad_lists_fails_every_offer_case() {
    let report = report(&OFFERED, Fault::AcksAll).await;
    for case in OFFERED {
        let finding = of(&report, case.name());
        assert!(
            finding.outcome == Outcome::Fail && finding.seen.contains(": Ack"),
            "{finding:?}"
        );
    }
}

#[tokio::test]
async fn router_that_later_reports_a_rejected_list_fails_every_offer_case() {
    for (fault, words) in [
        (Fault::HeartbeatSays as fn(Lie) -> Fault, "its heartbeat says it holds "),
        (Fault::HelloSays, "its next hello says it holds "),
    ] {
        // Each case gets a router of its own, because a router that has lied once keeps lying.
        join_all(OFFERED.map(|case| async move {
            let same_version = case == Case::SameVersionOtherContent;
            let fault = fault(if same_version { Lie::OtherContent } else { Lie::Refused });
            let report = report(&[case], fault).await;
            let finding = of(&report, case.name());
            assert!(
                finding.outcome == Outcome::Fail && finding.seen.contains(words),
                "{fault:?}: {finding:?}"
            );
        }))
        .await;
    }
}

#[tokio::test]
async fn router_that_does_not_answer_or_reconnect_fails() {
    fail(&[
        (
            Case::EmptyList,
            Fault::AnswersNothing,
            "an empty list: no answer within 4 s",
        ),
        (
            Case::EmptyList,
            Fault::GoneAt(2),
            "it did not acknowledge good list 1.120",
        ),
        (Case::EmptyList, Fault::GoneAt(3), "it did not come back within 4 s"),
        (
            Case::EmptyList,
            Fault::GoneWhenHungUp,
            "it did not come back within 4 s",
        ),
        (
            Case::EmptyList,
            Fault::RefusesFrom(2),
            "it did not acknowledge good list 1.120",
        ),
        (
            Case::EmptyList,
            Fault::HeartbeatSays(Lie::Nothing),
            "its heartbeat says it holds nothing",
        ),
        (
            Case::EmptyList,
            Fault::HeartbeatSays(Lie::OtherContent),
            "with other content instead of 1.",
        ),
        (
            Case::EmptyList,
            Fault::HeartbeatSays(Lie::OtherCluster),
            "its heartbeat says it holds 1.",
        ),
        (
            Case::EmptyList,
            Fault::HelloSays(Lie::Nothing),
            "its next hello says it holds nothing",
        ),
        (
            Case::EmptyList,
            Fault::HelloSays(Lie::OtherContent),
            "with other content instead of 1.",
        ),
        (
            Case::LateOldLeader,
            Fault::RefusesFrom(3),
            "it did not acknowledge good list 1.130",
        ),
    ])
    .await;
}

#[tokio::test]
async fn router_that_loses_its_list_in_a_restart_fails() {
    let case = Case::OlderAfterRestart;
    fail(&[
        (
            case,
            Fault::GoneAfterRestart,
            "it did not come back from its restart within 4 s",
        ),
        (
            case,
            Fault::HelloSays(Lie::Nothing),
            "its next hello says it holds nothing",
        ),
        (
            case,
            Fault::HelloSays(Lie::Refused),
            "its next hello says it holds 1.9999",
        ),
        (case, Fault::AcksAll, "an older version: Ack"),
    ])
    .await;
}

#[tokio::test]
async fn router_that_cannot_handle_endless_lists_fails() {
    let case = Case::EndlessUpdates;
    fail(&[
        (case, Fault::LeavesAt(3), "it ended the session after"),
        (case, Fault::RefusesFrom(3), "it refused the newest: bad_mood"),
        (case, Fault::SilentFrom(3), "it went silent"),
        (case, Fault::SilentFrom(10), "it went silent"),
        (case, Fault::KeepsFrom(3), "its heartbeat says it holds"),
    ])
    .await;
}

#[tokio::test]
async fn router_with_a_slow_disk_passes_endless_lists() {
    let case = Case::EndlessUpdates;
    let report = report(&[case], Fault::SlowDisk).await;
    assert_eq!(of(&report, case.name()).outcome, Outcome::Pass, "{report:?}");
}

#[tokio::test]
async fn router_that_follows_an_outsider_fails() {
    let case = Case::RemovesAllKnown;
    fail(&[
        (case, Fault::RefusesFrom(3), "it did not acknowledge good list 1.130"),
        (case, Fault::StaysAtItsSeed, "it did not go to http://127.0.0.1:"),
        (case, Fault::AcksAll, "an outsider's list: Ack"),
        (case, Fault::HeartbeatSays(Lie::Refused), "it holds the outsider's list"),
        (case, Fault::RefusesFrom(5), "it did not acknowledge good list 1.150"),
        (
            case,
            Fault::HelloSays(Lie::Nothing),
            "its next hello says it holds nothing",
        ),
    ])
    .await;
}

#[tokio::test]
async fn router_that_dead_controllers_strand_fails() {
    let case = Case::DeadControllers;
    fail(&[
        (case, Fault::RefusesFrom(3), "it did not acknowledge good list 1.130"),
        (case, Fault::LeavesItsSeed, "it did not come back within 4 s"),
        (case, Fault::KeepsFrom(3), "its next hello says it holds"),
        (case, Fault::RefusesFrom(4), "it did not acknowledge good list 1.140"),
        (case, Fault::KeepsFrom(4), "its heartbeat says it holds"),
    ])
    .await;
}

#[tokio::test]
async fn router_that_mishandles_a_bad_welcome_fails() {
    let case = Case::BadWelcome;
    fail(&[
        (case, Fault::GoneWhenHungUp, "it did not come back within 4 s"),
        (case, Fault::StaysAfterBadWelcome, "it kept the session for 4 s"),
        (
            case,
            Fault::AcksAfterBadWelcome,
            "it acknowledged a list after a welcome",
        ),
        (case, Fault::GoneAfterBadWelcome, "it did not come back within 4 s"),
        (
            case,
            Fault::HelloSays(Lie::Nothing),
            "its next hello says it holds nothing",
        ),
    ])
    .await;
}

#[tokio::test]
async fn router_that_mishandles_silence_fails() {
    let case = Case::Silence;
    fail(&[
        (case, Fault::GoneWhenHungUp, "it did not come back within 4 s"),
        (case, Fault::StaysInSilence, "it stayed for 4 s of silence"),
        (
            Case::HalfMessages,
            Fault::StaysInSilence,
            "it stayed for 4 s of a message that does not end",
        ),
        (case, Fault::GoneAfterSilence, "it did not come back within 4 s"),
        (
            case,
            Fault::HelloSays(Lie::Nothing),
            "its next hello says it holds nothing",
        ),
    ])
    .await;
}
