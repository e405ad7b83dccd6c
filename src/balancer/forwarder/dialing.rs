//! Finds a server for one client, which may have to wait for a primary.
//!
//! A verdict also tells which server is the primary. Until the first verdict, the router knows only the primary that it
//! saved before its start. A *vacancy* is the limited time for which clients wait while the primary is unknown or fails
//! its check.
//!
//! Terms: verdict in `guide/concepts.md`.

use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout_at};

use super::Forwarder;
use super::refusals::ClientRefusal;
use super::sockets::Handshake;
use super::target::{ATTEMPTS, Link, Target};
use pilothouse_balancer_rules::steering::{Mode, SUCCESSOR_TIMEOUT};
use pilothouse_domain::retry;
use pilothouse_net::stagger;

/// Clients that have waited for a primary connect over this time for each of them. All at once, they would overflow the
/// server's backlog, and a server that speaks first would never learn of some connections.
const RELEASE_PER_CLIENT: Duration = Duration::from_millis(1);
const RELEASE_TIME_MAX: Duration = Duration::from_secs(1);
/// A client that is ready to connect sooner than this after its arrival has not waited.
const WAIT_TIME_MIN: Duration = Duration::from_millis(10);

/// How the search for a client's server has ended.
pub(super) enum Dialed {
    Connected(TcpStream, Link),
    Refused(ClientRefusal),
    ClientLeft,
    /// The forwarder is stopping. After a reload or an upgrade, the next forwarder may try again.
    Interrupted,
}

impl Forwarder {
    /// Finds a server for a client. A slow attempt is given up if the client has left without sending a byte, because
    /// the server would count an aborted connection.
    pub(super) async fn connect_for(&self, client: &TcpStream) -> Dialed {
        // The result is `false` if the client has sent bytes. While the client is silent, the peek goes on waiting.
        let has_left = async {
            sleep(ATTEMPTS.interval).await;
            !matches!(client.peek(&mut [0]).await, Ok(1..))
        };
        tokio::select! {
            biased;
            connected = self.connect(client) => match connected {
                Ok((server, link)) => Dialed::Connected(server, link),
                Err(refusal) => Dialed::Refused(refusal),
            },
            () = self.gives_up.cancelled() => Dialed::Interrupted,
            true = has_left => {
                tracing::debug!("the client left before a server answered");
                Dialed::ClientLeft
            }
        }
    }

    async fn connect(&self, client: &TcpStream) -> Result<(TcpStream, Link), ClientRefusal> {
        if *self.mode.borrow() == Mode::Balanced {
            return self.connect_to_first(client).await;
        }
        let arrived = Instant::now();
        self.await_first_verdict().await;
        let connected = self.connect_to_primary(client, arrived).await?;
        if !*self.has_had_verdict.borrow() {
            // The network works, so later clients make the router try the controllers less often.
            self.verdicts.dials.saved_primary_served();
        }
        Ok(connected)
    }

    /// Waits for the first verdict since the start, because the saved primary may have been demoted while the router
    /// was off.
    async fn await_first_verdict(&self) {
        if *self.has_had_verdict.borrow() {
            return;
        }
        tracing::debug!(reason = "the saved primary may be outdated", "waiting for a controller");
        let mut has_had_verdict = self.has_had_verdict.subscribe();
        tokio::select! {
            _ = has_had_verdict.wait_for(|has_had| *has_had) => {}
            // This makes the router try the controllers now, and ends when the client should go on without them.
            () = self.verdicts.dials.dial_for_client() => {}
        }
    }

    /// Connects to the primary, and tries again until the deadline. A primary refuses connections seconds before its
    /// check fails, so a client waits for a successor from the first refusal on.
    async fn connect_to_primary(
        &self,
        client: &TcpStream,
        arrived: Instant,
    ) -> Result<(TcpStream, Link), ClientRefusal> {
        let deadline = arrived + SUCCESSOR_TIMEOUT;
        let mut mode = self.mode.subscribe();
        loop {
            let is_known = timeout_at(deadline, mode.wait_for(|mode| *mode != Mode::Primary(None)));
            if is_known.await.is_err() {
                return Err(ClientRefusal::NoPrimary);
            }
            let attempt = async {
                self.await_turn(arrived).await;
                self.connect_to_first(client).await
            };
            let outcome = tokio::select! {
                biased;
                // Before the deadline, another primary or a change to balancing cancels the attempt and starts a new
                // one.
                _ = mode.changed(), if Instant::now() < deadline => continue,
                outcome = Box::pin(attempt) => outcome,
            };
            let is_vacant = self.vacancy.borrow().is_some_and(|until| Instant::now() < until);
            let awaits_primary = Instant::now() < deadline && (is_vacant || self.targets.lock().has_passing_primary());
            if !awaits_primary || !matches!(outcome, Err(ClientRefusal::Unreachable)) {
                return outcome;
            }
            sleep(ATTEMPTS.interval + retry::spread(ATTEMPTS.interval, (self.tasks.random)())).await;
        }
    }

    /// Waits for the end of a vacancy, if there is one, and then for this client's turn among those that have waited.
    async fn await_turn(&self, arrived: Instant) {
        let vacant_until = *self.vacancy.borrow();
        if let Some(until) = vacant_until {
            if Instant::now() < until {
                tracing::debug!(reason = "no primary passes its health check", "waiting for a primary");
            }
            let _ = timeout_at(until, self.vacancy.subscribe().wait_for(Option::is_none)).await;
        }
        if arrived.elapsed() >= WAIT_TIME_MIN {
            let clients = u32::try_from(self.connecting.len()).unwrap_or(u32::MAX);
            let release_time = RELEASE_PER_CLIENT.saturating_mul(clients).min(RELEASE_TIME_MAX);
            sleep(retry::spread(release_time, (self.tasks.random)())).await;
        }
    }

    /// Connects to the first address that answers.
    async fn connect_to_first(&self, client: &TcpStream) -> Result<(TcpStream, Link), ClientRefusal> {
        let order = self.targets.lock().order(&self.config.service);
        let handshake = Handshake::for_client(client);
        let mut refusal = ClientRefusal::Unreachable;
        // The attempts of one round overlap. The next round has worse addresses, such as failing or drained ones, and
        // begins only when this round has failed.
        for group in order.chunk_by(|(_, round), (_, next)| round == next) {
            let attempts = (0..group.len()).map(|index| Target::connect(group[index].0.clone(), handshake));
            match stagger::first(futures::stream::iter(attempts), ATTEMPTS).await {
                Ok(((server, link), others)) => {
                    // `others` are the attempts that still run. If there are any, the addresses before the winner are
                    // marked as failed, so that later connections need not wait for one that hangs. A probe brings them
                    // back.
                    if !others.is_empty() {
                        for (target, _) in group
                            .iter()
                            .take_while(|(target, _)| !Arc::ptr_eq(target, &link.target))
                        {
                            target.failed(&"another address answered first");
                        }
                    }
                    return Ok((server, link));
                }
                Err(failures) => {
                    // A shortage on this host tells the operator more than an unreachable server.
                    if let Some(shortage) = failures
                        .into_iter()
                        .find(|failure| *failure != ClientRefusal::Unreachable)
                    {
                        refusal = shortage;
                    }
                }
            }
        }
        Err(refusal)
    }
}
