//! Writes in which each record has a connection of its own, as mutual TLS demands: a router may only register itself.
//!
//! Each client uses one connection after the other. All are opened before, so the handshakes are not measured.

use std::io;
use std::net::SocketAddr;

use tokio::task::JoinSet;
use tokio::time::{Duration, Instant};

use crate::call::Call;
use crate::http2::Event;
use crate::load::summary;
use crate::transport::{Link, Transport};

/// Pilothouse accepts no more registrations of one router at once.
const WRITES_PER_RECORD: usize = 20;

/// Writes until the time is over or the records are used up, and returns the result as JSON.
pub(crate) async fn run(
    call: Call,
    member: SocketAddr,
    clients: usize,
    routers: Vec<Transport>,
    duration: Duration,
) -> io::Result<String> {
    let share = |client| {
        (0..)
            .zip(routers.iter().cloned())
            .skip(client)
            .step_by(clients)
            .collect()
    };
    let opening: JoinSet<_> = (0..clients).map(|client| open(call, member, share(client))).collect();
    let shares = opening.join_all().await.into_iter().collect::<io::Result<Vec<_>>>()?;
    let begin = Instant::now();
    // The tasks return their connections, so that none is closed during the measurement.
    let client = |mut links: Vec<_>| async move { (write_all(call, &mut links, begin + duration).await, links) };
    let finished = shares.into_iter().map(client).collect::<JoinSet<_>>().join_all().await;
    let elapsed = begin.elapsed();
    let latencies_us = finished
        .into_iter()
        .map(|(result, _)| result)
        .collect::<io::Result<Vec<_>>>()?;
    Ok(summary(latencies_us.concat(), elapsed, 0))
}

/// Opens a connection for each record, and makes its first write.
async fn open(call: Call, member: SocketAddr, routers: Vec<(u64, Transport)>) -> io::Result<Vec<(u64, Link)>> {
    let mut links = Vec::new();
    for (record, transport) in routers {
        let mut link = transport.open(member, call.path()).await?;
        write(call, record, &mut link).await?;
        links.push((record, link));
    }
    Ok(links)
}

async fn write_all(call: Call, links: &mut [(u64, Link)], end: Instant) -> io::Result<Vec<u32>> {
    let mut latencies_us = Vec::new();
    for (record, link) in links {
        for since in (1..WRITES_PER_RECORD)
            .map(|_| Instant::now())
            .take_while(|now| *now < end)
        {
            write(call, *record, link).await?;
            latencies_us.push(since.elapsed().as_micros() as u32);
        }
    }
    Ok(latencies_us)
}

async fn write(call: Call, record: u64, link: &mut Link) -> io::Result<()> {
    let stream = link.call(&call.request(record), true);
    loop {
        link.flush().await?;
        for event in link.read().await? {
            match event {
                Event::Message(_, response) if call.succeeded(&response) => return Ok(()),
                Event::End(earlier) if earlier != stream => {}
                _ => return Err(io::Error::other(format!("{call:?} failed for record {record}"))),
            }
        }
    }
}
