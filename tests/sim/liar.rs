//! A member that sends random, well-formed messages with its own certificate; and a leftover of protocol 1.

use std::collections::BTreeMap;
use std::time::Duration;

use pilothouse_conformance::server::{Event, FakeController, Service};
use pilothouse_proto::peer::raft_peer_client::RaftPeerClient;
use pilothouse_proto::peer::{AppendRequest, Header, IdentifyRequest, IdentifyResponse, Party, VoteRequest};
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::router_message::Kind as FromRouter;
use pilothouse_proto::router::{
    ControllerHeartbeat, ControllerList, Endorsement, ListUpdate, ListVersion, ListedController, VoterSet, Welcome,
};
use pilothouse_proto::store::{Blank, Entry, LogId, Vote, entry};
use pilothouse_rpc::list_codec::{digest, digest_to_wire, endorsement_to_wire};
use prost::Message;
use rand::prelude::*;
use tokio::net::TcpListener;
use tonic::transport::Channel;

use crate::clock::{pause, until, within};
use crate::daemon::Daemon;
use crate::host::Host;
use crate::network::between;
use crate::observers::router_status;
use crate::operator::{grow, voters};
use crate::plan::pick;
use crate::record::version;
use crate::world::{CALL_MS_MAX, PEER, ROUTER, World};

const LIES_FOR: Duration = Duration::from_secs(3);

struct Liar {
    world: &'static World,
    role: String,
    me: IdentifyResponse,
    term: u64,
    /// Whether it also sends entries and commits them. Raft accepts those, so only routers are protected then.
    forges_entries: bool,
}

/// Takes the place of a voter for some seconds. Routers can reach no other controller meanwhile.
pub(crate) async fn take_over(world: &'static World, forges_entries: bool, rng: &mut StdRng) {
    let status = grow(world, 3, rng).await;
    let replaced = world.member(&status, pick(rng, &voters(&status))).unwrap();
    let role = format!("controller/{}", replaced.number);
    let (_, me) = until("its record", async || {
        identify(world, &role, replaced).await.ok_or(String::new())
    })
    .await;
    replaced.hold();
    let mut others = world.controllers();
    others.retain(|other| other.number != replaced.number);
    let hosts = |daemons: &[&Daemon]| daemons.iter().map(|daemon| daemon.host.get()).collect::<Vec<_>>();
    let links = between(&hosts(&world.routers()), &hosts(&others));
    for router in world.routers() {
        router.hold();
        router.release();
    }
    let welcome = Welcome {
        protocol: 2,
        cluster_id: me.cluster_id.clone(),
        controller_id: me.id,
        ..Welcome::default()
    };
    let liar = Liar {
        world,
        role,
        me,
        term: status.term,
        forges_entries,
    };
    let lies = async {
        tokio::join!(
            serve(world, replaced.host.get(), &liar.role, welcome, 200, |nonce| liar
                .to_router(nonce, rng)),
            futures::future::join_all(others.iter().map(|peer| liar.to_peer(peer))),
        )
    };
    let _ = tokio::join!(
        tokio::time::timeout(LIES_FOR, lies),
        world.network.cut_for(&links, LIES_FOR.as_millis() as u64)
    );
    for router in world.routers() {
        until("its status", async || {
            router_status(world, router).await.ok_or(String::new())
        })
        .await;
    }
    replaced.release();
}

/// Welcomes routers without saying who it is, and never sends a list.
pub(crate) async fn be_outsider(world: &World) {
    let (welcome, role) = (
        Welcome {
            protocol: 1,
            ..Welcome::default()
        },
        format!("controller/{}", Host::OUTSIDER.0),
    );
    serve(world, Host::OUTSIDER, &role, welcome, 1_000, |_| {
        Kind::Heartbeat(ControllerHeartbeat::default())
    })
    .await;
}

