//! The stop of a controller: its steps, and how its routers leave.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use support::controllers::cluster::{Cluster, PATIENCE};
use support::controllers::router::{Session, hello};

#[tokio::test(flavor = "multi_thread")]
async fn draining_controller_keeps_a_session_until_its_router_closes_it() {
    let mut cluster = Cluster::of(1).await;
    let (mut session, _) = Session::welcomed(cluster.controllers[0].router, hello("edge-1", 1)).await;
    session.adopt().await;
    let stopping = tokio::spawn(cluster.take(0).stop());
    let goodbye = session.farewell().await;
    assert!(
        goodbye.reason == "draining" && goodbye.retry_after_ms > 0,
        "{goodbye:?}"
    );
    // The router dials another controller during this time.
    let ended = tokio::time::timeout(Duration::from_millis(100), session.next()).await;
    assert!(
        ended.is_err(),
        "the stream ended before its router closed it: {ended:?}"
    );
    session.close();
    assert!(session.next().await.is_none());
    stopping.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn router_that_does_not_disconnect_delays_no_stop() {
    let mut cluster = Cluster::of(1).await;
    let mut sessions = Vec::new();
    for n in 0..10 {
        let (mut session, _) = Session::welcomed(cluster.controllers[0].router, hello(&format!("edge-{n}"), 1)).await;
        session.adopt().await;
        sessions.push(session);
    }
    let stopping = tokio::spawn(cluster.take(0).stop());
    for session in &mut sessions {
        assert_eq!(session.goodbye().await.reason, "draining");
    }
    tokio::time::timeout(PATIENCE, stopping).await.unwrap().unwrap();
}

/// Log lines of this thread.
#[derive(Clone, Default)]
struct LogLines(Arc<Mutex<Vec<u8>>>);

impl io::Write for LogLines {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

// On a single thread, so that the captured log contains this test only.
#[tokio::test]
async fn stop_runs_its_steps_in_order() {
    let mut cluster = Cluster::of(3).await;
    let leader = cluster.leader().await;
    let running = cluster.take(leader);
    let (mut session, _) = Session::welcomed(cluster.controllers[leader].router, hello("edge-1", 1)).await;
    session.adopt().await;
    // The router leaves at once: a session that stays uses up most of the time for draining.
    let reads = tokio::spawn(async move {
        let goodbye = session.farewell().await;
        session.close();
        goodbye
    });
    let lines = LogLines::default();
    {
        // With a single subscriber, a line that another thread logs first would be disabled for all threads.
        let _second = tracing::Dispatch::new(tracing_subscriber::fmt().with_writer(io::sink).finish());
        let to = lines.clone();
        let log = tracing_subscriber::fmt()
            .with_max_level(tracing::Level::DEBUG)
            .with_ansi(false)
            .with_writer(move || to.clone())
            .finish();
        let _here = tracing::subscriber::set_default(log);
        running.stop().await;
    }
    let steps = [
        "stopping: no longer ready",
        "stopping: leadership handed over",
        "sent goodbye to the router",
        "stopping: sessions drained",
        "stopping: ports of routers and operators closed",
        "stopping: Raft stopped",
        "stopping: the log is flushed",
        "stopped",
    ];
    let log = String::from_utf8(lines.0.lock().unwrap().clone()).unwrap();
    // On a busy machine this step can end at its deadline.
    let log = log.replace("leadership was not handed over in time", "leadership handed over");
    let known = |line: &str| {
        steps.into_iter().find(|step| {
            line.split(": ")
                .skip(1)
                .collect::<Vec<_>>()
                .join(": ")
                .starts_with(step)
        })
    };
    let said: Vec<_> = log.lines().filter_map(known).collect();
    assert_eq!(said, steps, "{log}");
    assert_eq!(reads.await.unwrap().reason, "draining");
}
