//! The fake router with the expectations of tests: a missing or unexpected message fails the test.

use std::net::SocketAddr;
use std::time::Duration;

use pilothouse_conformance::client::{self, FakeRouter, acknowledgement};
use pilothouse_proto::router::controller_message::Kind;
use pilothouse_proto::router::router_control_client::RouterControlClient;
use pilothouse_proto::router::router_message::Kind as Says;
use pilothouse_proto::router::{
    ControllerList, EventsTaken, Goodbye, Hello, ListUpdate, Refused, RegisterRequest, RegisterResponse,
    RouterHeartbeat, Welcome, register_response::Effect,
};
use prost::Message;
use tonic::Status;
use tonic::transport::Channel;

use super::cluster::PATIENCE;

async fn channel(router_port: SocketAddr) -> Channel {
    let endpoint = Channel::from_shared(format!("http://{router_port}")).unwrap();
    endpoint.connect().await.unwrap()
}

pub async fn client(router_port: SocketAddr) -> RouterControlClient<Channel> {
    RouterControlClient::new(channel(router_port).await)
}

pub fn registration(router: &str, boot: u8, sequence: u64) -> RegisterRequest {
    RegisterRequest {
        router_id: router.to_owned(),
        software_version: "0.1.0".into(),
        boot_id: vec![boot; 16],
        sequence,
        protocol_min: 1,
        protocol_max: 2,
        labels: [("boot".to_owned(), boot.to_string())].into(),
        keys: Vec::new(),
    }
}

pub async fn register(router_port: SocketAddr, request: RegisterRequest) -> Result<Effect, Status> {
    let answer: RegisterResponse = client(router_port).await.register(request).await?.into_inner();
    Ok(answer.effect())
}

/// Registers many new routers.
pub async fn register_all(router_port: SocketAddr, ids: impl IntoIterator<Item = &String>) {
    // Routers do not share connections, and the client does not get tens of thousands of calls through a single one.
    for some in Vec::from_iter(ids).chunks(256) {
        let routers = client(router_port).await;
        let mut calls = tokio::task::JoinSet::new();
        for id in some {
            let (mut routers, request) = (routers.clone(), registration(id, 1, 1));
            calls.spawn(async move { routers.register(request).await.unwrap() });
        }
        calls.join_all().await;
    }
}

pub fn hello(router: &str, boot: u8) -> Hello {
    Hello {
        software_version: "0.1.0".into(),
        boot_id: vec![boot; 16],
        ..client::hello(router)
    }
}

const HEARTBEAT_EVERY: Duration = Duration::from_millis(500);

/// One session.
pub struct Session(FakeRouter);

impl Session {
    /// A stream without a hello.
    pub async fn silent(router_port: SocketAddr) -> Self {
        Self::over(channel(router_port).await).await
    }

    /// The same, over an existing connection.
    pub async fn over(channel: Channel) -> Self {
        Self(FakeRouter::open(channel, None).await.unwrap())
    }

    /// A session after its hello.
    pub async fn open(router_port: SocketAddr, hello: Hello) -> Self {
        let session = Self::silent(router_port).await;
        session.say(Says::Hello(hello)).await;
        session
    }

    /// A session after the controller's welcome.
    pub async fn welcomed(router_port: SocketAddr, hello: Hello) -> (Self, Welcome) {
        let mut session = Self::open(router_port, hello).await;
        match session.next().await {
            Some(Ok(Kind::Welcome(welcome))) => (session, welcome),
            other => panic!("no welcome: {other:?}"),
        }
    }

    pub async fn say(&self, says: Says) {
        // If the session has ended, the test notices it when it reads.
        self.0.outgoing().send_patiently(says).await;
    }

    /// Sends heartbeats for as long as it is polled, and ignores the controller's messages. The controller ends a
    /// session that is silent for 20 s, and a test may take longer on a busy machine.
    pub async fn keep_open(mut self) {
        let mut beat = tokio::time::interval(HEARTBEAT_EVERY);
        loop {
            tokio::select! {
                _ = beat.tick() => self.say(Says::Heartbeat(RouterHeartbeat::default())).await,
                heard = self.next() => assert!(heard.is_some_and(|heard| heard.is_ok()), "the session stays open"),
            }
        }
    }

    /// The next message, the status that ended the stream, or `None` at its regular end.
    pub async fn next(&mut self) -> Option<Result<Kind, Status>> {
        let next = tokio::time::timeout(PATIENCE, self.0.next())
            .await
            .expect("the controller sends a message");
        next.transpose()
    }

    /// The next message that is not a heartbeat.
    async fn matter(&mut self) -> Option<Result<Kind, Status>> {
        loop {
            match self.next().await {
                Some(Ok(Kind::Heartbeat(_))) => {}
                other => return other,
            }
        }
    }

    pub async fn update(&mut self) -> ListUpdate {
        match self.matter().await {
            Some(Ok(Kind::Update(update))) => update,
            other => panic!("no update: {other:?}"),
        }
    }

    /// The answer to a report; messages before it are skipped.
    pub async fn taken(&mut self) -> EventsTaken {
        loop {
            match self.next().await {
                Some(Ok(Kind::EventsTaken(taken))) => return taken,
                Some(Ok(_)) => {}
                other => panic!("not taken: {other:?}"),
            }
        }
    }

    pub async fn refused(&mut self) -> Refused {
        match self.matter().await {
            Some(Ok(Kind::Refused(refused))) => refused,
            other => panic!("not refused: {other:?}"),
        }
    }

    /// The goodbye; messages before it are skipped, and nothing may follow it.
    pub async fn goodbye(&mut self) -> Goodbye {
        let goodbye = self.farewell().await;
        assert!(self.next().await.is_none(), "a goodbye is the last message");
        goodbye
    }

    /// The goodbye; messages before it are skipped, and the stream may continue.
    pub async fn farewell(&mut self) -> Goodbye {
        let last = async {
            loop {
                match self.next().await {
                    Some(Ok(Kind::Goodbye(goodbye))) => return goodbye,
                    Some(Ok(_)) => {}
                    other => panic!("no goodbye: {other:?}"),
                }
            }
        };
        tokio::time::timeout(PATIENCE, last)
            .await
            .expect("the controller sends a goodbye")
    }

    /// Closes the router's side of the stream. Later messages of the controller can still be read.
    pub fn close(&mut self) {
        self.0.close();
    }

    /// Acknowledges the next list, as a router would, and returns it.
    pub async fn adopt(&mut self) -> ControllerList {
        let update = self.update().await;
        self.say(Says::Ack(acknowledgement(&update))).await;
        structured(&update)
    }

    /// Acknowledges lists until one names exactly these controllers.
    pub async fn adopt_until(&mut self, ids: &[u64]) -> ControllerList {
        loop {
            let list = self.adopt().await;
            if named(&list) == ids {
                return list;
            }
        }
    }
}

pub fn structured(update: &ListUpdate) -> ControllerList {
    assert_eq!(update.protocol, 2);
    let list = ControllerList::decode(update.list.clone()).unwrap();
    assert!(!list.controllers.is_empty(), "a controller sent an empty list");
    list
}

pub fn named(list: &ControllerList) -> Vec<u64> {
    list.controllers.iter().map(|controller| controller.id).collect()
}
