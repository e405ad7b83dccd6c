//! Looks after the router's certificate, its trust anchors, and the time by which it judges both.
//!
//! | module | what it does |
//! |---|---|
//! | `survey` | asks up to three responding controllers for the time and the newest anchors, whatever the clock shows |
//! | `trial` | gets a certificate from one controller after the other, until the others accept it |
//! | `calls` | the addresses to ask, and the requests |
//!
//! `domain::renewal` has the decisions, and `tls` manages the files.
//!
//! - Each new set of anchors has a higher number.
//! - `issuer_s` is when the issuer of routers became valid, in Unix seconds.
//! - The *correction* is a number of seconds that is added to this host's clock when certificates are judged.
//! - *Renewal triggers* are unverified reasons to ask the controllers: newer anchors, a newer issuer, a different time,
//!   or a session that was refused for a lapsed certificate. The sessions leave them in the mailbox
//!   `Telemetry::upkeep`.
//!
//! Terms: anchor, issuer in `guide/concepts.md`; lapsed in `tls/trust/router_issuers.rs`.

mod calls;
mod survey;
mod trial;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use self::calls::Controllers;
use self::trial::NotRenewed;
use crate::candidates::KnownControllers;
use crate::certificates::credentials::PendingCredentials;
use crate::reporting::mailbox::RenewalTriggers;
use crate::reporting::status::SessionState;
use crate::reporting::telemetry::{Telemetry, chain};
use pilothouse_domain::rate_limit::{Bucket, Rate};
use pilothouse_domain::renewal::{clocks_differ, due, is_urgent, pause_if_clock_is_ahead, pause_max};
use pilothouse_domain::retry::{Backoff, delay, spread};
use pilothouse_domain::timing::millis;
use pilothouse_ops::blocking;
use pilothouse_ops::events::{Event, Kind, Subject};
use pilothouse_tls::CredentialStore;
use pilothouse_tls::certificate::Leaf;

/// Interval of the checks. The task does not sleep until a renewal is due, because clocks jump, hosts are suspended,
/// and operators replace files.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Delay between two attempts to renew. They may be rare, because weeks remain.
const AGAIN: Backoff = Backoff {
    base: Duration::from_secs(60),
    cap: Duration::from_secs(60 * 60),
};
/// Delay between two attempts to write a renewed certificate.
const SAVES: Backoff = Backoff {
    base: Duration::from_secs(2),
    cap: Duration::from_secs(30),
};
/// Delay between two surveys of a router that is cut off, or whose certificate is not valid by its clock.
const SURVEYS: Backoff = Backoff {
    base: Duration::from_secs(4),
    cap: Duration::from_secs(15 * 60),
};
/// A router counts as cut off after this time without a session, which is longer than a fleet takes to reconnect.
const CUT_OFF_AFTER: Duration = Duration::from_secs(30);
/// How long a router counts as banned after a controller has said so. It is longer than the pause between two attempts
/// of a banned router.
const BAN_BELIEVED_FOR: Duration = Duration::from_secs(120);
/// How often a router acts on the hints of controllers, one of which may be lying.
const HINTS: Rate = Rate {
    burst: 12,
    every_ms: 5 * 60_000,
};
/// A whole fleet gets a hint at once, and acting on it costs the controllers about as much as this many reconnects. So
/// routers spread their reactions over a period that is this many times as long as the one for reconnects.
const RECONNECTS_PER_HINT: u32 = 8;
/// Number of consecutive failures that raises an alert. One or two may be caused by a restart of the controllers.
const FAILURES_REPORTED: u32 = 3;

/// The task that looks after the certificate of a router.
#[derive(Clone)]
pub(crate) struct CertificateRenewer {
    pub(crate) credentials: PendingCredentials,
    pub(crate) known: watch::Receiver<Arc<KnownControllers>>,
    pub(crate) telemetry: Telemetry,
    /// The setting `renew_certificate`, from which `run` derives `renews`.
    pub(crate) configured: Option<bool>,
    /// Whether the task may replace the certificate and the anchors. Otherwise it only maintains the clock's
    /// correction.
    pub(crate) renews: bool,
    pub(crate) random: Arc<dyn Fn() -> u32 + Send + Sync>,
}

/// Attempts in a row that have not helped, and when the next one is due.
#[derive(Default)]
struct Attempts {
    failed: u32,
    /// `None` if the next attempt is due at once.
    next: Option<Instant>,
}

impl Attempts {
    fn is_due(&self) -> bool {
        self.next.is_none_or(|next| next <= Instant::now())
    }

    fn postpone(&mut self, backoff: Backoff, random: u32) {
        self.next = Some(Instant::now() + delay(backoff, self.failed, random));
        self.failed = self.failed.saturating_add(1);
    }
}

