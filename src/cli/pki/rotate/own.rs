//! Keeps the operator from being locked out by their own clock, or by a certificate that controllers do not accept.

use std::time::Duration;

use futures::future::join_all;

use super::Rotation;
use super::host::explained;
use pilothouse_console::lifetimes::check_clock;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::reach::within;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_proto::admin::{InspectRequest, Inspection};
use pilothouse_rpc::client::AdminClient;
use pilothouse_tls::authority::read_key;
use pilothouse_tls::{CredentialStore, Security};

const RESPONDS_WITHIN: Duration = Duration::from_secs(5);

impl Rotation<'_> {
    /// Fails if controllers report their time, and none of them agrees with this host's clock.
    pub(super) async fn check_clock(&self, own: &CredentialStore) -> Result<(), Failure> {
        // This host's clock may be wrong, so it must not decide whether a controller's certificate is valid.
        let answers = self.ask_each(&Security::Tls(own.ignoring_the_clock(0))).await;
        check_clock(answers.into_iter().flatten().map(|one| one.clock_s))
    }

    /// Tries a new certificate for the operator's key, and returns the credentials with it. It saves nothing. At least
    /// one controller must accept the certificate, and so must every controller that accepts the old one.
    pub(super) async fn try_own(&self, old: &CredentialStore, certificate: &str) -> Result<CredentialStore, Failure> {
        let key = read_key(&old.files().key).map_err(Failure::of)?;
        let new = old.with_identity(certificate, &key).map_err(Failure::new)?;
        let old_security = self.security(old);
        let new_security = self.security(&new);
        let (with_old, with_new) = tokio::join!(self.ask_each(&old_security), self.ask_each(&new_security));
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

    /// Calls `Inspect` at each of the operator's endpoints. The results are in the order of the endpoints.
    async fn ask_each(&self, security: &Security) -> Vec<Result<Inspection, Failure>> {
        let ask = async |at: &Endpoint| {
            let client = AdminClient::connect(std::slice::from_ref(at), None, security.clone()).await;
            let answer = client.map_err(explained)?.inspect(InspectRequest::default()).await;
            answer.map_err(explained)
        };
        join_all(self.endpoints.iter().map(|at| within(RESPONDS_WITHIN, ask(at)))).await
    }
}
