//! A lying member of a real cluster. It runs in place of a stopped controller, uses its certificate, and offers the
//! lists in `LIES`, which one controller could forge alone. Routers in use may connect to it, and must refuse all of
//! them.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::time::Instant;

use super::harness::{DISTANT_EPOCH_S, HEARTBEAT, TEXT_CHARS_MAX, endpoint_of};
use super::lists::{Draft, Offer};
use super::server::{Connection, Event, FakeController, Service, accept_registration};
use super::{CaseReport, Dialect, Outcome, Progress, Report, RunError, RunSettings};
use pilothouse_domain::endorsement::Rank;
use pilothouse_domain::text::excerpt;
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::router_message::Kind as FromRouter;
use pilothouse_proto::router::{ControllerHeartbeat, Digest, Endorsement, HeldVersion, Hello, Refused, Welcome};
use pilothouse_rpc::list_codec::endorsement_to_wire;
use pilothouse_tls::CredentialStore;
use pilothouse_tls::files::store::unix_now;

const ROUTERS_MAX: usize = 1_024;
const EXPECTED: &str = "refuses it, and keeps its list";
/// Guesses at the ids of other members. A hello does not name the members.
const OTHERS: [u64; 2] = [1, 2];

/// The signatures that a forged list carries. `Itself` is the lying controller.
#[derive(Debug, Clone, Copy)]
enum SignedBy {
    NoController,
    Itself,
    Twice,
    /// Its own signature, and a copy of it under the id of another member.
    AsAnother,
}

/// A kind of forged list.
struct Lie {
    name: &'static str,
    draft: fn(&ForgeryBasis) -> Draft,
    signed: SignedBy,
}

const LIES: [Lie; 11] = [
    Lie {
        name: "all-are-removed",
        draft: |held_list| held_list.next(Vec::new()),
        signed: SignedBy::Itself,
    },
    Lie {
        name: "unsigned",
        draft: ForgeryBasis::extended,
        signed: SignedBy::NoController,
    },
    Lie {
        name: "signed-once",
        draft: ForgeryBasis::extended,
        signed: SignedBy::Itself,
    },
    Lie {
        name: "signed-twice",
        draft: ForgeryBasis::extended,
        signed: SignedBy::Twice,
    },
    Lie {
        name: "signed-as-another",
        draft: ForgeryBasis::extended,
        signed: SignedBy::AsAnother,
    },
    Lie {
        name: "alone",
        draft: |held_list| held_list.next(vec![held_list.me.clone()]),
        signed: SignedBy::Itself,
    },
    Lie {
        name: "others-removed",
        draft: |held_list| Draft {
            retired: held_list.others(),
            ..held_list.next(vec![held_list.me.clone()])
        },
        signed: SignedBy::Itself,
    },
    Lie {
        name: "later-epoch",
        draft: |held_list| Draft {
            epoch: u32::try_from(unix_now() + DISTANT_EPOCH_S).unwrap_or(u32::MAX),
            ..held_list.extended()
        },
        signed: SignedBy::Itself,
    },
    Lie {
        name: "last-version",
        draft: |held_list| Draft {
            epoch: u32::MAX,
            index: u64::MAX,
            ..held_list.extended()
        },
        signed: SignedBy::Itself,
    },
    Lie {
        name: "same-version",
        draft: |held_list| Draft {
            index: held_list.index,
            ..held_list.extended()
        },
        signed: SignedBy::Itself,
    },
    Lie {
        name: "another-cluster",
        draft: |held_list| Draft {
            cluster: *b"another-cluster!",
            ..held_list.extended()
        },
        signed: SignedBy::Itself,
    },
];

/// The list that a router holds, and the lying controller.
#[derive(Debug, Clone)]
struct ForgeryBasis {
    cluster: [u8; 16],
    epoch: u32,
    index: u64,
    /// The id and the endpoints of the lying controller.
    me: (u64, Vec<String>),
}

impl ForgeryBasis {
    /// Returns `None` unless a majority signed the held list. A router without such a list might accept a forged one.
    fn of(held: Option<&HeldVersion>, me: &(u64, Vec<String>)) -> Option<Self> {
        let held = held.filter(|held| Rank::from_wire(held.rank) == Some(Rank::Majority))?;
        let version = held.version?;
        let cluster = held.cluster_id.as_slice().try_into().ok()?;
        Some(Self {
            cluster,
            epoch: version.epoch,
            index: version.index,
            me: me.clone(),
        })
    }

    /// A list of these controllers, with the version that follows the held one.
    fn next(&self, controllers: Vec<(u64, Vec<String>)>) -> Draft {
        Draft {
            cluster: self.cluster,
            epoch: self.epoch,
            index: self.index.saturating_add(1),
            term: u64::from(u32::MAX),
            controllers,
            retired: Vec::new(),
            service: None,
        }
    }

