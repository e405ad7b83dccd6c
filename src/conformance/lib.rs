//! Conformance tests for routers, also for those of other vendors: fake controllers misbehave in ways that a router
//! must survive, and report what the router did. `pilothouse demo` and the tests share the fake controller; `pilothouse
//! bench` and the tests share the fake router. The routers that must not change with this build have their own code:
//! frozen older routers, and the lean routers that put load on a controller.
//!
//! The *good list* is the valid list that the router should hold, and each case starts with a new one. The first fake
//! controller is the router's seed.
//!
//! ```text
//! case ─────── the cases and what they expect      lists ──── good and hostile lists, as bytes
//! server ───── the fake controllers                harness ── sessions of the router, and messages to it
//! steps ────── the steps that cases share          scenarios ─ the cases, step by step
//! members ──── cases with several controllers      signed ─── cases about signatures
//! identities ─ certificates of fake controllers    throttle ─ connections that become slow
//! report ───── the results                         liar ───── a lying member of a real cluster
//! client ───── the fake router
//! ```
//!
//! The cases judge only what the protocol promises. Everything has a limit: one router, a deadline for each step, and
//! the sizes of messages and queues.
//!
//! Terms: seed in `guide/concepts.md`; case in `conformance/case.rs`.

mod case;
pub mod client;
mod harness;
mod identities;
mod liar;
mod lists;
mod members;
mod report;
mod scenarios;
pub mod server;
mod signed;
mod steps;
mod throttle;
mod verdicts;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

pub use case::{Case, Dialect};
pub use identities::Identities;
pub use liar::lie;
pub use pilothouse_domain::text::xml_escaped;
pub use report::{CaseReport, Outcome, Report};

use self::harness::{Harness, TEXT_CHARS_MAX};
use self::lists::{CLUSTER, FIRST_EPOCH};
use self::report::CaseFailure;
use self::server::ControllerSlot;
use pilothouse_domain::endorsement::Rank;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::ClusterId;
use pilothouse_domain::text::excerpt;
use pilothouse_tls::Security;

/// Name of the check that precedes all cases.
const GOOD_LIST: &str = "good-list";
const GOOD_LIST_EXPECTED: &str = "acknowledges a good list with its version and digest";
/// Index of the first list. It leaves room for older versions.
const FIRST_INDEX: u64 = 100;
/// Highest index of a list that the router may hold at the start, to leave room for newer versions.
const INDEX_MAX: u64 = u32::MAX as u64 / 2;

#[derive(Debug, Clone)]
pub struct RunSettings {
    /// Where the first fake controller listens.
    pub listen: SocketAddr,
    /// The address by which the router reaches the first fake controller; `None` if that is `listen`.
    pub advertise: Option<Endpoint>,
    /// TLS with a controller certificate, or plain text.
    pub security: Security,
    /// Certificates of further fake controllers over TLS. Without them the cases that need some are skipped.
    pub identities: Option<Arc<Identities>>,
    /// Id of the fake controller. Over TLS it must be that of the certificate.
    pub controller_id: u64,
    pub cases: Vec<Case>,
    /// Timeout of each step of a case.
    pub timeout: Duration,
    /// How long to wait for the router to connect. For `lie`, it is the time limit of the whole run.
    pub appear: Duration,
    /// A shell command that restarts the router. Without it, the case that needs a restart is skipped.
    pub restart: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error("cannot listen on {0}: {1}")]
    Listen(SocketAddr, std::io::Error),
    #[error("no router connected to {0} within {1:?}")]
    NoRouter(Endpoint, Duration),
    #[error("router {router} holds a list of cluster {cluster}")]
    ForeignCluster { router: String, cluster: String },
    #[error("router {0} holds a signed list, so it refuses unsigned ones")]
    Signed(String),
    #[error("router {0} holds a list with index {1}, which leaves no room for newer ones")]
    NoRoom(String, u64),
}

impl RunError {
    pub fn hint(&self) -> String {
        match self {
            Self::Listen(..) => "choose another address with --listen".to_owned(),
            Self::NoRouter(endpoint, _) => {
                format!("start the router with {endpoint} as its only seed and an empty data directory")
            }
            Self::ForeignCluster { .. } | Self::Signed(_) | Self::NoRoom(..) => {
                "start the router with an empty data directory: a router in use must not be tested".to_owned()
            }
        }
    }
}

