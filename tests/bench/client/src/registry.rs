//! Routers register, and consumers follow them. A number is only printed if every consumer has received every record.

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::ops::Range;

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Duration, Instant, sleep};

use crate::call::{Call, LEASES, Operation, System};
use crate::consumer::Consumer;
use crate::own_records::call_one;
use crate::transport::Authority;
use crate::{USAGE, addresses, load};

/// Between the last event of a registration and the next registration.
const PAUSE: Duration = Duration::from_millis(10);
/// Between the first lists of the consumers and a measurement.
const SETTLE: Duration = Duration::from_millis(200);
/// The script gives up earlier.
const LOAD_MAX: Duration = Duration::from_secs(3600);
const GRANTING_CLIENTS: u64 = 64;

/// Returns the result of a command as JSON.
pub(crate) async fn run(system: System, command: &[&str]) -> Result<String, Box<dyn Error>> {
    let call = |operation| Call { system, operation };
    Ok(match *command {
        ["prepare", member] if system == System::Etcd => {
            write_all(call(Operation::Grant), member.parse()?, GRANTING_CLIENTS, 0..LEASES).await?
        }
        ["prepare", _] => "{}".to_owned(),
        ["latency", member, consumers, first, count] => {
            let records = range(first.parse()?, count.parse()?);
            let consumers = open_all(system, &addresses(consumers)?, &records).await?;
            latency(call(Operation::Register), member.parse()?, consumers, records).await?
        }
        ["load", member, consumers, first, count, writers] => {
            let records = range(first.parse()?, count.parse()?);
            let consumers = open_all(system, &addresses(consumers)?, &records).await?;
            throughput(
                call(Operation::Register),
                member.parse()?,
                writers.parse()?,
                consumers,
                records,
            )
            .await?
        }
        ["list", member, count, page] => first_list(system, member.parse()?, count.parse()?, page.parse()?).await?,
        _ => return Err(USAGE.into()),
    })
}

fn range(first: u64, count: u64) -> Range<u64> {
    first..first + count
}

async fn write_all(call: Call, member: SocketAddr, writers: u64, records: Range<u64>) -> io::Result<String> {
    load::run(call, &[member], writers, records, Duration::ZERO, LOAD_MAX).await
}

async fn open_all(system: System, members: &[SocketAddr], expected: &Range<u64>) -> io::Result<Vec<Consumer>> {
    let open = |member: &SocketAddr| Consumer::open(system, *member, expected.clone(), None);
    let consumers = members.iter().map(open).collect::<JoinSet<_>>().join_all().await;
    sleep(SETTLE).await;
    consumers.into_iter().collect()
}

/// Registers one router at a time, and measures from each request until the last consumer has the record.
async fn latency(
    call: Call,
    member: SocketAddr,
    consumers: Vec<Consumer>,
    records: Range<u64>,
) -> Result<String, Box<dyn Error>> {
    let (count, audience) = (records.end - records.start, consumers.len());
    let (sender, mut arrivals) = mpsc::channel(audience);
    for mut consumer in consumers {
        let sender = sender.clone();
        // It waits for one record too many, so that its connection stays open while others receive the last one.
        tokio::spawn(async move {
            for records in 1..=count + 1 {
                let _ = sender.send(consumer.wait_for(records).await).await;
            }
        });
    }
    let mut link = "plain".parse::<Authority>()?.admin().open(member, call.path()).await?;
    let (began, mut latencies_us) = (Instant::now(), Vec::new());
    for record in records {
        sleep(PAUSE).await;
        let sent = Instant::now();
        call_one(call, record, &mut link).await?;
        let mut last = sent;
        for _ in 0..audience {
            last = last.max(arrivals.recv().await.ok_or("the consumers have ended")??);
        }
        latencies_us.push((last - sent).as_micros() as u32);
    }
    Ok(load::summary(latencies_us, began.elapsed(), 0))
}

/// Registers the routers as fast as possible. The rate of events counts until the last consumer has the last record.
async fn throughput(
    call: Call,
    member: SocketAddr,
    writers: u64,
    consumers: Vec<Consumer>,
    records: Range<u64>,
) -> io::Result<String> {
    let count = records.end - records.start;
    // The tasks return their consumers, so that no connection is closed during the measurement.
    let follow = |mut consumer: Consumer| async move { (consumer.wait_for(count).await, consumer) };
    let following: JoinSet<_> = consumers.into_iter().map(follow).collect();
    let began = Instant::now();
    let writes = write_all(call, member, writers, records).await?;
    let (mut slowest, mut lists_again) = (None, 0);
    for (finished, consumer) in following.join_all().await {
        slowest = slowest.max(Some(finished? - began));
        lists_again += consumer.tally.resets.saturating_sub(1);
    }
    let events_s = slowest.map_or(0.0, |elapsed| count as f64 / elapsed.as_secs_f64());
    Ok(format!(
        r#"{{"writes": {writes}, "events_s": {events_s:.0}, "lists_again": {lists_again}}}"#
    ))
}

/// Measures from the dial until a consumer has all records and follows the changes.
async fn first_list(system: System, member: SocketAddr, count: u64, page: u64) -> io::Result<String> {
    let began = Instant::now();
    let consumer = Consumer::open(system, member, 0..count, Some(page)).await?;
    let (list_ms, listed) = (began.elapsed().as_secs_f64() * 1e3, consumer.records());
    if listed != count {
        return Err(io::Error::other(format!(
            "a first list has {listed} of {count} records"
        )));
    }
    Ok(format!(r#"{{"list_ms": {list_ms:.1}}}"#))
}
