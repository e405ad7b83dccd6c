//! Simulated routers: their ids, certificates and connections.
//!
//! A certificate is valid for one router only, so each router has its own connection.
//!
//! A client of the measurement gets a router with `take`. If it works through many routers, it returns each with
//! `give_back`. Each controller limits how often one router may register, so a router *rests* after it has had a turn
//! at every controller. `take` creates a new router if none is available.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::transport::Channel;

use pilothouse_console::authority_dir::AuthorityDir;
use pilothouse_console::output::failure::Failure;
use pilothouse_controller::transport::rate_limits::REGISTRATIONS_PER_ROUTER;
use pilothouse_domain::endpoint::{Endpoint, Scheme};
use pilothouse_domain::ids::RouterId;
use pilothouse_domain::principal::{Principal, Role, RoleKind};
use pilothouse_proto::admin::StatusResponse;
use pilothouse_router::{Connector as _, TcpConnector};
use pilothouse_tls::Security;
use pilothouse_tls::authority::{Issuer, LeafSpec, Request, ValidityPeriod, make_request};

/// Time after which a controller permits a full burst of registrations of a router again.
const REST: Duration = Duration::from_millis(REGISTRATIONS_PER_ROUTER.every_ms * REGISTRATIONS_PER_ROUTER.burst as u64);
/// Lifetime of the certificates: longer than any measurement.
const CERTIFIED: Duration = Duration::from_secs(2 * 60 * 60);
/// Timeout for a connection to one address, like that of real routers.
const DIAL: Duration = Duration::from_secs(2);

pub(super) struct Routers {
    /// Beginning of all ids.
    pub(super) prefix: String,
    endpoints: Vec<Endpoint>,
    /// The operator's credentials, with the trust anchors of the controllers.
    security: Security,
    /// The CA certificate and key that sign the routers' certificates; `None` without TLS.
    issuer: Option<Issuer>,
    /// Number of routers that `take` has created. It is also the number of the next router.
    created: AtomicUsize,
    /// Routers that wait for more writes. The key is the time from which a router may write, and its number.
    idle: Mutex<BTreeMap<(Instant, usize), Router>>,
    /// Routers that sent a registration.
    registered: Mutex<Vec<RouterId>>,
}

pub(super) struct Router {
    number: usize,
    pub(super) id: RouterId,
    /// Random bytes, such as a real router draws at each start.
    pub(super) boot_id: Vec<u8>,
    /// Sequence number of its last registration; 0 if it has sent none.
    sequence: u64,
    /// How often it was given back. Each time, it continues with the next controller.
    turns: usize,
    security: Security,
}

impl Routers {
    /// Prepares routers that connect in turn to the controllers that `status` does not report as down. `authority` is
    /// the directory of the CA, which is needed with TLS.
    pub(super) fn new(status: &StatusResponse, security: Security, authority: Option<&Path>) -> Result<Self, Failure> {
        let live = status.members.iter().filter(|member| member.state != "down");
        let endpoints: Vec<Endpoint> = live.filter_map(|member| member.router.first()?.parse().ok()).collect();
        let issuer = match (endpoints.first().map(Endpoint::scheme), &security, authority) {
            (None, ..) => return Err(Failure::new("no controller is up").hint("see `pilothouse cluster status`")),
            (Some(Scheme::Plain), ..) => None,
            (Some(Scheme::Tls), Security::Tls(_), Some(dir)) => Some(AuthorityDir(dir).issuer(RoleKind::Router)?),
            (Some(Scheme::Tls), ..) => {
                return Err(Failure::usage("the simulated routers need certificates")
                    .hint("give yours with --tls-dir, and the directory of `pilothouse pki init` with --authority"));
            }
        };
        let prefix = format!("bench-{:08x}-", rand::random::<u32>());
        Ok(Self {
            prefix,
            endpoints,
            security,
            issuer,
            created: AtomicUsize::new(0),
            idle: Mutex::default(),
            registered: Mutex::default(),
        })
    }

    /// Returns a router that may register. It reuses an idle router if possible, because each router has to be deleted
    /// afterwards.
    pub(super) fn take(&self) -> Result<Router, String> {
        if let Some(first) = self.idle.lock().first_entry()
            && first.key().0 <= Instant::now()
        {
            return Ok(first.remove());
        }
        let number = self.created.fetch_add(1, Ordering::Relaxed);
        let id = RouterId::new(format!("{}{number}", self.prefix));
        let id = id.expect("it has few characters, which are all allowed");
        let boot_id = rand::random::<[u8; 16]>().to_vec();
        let security = self.security_of(&id)?;
        Ok(Router {
            number,
            id,
            boot_id,
            sequence: 0,
            turns: 0,
            security,
        })
    }

