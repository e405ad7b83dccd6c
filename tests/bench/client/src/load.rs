//! Clients that each make one call after the other, as fast as the servers respond. They share connections, which
//! Pilothouse allows for many records only in plain text.
//!
//! A call that fails ends the measurement: a number is only printed if all calls succeeded. Only wrong
//! responses to a status are counted instead.

use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use tokio::task::JoinSet;
use tokio::time::{Duration, Instant, timeout_at};

use crate::call::{Call, Operation};
use crate::http2::{Connection, Event};
use crate::script;

/// More clients than this share connections.
const CONNECTIONS_MAX: u64 = 100;
/// Then a new connection follows, because Pilothouse closes one that makes more than 1,000 calls a second for long.
const CALLS_PER_CONNECTION: u32 = 1500;

/// What all clients do.
struct Load {
    call: Call,
    clients: u64,
    /// For writes: the load ends when these records exist. Rewrites use all before the end of the range.
    records: Range<u64>,
    /// Calls that began earlier are not counted.
    begin: Instant,
    end: Instant,
    is_stopped: AtomicBool,
    wrong: AtomicU64,
}

struct Client {
    /// Counts the calls of all clients: each client's calls are `clients` apart.
    next: u64,
    /// The call for whose response it waits, with its start.
    waiting: Option<(u32, Instant)>,
}

/// Returns the throughput and the distribution of the latencies as JSON. A line of input ends the load early.
pub(crate) async fn run(
    call: Call,
    members: &[SocketAddr],
    clients: u64,
    records: Range<u64>,
    warm_up: Duration,
    duration: Duration,
) -> io::Result<String> {
    let begin = Instant::now() + warm_up;
    let (is_stopped, wrong) = Default::default();
    let load = Arc::new(Load {
        call,
        clients,
        records,
        begin,
        end: begin + duration,
        is_stopped,
        wrong,
    });
    let stopped = load.clone();
    tokio::spawn(async move { stopped.is_stopped.store(script::line().await, Relaxed) });
    let connections = clients.min(CONNECTIONS_MAX);
    let mut tasks = JoinSet::new();
    for (first, member) in (0..connections).zip(members.iter().copied().cycle()) {
        let numbers = (first..clients).step_by(connections as usize);
        tasks.spawn(
            load.clone()
                .serve(member, numbers.map(|next| Client { next, waiting: None }).collect()),
        );
    }
    let mut latencies_us = Vec::new();
    while let Some(result) = tasks.join_next().await {
        latencies_us.extend(result??);
    }
    Ok(summary(
        latencies_us,
        Instant::now().min(load.end) - load.begin,
        load.wrong.load(Relaxed),
    ))
}

/// The result of a load as JSON.
pub(crate) fn summary(mut latencies_us: Vec<u32>, elapsed: Duration, wrong: u64) -> String {
    latencies_us.sort_unstable();
    let calls = latencies_us.len();
    let percentile_ms = |percent| {
        let latency_us = latencies_us
            .get(calls.saturating_sub(1) * percent / 100)
            .copied()
            .unwrap_or_default();
        latency_us as f64 / 1000.0
    };
    format!(
        r#"{{"calls": {calls}, "wrong": {wrong}, "calls_s": {:.0}, "p50_ms": {}, "p99_ms": {}, "max_ms": {}}}"#,
        calls as f64 / elapsed.as_secs_f64(),
        percentile_ms(50),
        percentile_ms(99),
        percentile_ms(100)
    )
}

impl Load {
    /// The record of a call; none if all are written or the load is stopped.
    fn record(&self, number: u64) -> Option<u64> {
        match self.call.operation {
            _ if self.is_stopped.load(Relaxed) => None,
            Operation::Write | Operation::Register | Operation::Grant => {
                Some(self.records.start + number).filter(|record| *record < self.records.end)
            }
            // Each client keeps to its own records, so that two changes of one record cannot overtake each other.
            Operation::Rewrite => Some(number % (self.records.end - self.records.end % self.clients)),
            _ => Some(0),
        }
    }

    /// Makes the calls of some clients, on one connection after the other, and returns the latencies.
    async fn serve(self: Arc<Self>, member: SocketAddr, mut clients: Vec<Client>) -> io::Result<Vec<u32>> {
        let mut latencies_us = Vec::new();
        while Instant::now() < self.end && clients.iter().any(|client| self.record(client.next).is_some()) {
            let mut connection = Connection::open(member, self.call.path()).await?;
            let mut calls = 0;
            clients
                .iter_mut()
                .for_each(|client| self.start(client, &mut connection, &mut calls));
            while clients.iter().any(|client| client.waiting.is_some()) {
                connection.flush().await?;
                let Ok(events) = timeout_at(self.end, connection.read()).await else {
                    return Ok(latencies_us);
                };
                for event in events? {
                    let (Event::Message(stream, _) | Event::End(stream)) = event;
                    let is_its = |client: &&mut Client| client.waiting.is_some_and(|(waiting, _)| waiting == stream);
                    // The end of a successful call follows its message, and finds no client.
                    let Some(client) = clients.iter_mut().find(is_its) else {
                        continue;
                    };
                    if !matches!(event, Event::Message(_, response) if self.call.succeeded(&response)) {
                        if self.call.operation != Operation::Status {
                            return Err(io::Error::other(format!("{:?} failed on {member}", self.call)));
                        }
                        self.wrong.fetch_add(1, Relaxed);
                    }
                    if let Some((_, since)) = client.waiting.take().filter(|(_, since)| *since >= self.begin) {
                        latencies_us.push(since.elapsed().as_micros() as u32);
                    }
                    self.start(client, &mut connection, &mut calls);
                }
            }
        }
        Ok(latencies_us)
    }

    /// Begins the next call of a client, unless the connection has made enough.
    fn start(&self, client: &mut Client, connection: &mut Connection, calls: &mut u32) {
        let Some(record) = self.record(client.next).filter(|_| *calls < CALLS_PER_CONNECTION) else {
            return;
        };
        client.waiting = Some((connection.call(&self.call.request(record), true), Instant::now()));
        client.next += self.clients;
        *calls += 1;
    }
}
