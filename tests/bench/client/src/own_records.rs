//! Calls in which each record has a connection of its own, as mutual TLS demands: a router may only register itself.
//!
//! Each client uses one connection after the other. All are opened before, so the handshakes are not measured.

use std::io;
use std::net::SocketAddr;

use tokio::task::JoinSet;
use tokio::time::{Duration, Instant};

use crate::call::{Call, Operation};
use crate::http2::{Event, headers};
use crate::load::summary;
use crate::transport::{Link, Transport};

/// Pilothouse accepts no more registrations of one router at once.
const CALLS_PER_RECORD: usize = 20;
/// With more, handshakes would wait longer than Pilothouse allows.
const OPENING_MAX: usize = 64;

/// Makes calls until the time is over or the records are used up, and returns the result as JSON.
pub(crate) async fn run(
    call: Call,
    members: &[SocketAddr],
    clients: usize,
    routers: Vec<Transport>,
    duration: Duration,
) -> io::Result<String> {
    let mut shares: Vec<_> = (0..clients).map(|_| Vec::new()).collect();
    let mut waiting = routers.into_iter().enumerate();
    let mut opening = JoinSet::new();
    loop {
        for (record, transport) in waiting.by_ref().take(OPENING_MAX - opening.len()) {
            opening.spawn(open(
                call,
                members[record % clients % members.len()],
                record as u64,
                transport,
            ));
        }
        let Some(opened) = opening.join_next().await else { break };
        let (record, link) = opened??;
        shares[record as usize % clients].push((record, link));
    }
    let begin = Instant::now();
    // The tasks return their connections, so that none is closed during the measurement.
    let client = |mut links: Vec<_>| async move { (call_all(call, &mut links, begin + duration).await, links) };
    let finished = shares.into_iter().map(client).collect::<JoinSet<_>>().join_all().await;
    let elapsed = begin.elapsed();
    let latencies_us = finished
        .into_iter()
        .map(|(result, _)| result)
        .collect::<io::Result<Vec<_>>>()?;
    Ok(summary(latencies_us.concat(), elapsed, 0))
}

/// Opens the connection of a record, and creates the record.
async fn open(call: Call, member: SocketAddr, record: u64, transport: Transport) -> io::Result<(u64, Link)> {
    let operation = Operation::Write;
    let create = Call { operation, ..call };
    let mut link = transport.open(member, create.path()).await?;
    call_one(create, record, &mut link).await?;
    link.headers = headers(&member.to_string(), call.path());
    Ok((record, link))
}

async fn call_all(call: Call, links: &mut [(u64, Link)], end: Instant) -> io::Result<Vec<u32>> {
    let mut latencies_us = Vec::new();
    for (record, link) in links {
        for since in (1..CALLS_PER_RECORD)
            .map(|_| Instant::now())
            .take_while(|now| *now < end)
        {
            call_one(call, *record, link).await?;
            latencies_us.push(since.elapsed().as_micros() as u32);
        }
        // The last cancellation.
        link.flush().await?;
    }
    Ok(latencies_us)
}

pub(crate) async fn call_one(call: Call, record: u64, link: &mut Link) -> io::Result<()> {
    let stream = link.call(&call.request(record), true);
    loop {
        link.flush().await?;
        for event in link.read().await? {
            match event {
                Event::Message(_, response) if call.succeeded(&response) => {
                    if call.is_endless() {
                        link.cancel(stream);
                    }
                    return Ok(());
                }
                Event::End(earlier) if earlier != stream => {}
                _ => return Err(io::Error::other(format!("{call:?} failed for record {record}"))),
            }
        }
    }
}
