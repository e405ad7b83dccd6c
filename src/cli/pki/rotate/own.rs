//! Keeps the operator from being locked out by their own clock, or by a certificate that controllers do not accept.

use std::time::Duration;

use futures::future::join_all;
use tonic::Code;

use super::Rotation;
use super::host::explained;
use crate::shell::output::failure::Failure;
use crate::shell::output::text::lasting;
use crate::shell::reach::within;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_proto::admin::{InspectRequest, Inspection};
use pilothouse_rpc::client::{AdminClient, ClientError};
use pilothouse_tls::authority::{CLOCK_SKEW, read_key};
use pilothouse_tls::store::unix_now;
use pilothouse_tls::{CredentialStore, Security};

const RESPONDS_WITHIN: Duration = Duration::from_secs(5);

impl Rotation<'_> {
    /// Fails if controllers tell their time, and none of them agrees with this host.
    pub(super) async fn check_clock(&self, own: &CredentialStore) -> Result<(), Failure> {
        let answers = self.ask_each(&Security::Tls(own.ignoring_the_clock(0))).await;
        let clocks = answers
            .into_iter()
            .flatten()
            .map(|one| one.clock_s)
            .filter(|clock_s| *clock_s != 0);
        let ahead_s = clocks.map(|clock_s| unix_now().saturating_sub(clock_s));
        match ahead_s.min_by_key(|by_s| by_s.unsigned_abs()) {
            Some(by_s) if by_s.unsigned_abs() > CLOCK_SKEW.as_secs() => {
                let by = lasting(Duration::from_secs(by_s.unsigned_abs()));
                let way = if by_s > 0 { "ahead of" } else { "behind" };
                Err(
                    Failure::new(format!("the clock of this host is {by} {way} those of the controllers"))
                        .hint("nothing was changed; correct the clock, and repeat this"),
                )
            }
            _ => Ok(()),
        }
    }

    /// Returns the credentials with a new certificate, if a controller accepts it, and all that accept the old one.
    pub(super) async fn try_own(&self, old: &CredentialStore, certificate: &str) -> Result<CredentialStore, Failure> {
        let key = read_key(&old.files().key).map_err(Failure::of)?;
        let new = old.with_identity(certificate, &key).map_err(Failure::new)?;
        let (with_old, with_new) = (self.security(old), self.security(&new));
        let (with_old, with_new) = tokio::join!(self.ask_each(&with_old), self.ask_each(&with_new));
        let is_accepted = with_new.iter().any(Result::is_ok);
        let mut outcomes = with_old.into_iter().zip(with_new);
        let Some(failure) = outcomes.find_map(|(old, new)| new.err().filter(|_| old.is_ok() || !is_accepted)) else {
            return Ok(new);
        };
        let failure = failure.doing("your certificate stays, because a new one does not work");
        Err(
            match self.authority.replacing()?.map(pilothouse_tls::authority::plural) {
                Some(roles) => failure.hint(format!("complete the replacement, with --issuer {roles}")),
                None => failure,
            },
        )
    }

    async fn ask_each(&self, security: &Security) -> Vec<Result<Inspection, Failure>> {
        let ask = async |at: &Endpoint| {
            let client = AdminClient::connect(std::slice::from_ref(at), None, security.clone()).await;
            match client.map_err(explained)?.inspect(InspectRequest::default()).await {
                // A build that lacks the call has still accepted the certificate.
                Err(ClientError::Refused {
                    code: Code::Unimplemented,
                    ..
                }) => Ok(Inspection::default()),
                answer => answer.map_err(explained),
            }
        };
        join_all(self.endpoints.iter().map(|at| within(RESPONDS_WITHIN, ask(at)))).await
    }
}
