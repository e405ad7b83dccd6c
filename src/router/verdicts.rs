//! Passes the verdicts of health checks from the sessions to the outputs, and the outputs' report back to the sessions.
//!
//! A *verdict* is the controllers' decision on a server's health. A *view* is all verdicts that one controller has
//! sent. Each session has a view, which ends with the session, and the outputs use the merged views. An *earlier agent*
//! is the one that this agent has replaced at a reload or an upgrade.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use slab::Slab;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::client_dials::ClientDials;
use crate::list_store::Modes;
use pilothouse_domain::controller_list::Digest;
use pilothouse_domain::services::first_verdict::is_conclusive;
use pilothouse_domain::services::steering::Mode;
use pilothouse_domain::services::verdicts::{ServiceView, View, merged};
use pilothouse_domain::services::{Address, ServiceName};
use pilothouse_domain::timing::millis;
use pilothouse_proto::router::{self as wire, Forwarding};
use pilothouse_rpc::convert::verdicts::{from_wire, to_wire};

/// Longest use of the verdicts of an earlier agent.
const INHERITED_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) struct Verdicts {
    /// The origin of the times in the views.
    began: Instant,
    views: Mutex<Slab<Received>>,
    /// The view of an earlier agent, which is used until a session has one.
    inherited: Mutex<Option<View>>,
    /// Whether `merged` keeps its value. The sessions end before a reload or an upgrade, but the forwarders still need
    /// their verdicts.
    is_frozen: AtomicBool,
    /// The merged views of all sessions; `None` without any view.
    pub(crate) merged: watch::Sender<Option<View>>,
    /// Changes with `merged`, whose type is not public.
    pub(crate) changes: watch::Sender<()>,
    /// The services that have a primary, each with that primary if it is known. The router saves them.
    pub(crate) modes: watch::Sender<Modes>,
    /// Lets the clients of a forwarder wait for the first verdict after a start.
    pub(crate) dials: ClientDials,
    /// The forwarders' report; `None` without outputs. Receivers are notified only if the number of sessions that
    /// deliver verdicts changes, because each controller counts only its share of the report. Any other change can wait
    /// for a heartbeat.
    report: watch::Sender<Option<Forwarding>>,
}

/// What the controller of a session has sent so far.
#[derive(Debug, Default)]
struct Received {
    view: Option<View>,
    /// The list that the controller publishes according to its last heartbeat; `None` if that is unknown.
    list: Option<Digest>,
}

/// The view of one session.
#[derive(Debug)]
pub(crate) struct SessionView {
    all: Arc<Verdicts>,
    key: usize,
    /// The last report that this session has sent.
    sent: Option<Forwarding>,
}

impl Verdicts {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            began: Instant::now(),
            views: Mutex::default(),
            inherited: Mutex::default(),
            is_frozen: AtomicBool::new(false),
            merged: watch::Sender::default(),
            changes: watch::Sender::default(),
            modes: watch::Sender::default(),
            dials: ClientDials::new(),
            report: watch::Sender::default(),
        })
    }

    /// Adds a session, whose view is missing until its controller sends verdicts.
    pub(crate) fn open(self: &Arc<Self>) -> SessionView {
        let key = self.change(|views| views.insert(Received::default()));
        SessionView {
            all: self.clone(),
            key,
            sent: None,
        }
    }

    /// Changes the views, and publishes the result of merging them.
    fn change<T>(&self, change: impl FnOnce(&mut Slab<Received>) -> T) -> T {
        let mut views = self.views.lock();
        let copies = views.len();
        let result = change(&mut views);
        let merged = merged(views.iter().filter_map(|(_, received)| received.view.as_ref()));
        let mut inherited = self.inherited.lock();
        if merged.is_some() {
            *inherited = None;
        }
        if !self.is_frozen.load(Relaxed) {
            self.merged.send_replace(merged.or_else(|| inherited.clone()));
            self.changes.send_replace(());
        }
        self.report
            .send_if_modified(|report| report.is_some() && views.len() != copies);
        result
    }

    #[cfg(feature = "http")]
    pub(crate) fn freeze(&self) {
        self.is_frozen.store(true, Relaxed);
    }

    pub(crate) fn to_wire(&self) -> Option<wire::Verdicts> {
        Some(to_wire(
            self.merged.borrow().as_ref()?,
            millis(self.began.elapsed()).cast_signed(),
        ))
    }

    /// Uses the verdicts of an earlier agent until a session brings new ones, for a limited time.
    pub(crate) fn inherit(self: &Arc<Self>, verdicts: Option<wire::Verdicts>) {
        let Some(verdicts) = verdicts else { return };
        self.change(|_| *self.inherited.lock() = Some(from_wire(&verdicts, 0)));
        let shared = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(INHERITED_TIMEOUT).await;
            shared.change(|_| *shared.inherited.lock() = None);
        });
    }

    /// Returns the verdicts on a service, and its mode after them. It also stores that mode in `modes`, so that the
    /// forwarders of one service agree on its primary. `listed` are the service's servers in the router's list.
    ///
    /// `listed_in` is the digest of that list, or `None` if the router only keeps a service that the list lacks. A
    /// service stops having a primary only if a controller publishes that list, because a restored controller may not
    /// know the service.
    pub(crate) fn update_mode(
        &self,
        service: &ServiceName,
        listed: &[&Address],
        listed_in: Option<Digest>,
    ) -> (ServiceView, Mode) {
        let may_end_primary = listed_in.is_some_and(|list| self.has_view_for(list));
        let mut view = self
            .merged
            .borrow()
            .as_ref()
            .map(|merged| merged.get(service).cloned().unwrap_or_default());
        // Without `may_end_primary`, a view that denies the service's primary is dropped below, so that the service
        // goes on having a primary.
        let mut mode = Mode::Balanced;
        self.modes.send_if_modified(|modes| {
            let before = modes.remove(service).unwrap_or_default();
            view.take_if(|view| before != Mode::Balanced && !view.primary && !may_end_primary);
            mode = before.next(listed, view.as_ref());
            if mode != Mode::Balanced {
                modes.insert(service.clone(), mode.clone());
            }
            mode != before
        });
        (view.unwrap_or_default(), mode)
    }

    /// Whether the verdicts say where the clients of a service belong.
    pub(crate) fn are_conclusive(&self, service: &ServiceName, listed: &[&Address]) -> bool {
        match self.merged.borrow().as_ref() {
            Some(merged) => merged.get(service).is_none_or(|view| is_conclusive(view, listed)),
            None => false,
        }
    }

    fn has_view_for(&self, list: Digest) -> bool {
        let views = self.views.lock();
        views
            .iter()
            .any(|(_, received)| received.view.is_some() && received.list == Some(list))
    }

    /// Notifies its receiver when the number of sessions that send the report changes. They should then send the report
    /// at once, because it states that number as `copies`.
    pub(crate) fn subscribe_to_session_count(&self) -> watch::Receiver<Option<Forwarding>> {
        self.report.subscribe()
    }

    /// Stores the forwarders' report without waking the sessions, which send it with their next heartbeat.
    pub(crate) fn set_report(&self, report: Forwarding) {
        self.report.send_if_modified(|known| {
            *known = Some(report);
            false
        });
    }
}

