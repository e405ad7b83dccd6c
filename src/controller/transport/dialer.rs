//! Connects Raft to other controllers, with the same TLS as all other connections, and only if the certificate belongs
//! to the expected controller.

use std::time::Duration;

use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::ControllerId;
use pilothouse_raft::network::dial::DIAL_MS_MAX;
use pilothouse_raft::{Dial, DialFuture, Io};
use pilothouse_tls::Security;

#[derive(Debug, Clone)]
pub struct Dialer(pub Security);

impl Dial for Dialer {
    /// `whom` is the controller that must answer. With `None`, or over plain text, its id is not checked.
    fn dial(&self, to: &Endpoint, whom: Option<ControllerId>) -> DialFuture {
        let security = self.0.clone();
        let to = to.clone();
        Box::pin(async move {
            let within = Duration::from_millis(DIAL_MS_MAX);
            let dialed = security
                .dial_expecting(&to, within, pilothouse_tls::expect_controller(whom))
                .await?;
            Ok(Box::new(dialed.stream) as Box<dyn Io>)
        })
    }
}
