//! Signs and publishes the controller list. A controller signs the list that it derived from its own applied log,
//! exchanges signatures with the other controllers, and publishes a list once a majority of its voters has signed it. A
//! signature with its certificate chain is an "endorsement".
//!
//! ```text
//! applied -> signed -> exchanged -> enough signatures -> published -> saved
//! ```
//!
//! Below feature level 5, and without TLS, lists are published as they are applied. Endorsements are not part of the
//! log.
//!
//! `exchange` sends and receives endorsements, `gathered` holds them in memory, and `keeping` saves the published list.

mod exchange;
mod gathered;
mod keeping;

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;

use self::gathered::EndorsementSet;
use super::serving::Serving;
use crate::list_publisher::ListPublisher;
use pilothouse_domain::controller_list::{ControllerList, ListState, ListVersion};
use pilothouse_domain::endorsement::{is_enough, signers_needed};
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::ids::ControllerId;
use pilothouse_ops::events::{Event, Events};
use pilothouse_raft::Node;
use pilothouse_storage::SideFile;
use pilothouse_tls::CredentialStore;
use pilothouse_tls::files::store::unix_now;

/// How long a list may lack signatures before an operator is alerted: the other controllers sign within milliseconds.
const PATIENCE: Duration = Duration::from_secs(30);
/// How often the feature level, the certificates and the waiting time are checked.
const CHECK_EVERY: Duration = Duration::from_secs(1);

pub(crate) struct ListSigner {
    node: Node,
    serving: Serving,
    publisher: Arc<ListPublisher>,
    events: Events,
    /// This controller's key and certificates, with which it signs and verifies; `None` without TLS.
    store: Option<CredentialStore>,
    /// The file in the data directory in which the published list is saved with its endorsements.
    file: SideFile,
    gathered: Mutex<EndorsementSet>,
    /// This lock is held from the comparison with the published list until the next list replaces it, because lists
    /// also come from peers.
    publishing: Mutex<()>,
    /// Increases whenever an endorsement was collected or a new list was derived. That wakes the task that publishes
    /// and the task that exchanges.
    changes: watch::Sender<u64>,
    /// The newest published list that is saved with its endorsements.
    saved: watch::Sender<Option<ListVersion>>,
}

impl ListSigner {
    /// `store` is the identity that signs; `None` without TLS.
    pub(crate) fn new(
        serving: Serving,
        publisher: Arc<ListPublisher>,
        events: Events,
        store: Option<CredentialStore>,
        file: SideFile,
    ) -> Self {
        let node = serving.node().clone();
        Self {
            node,
            serving,
            publisher,
            events,
            store,
            file,
            gathered: Mutex::default(),
            publishing: Mutex::default(),
            changes: watch::Sender::new(0),
            saved: watch::Sender::new(None),
        }
    }

    fn notify_new_endorsement(&self) {
        self.changes.send_modify(|changes| *changes += 1);
    }

    /// Signs the derived list with the certificate in use, unless that was already done.
    fn sign(&self, store: &CredentialStore, me: ControllerId) {
        let credentials = store.current();
        let mut gathered = self.gathered.lock();
        let Some(derived) = gathered.derived() else { return };
        let signed = gathered
            .of(me)
            .is_some_and(|own| own.chain.iter().map(Vec::as_slice).eq(credentials.chain_below_root()));
        // Other controllers reject signatures of an expired certificate. Its expiry is an event of its own.
        if signed || credentials.leaf().not_after <= unix_now() {
            return;
        }
        match credentials.endorse(&derived.bytes) {
            Ok(endorsement) => {
                if gathered.take(Some(me), endorsement, store) {
                    self.notify_new_endorsement();
                }
            }
            Err(why) => tracing::error!(%why, "cannot sign the controller list"),
        }
    }
}

/// What the task remembers between two lists.
#[derive(Debug, Default)]
struct EndorserState {
    /// The list that waits for signatures, and since when.
    waiting: Option<(ListVersion, Instant)>,
    /// Whether a list named this controller.
    was_member: bool,
}

impl EndorserState {
    /// Whether the list of this version has waited for its signatures for too long. A new version starts the wait.
    fn note_wait_and_check_overdue(&mut self, version: ListVersion) -> bool {
        match self.waiting {
            Some((waiting, since)) if waiting == version => since.elapsed() >= PATIENCE,
            _ => {
                self.waiting = Some((version, Instant::now()));
                false
            }
        }
    }

    /// Whether a list shows that this controller was removed. A list from before it was added names it neither as a
    /// member nor as retired. The call also records in `was_member` whether this list names it.
    fn note_list_and_check_removal(&mut self, list: &ControllerList, me: ControllerId) -> bool {
        let listed = list.get(me).is_some();
        self.was_member |= listed;
        !listed && (self.was_member || list.retired().contains(&me))
    }
}

