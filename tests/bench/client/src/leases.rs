//! Clients of etcd that each watch a key and keep a lease alive. With a lease, etcd notices a frozen client, as a
//! controller notices a frozen router by its heartbeats.

use std::io;
use std::net::SocketAddr;

use prost::Message;
use tokio::task::JoinSet;
use tokio::time::{Duration, Instant, interval_at, timeout};

use crate::call::name;
use crate::http2::{Event, headers};
use crate::messages::{GrantRequest, RangeRequest, WatchRequest};
use crate::script;
use crate::transport::{Link, Transport};

/// A controller has the heartbeats of this many routers arrive together, which saves wake-ups. etcd gets the same help.
const CLIENTS_PER_ROUND: usize = 200;
/// etcd's own client renews a lease after a third of its lifetime.
const RENEWALS_PER_LIFETIME: u64 = 3;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Message)]
struct KeepAliveRequest {
    #[prost(int64, tag = "1")]
    id: i64,
}

/// The response to both requests.
#[derive(Message)]
struct Lease {
    #[prost(int64, tag = "2")]
    id: i64,
    #[prost(int64, tag = "3")]
    ttl_s: i64,
}

/// Prints a line when all clients have a lease. After a line of input it prints another, unless a client has failed.
pub(crate) async fn run(member: SocketAddr, clients: Vec<Transport>, interval: Duration) -> io::Result<()> {
    let began = Instant::now();
    let rounds = clients.len().div_ceil(CLIENTS_PER_ROUND) as u32;
    let mut renewing = JoinSet::new();
    for (round, batch) in (0..).zip(clients.chunks(CLIENTS_PER_ROUND)) {
        let mut connecting = JoinSet::new();
        for transport in batch {
            connecting.spawn(connect(member, transport.clone(), interval));
        }
        for connected in connecting.join_all().await {
            let (link, lease) = connected?;
            renewing.spawn(keep_alive(link, lease, began + interval * round / rounds, interval));
        }
    }
    script::pause("{}").await;
    if let Some(ended) = renewing.try_join_next() {
        return ended?;
    }
    println!("{{}}");
    Ok(())
}

async fn connect(member: SocketAddr, transport: Transport, interval: Duration) -> io::Result<(Link, Lease)> {
    let mut link = timeout(RESPONSE_TIMEOUT, transport.open(member, "/etcdserverpb.Watch/Watch")).await??;
    let create_request = Some(RangeRequest {
        key: name(0).into(),
        serializable: false,
    });
    link.call(&WatchRequest { create_request }.encode_to_vec(), false);
    link.headers = headers(&member.to_string(), "/etcdserverpb.Lease/LeaseGrant");
    let ttl_s = interval.as_secs() * RENEWALS_PER_LIFETIME;
    let grant = link.call(&GrantRequest { ttl_s, id: 0 }.encode_to_vec(), true);
    let lease = response(&mut link, grant).await?;
    link.headers = headers(&member.to_string(), "/etcdserverpb.Lease/LeaseKeepAlive");
    Ok((link, lease))
}

async fn keep_alive(mut link: Link, lease: Lease, first: Instant, interval: Duration) -> io::Result<()> {
    let request = KeepAliveRequest { id: lease.id }.encode_to_vec();
    let stream = link.call(&request, false);
    let mut ticks = interval_at(first, interval);
    while response(&mut link, stream).await?.ttl_s > 0 {
        // This answers a ping that came with the response.
        link.flush().await?;
        ticks.tick().await;
        link.message(stream, &request, false);
    }
    Err(io::Error::other("a lease has expired"))
}

async fn response(link: &mut Link, stream: u32) -> io::Result<Lease> {
    loop {
        link.flush().await?;
        for event in timeout(RESPONSE_TIMEOUT, link.read()).await?? {
            match event {
                Event::Message(of, bytes) if of == stream => return Ok(Lease::decode(&bytes[..])?),
                Event::End(of) if of == stream => return Err(io::Error::other("etcd has refused a call for a lease")),
                _ => {}
            }
        }
    }
}
