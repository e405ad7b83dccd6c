//! Searches a copy of what is known about the routers: it joins the registrations and bans with the sessions of all
//! controllers. Nothing here does I/O.
//!
//! Terms: silence in `controller/admin/fleet.rs`.

use std::cell::Cell;
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use crate::cluster::presence::{ClusterSessions, RouterPresence, last_seen};
use pilothouse_domain::absence::ContactWindow;
use pilothouse_domain::acceptance::HeldVersion;
use pilothouse_domain::certificates::grace::GracePolicy;
use pilothouse_domain::controller_list::ListVersion;
use pilothouse_domain::ids::RouterId;
use pilothouse_domain::negotiation::ProtocolVersion;
use pilothouse_domain::state::{ForgetRules, RouterRecord, RouterTable};
use pilothouse_proto::admin::{RouterCertificate, RouterFilter, RouterStatus};
use pilothouse_rpc::convert::status;
use pilothouse_rpc::fleet::{matches_name, matches_status};
use pilothouse_rpc::list_codec::Publication;

/// A copy of everything that is known about the routers.
pub(super) struct AllRouters {
    /// How far back the controllers together remember sessions. A longer silence may be known only as a lower bound.
    pub(super) window: ContactWindow,
    /// Whether a router was left out only because the cluster cannot know for how long it has been silent.
    pub(super) is_undecided: Cell<bool>,
    pub(super) registered: RouterTable,
    /// Sorted by id.
    pub(super) banned: Vec<RouterId>,
    pub(super) forget_rules: ForgetRules,
    pub(super) gathered: Arc<ClusterSessions>,
    /// The newest list that this controller offers to routers.
    pub(super) published: Option<Arc<Publication>>,
    /// The version of the newest applied list, which may still wait for its signatures.
    pub(super) committed: Option<ListVersion>,
    /// The rules by which a router's certificate is judged.
    pub(super) policy: GracePolicy,
}

/// What the three sources have about one id.
struct Known<'a> {
    id: &'a str,
    record: Option<RouterRecord<'a>>,
    seen: Option<&'a RouterPresence>,
    is_banned: bool,
}

impl Known<'_> {
    fn matches_name(&self, filter: &RouterFilter) -> bool {
        let label = |wanted: &str| Some(self.record.as_ref()?.labels().find(|(name, _)| *name == wanted)?.1);
        matches_name(filter, self.id, label)
    }
}

/// The record with this id, and all later ones.
pub(super) fn records_from<'a>(table: &'a RouterTable, id: &str) -> impl Iterator<Item = RouterRecord<'a>> + use<'a> {
    table.get(id).into_iter().chain(table.after(id))
}

impl AllRouters {
    /// The ids of the controllers that did not report their sessions.
    pub(super) fn unreachable(&self) -> Vec<u64> {
        self.gathered.unreachable.iter().map(|id| id.get()).collect()
    }