async fn serve(
    world: &World,
    host: Host,
    role: &str,
    welcome: Welcome,
    every_ms: u64,
    mut next: impl FnMut(u64) -> Kind,
) {
    let (service, mut events) = Service::new(|| Err(tonic::Status::unavailable("it registers no routers")));
    let listener = TcpListener::bind(host.port(ROUTER)).await.unwrap();
    let _server = FakeController::open(listener, world.identity(role), service).unwrap();
    let (mut sessions, mut turns) = (BTreeMap::new(), tokio::time::interval(Duration::from_millis(every_ms)));
    for nonce in 1.. {
        tokio::select! {
            Some(event) = events.recv() => match event {
                Event::Opened { session, hello, connection, .. } if !hello.router_id.is_empty() => {
                    connection.send(Kind::Welcome(Welcome { heartbeat_ms: 1_000, ..welcome.clone() }));
                    sessions.insert(session, (hello.router_id, connection));
                }
                Event::Message { session, kind } => if let (FromRouter::Nack(nack), Some((router, _))) = (*kind, sessions.get(&session)) {
                    world.record().count("checked: refusals of forged lists", 1);
                    world.record().nacks.insert((router.clone(), nack.reason));
                },
                Event::Opened { session, .. } | Event::Ended { session, .. } => _ = sessions.remove(&session),
            },
            _ = turns.tick() => sessions.values().for_each(|(_, connection)| _ = connection.send(next(nonce))),
        }
    }
}

async fn identify(world: &World, role: &str, peer: &Daemon) -> Option<(RaftPeerClient<Channel>, IdentifyResponse)> {
    let mut client = RaftPeerClient::new(world.connect(role, peer, PEER).await?);
    let record = within(CALL_MS_MAX, client.identify(IdentifyRequest {}))
        .await?
        .into_inner();
    Some((client, record))
}

/// A number that is right, nearly right, or far too high.
fn around(rng: &mut impl Rng, right: u64) -> u64 {
    let far = right.saturating_add(1 << rng.random_range(20..34));
    pick(
        rng,
        &[
            right.saturating_sub(1),
            right,
            right.saturating_add(1),
            right.saturating_add(2),
            far,
            far,
            u64::MAX,
        ],
    )
}

impl Liar {
    fn to_router(&self, nonce: u64, rng: &mut StdRng) -> Kind {
        let list = self.forge(rng);
        let bytes = list.encode_to_vec();
        if rng.random_bool(0.2) {
            return Kind::Heartbeat(ControllerHeartbeat {
                upkeep: None,
                digest: Some(digest_to_wire(digest(&bytes))),
                leader_contact_age_ms: around(rng, 0),
                leader_hint: around(rng, self.me.id),
                committed: list.version,
                heartbeat_ms: around(rng, 1_000) as u32,
                reconnect_spread_ms: around(rng, 0) as u32,
                diagnose: rng.random(),
            });
        }
        let identity = self.world.identity(&self.role);
        let own = identity
            .store()
            .map(|store| endorsement_to_wire(&store.current().endorse(&bytes).unwrap()));
        let signers = [self.me.id, rng.random_range(1..=3)]
            .into_iter()
            .take(rng.random_range(0..=2));
        self.world.record().forged.insert(digest(&bytes).to_string());
        Kind::Update(ListUpdate {
            nonce,
            protocol: 2,
            digest: Some(digest_to_wire(digest(&bytes))),
            endorsements: signers
                .filter_map(|controller_id| {
                    Some(Endorsement {
                        controller_id,
                        ..own.clone()?
                    })
                })
                .collect(),
            reset_trust: rng.random_bool(0.1),
            list: bytes.into(),
            ..ListUpdate::default()
        })
    }

