//! Backups of a busy cluster hardly slow down its writes.
//!
//! `PILOTHOUSE_ROUTERS=100000 cargo test --release --test timing saves -- --nocapture` tests the promised size.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use support::probe::{client, registration};

/// Default number of routers.
const ROUTERS: usize = 3_000;
/// Number of concurrent registrations.
const CLIENTS: usize = 64;
/// Length of one measurement. There are three during backups and three without.
const WINDOW: Duration = Duration::from_secs(3);
/// Lowest rate of writes during backups, relative to that without. It allows for a debug build that shares its
/// processors with the test.
const RATE_LEAST: f64 = 0.5;

/// Registers the given number of routers one after the other, again and again, and counts the registrations.
async fn register(port: u16, number: usize, routers: usize, count: Arc<AtomicUsize>) {
    let mut client = client(port);
    for turn in 0_usize.. {
        if client
            .register(registration(&format!("edge-{number}-{}", turn % routers)))
            .await
            .is_ok()
        {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }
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
    let (mut alone, mut beside, mut saves) = (Vec::new(), Vec::new(), 0);
    for round in 0..6 {
        let (began, before) = (Instant::now(), count.load(Ordering::Relaxed));
        while began.elapsed() < WINDOW {
            if round % 2 == 0 {
                window.tick().await;
            } else {
                let saved = fleet.cli_at(leader, &save).await;
                assert_eq!(saved.code, 0, "{saved:?}");
                saves += 1;
            }
        }
        let rate = (count.load(Ordering::Relaxed) - before) as f64 / began.elapsed().as_secs_f64();
        if round % 2 == 0 { &mut alone } else { &mut beside }.push(rate);
    }
    alone.sort_by(f64::total_cmp);
    beside.sort_by(f64::total_cmp);
    let bytes = std::fs::metadata(&file).unwrap().len();
    println!(
        "{routers} routers: {:.0} writes/s alone, {:.0} during {saves} backups of up to {bytes} bytes",
        alone[1], beside[1]
    );
    assert!(beside[1] > RATE_LEAST * alone[1], "{alone:?} {beside:?}");
}
