//! Backups of a busy cluster hardly slow down its writes.
//!
//! `PILOTHOUSE_ROUTERS=100000 cargo test --release --test timing saves -- --nocapture` tests the promised size.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tonic::Code;

use support::probe::{client, registration};

/// Default number of routers. Each may register only twice a second, so fewer would measure that limit.
const ROUTERS: usize = 20_000;
/// Number of concurrent registrations.
const CLIENTS: usize = 64;
/// Least length of one measurement.
const WINDOW: Duration = Duration::from_secs(1);
/// Number of measurements during backups. Each is compared with the one without backups just before it, so that
/// a change in the machine's speed affects only one pair.
const PAIRS: usize = 9;
/// Lowest rate of writes during backups, relative to that without.
const RATE_LEAST: f64 = 0.8;

/// Registers the given number of routers one after the other, again and again, and counts the registrations. It
/// returns only if a rate limit refuses one.
async fn register(port: u16, number: usize, routers: usize, count: Arc<AtomicUsize>) {
    let mut client = client(port);
    for turn in 0_usize.. {
        let request = registration(&format!("edge-{number}-{}", turn % routers));
        match client.register(request).await {
            Ok(_) => _ = count.fetch_add(1, Ordering::Relaxed),
            Err(status) if status.code() == Code::ResourceExhausted => return,
            Err(_) => {}
        }
    }
}

/// Repeats `step` for one window, and returns the registrations per second meanwhile.
async fn rate_during(count: &AtomicUsize, mut step: impl AsyncFnMut()) -> f64 {
    let began = Instant::now();
    let before = count.load(Ordering::Relaxed);
    while began.elapsed() < WINDOW {
        step().await;
    }
    (count.load(Ordering::Relaxed) - before) as f64 / began.elapsed().as_secs_f64()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_hardly_slows_writes() {
    let _alone = super::ALONE.lock().await;
    let routers = std::env::var("PILOTHOUSE_ROUTERS").map_or(ROUTERS, |routers| routers.parse().unwrap());
    let (fleet, folder) = (crate::found(3).await, tempfile::tempdir().unwrap());
    let leader = fleet.leader().await;
    let (port, count) = (fleet.router_ports()[leader], Arc::new(AtomicUsize::new(0)));
    let mut writing = JoinSet::new();
    (0..CLIENTS).for_each(|number| _ = writing.spawn(register(port, number, routers.div_ceil(CLIENTS), count.clone())));
    let mut window = tokio::time::interval(Duration::from_millis(20));
    while count.load(Ordering::Relaxed) < routers {
        window.tick().await;
    }

    let file = folder.path().join("snapshot");
    let save = ["snapshot", "save", file.to_str().unwrap(), "--timeout", "300"];
    let mut saves = 0;
    let mut ratios = Vec::new();
    for _ in 0..PAIRS {
        let alone = rate_during(&count, async || _ = window.tick().await).await;
        let beside = rate_during(&count, async || {
            let saved = fleet.cli_at(leader, &save).await;
            assert_eq!(saved.code, 0, "{saved:?}");
            saves += 1;
        })
        .await;
        println!("{alone:.0} writes/s alone, {beside:.0} during backups");
        // A second without any write must not count in favour of the backups.
        ratios.push(if alone > 0.0 { beside / alone } else { 0.0 });
    }
    assert!(
        writing.try_join_next().is_none(),
        "a rate limit refused a write, so the rates mean nothing: raise PILOTHOUSE_ROUTERS"
    );
    ratios.sort_by(f64::total_cmp);
    let median = ratios[PAIRS / 2];
    let bytes = std::fs::metadata(&file).unwrap().len();
    println!("{routers} routers: {median:.2} of the usual rate during {saves} backups of up to {bytes} bytes");
    assert!(median > RATE_LEAST, "{ratios:?}");
}
