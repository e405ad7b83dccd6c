//! Asks controllers for the time and for the newest anchors, which are the trusted certificate authorities. This works
//! with any clock, and with a lapsed certificate.

use std::collections::BTreeMap;

use futures::{StreamExt as _, stream};

use super::calls;
use super::{CertificateRenewer, is_valid};
use crate::reporting::mailbox::ahead_s;
use pilothouse_domain::renewal::clock_correction;
use pilothouse_ops::blocking;
use pilothouse_ops::events::{Event, Kind, Subject};
use pilothouse_tls::rotation::{Statement, Update};
use pilothouse_tls::{CredentialStore, Security};

/// The survey ends when this many controllers have answered. Two of them agree even if one lies.
const WITNESSES: usize = 3;

impl CertificateRenewer {
    /// Asks the controllers, and acts on their answers: it corrects the time by which `store` judges certificates, and
    /// installs newer anchors if the router renews its own certificate. Returns whether any controller that is not
    /// retired has answered.
    pub(super) async fn update_clock_and_anchors(&self, store: &CredentialStore) -> bool {
        let controllers = self.controllers();
        // The own clock may be wrong, so a controller's certificate counts if it was valid at any time since the
        // router's own certificate began.
        let security = Security::Tls(store.ignoring_the_clock(store.current().leaf().not_before));
        let requests = stream::iter(controllers.addresses.clone()).map(|at| calls::trust(security.clone(), at));
        let mut asked = requests.buffer_unordered(WITNESSES);
        let mut answers = BTreeMap::new();
        while answers.len() < WITNESSES
            && let Some(answer) = asked.next().await
        {
            if let Ok((id, answer)) = answer
                && controllers.counts(id)
            {
                answers.insert(id, answer);
            }
        }
        // This cancels the requests that are still running.
        drop(asked);
        let times: Vec<_> = answers.values().filter_map(|answer| ahead_s(answer.time_s)).collect();
        // The answers of two controllers must agree. A lone answer counts if the cluster has one voter, or if the
        // router's certificate is not valid by the time in use.
        if let Some(by_s) = clock_correction(&times, controllers.has_sole_voter() || !is_valid(store)) {
            store.correct_clock(by_s);
            // `by_s` is what the router adds to its clock. The event states how far that clock is ahead.
            match by_s {
                0 => self.telemetry.events.resolve(Kind::ClockWrong, &Subject::Itself),
                _ => self.telemetry.events.raise(Event::ClockWrong { by_s: -by_s }),
            }
        }
        for (controller, answer) in &answers {
            // A statement is a numbered set of anchors.
            let is_newer = |statement: &Statement| self.renews && statement.number() > store.current().anchors_number();
            let Some(statement) = Statement::from_bytes(&answer.anchors).filter(is_newer) else {
                continue;
            };
            let number = statement.number();
            let store = store.clone();
            match blocking(move || store.install(&Update::Anchors(statement))).await {
                Ok(()) => tracing::info!(%controller, number, "installed new CA certificates"),
                Err(why) => tracing::warn!(%controller, number, %why, "cannot install new CA certificates"),
            }
        }
        !answers.is_empty()
    }
}
