//! Runs this controller's part of a trial, in which the controllers try each server of a service once, for an
//! operator's command. `cluster/trials.rs` asks the members and combines their findings.
//!
//! The service comes as a definition: its addresses and its check, which the cluster need not have stored yet. "File"
//! means this controller's configuration file, whose check applies if the definition has none.

use std::io::ErrorKind;
use std::time::Duration;

use tokio::time::timeout;

use super::Checker;
use pilothouse_balancer_checks::config::Method;
use pilothouse_balancer_checks::config::stored_checks::effective;
use pilothouse_balancer_checks::running::attempt::{Attempts, resolution_of};
use pilothouse_balancer_checks::running::dial;
use pilothouse_balancer_rules::checks::{CheckOutcome, CheckResult};
use pilothouse_balancer_rules::judgement::MajorityResult;
use pilothouse_domain::services::definitions::Definition;
use pilothouse_domain::services::{ADDRESSES_PER_CONTROLLER_MAX, Address, ServiceName};
use pilothouse_ops::join_all;
use pilothouse_proto::admin::AddressTrial;
use pilothouse_proto::relay::TryServiceResponse;

/// Longest time of a trial, whatever the timeout of the check, because an operator's request waits for it.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(3);

impl Checker {
    pub(crate) async fn try_service(&self, name: &ServiceName, definition: &Definition) -> TryServiceResponse {
        let of_file = self.configured.borrow().get(name).cloned();
        let attempts = effective(name, definition, of_file.as_ref()).map(|check| Attempts::new(name.clone(), check));
        let addresses = definition.addresses.iter().take(ADDRESSES_PER_CONTROLLER_MAX);
        let trials = join_all(addresses.map(|address| self.try_address(address, attempts.as_ref()))).await;
        TryServiceResponse {
            trials: trials.into_iter().flatten().collect(),
            file_has_check: of_file.is_some(),
            file_has_tcp_check: of_file
                .as_ref()
                .is_some_and(|check| matches!(check.method, Method::Tcp(_))),
            file_has_primary: of_file.is_some_and(|check| check.primary),
        }
    }

    /// Probes an address and runs the check at it. `attempts` is `None` for a service without a check. Returns `None`
    /// if this controller cannot run the check.
    async fn try_address(&self, address: &Address, attempts: Option<&Attempts>) -> Option<AddressTrial> {
        let checking = async { Some(self.try_check(address, attempts?).await) };
        let (probed, result) = tokio::join!(dial::probe(address), checking);
        let outcome = result.as_ref().map_or(CheckOutcome::Passed, |result| result.outcome);
        let finding = match (&probed, result) {
            _ if outcome == CheckOutcome::CannotRun => return None,
            // `dial::probe` reports a name that does not resolve as `ErrorKind::Other`.
            (Err(error), _) if error.kind() == ErrorKind::Other => format!("accepts no connections: {error}"),
            (Err(_), _) => format!("accepts no connections{}", resolution_of(address.endpoint())),
            (Ok(()), None) => "accepts connections".to_owned(),
            (Ok(()), Some(_)) if outcome == CheckOutcome::Passed => "passes".to_owned(),
            (Ok(()), Some(result)) => format!("fails: {}", result.reason),
        };
        Some(AddressTrial {
            address: address.to_string(),
            connects: probed.is_ok(),
            passes: outcome == CheckOutcome::Passed,
            silent: probed.is_ok() && outcome == CheckOutcome::Unreachable,
            finding,
            ..AddressTrial::default()
        })
    }

    /// Runs the check. If it takes longer than a trial may, and the same check is running anyway with a longer timeout,
    /// the running check's verdict is used instead.
    async fn try_check(&self, address: &Address, attempts: &Attempts) -> CheckResult {
        if let Ok(result) = timeout(TRIAL_TIMEOUT, attempts.run(address)).await {
            return result;
        }
        let is_running = self.checks().get(&attempts.service) == Some(&attempts.check);
        let aggregator = self.aggregator.lock();
        let decision = aggregator
            .decisions()
            .get(&attempts.service)
            .filter(|_| is_running && attempts.check.timeout > TRIAL_TIMEOUT);
        match decision.and_then(|decision| decision.addresses.get(address)) {
            Some(result) if result.checked == MajorityResult::Passes => CheckResult::new(CheckOutcome::Passed, ""),
            Some(result) if result.checked == MajorityResult::BadStatus => {
                CheckResult::new(CheckOutcome::Rejected, &result.reason)
            }
            _ => CheckResult::new(CheckOutcome::Unreachable, "no response in time"),
        }
    }
}