    /// The routers from an id on that match the filter, in the order of their ids. They lack their labels, which would
    /// take most of the time of a count.
    pub(super) fn matching<'a>(
        &'a self,
        from: &'a str,
        filter: &'a RouterFilter,
    ) -> impl Iterator<Item = RouterStatus> {
        let prefix = filter.id_prefix.as_str();
        let onwards = self.known_from(from.max(prefix));
        let with_prefix = onwards.take_while(move |known| known.id.starts_with(prefix));
        with_prefix.filter_map(|known| self.router(known, filter))
    }

    /// Like [`Self::matching`], for one router.
    pub(super) fn only(&self, id: &str, filter: &RouterFilter) -> Option<RouterStatus> {
        let known = self.known_from(id).next().filter(|known| known.id == id)?;
        self.router(known, filter)
    }

    pub(super) fn add_labels(&self, router: &mut RouterStatus) {
        let labels = self
            .registered
            .get(&router.id)
            .into_iter()
            .flat_map(|record| record.labels());
        router.labels = labels.map(|(name, value)| (name.into(), value.into())).collect();
    }

    /// Merges the registered, the connected and the banned routers.
    fn known_from<'a>(&'a self, from: &str) -> impl Iterator<Item = Known<'a>> + use<'a> {
        let mut records = records_from(&self.registered, from).peekable();
        let mut seen = self
            .gathered
            .routers
            .range::<str, _>((Included(from), Unbounded))
            .peekable();
        let earlier_bans = self.banned.partition_point(|id| id.as_str() < from);
        let mut bans = self.banned[earlier_bans..].iter().map(RouterId::as_str).peekable();
        std::iter::from_fn(move || {
            let next_record = records.peek().map(|record| record.router);
            let next_seen = seen.peek().map(|(id, _)| id.as_str());
            let id = [next_record, next_seen, bans.peek().copied()]
                .into_iter()
                .flatten()
                .min()?;
            Some(Known {
                id,
                record: records.next_if(|record| record.router == id),
                seen: seen.next_if(|(seen, _)| seen.as_str() == id).map(|(_, seen)| seen),
                is_banned: bans.next_if_eq(&id).is_some(),
            })
        })
    }

    /// The router, if it is registered, is banned or is connected, and matches the filter. It sets `is_undecided` if
    /// the router might match with its real silence.
    fn router(&self, known: Known<'_>, filter: &RouterFilter) -> Option<RouterStatus> {
        if !known.matches_name(filter) {
            return None;
        }
        let Known {
            id,
            record,
            seen,
            is_banned,
        } = known;
        let live = seen.map(RouterPresence::live_sessions).unwrap_or_default();
        let is_connected = seen.is_some_and(RouterPresence::is_connected);
        let exists = record.is_some() || is_banned || is_connected;
        if !exists || (filter.silent_ms > 0 && is_connected) {
            return None;
        }
        let silence = self.window.silence(last_seen(record.as_ref(), seen));
        // A router with a session reports the expiry of its certificate itself. That does not help if it could not save
        // the certificate, because a restart would leave it with the older one.
        let is_cared_for = !live.is_empty() && !seen.is_some_and(RouterPresence::has_unsaved_certificate);
        let mut router = RouterStatus {
            certificate: record
                .as_ref()
                .and_then(|record| self.certificate(record, is_cared_for)),
            silent_ms: (!is_connected).then_some(silence.ms),
            silence_is_capped: silence.is_capped && !is_connected,
            watches: seen.map(|seen| seen.watches.clone()).unwrap_or_default(),
            forget_after_ms: record
                .as_ref()
                .and_then(|record| self.forget_rules.forget_after_ms(record)),
            ..status::router(id, record.as_ref(), &live, |held| self.is_current(held), is_banned)
        };
        if live.is_empty() {
            router.protocol = seen.map_or(0, |seen| seen.watch_protocol);
        }
        if matches_status(filter, &router, silence.ms) {
            return Some(router);
        }
        // The real silence may be longer than the known one, so the filter is tried again with the longest possible.
        if silence.is_capped && !silence.is_stored && matches_status(filter, &router, u64::MAX) {
            self.is_undecided.set(true);
        }
        None
    }

    /// The state of a router's certificate; `None` if no controller has noted one. With `is_connected`, a certificate
    /// of a trusted issuer counts as valid whatever its noted expiry.
    fn certificate(&self, record: &RouterRecord<'_>, is_connected: bool) -> Option<RouterCertificate> {
        let (standing, returns_until_s) = self.policy.standing(record, is_connected)?;
        let known = record.notes.certificate?;
        Some(RouterCertificate {
            state: <&str>::from(standing).to_owned(),
            not_after_s: known.not_after_s,
            returns_until_s,
            issuer_s: known.issuer_s,
            anchors: record.notes.upkeep.anchors(),
        })
    }

    /// Whether a router that reports `held` has the newest list.
    pub(super) fn is_current(&self, held: &HeldVersion) -> bool {
        let Some(newest) = &self.published else { return false };
        let list = &newest.held().list;
        // A router of protocol 1 reports the digest of the flat list, the only one that it knows.
        let ours = [newest.held().digest, newest.encoding(ProtocolVersion::FLAT).digest];
        let differs = held
            .digest
            .is_some_and(|digest| ours.iter().all(|own| digest.same_content(own) == Some(false)));
        // The published list is outdated while a newer one waits for its signatures.
        held.cluster == list.identity().cluster
            && held.version == list.version()
            && Some(held.version) >= self.committed
            && !differs
    }
}