    /// Keeps a router for more writes. Each controller limits the rate of a router, so the router rests once it has
    /// used every controller.
    pub(super) fn give_back(&self, mut router: Router) {
        router.turns += 1;
        let rests = router.sequence > 0 && router.turns.is_multiple_of(self.endpoints.len());
        let from = Instant::now() + if rests { REST } else { Duration::ZERO };
        self.idle.lock().insert((from, router.number), router);
    }

    /// Connects to the controller whose turn it is for this router.
    pub(super) async fn connect(&self, router: &Router) -> Result<Channel, String> {
        let endpoint = self.endpoints[(router.number + router.turns) % self.endpoints.len()].clone();
        let connected = TcpConnector(router.security.clone()).connect(endpoint, DIAL).await;
        Ok(connected
            .map_err(|why| with_hint(innermost(&why.reason).to_owned()))?
            .channel)
    }

    /// Returns the sequence number of a router's next registration, and notes that the router has to be deleted later.
    pub(super) fn next_sequence(&self, router: &mut Router) -> u64 {
        if router.sequence == 0 {
            self.registered.lock().push(router.id.clone());
        }
        router.sequence += 1;
        router.sequence
    }

    pub(super) fn registered(&self) -> Vec<RouterId> {
        self.registered.lock().clone()
    }

    /// Issues a certificate in memory, if the cluster uses TLS.
    fn security_of(&self, id: &RouterId) -> Result<Security, String> {
        let (Some(issuer), Security::Tls(operator)) = (&self.issuer, &self.security) else {
            return Ok(self.security.clone());
        };
        let principal = Principal {
            domain: issuer.trust_domain().clone(),
            role: Role::Router(id.clone()),
        };
        let made = make_request(&principal).map_err(|why| why.to_string())?;
        let request = Request::from_der(&made.request_der).map_err(|why| why.to_string())?;
        let valid = ValidityPeriod::starting(SystemTime::now(), CERTIFIED);
        let leaf = LeafSpec {
            principal,
            dns: Vec::new(),
            ips: Vec::new(),
            valid,
        };
        let chain = issuer.sign(&request, &leaf).map_err(|why| why.to_string())?;
        operator.with_identity(&chain, &made.key).map(Security::Tls)
    }
}

/// Adds what to check if a controller rejected the certificate.
pub(super) fn with_hint(reason: String) -> String {
    // With TLS 1.3, the alert may arrive after the handshake.
    if reason.contains("received fatal alert") || reason.contains("the peer ended the handshake") {
        return format!("{reason}; check that --authority belongs to this cluster");
    }
    reason
}

/// Returns the last cause of a chain if the error before it ends with the same text, or else the whole chain.
fn innermost(chain: &str) -> &str {
    let mut causes = chain
        .match_indices(": ")
        .map(|(at, colon)| (&chain[..at], &chain[at + colon.len()..]));
    causes
        .find(|(before, cause)| before.ends_with(*cause))
        .map_or(chain, |(_, cause)| cause)
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_proto::admin::MemberStatus;

    fn of_controllers(count: usize) -> Routers {
        let member = MemberStatus {
            router: vec!["http://127.0.0.1:1".to_owned()],
            ..MemberStatus::default()
        };
        let status = StatusResponse {
            members: vec![member; count],
            ..StatusResponse::default()
        };
        Routers::new(&status, Security::default(), None).unwrap()
    }

    #[test]
    fn router_registers_at_each_controller_before_it_rests() {
        let routers = of_controllers(2);
        let numbers = [(); 3].map(|()| {
            let mut router = routers.take().unwrap();
            routers.next_sequence(&mut router);
            let number = router.number;
            routers.give_back(router);
            number
        });
        assert_eq!((numbers, routers.registered().len()), ([0, 0, 1], 2));
    }

    #[test]
    fn unused_router_is_neither_replaced_nor_deleted() {
        let routers = of_controllers(1);
        routers.give_back(routers.take().unwrap());
        assert_eq!((routers.take().unwrap().number, routers.registered()), (0, Vec::new()));
    }

    #[test]
    fn connection_error_states_its_cause_once() {
        let refused = "connect 127.0.0.1:1: refused";
        assert_eq!(innermost(&format!("transport error: {refused}: {refused}")), refused);
        assert_eq!(innermost(refused), refused);
    }
}
