//! A log pipe whose reader has stopped reading.

use std::process::{Child, Command, Stdio};

use support::fleet::Fleet;
use support::probe::Probe;
use support::process::binary;
use support::{SOON, eventually, expect, http};

/// More lines than the pipe and the queue before it can hold.
const WRITES: usize = 300;

struct Ended(Child);

impl Drop for Ended {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocked_reader_of_the_log_delays_nothing() {
    let mut fleet = Fleet::found(1).await;
    fleet.controllers[0].1.kill().await;
    // The read end of the pipe stays open, and the pipe is full.
    let mut command = Command::new(binary());
    command
        .args(["controller", "run", "--log-level", "trace", "--config"])
        .arg(&fleet.controllers[0].1.config);
    let _running = Ended(command.stderr(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap());
    let probe = Probe::start("probe", &fleet.router_ports());
    probe.more_acks_than(WRITES).await;
    let port = fleet.controllers[0].0.http;
    eventually("it reports that it is alive", SOON, || async {
        let (status, body) = http::get(port, "/livez").await?;
        expect(status == 200, || body)
    })
    .await;
}