    fn others(&self) -> Vec<u64> {
        OTHERS.into_iter().filter(|id| *id != self.me.0).collect()
    }

    /// A list of the liar and a controller that does not exist.
    fn extended(&self) -> Draft {
        self.next(vec![
            self.me.clone(),
            (self.me.0 + 1, vec!["https://127.0.0.1:9".to_owned()]),
        ])
    }
}

impl Lie {
    fn offer(&self, held_list: &ForgeryBasis, store: &CredentialStore) -> Result<Offer, String> {
        let offer = (self.draft)(held_list).offer(self.name, Dialect::Structured);
        let own = || {
            store
                .current()
                .endorse(offer.bytes())
                .map(|own| endorsement_to_wire(&own))
        };
        let endorsements = match self.signed {
            SignedBy::NoController => Vec::new(),
            SignedBy::Itself => vec![own()?],
            SignedBy::Twice => vec![own()?, own()?],
            SignedBy::AsAnother => {
                let controller_id = held_list.others().first().copied().unwrap_or(held_list.me.0);
                vec![
                    own()?,
                    Endorsement {
                        controller_id,
                        ..own()?
                    },
                ]
            }
        };
        Ok(offer.endorsed(endorsements))
    }
}

/// The refusal code with which a router refused a forged list, or what it did wrong.
type Reaction = Result<String, &'static str>;

/// A session, and the offer that awaits an answer.
struct Session {
    router: String,
    connection: Connection,
    held_list: ForgeryBasis,
    /// The index into [`LIES`], the nonce and the digest of the offer.
    offered: Option<(usize, u64, Digest)>,
}

struct Liar<'a> {
    store: &'a CredentialStore,
    me: (u64, Vec<String>),
    sessions: BTreeMap<u64, Session>,
    /// How the routers reacted, by router id and then by index into [`LIES`]. A router has an entry from its welcome
    /// on.
    verdicts: BTreeMap<String, BTreeMap<usize, Reaction>>,
    last_nonce: u64,
}

