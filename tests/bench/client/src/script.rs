//! Keeps a measurement in step with the script that controls the servers, by lines of input and output.

use std::time::UNIX_EPOCH;

use tokio::sync::oneshot;
use tokio::time::Instant;

/// Waits for a line of input. Returns false if the input ends instead.
pub(crate) async fn line() -> bool {
    let (sender, receiver) = oneshot::channel();
    // A read of tokio's own would delay the end of the program.
    std::thread::spawn(|| sender.send(std::io::stdin().lines().next().is_some()));
    receiver.await.unwrap_or_default()
}

/// Reports that the client is ready, and waits until the script lets it continue.
pub(crate) async fn pause(json: &str) {
    println!("{json}");
    line().await;
}

/// A time that the script can compare with those of other processes.
pub(crate) fn unix_s(at: Instant) -> f64 {
    (UNIX_EPOCH.elapsed().unwrap_or_default() - at.elapsed()).as_secs_f64()
}
