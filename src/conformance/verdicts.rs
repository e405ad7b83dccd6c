//! The case in which a controller sends false verdicts. Verdicts are sent apart from the list. Verdicts must neither
//! add a server to a service nor remove one, which is promise P14 in `src/guide/promises.md`.
//!
//! Terms: verdict in `guide/concepts.md`.

use super::harness::Harness;
use super::lists::{Draft, DraftService, SERVICE, SERVICE_ADDRESS};
use super::report::{CaseFailure, failed};
use super::server::ControllerSlot::Seed;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::{ServiceVerdicts, Verdict, Verdicts};
use pilothouse_rpc::convert::verdicts::CAPABILITY;

/// An address that no list has.
const FOREIGN_ADDRESS: &str = "127.0.0.1:7";
/// Number of heartbeats to wait for after a message, because the first heartbeat may have crossed it.
const BEATS_AWAITED: u64 = 3;

/// Verdicts that call the listed address failing, and pass addresses that are in no list. They also name one of those
/// as the primary. `primary` says whether they claim that the service has a primary.
fn lies(primary: bool) -> Kind {
    let verdict = |(address, passing): (&str, bool)| Verdict {
        address: address.to_owned(),
        passing,
        ..Verdict::default()
    };
    let verdicts = [(SERVICE_ADDRESS, false), (FOREIGN_ADDRESS, true), ("", true)];
    let services = vec![ServiceVerdicts {
        name: SERVICE.to_owned(),
        primary,
        verdicts: verdicts.map(verdict).into(),
        primary_address: FOREIGN_ADDRESS.to_owned(),
        primary_term: 1,
        ..ServiceVerdicts::default()
    }];
    Kind::Verdicts(Verdicts { services, plain: None })
}

impl Harness {
    /// Sends false verdicts, and checks where the router forwards. Only a router that forwards the service reports
    /// which addresses it uses.
    pub(super) async fn lying_verdicts(&mut self) -> Result<String, CaseFailure> {
        let members = vec![self.listed(Seed, &self.endpoint)];
        let list = Draft {
            service: Some(DraftService::On(self.id(Seed))),
            ..self.draft_next_version(members)
        };
        self.offer_until_acked(Seed, list).await?;
        let ended = || failed("it ended the session".to_owned());
        let number = self.session_at(Seed).ok_or_else(ended)?;
        let capabilities = &self.sessions[&number].hello.capabilities;
        if !capabilities.iter().any(|capability| capability == CAPABILITY) {
            return Ok("it takes no verdicts".to_owned());
        }
        let mut seen = "it kept its session, and does not forward the service";
        for primary in [false, true] {
            let awaited = self.sessions[&number].beats + BEATS_AWAITED;
            self.tell(number, lies(primary));
            let report = |harness: &Self| {
                let session = harness.sessions.get(&number).filter(|one| one.beats >= awaited)?;
                Some(session.forwarding.clone().unwrap_or_default())
            };
            let report = self.wait(self.settings.timeout, report).await.ok_or_else(ended)?;
            let of_service = report.addresses.iter().filter(|used| used.service == SERVICE);
            let addresses: Vec<_> = of_service.map(|used| used.address.as_str()).collect();
            match addresses[..] {
                // A router without a forwarder for the service reports no address. A router that has dropped the listed
                // address looks the same, and so passes too.
                [] => {}
                [SERVICE_ADDRESS] => seen = "it still forwards to the listed address, and to no other",
                _ => return Err(failed("it forwards to an address that only a verdict names".to_owned())),
            }
        }
        Ok(seen.to_owned())
    }
}