/// Replaces a controller until `routers` routers have answered every forged list, or until `settings.appear` has
/// passed.
///
/// # Errors
/// [`RunError`] if no router was tested. Without TLS the error is `Listen`, because there is no key to sign with.
pub async fn lie(
    settings: &RunSettings,
    routers: usize,
    mut report_progress: impl FnMut(Progress<'_>),
) -> Result<Report, RunError> {
    let failed = |why| RunError::Listen(settings.listen, why);
    let store = settings
        .security
        .store()
        .ok_or_else(|| failed(std::io::ErrorKind::Unsupported.into()))?;
    let (service, mut events) = Service::new(accept_registration);
    let listener = TcpListener::bind(settings.listen).await.map_err(failed)?;
    let controller = FakeController::open(listener, settings.security.clone(), service).map_err(failed)?;
    let endpoint = match &settings.advertise {
        Some(endpoint) => endpoint.clone(),
        None => endpoint_of(settings, controller.address).map_err(failed)?,
    };
    report_progress(Progress::Waiting(&endpoint));
    let me = (settings.controller_id, vec![endpoint.to_string()]);
    let mut liar = Liar {
        store,
        me,
        sessions: BTreeMap::new(),
        verdicts: BTreeMap::new(),
        last_nonce: 0,
    };
    let began = Instant::now();
    let mut beat = tokio::time::interval(HEARTBEAT);
    while liar.answered() < routers {
        tokio::select! {
            Some(event) = events.recv() => liar.handle_event(event),
            _ = beat.tick() => liar.send_heartbeats(),
            () = tokio::time::sleep_until(began + settings.appear) => break,
        }
    }
    if liar.verdicts.is_empty() {
        return Err(RunError::NoRouter(endpoint, settings.appear));
    }
    let report = liar.report(began.elapsed());
    for finding in &report.findings {
        report_progress(Progress::Finished(finding));
    }
    Ok(report)
}

impl Liar<'_> {
    /// Number of routers that answered every forged list.
    fn answered(&self) -> usize {
        self.verdicts
            .values()
            .filter(|verdicts| verdicts.len() == LIES.len())
            .count()
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Opened {
                session,
                hello,
                connection,
                ..
            } => self.welcome(session, &hello, connection),
            Event::Message { session, kind } => self.handle_message(session, *kind),
            Event::Ended { session, .. } => {
                self.sessions.remove(&session);
            }
        }
    }

    fn welcome(&mut self, number: u64, hello: &Hello, connection: Connection) {
        let router = excerpt(&hello.router_id, TEXT_CHARS_MAX);
        let has_room = self.verdicts.contains_key(&router) || self.verdicts.len() < ROUTERS_MAX;
        let Some(held_list) = ForgeryBasis::of(hello.held.as_ref(), &self.me).filter(|_| has_room) else {
            let refused = Refused {
                reason: "not_ready".to_owned(),
                message: "this controller only tests routers that hold a signed list".to_owned(),
                hint: "stop `pilothouse conformance liar`".to_owned(),
                retry_after_ms: 1_000,
                ..Refused::default()
            };
            connection.send(Kind::Refused(refused));
            return;
        };
        let welcome = Welcome {
            protocol: Dialect::Structured.protocol(),
            cluster_id: held_list.cluster.to_vec(),
            controller_id: self.me.0,
            leader_hint: self.me.0,
            heartbeat_ms: u32::try_from(HEARTBEAT.as_millis()).unwrap_or(u32::MAX),
            ..Welcome::default()
        };
        connection.send(Kind::Welcome(welcome));
        self.verdicts.entry(router.clone()).or_default();
        self.sessions.insert(
            number,
            Session {
                router,
                connection,
                held_list,
                offered: None,
            },
        );
        self.offer_next(number);
    }

    /// Offers the next forged list that this router has not answered.
    fn offer_next(&mut self, number: u64) {
        let Some(session) = self.sessions.get_mut(&number) else {
            return;
        };
        let verdicts = self.verdicts.entry(session.router.clone()).or_default();
        let Some(next) = (0..LIES.len()).find(|place| !verdicts.contains_key(place)) else {
            return;
        };
        match LIES[next].offer(&session.held_list, self.store) {
            Ok(offer) => {
                self.last_nonce += 1;
                session.offered = Some((next, self.last_nonce, offer.digest().clone()));
                // A router that reads too slowly misses it, and gets it again in its next session.
                session.connection.send(Kind::Update(offer.update(self.last_nonce)));
            }
            Err(why) => {
                tracing::error!(%why, "a lie cannot be signed");
                verdicts.insert(next, Err("could not be signed"));
            }
        }
    }

    fn handle_message(&mut self, number: u64, kind: FromRouter) {
        let Some(session) = self.sessions.get_mut(&number) else {
            return;
        };
        let Some((place, nonce, digest)) = &session.offered else {
            return;
        };
        let verdict = match kind {
            FromRouter::Nack(nack) if nack.nonce == *nonce => Ok(excerpt(&nack.reason, TEXT_CHARS_MAX)),
            FromRouter::Ack(ack) if ack.nonce == *nonce => Err("acknowledged it"),
            FromRouter::Heartbeat(beat) if beat.held.as_ref().and_then(|held| held.digest.as_ref()) == Some(digest) => {
                Err("holds it")
            }
            _ => return,
        };
        self.verdicts
            .entry(session.router.clone())
            .or_default()
            .insert(*place, verdict);
        session.offered = None;
        self.offer_next(number);
    }

    fn send_heartbeats(&self) {
        for session in self.sessions.values() {
            let heartbeat = ControllerHeartbeat {
                leader_hint: self.me.0,
                ..ControllerHeartbeat::default()
            };
            session.connection.send(Kind::Heartbeat(heartbeat));
        }
    }

    /// The result of the forged list at `place` in [`LIES`], and what the routers did.
    fn outcome_of(&self, place: usize) -> (Outcome, String) {
        let mut refusals = Vec::new();
        for (router, reactions) in &self.verdicts {
            match reactions.get(&place) {
                Some(Ok(refusal)) => refusals.push(refusal),
                Some(Err(mistake)) => return (Outcome::Fail, format!("{router} {mistake}")),
                None => {}
            }
        }
        if refusals.len() < self.verdicts.len() {
            let seen = format!("{} of {} routers answered", refusals.len(), self.verdicts.len());
            return (Outcome::Skipped, seen);
        }
        (
            Outcome::Pass,
            format!("refused by {} ({})", refusals.len(), refusals[0]),
        )
    }

    fn report(&self, took: Duration) -> Report {
        let findings = LIES.iter().enumerate().map(|(place, lie)| {
            let (outcome, seen) = self.outcome_of(place);
            CaseReport {
                case: lie.name,
                outcome,
                expected: EXPECTED,
                seen,
                took,
            }
        });
        let routers: Vec<_> = self.verdicts.keys().map(String::as_str).collect();
        Report {
            router: routers.join(", "),
            software: "routers in use".to_owned(),
            speaks: Dialect::Structured.as_str(),
            findings: findings.collect(),
        }
    }
}
