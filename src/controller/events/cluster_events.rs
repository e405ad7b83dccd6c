//! Events of the whole cluster: those of this controller, of its routers, and of every other member. They are collected
//! on request and never enter the Raft log.
//!
//! A follower here is not a Raft follower, but an operator's request that streams events. A *viewer* is an operator
//! whose certificate has the read-only role `viewer`.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc};
use tonic::Request;

use super::feed::EventFeed;
use crate::cluster::member_reports::{GATHER_WITHIN, members};
use crate::cluster::serving::Serving;
use crate::cluster::serving::own_source;
use crate::transport::guard::caller;
use crate::transport::peers;
use crate::transport::tasks::Tasks;
use pilothouse_domain::ids::{AdminId, ControllerId};
use pilothouse_domain::principal::Role;
use pilothouse_ops::events::{EventRecord, Events};
use pilothouse_ops::join_all;
use pilothouse_proto::admin;
use pilothouse_proto::relay::{EventsRequest, EventsResponse};
use pilothouse_raft::Node;
use pilothouse_rpc::convert::events::to_admin;
use pilothouse_rpc::errors::AdminError;

/// Most events in one message to a controller or operator; with the longest texts it stays below 4 MiB.
const EVENTS_PER_PAGE_MAX: usize = 128;
/// Most pages requested in a row from the controllers: more than their buffers hold.
const PAGES_MAX: usize = 20;
/// How often every member is asked again while an operator follows.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Longest interval between two messages to a following operator; a longer silence means a fault.
const SEND_EVERY: Duration = Duration::from_secs(10);
/// Most requests for events that one controller serves at a time, with or without `follow`. For each request with
/// `follow`, every member is asked once a second.
const FOLLOWERS_MAX: usize = 16;
/// Most requests with which one viewer follows events at a time.
const FOLLOWERS_PER_VIEWER_MAX: usize = 4;

/// The last page from each controller, without its events. The page says up to which position that controller was read.
type Cursors = BTreeMap<ControllerId, EventsResponse>;

/// Collects the events of all controllers. Clones share the limit of followers.
#[derive(Clone)]
pub(crate) struct ClusterEvents {
    serving: Serving,
    /// Events of this controller.
    own: Events,
    /// The other events that this controller keeps, such as those of its routers.
    feed: Arc<EventFeed>,
    followers: Arc<Semaphore>,
    /// The viewers that follow events, once for each request.
    viewers: Arc<Mutex<Vec<Weak<AdminId>>>>,
    tasks: Tasks,
}

impl ClusterEvents {
    pub(crate) fn new(serving: Serving, own: Events, feed: Arc<EventFeed>, tasks: Tasks) -> Self {
        Self {
            serving,
            own,
            feed,
            followers: Arc::new(Semaphore::new(FOLLOWERS_MAX)),
            viewers: Arc::default(),
            tasks,
        }
    }

    fn node(&self) -> &Node {
        self.serving.node()
    }

    /// The next page of this controller's events. The request has two positions: `own_after` among the events that this
    /// process has raised, and `reported_after` among those in the `EventFeed`.
    pub(crate) fn after(&self, request: &EventsRequest) -> EventsResponse {
        let instance = self.own.instance();
        // Positions that are unset, or belong to an earlier process, start from the beginning.
        let is_continued = request.instance == instance;
        let own_after = if is_continued { request.own_after } else { 0 };
        let reported_after = if is_continued { request.reported_after } else { 0 };
        let me = self.node().me().id.map_or(0, ControllerId::get);
        let mut page = self.own.after(own_after);
        let more_own = page.events.len() > EVENTS_PER_PAGE_MAX;
        page.events.truncate(EVENTS_PER_PAGE_MAX);
        let own_until = page.events.last().map_or(own_after + page.dropped, |last| last.number);
        let source = own_source(self.node());
        let mut records: Vec<EventRecord> = page
            .events
            .iter()
            .map(|event| EventRecord::of(event, instance, &source))
            .collect();
        let room = EVENTS_PER_PAGE_MAX - records.len();
        // One more event than fits is read, to see whether another page follows.
        let reported: Vec<_> = self.feed.read(|archive| {
            let later = archive.after(reported_after, room + 1);
            later.map(|(number, record)| (number, record.clone())).collect()
        });
        let more = more_own || reported.len() > room;
        let mut reported_until = reported_after;
        for (number, record) in reported.into_iter().take(room) {
            reported_until = number;
            records.push(record);
        }
        let events = records.into_iter().map(|record| to_admin(record, me)).collect();
        EventsResponse {
            instance,
            events,
            own_until,
            reported_until,
            dropped: page.dropped,
            more,
        }
    }

