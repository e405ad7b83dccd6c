//! Writes at a fixed rate, without waiting for responses, and finds the longest time without an acknowledgement.

use std::io;
use std::net::SocketAddr;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Duration, Instant, interval_at, sleep_until};

use crate::call::Call;
use crate::http2::{Connection, Event};
use crate::script;

const WRITE_INTERVAL: Duration = Duration::from_millis(2);
/// Gaps that end within this time after the start are not counted.
const WARM_UP: Duration = Duration::from_millis(100);
/// How long responses are awaited after the last write.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// A connection skips its turn while this many calls are open: Pilothouse allows 128.
const OPEN_CALLS_MAX: usize = 120;

#[derive(Default)]
struct Outcomes {
    acknowledged: Vec<Instant>,
    failed: usize,
    /// Streams of calls.
    unanswered: Vec<u32>,
}

/// Writes to the members in turn, from this record on, until a line of input. Returns the result as JSON.
pub(crate) async fn run(call: Call, members: &[SocketAddr], record: u64) -> io::Result<String> {
    let (start, stop) = (Instant::now(), watch::Sender::new(false));
    let mut tasks = JoinSet::new();
    for (turn, member) in (0..).zip(members) {
        let ticks = interval_at(start + WRITE_INTERVAL * turn, WRITE_INTERVAL * members.len() as u32);
        let records = (record + u64::from(turn)..).step_by(members.len());
        tasks.spawn(write(call, *member, records, ticks, stop.subscribe()));
    }
    sleep_until(start + WARM_UP).await;
    script::pause("{}").await;
    stop.send_replace(true);
    let measured = start + WARM_UP..Instant::now();
    let (mut times, mut failed, mut unanswered) = (vec![measured.start, measured.end], 0, 0);
    for outcomes in tasks.join_all().await {
        let outcomes = outcomes?;
        times.extend(outcomes.acknowledged.into_iter().filter(|at| measured.contains(at)));
        failed += outcomes.failed;
        unanswered += outcomes.unanswered.len();
    }
    times.sort_unstable();
    let gap_ms = times
        .windows(2)
        .map(|pair| pair[1] - pair[0])
        .max()
        .unwrap_or_default()
        .as_secs_f64()
        * 1000.0;
    Ok(format!(
        r#"{{"gap_ms": {gap_ms:.2}, "failed": {failed}, "unanswered": {unanswered}}}"#
    ))
}

async fn write(
    call: Call,
    member: SocketAddr,
    mut records: impl Iterator<Item = u64>,
    mut ticks: tokio::time::Interval,
    stop: watch::Receiver<bool>,
) -> io::Result<Outcomes> {
    let mut connection = Connection::open(member, call.path()).await?;
    let (mut outcomes, mut written) = (Outcomes::default(), Instant::now());
    while !*stop.borrow() || (!outcomes.unanswered.is_empty() && written.elapsed() < RESPONSE_TIMEOUT) {
        connection.flush().await?;
        tokio::select! {
            now = ticks.tick() => if !*stop.borrow() && outcomes.unanswered.len() < OPEN_CALLS_MAX {
                outcomes.unanswered.extend(records.next().map(|record| connection.call(&call.request(record), true)));
                written = now;
            },
            events = connection.read() => events?.iter().for_each(|event| outcomes.count(event)),
        }
    }
    Ok(outcomes)
}

impl Outcomes {
    fn count(&mut self, event: &Event) {
        let (Event::Message(stream, _) | Event::End(stream)) = event;
        let Some(position) = self.unanswered.iter().position(|open| open == stream) else {
            return;
        };
        self.unanswered.swap_remove(position);
        match event {
            // Also "unchanged" is an acknowledgement: a controller repeats a registration at the new leader.
            Event::Message(..) => self.acknowledged.push(Instant::now()),
            Event::End(_) => self.failed += 1,
        }
    }
}
