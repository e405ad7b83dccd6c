//! `bench …`: measures a cluster with simulated routers.
//!
//! ```text
//! clients ── what each client does      routers ── ids, certificates and connections
//! session ── a router's session         load ───── the common end, and the results in a histogram
//! learner ── the only member that a measurement adds and removes
//! ```

pub(crate) mod arguments;
mod clients;
mod histogram;
mod learner;
mod load;
pub mod render;
mod routers;
mod session;

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use tokio::sync::Barrier;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use self::arguments::{BenchCommand, BenchFanout, BenchLoad, BenchWrites};
use self::render::{BenchReport, Operation, table, verdict};
use super::demo::stop::StopSignals;
use crate::shell::flags::Output;
use crate::shell::output::console::Console;
use crate::shell::output::exit::ExitStatus;
use crate::shell::output::failure::Failure;
use crate::shell::output::progress::Progress;
use crate::shell::output::text::json;
use crate::shell::reach::{ANSWER_MAX, connect, within};
use clients::{Clients, FirstSeen};
use load::{Load, Measurement};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_ops::descriptors;
use pilothouse_rpc::client::AdminClient;
use routers::Routers;

/// Interval between two writes of all clients of `bench failover`.
const WRITE_EVERY: Duration = Duration::from_millis(10);
/// Registrations that are deleted at the same time.
const FORGOTTEN_AT_ONCE: usize = 8;

pub(crate) fn dispatch(command: BenchCommand, console: Console) -> Result<ExitStatus, Failure> {
    let (operation, delete, learner, load) = match command {
        BenchCommand::Register(BenchWrites { keep, load }) => (Operation::Register, !keep, None, load),
        BenchCommand::Failover(BenchWrites { keep, load }) => (Operation::Failover, !keep, None, load),
        BenchCommand::Read(load) => (Operation::Read, false, None, load),
        BenchCommand::Storm(load) => (Operation::Storm, false, None, load),
        BenchCommand::Fanout(BenchFanout { learner, load, .. }) => (Operation::Fanout, false, learner, load),
    };
    // With a lower limit, connections fail, and the report says why.
    let _ = descriptors::raise_limit();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(run(operation, &load, delete, learner, console))
}

async fn run(
    operation: Operation,
    asked: &BenchLoad,
    delete: bool,
    learner: Option<Endpoint>,
    console: Console,
) -> Result<ExitStatus, Failure> {
    let connecting = async {
        let mut admin = connect(&asked.reach).await?;
        let status = admin.status().await?;
        Ok((admin, status))
    };
    let (admin, status) = within(asked.reach.deadline_or(ANSWER_MAX), connecting).await?;
    let routers = Routers::new(&status, admin.security().clone(), asked.authority.as_deref())?;
    let clients = Arc::new(Clients {
        routers,
        load: Load::default(),
    });
    let (mut signals, progress) = (StopSignals::catch()?, Progress::begin(console, "connecting"));
    let together = Arc::new(Barrier::new(asked.clients as usize + usize::from(learner.is_some())));
    let mut running = start(operation, asked.clients, &clients, &together);
    let outcome = learner.map(|peer| {
        let (changes, outcome) = learner::add_and_remove(clients.clone(), together, peer, asked.reach.clone());
        running.spawn(changes);
        outcome
    });
    let (measured, took) = clients.load.run(running, asked.lasting, &mut signals, &progress).await;
    drop(progress);
    let report = report(operation, asked.clients, &measured, took);
    let printed = console.data(&match asked.reach.output.output {
        Output::Json => json(&report),
        Output::Table => table(&report, console.style()),
    });
    if delete {
        let _progress = Progress::begin(console, "deleting the registered routers");
        forget(&admin, &clients.routers, &mut signals).await?;
    }
    // The routers are deleted even if the terminal is gone.
    outcome.map_or(Ok(()), learner::Outcome::check)?;
    printed?;
    let failed = report.operations == 0 && !report.failures.is_empty();
    Ok(if failed { ExitStatus::Failed } else { ExitStatus::Done })
}

fn start(operation: Operation, count: u32, clients: &Arc<Clients>, together: &Arc<Barrier>) -> JoinSet<()> {
    let (mut running, began, seen) = (JoinSet::new(), Instant::now(), Arc::<FirstSeen>::default());
    for number in 0..count {
        let client = Arc::clone(clients);
        match operation {
            Operation::Register => running.spawn(client.write(None)),
            Operation::Read => running.spawn(client.read()),
            Operation::Failover => {
                let mut turns = interval_at(began + WRITE_EVERY * number, WRITE_EVERY * count);
                turns.set_missed_tick_behavior(MissedTickBehavior::Skip);
                running.spawn(client.write(Some(turns)))
            }
            Operation::Storm => running.spawn(client.storm(Arc::clone(together))),
            Operation::Fanout => running.spawn(client.stay(Arc::clone(together), Arc::clone(&seen))),
        };
    }
    running
}

/// Deletes the registrations of this measurement, until one deletion fails or a signal arrives.
async fn forget(admin: &AdminClient, routers: &Routers, signals: &mut StopSignals) -> Result<(), Failure> {
    let (ids, prefix) = (routers.registered(), &routers.prefix);
    let mut remaining = ids.len();
    let calls = stream::iter(ids).map(|id| {
        let mut admin = admin.clone();
        async move { admin.forget(&id).await }
    });
    let mut calls = calls.buffer_unordered(FORGOTTEN_AT_ONCE);
    let why = loop {
        tokio::select! {
            deleted = calls.next() => match deleted {
                Some(Ok(_)) => remaining -= 1,
                Some(Err(why)) => break Failure::from(why),
                None => return Ok(()),
            },
            () = signals.next() => break Failure::new("a signal ended the deletion"),
        }
    };
    Err(why
        .doing(format!(
            "up to {remaining} simulated routers remain, whose ids begin with {prefix}"
        ))
        .hint("delete each with `pilothouse routers forget`; `pilothouse routers list` shows them"))
}

fn report(operation: Operation, clients: u32, measured: &Measurement, took: Duration) -> BenchReport {
    let rounded = |value: f64| (value * 100.0).round() / 100.0;
    let ms = |latency: Duration| rounded(latency.as_secs_f64() * 1_000.0);
    let latencies = &measured.latencies;
    let report = BenchReport {
        operation,
        clients,
        seconds: rounded(took.as_secs_f64()),
        operations: latencies.count(),
        failures: measured.failures.clone(),
        ops_per_second: rounded(latencies.count() as f64 / took.as_secs_f64()),
        p50_ms: ms(latencies.percentile(50)),
        p99_ms: ms(latencies.percentile(99)),
        max_ms: ms(latencies.max()),
        longest_gap_ms: (operation == Operation::Failover).then(|| ms(measured.longest_gap)),
        verdict: String::new(),
    };
    BenchReport {
        verdict: verdict(&report),
        ..report
    }
}