impl ListSigner {
    /// Publishes each applied list once it has enough signatures. A newer list replaces one that still waits.
    pub(crate) async fn publish_applied_lists(self: Arc<Self>) {
        self.restore().await;
        let mut lists = self.node.lists();
        let mut changes = self.changes.subscribe();
        let mut state = EndorserState::default();
        loop {
            // This marks the changes so far as seen, so that the `select!` below waits for a later one.
            changes.borrow_and_update();
            let list = lists.borrow_and_update().clone();
            if let ListState::Known(list) = &*list {
                // This adds a new list to the publisher's history. It sends nothing to routers.
                self.publisher.committed(list);
                self.on_applied_list(list, &mut state).await;
            }
            tokio::select! {
                changed = lists.changed() => if changed.is_err() { return },
                _ = changes.changed() => {}
                () = tokio::time::sleep(CHECK_EVERY), if self.store.is_some() => {}
            }
        }
    }

    /// Publishes an applied list if it has enough signatures, and saves it. If the list shows that this controller was
    /// removed, this ends the controller's sessions instead.
    async fn on_applied_list(&self, list: &ControllerList, state: &mut EndorserState) {
        let Some(me) = self.node.me().id else { return };
        if state.note_list_and_check_removal(list, me) {
            self.serving.remove();
            return;
        }
        if self.publish(list, me, state) {
            self.save().await;
        }
    }

    /// Signs an applied list, and publishes it if it has enough signatures. Returns whether the list is now published
    /// with signatures, which the caller then saves. It is called again for the same list, after each new endorsement
    /// and at intervals.
    fn publish(&self, list: &ControllerList, me: ControllerId, state: &mut EndorserState) -> bool {
        let _turn = self.publishing.lock();
        let Some(store) = self.store.as_ref().filter(|_| self.endorses()) else {
            self.publisher.publish(list, &[]);
            return false;
        };
        let published = self.publisher.newest();
        // The published list is newer if it came from a peer, or while the log is applied again after a restart.
        if published
            .as_ref()
            .is_some_and(|published| published.held().list.version() > list.version())
        {
            return false;
        }
        // `derive` makes this the list for which endorsements are gathered, and returns whether it is new. A new list
        // wakes the exchange, because a controller that does not sign still has to ask the others for their signatures.
        if self.gathered.lock().derive(list, store) {
            // After a restart, the saved signature of a voter that has left cannot be collected again.
            if let Some(saved) = published.as_ref().filter(|published| *published.held().list == *list) {
                let endorsements = keeping::to_wire(saved).endorsements;
                self.take(store, saved.held().digest, None, endorsements.iter());
            }
            self.notify_new_endorsement();
        }
        // `held` is the published list with its rank, which says how well it is signed. Routers that hold that list
        // must accept the new one.
        let held = published
            .as_ref()
            .map(|published| (&*published.held().list, published.held().rank));
        // A leaving voter signs, too: a cluster that shrinks to one voter needs a second signature for that list.
        if list.voters().contains(&me) || held.is_some_and(|(held, _)| held.voters().contains(&me)) {
            self.sign(store, me);
        }
        let gathered = self.gathered.lock();
        let signers = gathered.signers();
        let endorsements = gathered.endorsements();
        drop(gathered);
        if is_enough(list, held, &signers) {
            return self.publisher.publish(list, &endorsements);
        }
        let signed = signers.len();
        let needed = signers_needed(list);
        let _span = tracing::debug_span!("list", version = %list.version()).entered();
        tracing::debug!(
            reason = format!("it has {signed} of {needed} required signatures"),
            "holding the list back"
        );
        if state.note_wait_and_check_overdue(list.version()) {
            let message = format!(
                "version {} has {signed} of {needed} required signatures",
                list.version()
            );
            self.events.raise(Event::PublicationWithheld {
                reason: "unendorsed",
                message,
            });
        }
        false
    }

    /// Whether lists are published with endorsements. Older routers accept both kinds, but older controllers cannot
    /// sign.
    pub(crate) fn endorses(&self) -> bool {
        self.store.is_some() && self.node.read(|state| state.level >= Some(FeatureLevel::FIVE))
    }

    /// Waits until the newest applied list is published with its endorsements and saved. Returns a description if that
    /// takes longer than `within`.
    pub(crate) async fn until_endorsed(&self, within: Duration) -> Result<(), String> {
        if !self.endorses() {
            return Ok(());
        }
        let Some(version) = self.serving.committed() else {
            return Ok(());
        };
        let mut saved = self.saved.subscribe();
        let reached = saved.wait_for(|saved| *saved >= Some(version));
        match tokio::time::timeout(within, reached).await {
            Ok(_) => Ok(()),
            Err(_) => Err(format!(
                "version {version} of the controller list still lacks signatures or is not saved; start the controller \
                 that is leaving, or promote another voter"
            )),
        }
    }
}