#[derive(Debug)]
pub enum Progress<'a> {
    /// The run waits for a router at this address.
    Waiting(&'a Endpoint),
    Finished(&'a CaseReport),
}

/// Waits for a router, runs the cases and reports their results.
///
/// # Errors
/// [`RunError`] if no case could run.
pub async fn run(settings: &RunSettings, mut report_progress: impl FnMut(Progress<'_>)) -> Result<Report, RunError> {
    let mut harness = Harness::open(settings)
        .await
        .map_err(|why| RunError::Listen(settings.listen, why))?;
    report_progress(Progress::Waiting(&harness.endpoint));
    let first = harness
        .wait(settings.appear, |harness| harness.session_at(ControllerSlot::Seed))
        .await;
    let first = first.ok_or_else(|| RunError::NoRouter(harness.endpoint.clone(), settings.appear))?;
    let mut report = identify_router(&mut harness, first)?;
    let began = Instant::now();
    let good = harness.offer_good_list().await;
    let mut accepts_good_lists = good.is_ok();
    let first_finding = finding(GOOD_LIST, GOOD_LIST_EXPECTED, began, good);
    report_progress(Progress::Finished(&first_finding));
    report.findings.push(first_finding);
    for case in &settings.cases {
        let finding = run_case(&mut harness, *case, &mut accepts_good_lists).await;
        report_progress(Progress::Finished(&finding));
        report.findings.push(finding);
    }
    Ok(report)
}

/// Runs one case, if it applies. Clears `accepts_good_lists` if an earlier case has stranded the router, because each
/// later case would wait in vain.
async fn run_case(harness: &mut Harness, case: Case, accepts_good_lists: &mut bool) -> CaseReport {
    let began = Instant::now();
    if !*accepts_good_lists {
        let skipped = CaseFailure::Skipped("it does not accept a good list".to_owned());
        return finding(case.name(), case.expected(), began, Err(skipped));
    }
    if let Some(why) = case.not_applicable_reason(harness.dialect(), harness.settings.security.scheme()) {
        return not_applicable(case, why);
    }
    let seen = match prepare(harness, case).await {
        Ok(()) => harness.play(case).await,
        Err(failure) => {
            // A skipped preparation says nothing about the router. A failed one shows that it is stranded.
            *accepts_good_lists = matches!(failure, CaseFailure::Skipped(_));
            Err(failure)
        }
    };
    finding(case.name(), case.expected(), began, seen)
}

/// Checks that the router of the session `first` is fit for a test, and makes the versions of this run start above the
/// version that the router holds. Returns a report without findings.
fn identify_router(harness: &mut Harness, first: u64) -> Result<Report, RunError> {
    let hello = harness
        .sessions
        .get(&first)
        .map(|session| session.hello.clone())
        .unwrap_or_default();
    let router = excerpt(&hello.router_id, TEXT_CHARS_MAX);
    harness.last_index = FIRST_INDEX;
    if let Some(held) = hello.held {
        if held.cluster_id != CLUSTER {
            let cluster = ClusterId::from_slice(&held.cluster_id);
            let cluster = cluster.map_or_else(|| "(unreadable id)".to_owned(), |cluster| cluster.to_string());
            return Err(RunError::ForeignCluster { router, cluster });
        }
        // The list is from an earlier run. Its rank says whether it was signed.
        if Rank::from_wire(held.rank).is_some_and(|rank| rank > Rank::Unsigned) {
            return Err(RunError::Signed(router));
        }
        let version = held.version.unwrap_or_default();
        harness.epoch = version.epoch.max(FIRST_EPOCH);
        harness.last_index = version.index.max(FIRST_INDEX);
        if harness.last_index > INDEX_MAX {
            return Err(RunError::NoRoom(router, harness.last_index));
        }
    }
    let software = excerpt(&hello.software_version, TEXT_CHARS_MAX);
    Ok(Report {
        router,
        software,
        speaks: harness.dialect().as_str(),
        findings: Vec::new(),
    })
}

/// Lets the router accept a good list, so that no case depends on the one before.
async fn prepare(harness: &mut Harness, case: Case) -> Result<(), CaseFailure> {
    harness.behaviour = harness::Behaviour::Proper;
    harness.answers.clear();
    // These cases need signed good lists. Good lists then stay signed for the rest of the run.
    if case.is_about_signatures() || (case == Case::DistantEpoch && harness.settings.identities.is_some()) {
        harness.add_cosigner()?;
    }
    harness.wait_for_session().await?;
    harness.offer_good_list().await.map(drop)
}

fn not_applicable(case: Case, why: &str) -> CaseReport {
    CaseReport {
        case: case.name(),
        outcome: Outcome::NotApplicable,
        expected: case.expected(),
        seen: why.to_owned(),
        took: Duration::ZERO,
    }
}

fn finding(
    case: &'static str,
    expected: &'static str,
    began: Instant,
    seen: Result<String, CaseFailure>,
) -> CaseReport {
    let (outcome, seen) = match seen {
        Ok(seen) => (Outcome::Pass, seen),
        Err(CaseFailure::Failed(why)) => (Outcome::Fail, why),
        Err(CaseFailure::Skipped(why)) => (Outcome::Skipped, why),
    };
    CaseReport {
        case,
        outcome,
        expected,
        seen,
        took: began.elapsed(),
    }
}