impl SessionView {
    pub(crate) fn replace(&self, verdicts: &wire::Verdicts) {
        let view = from_wire(verdicts, millis(self.all.began.elapsed()).cast_signed());
        self.all.change(|views| views[self.key].view = Some(view));
    }

    /// Notes which list the session's controller publishes.
    pub(crate) fn publishes(&self, list: Option<Digest>) {
        self.all.views.lock()[self.key].list = list;
    }

    /// Returns the report if this session has not sent it yet, and records it as sent.
    pub(crate) fn next_report(&mut self) -> Option<Forwarding> {
        let copies = u32::try_from(self.all.views.lock().len()).unwrap_or(u32::MAX);
        let report = Forwarding {
            copies,
            ..self.all.report.borrow().clone()?
        };
        if self.sent.as_ref() == Some(&report) {
            return None;
        }
        self.sent = Some(report.clone());
        Some(report)
    }
}

impl Drop for SessionView {
    fn drop(&mut self) {
        self.all.change(|views| views.remove(self.key));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_domain::controller_list::DigestScheme;

    #[test]
    fn only_a_controller_with_the_routers_list_ends_a_primary() {
        let name: ServiceName = "db".parse().unwrap();
        let address: Address = "h:1".parse().unwrap();
        let primary = Mode::Primary(Some(address.clone()));
        let [held, other] = [1, 2].map(|byte| {
            Some(Digest {
                scheme: DigestScheme(1),
                bytes: [byte; 32],
            })
        });
        for (published, listed_in, expected, why) in [
            (held, held, &Mode::Balanced, "the operator has ended it"),
            (None, held, &primary, "the controller's list is not known yet"),
            (other, held, &primary, "the router refuses that list"),
            (held, None, &primary, "the router only keeps the service"),
        ] {
            let verdicts = Verdicts::new();
            verdicts.modes.send_replace([(name.clone(), primary.clone())].into());
            let session = verdicts.open();
            session.replace(&wire::Verdicts::default());
            session.publishes(published);
            assert_eq!(
                verdicts.update_mode(&name, &[&address], listed_in).1,
                *expected,
                "{why}"
            );
        }
    }

    #[tokio::test]
    async fn the_verdicts_of_an_earlier_agent_end_the_wait_of_clients() {
        let name: ServiceName = "db".parse().unwrap();
        let address: Address = "h:1".parse().unwrap();
        let service = wire::ServiceVerdicts {
            name: name.to_string(),
            primary: true,
            primary_address: address.to_string(),
            ..wire::ServiceVerdicts::default()
        };
        let earlier = Verdicts::new();
        let session = earlier.open();
        let successor = Verdicts::new();
        successor.inherit(earlier.to_wire());
        assert!(!successor.are_conclusive(&name, &[&address]));

        session.replace(&wire::Verdicts {
            services: vec![service],
        });
        successor.inherit(earlier.to_wire());
        assert!(successor.are_conclusive(&name, &[&address]));
    }
}