    /// The newest list with another version, other members and other removals.
    fn forge(&self, rng: &mut StdRng) -> ControllerList {
        let mut list = self
            .world
            .record()
            .lists
            .values()
            .max_by_key(|list| version(list))
            .unwrap()
            .clone();
        let ((epoch, index), share) = (version(&list), pick(rng, &[0.0, 0.5, 1.0]));
        let invented = ListedController {
            id: 77,
            name: "invented".to_owned(),
            incarnation: vec![77; 16],
            endpoints: vec![self.world.url(Host::DEAD, ROUTER)],
            ..list.controllers[0].clone()
        };
        let dropped: Vec<_> = list
            .controllers
            .extract_if(.., |one| {
                rng.random_bool(if one.id == self.me.id { 0.5 } else { share })
            })
            .collect();
        if rng.random_bool(0.7) {
            list.retired_ids.extend(dropped.iter().map(|controller| controller.id));
            list.retired_ids.sort_unstable();
        }
        list.controllers.extend(rng.random_bool(0.7).then_some(invented));
        list.controllers.iter_mut().for_each(|controller| controller.role = 1);
        list.voter_sets = vec![VoterSet {
            ids: list.controllers.iter().map(|controller| controller.id).collect(),
        }];
        let other_epoch = around(rng, epoch.into()) as u32;
        let forged_epoch = pick(rng, &[epoch, epoch, epoch, epoch, other_epoch, u32::MAX]);
        list.version = Some(ListVersion {
            epoch: forged_epoch,
            index: around(rng, index),
        });
        list.term += 1;
        list
    }

    /// The header that the replaced controller would send to this peer.
    fn header_for(&self, target: IdentifyResponse) -> Header {
        let me = self.me.clone();
        Header {
            cluster_id: me.cluster_id,
            epoch: me.epoch,
            sender: Some(Party {
                id: me.id,
                incarnation: me.incarnation,
                start: me.start,
                boot: me.boot,
                earlier_boots: me.earlier_boots,
            }),
            target: Some(Party {
                id: target.id,
                incarnation: target.incarnation,
                ..Party::default()
            }),
            timing: me.timing,
        }
    }

    async fn to_peer(&self, peer: &Daemon) -> Option<()> {
        let ((mut client, target), rng) = (identify(self.world, &self.role, peer).await?, &mut rand::rng());
        let last_index = target.last_log_index.checked_sub(1)?;
        let (header, mut term) = (self.header_for(target), self.term);
        loop {
            pause(rng.random_range(0..200)).await;
            let (header, claimed) = (Some(header.clone()), around(rng, term));
            let vote = |committed| {
                Some(Vote {
                    term: claimed,
                    voted_for: self.me.id,
                    committed,
                })
            };
            let index = around(rng, last_index);
            let at = LogId {
                term: pick(rng, &[self.term, claimed]),
                index: pick(rng, &[last_index, index]),
            };
            self.world.record().count("forged messages to peers", 1);
            if rng.random() {
                eprintln!("forged vote for {}: term {claimed}, {at:?}", peer.name);
                let request = VoteRequest {
                    header,
                    vote: vote(false),
                    last_log_id: Some(at),
                    leadership_transfer: rng.random(),
                    ..VoteRequest::default()
                };
                let response = within(500, client.vote(request)).await;
                term = response
                    .and_then(|response| response.into_inner().vote)
                    .map_or(term, |vote| vote.term);
            } else {
                eprintln!("forged append for {}: term {claimed}, {at:?}", peer.name);
                let next = self.forges_entries.then_some(LogId {
                    term: claimed,
                    index: at.index.wrapping_add(1),
                });
                let blank = |at| Entry {
                    log_id: Some(at),
                    level: 1,
                    payload: Some(entry::Payload::Blank(Blank {})),
                };
                let entries = next.map(|at| blank(at).encode_to_vec().into()).into_iter().collect();
                let (prev, leader_time_ms) = (next.map(|_| at), around(rng, 1 << 41));
                let request = AppendRequest {
                    header,
                    vote: vote(true),
                    prev,
                    entries,
                    commit: next,
                    leader_time_ms,
                };
                let append = async {
                    let responses = client.append(tokio_stream::once(request)).await?;
                    responses.into_inner().message().await
                };
                within(500, append).await;
            }
        }
    }
}
