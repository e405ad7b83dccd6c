//! Tries a definition once, with the check that this controller would use for it.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;

use super::Checker;
use super::attempt::Attempts;
use super::dial;
use crate::config::stored_checks::effective;
use pilothouse_domain::services::checks::{CheckResult, Outcome};
use pilothouse_domain::services::definitions::Definition;
use pilothouse_domain::services::{ADDRESSES_PER_CONTROLLER_MAX, Address, ServiceName};
use pilothouse_proto::admin::AddressTrial;
use pilothouse_proto::relay::TryServiceResponse;

/// An operator's request waits for the trial, whatever the timeout of the check.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(3);

impl Checker {
    pub(crate) async fn try_service(&self, name: &ServiceName, definition: &Definition) -> TryServiceResponse {
        let of_file = self.configured.borrow().get(name).cloned();
        let attempts = effective(name, definition, of_file.as_ref()).map(|check| Attempts::new(name.clone(), check));
        let addresses = definition.addresses.iter().take(ADDRESSES_PER_CONTROLLER_MAX);
        let trials = join_all(addresses.map(|address| try_address(address, attempts.as_ref()))).await;
        TryServiceResponse {
            trials: trials.into_iter().flatten().collect(),
            file_has_check: of_file.is_some(),
            file_has_primary: of_file.is_some_and(|check| check.primary),
        }
    }
}

/// `None` if this controller cannot run the check.
async fn try_address(address: &Address, attempts: Option<&Attempts>) -> Option<AddressTrial> {
    let checking = async {
        let result = timeout(TRIAL_TIMEOUT, attempts?.run(address)).await;
        Some(result.unwrap_or_else(|_| CheckResult::new(Outcome::Unreachable, "no response in time")))
    };
    let (connects, result) = tokio::join!(dial::connects(address), checking);
    let finding = match &result {
        Some(result) if result.outcome == Outcome::CannotRun => return None,
        _ if !connects => "accepts no connections".to_owned(),
        None => "accepts connections".to_owned(),
        Some(result) if result.outcome == Outcome::Passed => "passes".to_owned(),
        Some(result) => format!("fails: {}", result.reason),
    };
    Some(AddressTrial {
        address: address.to_string(),
        connects,
        passes: result.is_none_or(|result| result.outcome == Outcome::Passed),
        finding,
    })
}
