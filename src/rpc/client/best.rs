//! Sends read requests to all controllers at once and selects the best response, because a controller that is cut off,
//! removed or not a member often responds first and knows least.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use super::{AdminClient, Call, ClientError, NOT_MEMBER};
use crate::view::{HasView, Respondent};
use pilothouse_ops::OpaqueArc;

/// Time after which the best response so far is used. It is longer than the time that a leader waits for members that
/// do not respond.
const BETTER_WITHIN: Duration = Duration::from_millis(1_500);

impl AdminClient {
    /// Asks all controllers and stays connected to the one whose response is used. The leader's response is used at
    /// once. A follower's is only the second choice, because a firewall may keep the follower from forwarding.
    pub(super) async fn ask_all<Q: Clone, A: HasView>(
        &mut self,
        question: Q,
        call: Call<Q, A>,
    ) -> Result<A, ClientError> {
        if self.targets.len() < 2 {
            return self.ask_connected(question, call).await;
        }
        // Each target gets a client of its own. The client of the connected target reuses the connection.
        let clients = self.targets.iter().map(|target| {
            let connected = self.connection().clone().filter(|(at, _)| at == target);
            Self {
                targets: vec![target.clone()],
                connection: OpaqueArc::new(Mutex::new(connected)),
                ..self.clone()
            }
        });
        let mut asked: FuturesUnordered<_> = clients
            .map(|mut client| {
                let question = question.clone();
                async move { (client.ask_connected(question, call).await, client.connection) }
            })
            .collect();
        let mut best: Option<(A, _)> = None;
        let mut failures = Vec::new();
        let deadline = Instant::now() + BETTER_WITHIN;
        loop {
            // The deadline applies only once there is a response to fall back on.
            let next = match &best {
                Some(_) => timeout_at(deadline, asked.next()).await.unwrap_or(None),
                None => asked.next().await,
            };
            match next {
                Some((Ok(answer), connection)) => {
                    let is_from_leader = answer.respondent() == Respondent::Leader;
                    if best.as_ref().is_none_or(|(held, _)| rank(&answer) > rank(held)) {
                        best = Some((answer, connection));
                    }
                    if is_from_leader {
                        break;
                    }
                }
                Some((Err(failure), _)) => failures.push(failure),
                None => break,
            }
        }
        // This cancels the requests that have no response yet.
        drop(asked);
        let (answer, connection) = best.ok_or_else(|| most_telling(failures))?;
        self.connection = connection;
        self.has_chosen = true;
        Ok(answer)
    }
}

/// Orders responses, the best last. The role of the controller counts first. Among equal roles the newest state wins,
/// because without a leader a snapshot of it may be the last copy. A tie goes to the controller that tries to form a
/// new cluster.
fn rank(answer: &impl HasView) -> (Respondent, u64, bool) {
    (answer.respondent(), answer.applied_index(), answer.is_founding())
}

/// Selects the most informative error: one that a controller returned, rather than a timeout or the error of a
/// controller that is not a member.
fn most_telling(failures: Vec<ClientError>) -> ClientError {
    // The lowest number wins.
    let rank = |failure: &ClientError| match failure {
        ClientError::Refused { reason, .. } if reason != NOT_MEMBER => 0,
        ClientError::Broken { .. } => 1,
        ClientError::Refused { .. } => 2,
        ClientError::Unreachable { .. } | ClientError::NoTarget => 3,
    };
    let mut tried = Vec::new();
    let mut most_telling = None::<ClientError>;
    for failure in failures {
        if let ClientError::Unreachable { tried: more } = &failure {
            tried.extend(more.iter().cloned());
        }
        if most_telling.as_ref().is_none_or(|known| rank(&failure) < rank(known)) {
            most_telling = Some(failure);
        }
    }
    match most_telling {
        Some(ClientError::Unreachable { .. }) | None => ClientError::Unreachable { tried },
        Some(failure) => failure,
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;
    use crate::client::Target;

    #[test]
    fn prefers_an_error_response_to_a_timeout() {
        let at = |name: &str| Target::Socket(name.into());
        let silent = |name: &str| ClientError::Unreachable {
            tried: vec![(at(name), "gone".into())],
        };
        let refused = |reason: &str| ClientError::Refused {
            at: at("c"),
            reason: reason.into(),
            message: String::new(),
            hint: None,
            code: Code::PermissionDenied,
        };
        let ClientError::Unreachable { tried } = most_telling(vec![silent("a"), silent("b")]) else {
            panic!("named")
        };
        assert_eq!(tried.len(), 2);
        let chosen = most_telling(vec![
            silent("a"),
            refused(NOT_MEMBER),
            refused("wrong_role"),
            silent("b"),
        ]);
        assert!(matches!(chosen, ClientError::Refused { reason, .. } if reason == "wrong_role"));
    }
}
