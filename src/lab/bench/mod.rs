//! `bench …`: measures a cluster with simulated routers.
//!
//! A client is a task that performs one kind of operation with simulated routers.
//!
//! | module | what it is |
//! |---|---|
//! | `clients` | what a client does for each operation |
//! | `routers` | the ids, certificates and connections of the simulated routers |
//! | `session` | the session of a simulated router |
//! | `load`, `histogram` | when a measurement ends, and its results |
//! | `learner` | the only member that a measurement adds and removes |

pub mod arguments;
mod clients;
mod histogram;
mod learner;
mod load;
pub(crate) mod render;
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
use clients::{Clients, FirstSeen};
use load::{Load, Measurement};
use pilothouse_console::flags::Output;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::progress::Progress;
use pilothouse_console::output::text::json;
use pilothouse_console::reach::{ANSWER_MAX, connect, within};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_ops::host::descriptors;
use pilothouse_rpc::client::AdminClient;
use routers::Routers;

/// Interval between two writes of all clients of `bench failover`.
const WRITE_EVERY: Duration = Duration::from_millis(10);
/// Registrations that are deleted at the same time.
const FORGOTTEN_AT_ONCE: usize = 8;

/// The measurement that a command asks for.
struct Bench {
    operation: Operation,
    load: BenchLoad,
    /// Whether the registered routers are deleted afterwards.
    deletes_routers: bool,
    /// The peer address of a controller that is added and removed, to change the list.
    learner: Option<Endpoint>,
}

impl Bench {
    fn of(command: BenchCommand) -> Self {
        match command {
            BenchCommand::Register(writes) => Self::writing(Operation::Register, writes),
            BenchCommand::Failover(writes) => Self::writing(Operation::Failover, writes),
            BenchCommand::Read(load) => Self::reading(Operation::Read, load, None),
            BenchCommand::Storm(load) => Self::reading(Operation::Storm, load, None),
            BenchCommand::Fanout(BenchFanout { learner, load, .. }) => Self::reading(Operation::Fanout, load, learner),
        }
    }

    /// A measurement that registers routers.
    fn writing(operation: Operation, writes: BenchWrites) -> Self {
        Self {
            operation,
            load: writes.load,
            deletes_routers: !writes.keep,
            learner: None,
        }
    }

    /// A measurement that registers no routers, so it has none to delete.
    const fn reading(operation: Operation, load: BenchLoad, learner: Option<Endpoint>) -> Self {
        Self {
            operation,
            load,
            deletes_routers: false,
            learner,
        }
    }
}

pub fn dispatch(command: BenchCommand, console: Console) -> Result<ExitStatus, Failure> {
    // An error is ignored: with a lower limit, connections fail, and the report says why.
    let _ = descriptors::raise_limit();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(run(Bench::of(command), console))
}

async fn run(bench: Bench, console: Console) -> Result<ExitStatus, Failure> {
    let asked = &bench.load;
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
    let mut signals = StopSignals::catch()?;
    let progress = Progress::begin(console, "connecting");
    // The clients of `storm` and `fanout` meet at this barrier. The task that adds the learner waits there too, so that
    // it begins when all sessions are open.
    let barrier = Arc::new(Barrier::new(
        asked.clients as usize + usize::from(bench.learner.is_some()),
    ));
    let mut running = start_clients(bench.operation, asked.clients, &clients, &barrier);
    let mut learner_outcome = None;
    if let Some(peer) = bench.learner {
        let (changes, outcome) = learner::add_and_remove(clients.clone(), barrier, peer, asked.reach.clone());
        running.spawn(changes);
        learner_outcome = Some(outcome);
    }
    let (measured, took) = clients.load.run(running, asked.lasting, &mut signals, &progress).await;
    drop(progress);
    let report = report(bench.operation, asked.clients, &measured, took);
    // A failure to print is reported last, so that the routers are deleted even if the terminal is gone.
    let printed = console.data(&match asked.reach.output.output {
        Output::Json => json(&report),
        Output::Table => table(&report, console.style()),
    });
    if bench.deletes_routers {
        let _progress = Progress::begin(console, "deleting the registered routers");
        forget(&admin, &clients.routers, &mut signals).await?;
    }
    if let Some(outcome) = learner_outcome {
        outcome.check()?;
    }
    printed?;
    // A measurement with some successes exits with 0. Its report lists the failures.
    let failed = report.operations == 0 && !report.failures.is_empty();
    Ok(if failed { ExitStatus::Failed } else { ExitStatus::Done })
}

fn start_clients(operation: Operation, count: u32, clients: &Arc<Clients>, together: &Arc<Barrier>) -> JoinSet<()> {
    let mut running = JoinSet::new();
    let began = Instant::now();
    let seen = Arc::<FirstSeen>::default();
    for number in 0..count {
        let client = Arc::clone(clients);
        match operation {
            Operation::Register => running.spawn(client.write(None)),
            Operation::Read => running.spawn(client.read()),
            Operation::Failover => {
                // The clients take turns, so that together they write once in each `WRITE_EVERY`.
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
    let ids = routers.registered();
    let prefix = &routers.prefix;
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
