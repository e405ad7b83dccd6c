//! Decides which message one consumer gets next.
//!
//! Each round sends the changes of the connected set, then the list if the consumer needs one, and then the changed
//! records. The last of those pages has the cursor.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _};
use prost::Message as _;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Status;

use super::Registry;
use super::connections::{self, Connected, Subscription};
use super::places::Place;
use pilothouse_domain::ids::RouterId;
use pilothouse_proto::admin::RouterChanges;
use pilothouse_proto::encoded::Encoded;
use pilothouse_rpc::errors::NotServing;

/// Longest time without a message.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(4);
/// A round with this many changes shows that the cluster is busy with writes.
const BUSY_CHANGES: usize = 4;
/// The pause after such a round. A message for each log entry and consumer would slow the writes down.
const BUSY_PAUSE: Duration = Duration::from_millis(20);
/// Most ids in one message, which stays below 1 MiB.
const IDS_PER_MESSAGE_MAX: usize = 8_192;

enum Step {
    /// The consumer has a cursor, and nothing is sent before `pause_until`.
    Wait {
        pause_until: Option<Instant>,
    },
    Connections,
    /// The id after which the next page of the list begins.
    List(String),
    Changes,
}

pub(super) struct Consumer {
    registry: Registry,
    _place: Place,
    step: Step,
    /// The consumer has all changes up to this log index; `None` before its list.
    index: Option<u64>,
    /// The applied index of the newest state from which it has records.
    read_at: u64,
    /// The number of changes in this round.
    changes: usize,
    router_changes: watch::Receiver<u64>,
    connections: Subscription,
    /// The connected routers that this stream has sent.
    sent: Arc<Connected>,
    set: ConnectedSet,
    /// Messages about the connected set that are still to be sent.
    pending: VecDeque<Encoded>,
    /// Completes when the stream must end.
    ended: BoxFuture<'static, NotServing>,
}

/// Where the consumer's set of connected routers comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ConnectedSet {
    Missing,
    /// An earlier stream, whose controller may have failed. That set knows the routers that are moving, so it is only
    /// replaced by a complete one.
    Inherited,
    ThisStream,
}

impl Consumer {
    pub(super) fn new(registry: &Registry, place: Place, index: Option<u64>, has_copy: bool) -> Self {
        let context = registry.context.clone();
        let router_changes = context.serving.node().router_changes();
        let ended = async move {
            tokio::select! {
                why = context.publisher.closed() => why,
                () = context.serving.until_cut_off() => NotServing::NoLeader,
            }
        };
        Self {
            registry: registry.clone(),
            _place: place,
            step: Step::Connections,
            index,
            read_at: 0,
            changes: 0,
            router_changes,
            connections: registry.connections.subscribe(),
            sent: Arc::default(),
            set: if has_copy {
                ConnectedSet::Inherited
            } else {
                ConnectedSet::Missing
            },
            pending: VecDeque::new(),
            ended: ended.boxed(),
        }
    }

    pub(super) fn into_stream(self) -> BoxStream<'static, Result<Encoded, Status>> {
        let messages = stream::try_unfold(Box::new(self), async |mut consumer| {
            let message = consumer.next().await?;
            Ok(Some((message, consumer)))
        });
        messages.boxed()
    }

    async fn next(&mut self) -> Result<Encoded, NotServing> {
        loop {
            if let Some(message) = self.pending.pop_front() {
                return Ok(message);
            }
            match &self.step {
                Step::Wait { pause_until } => self.wait(*pause_until).await?,
                Step::Connections => self.queue_connections().await,
                Step::List(after) => return Ok(self.list_page(&after.clone())),
                Step::Changes => {
                    if let Some(message) = self.change_page() {
                        return Ok(message);
                    }
                }
            }
        }
    }

    /// Waits for the next round.
    async fn wait(&mut self, pause_until: Option<Instant>) -> Result<(), NotServing> {
        if let Some(until) = pause_until {
            tokio::time::sleep_until(until).await;
        }
        let index = self.index;
        tokio::select! {
            biased;
            why = &mut self.ended => return Err(why),
            _ = self.router_changes.wait_for(|newest| Some(*newest) > index) => {}
            _ = self.connections.changed() => {}
            () = tokio::time::sleep(HEARTBEAT_INTERVAL) => {}
        }
        self.changes = 0;
        self.step = Step::Connections;
        Ok(())
    }

    async fn queue_connections(&mut self) {
        let newest = connections::newest(&mut self.connections).await;
        let resets = self.set == ConnectedSet::Missing || (self.set == ConnectedSet::Inherited && newest.is_complete);
        if resets {
            self.set = ConnectedSet::ThisStream;
            self.sent = Arc::default();
            self.queue(RouterChanges {
                reset_connected: true,
                ..RouterChanges::default()
            });
        }
        let before = std::mem::replace(&mut self.sent, newest.clone());
        if !Arc::ptr_eq(&before, &newest) {
            for connected in in_batches(newest.ids.difference(&before.ids)) {
                self.queue(RouterChanges {
                    connected,
                    ..RouterChanges::default()
                });
            }
            for disconnected in in_batches(before.ids.difference(&newest.ids)) {
                self.queue(RouterChanges {
                    disconnected,
                    ..RouterChanges::default()
                });
            }
        }
        self.step = Step::Changes;
    }

    fn queue(&mut self, message: RouterChanges) {
        self.pending.push_back(Encoded(message.encode_to_vec().into()));
    }

    fn list_page(&mut self, after: &str) -> Encoded {
        let page = self.registry.pages.list(after);
        if after.is_empty() {
            self.index = Some(page.read_at);
        }
        self.read_at = page.read_at;
        self.step = page.next_after.map_or(Step::Changes, Step::List);
        page.message
    }

    /// `None` if the consumer needs the list first.
    fn change_page(&mut self) -> Option<Encoded> {
        let pages = &self.registry.pages;
        let page = self
            .index
            .and_then(|index| pages.changes(index, self.read_at, &self.sent.unreachable));
        let Some(page) = page else {
            self.step = Step::List(String::new());
            return None;
        };
        self.index = Some(page.until);
        self.read_at = page.read_at;
        self.changes += page.routers;
        if page.has_cursor {
            // The pause counts from the page, so that all consumers wake together and share the next one.
            let pause_until = (self.changes >= BUSY_CHANGES).then(|| page.made + BUSY_PAUSE);
            self.step = Step::Wait { pause_until };
        }
        Some(page.message.clone())
    }
}

fn in_batches<'a>(ids: impl Iterator<Item = &'a RouterId>) -> impl Iterator<Item = Vec<String>> {
    let mut ids = ids.map(RouterId::to_string);
    std::iter::from_fn(move || {
        let batch = Vec::from_iter(ids.by_ref().take(IDS_PER_MESSAGE_MAX));
        (!batch.is_empty()).then_some(batch)
    })
}