    /// Collects one page from every member, sorts the events by time, and moves the cursors past them. The result also
    /// lists the members that do not respond.
    async fn gather_events(&self, cursors: &mut Cursors) -> admin::EventsResponse {
        let me = self.node().me().id;
        let ids = self.node().read(members);
        let others: Vec<_> = ids.into_iter().filter(|id| Some(*id) != me).collect();
        cursors.retain(|id, _| others.contains(id) || Some(*id) == me);
        let asked = others.into_iter().map(|id| {
            let cursor = cursors.get(&id).cloned().unwrap_or_default();
            async move {
                (
                    id,
                    peers::ask(self.node(), id, request_after(&cursor), GATHER_WITHIN).await,
                )
            }
        });
        let mut gathered = admin::EventsResponse::default();
        for (id, answer) in join_all(asked).await {
            match answer {
                Ok(answer) => add_page(&mut gathered, cursors, id, answer),
                Err(status) => {
                    gathered.not_asked.push(admin::NotAsked {
                        controller: id.get(),
                        why: status.message().to_owned(),
                    });
                }
            }
        }
        if let Some(me) = me {
            let cursor = cursors.get(&me).cloned().unwrap_or_default();
            add_page(&mut gathered, cursors, me, self.after(&request_after(&cursor)));
        }
        gathered
            .events
            .sort_by_key(|event| event.told.as_ref().map_or(0, |record| record.at_ms));
        gathered
    }

    /// Sends all events, and with `follow` also later ones, until the operator disconnects.
    async fn stream(&self, follow: bool, operator: mpsc::Sender<admin::EventsResponse>) {
        let mut cursors = Cursors::new();
        let mut pages = 0;
        // The members that the last message named as not responding; `None` before the first message.
        let mut not_asked = None;
        let mut sent = Instant::now();
        loop {
            let page = self.gather_events(&mut cursors).await;
            pages += 1;
            let more = cursors.values().any(|cursor| cursor.more) && pages < PAGES_MAX;
            let news = !page.events.is_empty() || not_asked.as_ref() != Some(&page.not_asked);
            if news || sent.elapsed() >= SEND_EVERY {
                not_asked = Some(page.not_asked.clone());
                sent = Instant::now();
                if operator.send(page).await.is_err() {
                    return;
                }
            }
            if !more && !follow {
                return;
            }
            if !more {
                pages = 0;
                tokio::select! {
                    () = tokio::time::sleep(CHECK_EVERY) => {}
                    () = operator.closed() => return,
                }
            }
        }
    }

    /// Counts a request of a viewer until the result is dropped. Fails if the viewer has reached its limit.
    fn admit(&self, viewer: &AdminId) -> Result<Arc<AdminId>, AdminError> {
        let place = Arc::new(viewer.clone());
        let mut viewers = self.viewers.lock();
        viewers.retain(|other| other.strong_count() > 0);
        let requests = viewers
            .iter()
            .filter(|other| other.upgrade().as_ref() == Some(&place))
            .count();
        if requests >= FOLLOWERS_PER_VIEWER_MAX {
            return Err(AdminError::Invalid {
                what: "the request",
                reason: format!("this viewer already follows events {FOLLOWERS_PER_VIEWER_MAX} times here; end one"),
            });
        }
        viewers.push(Arc::downgrade(&place));
        Ok(place)
    }

    pub(crate) fn stream_to_operator(
        &self,
        request: &Request<admin::EventsRequest>,
    ) -> Result<mpsc::Receiver<admin::EventsResponse>, AdminError> {
        if self.node().me().cluster.is_none() || self.serving.is_removed() {
            return Err(AdminError::NotMember);
        }
        let follow = request.get_ref().follow;
        let caller = caller(request.extensions());
        let viewer = match caller.role() {
            Some(Role::Viewer(viewer)) => Some(self.admit(viewer)?),
            _ => None,
        };
        let turn = self
            .followers
            .clone()
            .try_acquire_owned()
            .map_err(|_| AdminError::Invalid {
                what: "the request",
                reason: format!("{FOLLOWERS_MAX} operators already follow events here; ask another controller"),
            })?;
        let cluster_events = self.clone();
        let (operator, events) = mpsc::channel(1);
        self.tasks.spawn_until_stop("events", async move {
            cluster_events.stream(follow, operator).await;
            // The task owns these two, so that the request counts towards both limits until its stream ends.
            drop((turn, viewer));
        });
        Ok(events)
    }
}

fn request_after(cursor: &EventsResponse) -> EventsRequest {
    EventsRequest {
        header: None,
        instance: cursor.instance,
        own_after: cursor.own_until,
        reported_after: cursor.reported_until,
    }
}

/// Adds a controller's page to the gathered events, and moves that controller's cursor past it.
fn add_page(
    gathered: &mut admin::EventsResponse,
    cursors: &mut Cursors,
    sender: ControllerId,
    mut answer: EventsResponse,
) {
    gathered.dropped += answer.dropped;
    // The reporter is the controller that sent the events, whatever the message claims.
    gathered
        .events
        .extend(answer.events.drain(..).map(|event| admin::Event {
            reported_by: sender.get(),
            ..event
        }));
    cursors.insert(sender, answer);
}
