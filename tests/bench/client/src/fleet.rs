//! A part of a fleet: routers that choose their controllers themselves. Each line of input asks for their state.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;

use tokio::sync::mpsc;

use crate::script;
use crate::streams::{Arrival, Kind, Streams};
use crate::transport::Transport;

/// Routers that have started and wait for their first list. With more, handshakes would time out on a small machine.
const STARTING_MAX: usize = 32;

#[derive(Default, Clone)]
struct Router {
    is_served: bool,
    version: u64,
}

/// Starts the routers after the first line of input, and keeps them until the input ends.
pub(crate) async fn run(seeds: &[SocketAddr], first: usize, transports: Vec<Transport>) -> io::Result<()> {
    let mut routers = vec![Router::default(); transports.len()];
    let (sender, mut arrivals) = mpsc::channel(routers.len());
    let mut starts = (first..).zip(transports).map(|(number, transport)| {
        let streams = Streams::new(Kind::Session, transport, number..number + 1, sender.clone());
        tokio::spawn(streams.roam(seeds.to_vec()));
    });
    script::pause("{}").await;
    starts.by_ref().take(STARTING_MAX).count();
    let (mut ended, mut last) = (BTreeMap::new(), None);
    loop {
        let last_s = last.map_or(0.0, script::unix_s);
        let mut versions = BTreeMap::new();
        for router in routers.iter().filter(|router| router.is_served) {
            *versions.entry(router.version).or_insert(0) += 1;
        }
        let (versions, by_controller) = (object(&versions), object(&ended));
        println!(r#"{{"versions": {versions}, "ended": {by_controller}, "last_s": {last_s}}}"#);
        let mut line = std::pin::pin!(script::line());
        loop {
            let Arrival {
                follower,
                member,
                version,
                at,
                ..
            } = tokio::select! {
                Some(arrival) = arrivals.recv() => arrival?,
                more = &mut line => if more { break } else { return Ok(()) },
            };
            let router = &mut routers[follower - first];
            router.is_served = version > 0;
            if !router.is_served {
                *ended.entry(member).or_insert(0) += 1;
                continue;
            }
            if router.version == 0 {
                starts.next();
            }
            (router.version, last) = (version, last.max(Some(at)));
        }
    }
}

fn object(counts: &BTreeMap<impl ToString, usize>) -> String {
    let named: BTreeMap<_, _> = counts.iter().map(|(key, count)| (key.to_string(), count)).collect();
    format!("{named:?}")
}
