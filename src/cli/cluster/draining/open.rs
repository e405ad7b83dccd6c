//! What a drain has left open: connections to the drained servers, and routers that may still open new ones.
//!
//! A router has followed a drain once it has applied the list that contains the drain. Until then it is awaited, unless
//! it has been silent for `AWAY_AFTER_MS`. A `RouterGroup` is a number of routers with some of their ids as examples.

use std::fmt;

use serde_json::{Value, json};

use crate::routers::render_fleet::some_routers;
use pilothouse_balancer_rules::waiting::AWAY_AFTER_MS;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::failure::Failure;
use pilothouse_domain::text::{counted, is_unprintable};
use pilothouse_ops::events::Kind;
use pilothouse_proto::admin::{AddressStatus, RouterGroup, RouterSummary, StatusResponse};

#[derive(Default)]
pub(crate) struct RemainingTraffic {
    pub(crate) connections: u64,
    /// The routers that cannot report their connections; `None` if there are none.
    pub(crate) unreporting: Option<RouterGroup>,
    /// The routers that may still send new connections to the drained servers, in words; `None` if there are none.
    pub(super) awaited: Option<String>,
    /// The id of an awaited router that reports a failing output.
    failing: Option<String>,
    /// The routers that have been silent for so long that they are not awaited.
    away: Option<RouterGroup>,
}

impl RemainingTraffic {
    /// Estimates the connections from the controllers' sums. These leave out routers without a session, and may count a
    /// router twice while it moves.
    pub(super) fn estimated(cluster: &StatusResponse, servers: &[&AddressStatus]) -> Self {
        Self {
            connections: servers.iter().map(|server| server.connections).sum(),
            unreporting: cluster.unreporting.clone().filter(|_| !servers.is_empty()),
            ..Self::default()
        }
    }

    /// Replaces the estimate with the exact numbers of `summary`. If some routers cannot count their connections,
    /// the higher of the two numbers of connections is kept.
    pub(super) fn corrected(self, summary: RouterSummary) -> Self {
        let exact = summary.drain.unwrap_or_default();
        let estimate = if exact.uncounted.is_some() { self.connections } else { 0 };
        let stale = summary
            .by_condition
            .iter()
            .filter(|group| group.name == Kind::OutputStale.as_str());
        let mut failing = stale.flat_map(|group| &group.examples);
        let awaited = exact.awaited.clone().unwrap_or_default().examples;
        Self {
            failing: failing.find(|id| awaited.contains(id)).cloned(),
            connections: exact.connections.max(estimate),
            unreporting: exact.uncounted,
            awaited: exact.awaited.as_ref().map(some_routers),
            away: exact.away,
        }
    }

    /// Says which routers the command waits for. `drained` names what was drained.
    pub(super) fn explain_routers(&self, drained: &str) -> Failure {
        let awaited = self.awaited.as_deref().unwrap_or("some routers");
        let outlook = match &self.failing {
            Some(id) => format!("an output of {id} fails, and `pilothouse routers show {id}` says what to repair"),
            None => format!(
                "a connected router is awaited until it follows, and a disconnected one for {} s",
                AWAY_AFTER_MS / 1_000
            ),
        };
        Failure::new(format!("the outputs of {awaited} may still use {drained}; {outlook}"))
            .hint("it stays drained: fix what `pilothouse check --routers` shows, and repeat the command")
    }

    pub(super) fn warn_of_away(&self, console: Console) {
        if let Some(away) = &self.away {
            console.note(&format!(
                "warning: not waiting for {}, silent for at least {} s; a router that still runs keeps its old list",
                some_routers(away),
                AWAY_AFTER_MS / 1_000
            ));
        }
    }

    /// Adds its fields to the result of a command.
    pub(crate) fn added_to(&self, mut object: Value) -> Value {
        let away = self.away.clone().unwrap_or_default();
        object["connections"] = json!(self.connections);
        object["unreporting"] = json!(self.unreporting.clone().unwrap_or_default().examples);
        object["away"] = json!({ "count": away.count, "examples": away.examples });
        object
    }
}

impl fmt::Display for RemainingTraffic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} still open", counted(self.connections, "connection"))?;
        if let Some(group) = &self.unreporting {
            let examples = group.examples.join(", ").replace(is_unprintable, " ");
            write!(
                f,
                ", and perhaps more at routers that cannot report theirs ({examples})"
            )?;
        }
        Ok(())
    }
}