impl CertificateRenewer {
    /// Runs forever, starting when there is a certificate. Returns at once over plain text.
    pub(crate) async fn run(mut self) {
        let Some(store) = self.credentials.get().await.security.store().cloned() else {
            return;
        };
        self.decide_whether_to_renew(&store).await;
        // This number decides at which point of its life the certificate is renewed.
        let drawn = (self.random)();
        let began = Instant::now();
        let mut hint_limit = Bucket::default();
        let mut surveys = Attempts::default();
        let mut renewals = Attempts::default();
        let mut saves = Attempts::default();
        let mut last_session_at = began;
        let mut certificate = in_use(&store);
        // A controller has refused the certificate in use as lapsed, and no session has opened since.
        let mut is_refused = false;
        loop {
            let mut hints = self.take_hints(&store);
            // A repeated refusal is no news. News beyond the rate limit is dropped.
            hints.has_lapsed &= !is_refused;
            let is_news = hints.anchors > 0 || hints.issuer_s > 0 || hints.ahead_s.is_some() || hints.has_lapsed;
            if is_news && hint_limit.take(HINTS, millis(began.elapsed())).is_ok() {
                sleep(spread(hints.spread * RECONNECTS_PER_HINT, (self.random)())).await;
            } else {
                hints = RenewalTriggers::default();
            }
            // The certificate counts as new after it was replaced, and again after it was saved. Sessions that wait
            // after a refusal are then woken. Controllers learn of a certificate only from a new connection, which the
            // survey below opens.
            let previous = std::mem::replace(&mut certificate, in_use(&store));
            let is_new = previous != certificate;
            if is_new {
                self.decide_whether_to_renew(&store).await;
                self.telemetry.certificate_replaced.send_replace(());
            }
            is_refused = (is_refused || hints.has_lapsed) && !is_new;
            if self.has_session() {
                last_session_at = Instant::now();
                is_refused = false;
            }
            // A survey may correct the clock and install newer anchors. It runs with a backoff while the router is in
            // trouble, and at once for a new certificate or for a hint about anchors or the time.
            let is_cut_off = last_session_at.elapsed() > CUT_OFF_AFTER && !self.is_banned();
            let is_in_trouble = is_refused || !is_valid(&store) || is_cut_off;
            let is_due = is_in_trouble && surveys.is_due();
            if is_due || is_new || hints.anchors > 0 || hints.ahead_s.is_some() {
                let has_answer = self.update_clock_and_anchors(&store).await;
                if has_answer && is_due {
                    // A controller responds again, so a postponed renewal need not wait.
                    renewals.next = None;
                }
                surveys.postpone(SURVEYS, (self.random)());
            }
            if !is_in_trouble {
                surveys = Attempts::default();
            }
            // A refusal stays a reason to renew until the certificate is replaced or a session opens.
            hints.has_lapsed = is_refused;
            if self.renews && self.renew_if_needed(&store, &hints, drawn, &mut renewals).await {
                is_refused = false;
                saves = Attempts::default();
                // A refusal that has arrived during the renewal is about the former certificate.
                self.telemetry.upkeep.lock().hints.has_lapsed = false;
            }
            // After a save, the next pass follows at once, and shows the saved certificate to the controllers.
            if self.save_if_needed(&store, &mut saves).await {
                continue;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    async fn decide_whether_to_renew(&mut self, store: &CredentialStore) {
        let store = store.clone();
        self.renews = match self.configured {
            Some(renews) => renews,
            None => blocking(move || store.is_renewable_by_default()).await,
        };
    }

    /// Writes the certificate to the disk if it is only in memory and an attempt is due. Returns whether this call
    /// saved it.
    async fn save_if_needed(&self, store: &CredentialStore, attempts: &mut Attempts) -> bool {
        let events = &self.telemetry.events;
        if !store.has_unsaved() {
            events.resolve(Kind::CertificateUnsaved, &Subject::Itself);
            return false;
        }
        if !attempts.is_due() {
            return false;
        }
        let saved = store.clone();
        let Err(why) = blocking(move || saved.save()).await else {
            return true;
        };
        attempts.postpone(SAVES, (self.random)());
        events.raise(Event::CertificateUnsaved { message: chain(&why) });
        false
    }

    /// Takes the hints out of the mailbox, and returns those that are news to this router. The others are 0, `None` or
    /// `false` in the result. It also puts the number of the anchors in use into the mailbox, for the heartbeats.
    fn take_hints(&self, store: &CredentialStore) -> RenewalTriggers {
        let credentials = store.current();
        let mut mailbox = self.telemetry.upkeep.lock();
        mailbox.anchors = self.renews.then(|| credentials.anchors_number());
        let hints = std::mem::take(&mut mailbox.hints);
        let if_newer = |heard, own| if self.renews && heard > own { heard } else { 0 };
        RenewalTriggers {
            anchors: if_newer(hints.anchors, credentials.anchors_number()),
            issuer_s: if_newer(hints.issuer_s, credentials.issuer_s()),
            ahead_s: hints.ahead_s.filter(|ahead_s| changes_correction(*ahead_s, store)),
            has_lapsed: hints.has_lapsed && self.renews,
            spread: hints.spread,
        }
    }

    /// Whether a controller has lately said that this router is banned. The router has then reached a controller, so
    /// neither its clock nor its anchors keep it out.
    fn is_banned(&self) -> bool {
        let banned_at = self.telemetry.upkeep.lock().banned_at;
        banned_at.is_some_and(|at| at.elapsed() < BAN_BELIEVED_FOR)
    }

    fn has_session(&self) -> bool {
        let status = self.telemetry.status();
        let mut sessions = status.borrow().sessions.clone().into_iter();
        sessions.any(|session| session.state != SessionState::Connecting)
    }

    fn controllers(&self) -> Controllers {
        let status = self.telemetry.status().borrow().clone();
        let known = self.known.borrow().clone();
        Controllers::new(&status, known, &*self.random)
    }

    /// Renews the certificate if its time has come, if a controller has refused it as lapsed, or if the controllers
    /// have a newer issuer. Returns whether it has. The new certificate is only in memory. `drawn` is the random number
    /// that decides when the time has come.
    async fn renew_if_needed(
        &self,
        store: &CredentialStore,
        hints: &RenewalTriggers,
        drawn: u32,
        attempts: &mut Attempts,
    ) -> bool {
        let Leaf {
            not_before, not_after, ..
        } = *store.current().leaf();
        let is_needed = hints.has_lapsed || store.now_s() >= due(not_before, not_after, drawn);
        let events = &self.telemetry.events;
        // `None` accepts a certificate from any issuer. A renewal that only follows a hint requires a newer issuer than
        // the present one.
        let issuer_after_s = if is_needed && attempts.is_due() {
            None
        } else if hints.issuer_s > 0 {
            Some(store.current().issuer_s())
        } else {
            // After failed attempts, no renewal may be needed any more: an operator has replaced the file, or the clock
            // was wrong.
            if !is_needed && attempts.failed > 0 {
                *attempts = Attempts::default();
                events.resolve(Kind::NotRenewed, &Subject::Itself);
            }
            return false;
        };
        let has_lapsed = hints.has_lapsed || !is_valid(store);
        let renewed = trial::renew(store, &self.controllers(), issuer_after_s, has_lapsed).await;
        self.telemetry.metrics.renewal(renewed.is_ok());
        match &renewed {
            Ok(()) => {
                let next = pause_for_wrong_clock(store).map(|pause| Instant::now() + pause);
                *attempts = Attempts { failed: 0, next };
                events.resolve(Kind::NotRenewed, &Subject::Itself);
            }
            Err(why) if issuer_after_s.is_some() => tracing::warn!(%why, "cannot move to the new issuer yet"),
            Err(why) => self.report_failure(store, attempts, why),
        }
        renewed.is_ok()
    }

    /// Postpones the next renewal, by less when the certificate is about to expire. Logs the failure, or raises a
    /// condition after `FAILURES_REPORTED` failures in a row.
    fn report_failure(&self, store: &CredentialStore, attempts: &mut Attempts, why: &NotRenewed) {
        let Leaf {
            not_before, not_after, ..
        } = *store.current().leaf();
        let now_s = store.now_s();
        let [base, cap] = [AGAIN.base, AGAIN.cap].map(|usual| pause_max(usual, not_after, now_s));
        attempts.postpone(Backoff { base, cap }, (self.random)());
        if attempts.failed < FAILURES_REPORTED {
            tracing::warn!(%why, attempts.failed, "cannot renew the certificate; it stays in use");
            return;
        }
        self.telemetry.events.raise(Event::NotRenewed {
            urgent: is_urgent(not_before, not_after, now_s),
            message: chain(why),
        });
    }
}

/// Whether a controller's clock that is this far ahead calls for another correction than the one in use.
fn changes_correction(ahead_s: i64, store: &CredentialStore) -> bool {
    let correction_s = if clocks_differ(ahead_s, 0) { ahead_s } else { 0 };
    clocks_differ(correction_s, store.correction_s())
}

/// The certificate in use, and whether it is only in memory. Controllers accept an unsaved certificate, but do not
/// record it as the router's certificate.
fn in_use(store: &CredentialStore) -> (Leaf, bool) {
    (store.current().leaf().clone(), store.has_unsaved())
}

/// Whether the certificate is valid by the corrected clock.
fn is_valid(store: &CredentialStore) -> bool {
    let Leaf {
        not_before, not_after, ..
    } = *store.current().leaf();
    (not_before..=not_after).contains(&store.clock_s())
}

/// The time until the next renewal, if the certificate that was just issued shows that this host's clock is ahead.
/// Controllers before 0.6 do not state their time.
fn pause_for_wrong_clock(store: &CredentialStore) -> Option<Duration> {
    let credentials = store.current();
    let now_s = store.now_s();
    let issued = credentials.leaf().made_s().cast_signed();
    let pause = pause_if_clock_is_ahead(issued, credentials.leaf().not_after, now_s)?;
    tracing::warn!(
        ahead_s = now_s - issued,
        "the clock of this host is ahead of the controllers: correct it"
    );
    Some(pause)
}
