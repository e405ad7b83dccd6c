//! This controller's part of the progress of a drain. The leader joins the parts of all controllers in `draining`.
//!
//! After a drain, the operator's command waits until the routers have stopped using the server, which each router shows
//! in its reports about its forwarders.
//!
//! Terms: drain in `guide/concepts.md`.

use std::time::Duration;

use pilothouse_balancer_rules::verdicts::Verdict;
use pilothouse_proto::relay::DrainedUse;
use pilothouse_rpc::convert::verdicts;
use pilothouse_rpc::session::LiveSession;

/// A router that has sent no report this long after its session opened counts as a build that is too old to send any.
const FIRST_REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns what a session's router has last reported about the drained `servers`. `with_primary` names the services
/// that have a primary. Returns `None` for a router that is too old to report.
///
/// In the result, `partial` says that the router has outputs whose connections it cannot count. `pending` says that the
/// router's first report is still due, or that it still uses a drained server as its primary.
pub(super) fn drained_use(session: &LiveSession, servers: &[String], with_primary: &[String]) -> Option<DrainedUse> {
    let mut used = DrainedUse::default();
    // `copies` is the number of sessions to which the router has sent a report. It is 0 in the empty report with which
    // a session begins.
    let Some(report) = session
        .read(|facts| facts.forwarding.clone())
        .filter(|report| report.copies > 0)
    else {
        used.pending = true;
        return (session.opened.elapsed() < FIRST_REPORT_TIMEOUT).then_some(used);
    };
    used.partial = report.partial;
    for server in report
        .addresses
        .iter()
        .filter(|server| servers.contains(&server.address))
    {
        used.connections += server.connections;
        // A drain does not change the list of a service with a primary. Routers see only the primary pass, so a router
        // that sees the drained server pass has not followed yet.
        used.pending |=
            with_primary.contains(&server.service) && verdicts::named(&server.verdict) == Some(Verdict::Passing);
    }
    Some(used)
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_domain::negotiation::ProtocolVersion;
    use pilothouse_proto::router::Forwarding;

    #[test]
    fn only_a_real_report_says_that_no_connection_is_open() {
        let session = LiveSession::new("edge".parse().unwrap(), None, "", ProtocolVersion::FLAT, None);
        for copies in [0, 1] {
            session.hear(|facts| {
                facts.forwarding = Some(
                    Forwarding {
                        copies,
                        ..Forwarding::default()
                    }
                    .into(),
                )
            });
            assert_eq!(
                drained_use(&session, &[], &[]) == Some(DrainedUse::default()),
                copies == 1
            );
        }
    }
}
