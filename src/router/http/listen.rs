//! The listener of a router's HTTP API: a loopback port or a Unix socket, for this host only.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::TcpListener;

use super::spare_socket;
use crate::config::HttpListen;
use pilothouse_domain::retry::{self, Backoff};
use pilothouse_ops::events::{Event, Events, Kind, Subject};
use pilothouse_ops::host::files::listen_on_socket;
use pilothouse_ops::host::side_tasks::SideTasks;

/// Allows the user and the group of the router to use the socket.
const SOCKET_MODE: u32 = 0o660;

/// Delay between two attempts to listen. A port that another process releases is taken within half a minute.
const LISTEN_AGAIN: Backoff = Backoff {
    base: Duration::from_secs(1),
    cap: Duration::from_secs(30),
};

/// The listener of the HTTP API. The router also runs without it.
pub(super) struct ApiListener {
    pub(super) at: HttpListen,
    pub(super) events: Events,
}

impl ApiListener {
    /// Makes one attempt. A failure raises a condition, which a later success resolves.
    pub(super) async fn attempt(&self) -> Option<pilothouse_ops::Incoming> {
        let at = self.at.to_string();
        match listen(&self.at).await {
            Ok(incoming) => {
                tracing::info!(address = %at, "listening for probes, metrics and status");
                self.events.resolve(Kind::NotListening, &Subject::Address(at));
                Some(incoming)
            }
            Err(error) => {
                self.events.raise(Event::NotListening {
                    at,
                    message: error.to_string(),
                });
                None
            }
        }
    }

    /// Retries until an attempt succeeds.
    pub(super) async fn retry(&self, random: impl Fn() -> u32) -> pilothouse_ops::Incoming {
        let mut attempt = 0;
        loop {
            tokio::time::sleep(retry::delay(LISTEN_AGAIN, attempt, random())).await;
            if let Some(incoming) = self.attempt().await {
                return incoming;
            }
            attempt = attempt.saturating_add(1);
        }
    }

    /// Serves on a spare socket that needs no file, so that `pilothouse health` and `pilothouse status` reach a router
    /// that cannot create its Unix socket. A TCP address has no spare. Returns only after `stop`.
    async fn serve_spare(&self, service: pilothouse_ops::HttpService, stop: impl Future<Output = ()>) {
        match &self.at {
            HttpListen::Unix(path) => match spare_socket::listen(path) {
                Ok(incoming) => pilothouse_ops::serve(incoming, service, stop).await,
                Err(_) => stop.await,
            },
            HttpListen::Tcp(_) => stop.await,
        }
    }

    /// Serves until the tasks stop. `first` is the listener of the first attempt, if it succeeded.
    pub(super) async fn serve(
        self,
        first: Option<pilothouse_ops::Incoming>,
        service: pilothouse_ops::HttpService,
        tasks: &SideTasks,
    ) {
        // `supervise` calls the closure again after a panic, and only its first call can have this listener.
        let first = Mutex::new(first);
        let listening = Arc::new(self);
        let serve = || {
            // This is also `None` after a panic, because the listener was closed with its task.
            let first = first.lock().take();
            let listening = Arc::clone(&listening);
            let service = service.clone();
            let stop = tasks.stop.clone();
            let random = Arc::clone(&tasks.random);
            async move {
                let listener = match first {
                    Some(listener) => Some(listener),
                    // The spare socket serves until a retry succeeds.
                    None => tokio::select! {
                        listener = listening.retry(&*random) => Some(listener),
                        () = listening.serve_spare(service.clone(), stop.cancelled()) => None,
                    },
                };
                if let Some(listener) = listener {
                    pilothouse_ops::serve(listener, service, stop.cancelled()).await;
                }
            }
        };
        tasks.supervise("http", serve).await;
    }
}

/// Binds the configured address.
///
/// # Errors
/// The error of the operating system. A Unix socket is in use if another process listens on it; the socket of a dead
/// process is replaced.
pub async fn listen(at: &HttpListen) -> io::Result<pilothouse_ops::Incoming> {
    match at {
        HttpListen::Tcp(address) => Ok(pilothouse_ops::http::tcp(TcpListener::bind(address).await?)),
        HttpListen::Unix(path) => Ok(pilothouse_ops::http::unix(listen_on_socket(path, SOCKET_MODE).await?)),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;
    use std::path::Path;
    use std::task::Poll;

    use futures::stream;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::reporting::metrics::Metrics;
    use pilothouse_ops::http::ByteStream;

    /// Longest wait for a listener on a loaded machine.
    const SOON: Duration = Duration::from_secs(30);

    /// `TMPDIR` may be too long for the path of a socket.
    fn short_folder() -> tempfile::TempDir {
        tempfile::tempdir_in("/tmp").unwrap()
    }

    async fn wait_for(socket: &Path) {
        while UnixStream::connect(socket).is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    #[tokio::test]
    async fn listens_again_after_a_panic() {
        let folder = short_folder();
        let socket = folder.path().join("router.sock");
        let (events, stop) = (Events::default(), CancellationToken::new());
        let (metrics, random) = (Metrics::default(), Arc::new(|| 0));
        let tasks = SideTasks {
            events: events.clone(),
            restarts: metrics.task_restarts(),
            random,
            stop: stop.clone(),
        };
        let faulty = stream::poll_fn(|_| -> Poll<Option<io::Result<Box<dyn ByteStream>>>> { panic!("planted fault") });
        let listening = ApiListener {
            at: HttpListen::Unix(socket.clone()),
            events: events.clone(),
        };
        let connected = async {
            tokio::time::timeout(SOON, wait_for(&socket))
                .await
                .expect("it listens again");
            stop.cancel();
        };
        tokio::join!(
            listening.serve(Some(Box::pin(faulty)), pilothouse_ops::HttpService::default(), &tasks),
            connected
        );
        assert_eq!(events.kept().len(), 1);
    }

    #[tokio::test]
    async fn replaces_a_stale_socket_but_not_a_live_one() {
        let folder = short_folder();
        let at = HttpListen::Unix(folder.path().join("router.sock"));
        let first = listen(&at).await.unwrap();
        assert_eq!(listen(&at).await.err().unwrap().kind(), io::ErrorKind::AddrInUse);
        drop(first);
        assert!(listen(&at).await.is_ok());
    }
}
