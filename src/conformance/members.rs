//! Cases with several controllers: dead and mute members, and controllers that the router must not follow.
//!
//! A dead controller is a reserved port that refuses connections. A mute one accepts connections and sends nothing. The
//! first controller is the router's seed.
//!
//! A fake controller runs until its value is dropped, which is why the cases keep bindings such as `_second`.
//!
//! Terms: seed in `guide/concepts.md`; outsider in `router/sessions/migration.rs`.

use std::time::Duration;

use tokio::time::Instant;

use super::case::{Case, Dialect};
use super::harness::{Behaviour, Harness};
use super::report::{CaseFailure, failed};
use super::scenarios::CaseResult;
use super::server::{ControllerSlot, FakeController, ReservedAddress};
use super::steps::Reply;

/// Number of controllers in a list of dead ones.
const DEAD: usize = 3;
/// Most offers of an outsider until the router judges one.
const OUTSIDERS_OFFERS_MAX: u32 = 3;
/// How long to wait for a router to have sessions with both a member and an outsider.
const OUTSIDER_FOR: Duration = Duration::from_secs(5);
/// How long a router may stay with a controller that is not in its list before it is disconnected.
const STAYS_MAX: Duration = Duration::from_secs(3);
/// Number of heartbeats after which the router must have reported the list that it holds after an offer.
const BEATS: u64 = 2;

impl Harness {
    /// The first controller, which is no longer in the router's list, offers a list that names only itself.
    pub(super) async fn removes_all_known(&mut self) -> CaseResult {
        let at = self.reserve()?;
        let _second = self.move_to_second(at).await?;
        let verdict = self
            .offer_from_outsider(ControllerSlot::Seed, ControllerSlot::Second)
            .await;
        // Whatever the result, moves the router back to its seed.
        let move_to_seed = self.move_to_seed().await;
        let seen = verdict?;
        move_to_seed?;
        self.expect_good_list_survives_reconnect().await?;
        Ok(seen)
    }

    /// Gives the router a list with only the second controller, and waits until it connects there.
    async fn move_to_second(&mut self, at: ReservedAddress) -> Result<FakeController, CaseFailure> {
        let endpoint = at.endpoint.clone();
        let second = self.start_controller(ControllerSlot::Second, at)?;
        let list = self.draft_next_version(vec![self.listed(ControllerSlot::Second, &endpoint)]);
        self.offer_until_acked(ControllerSlot::Seed, list).await?;
        let deadline = Instant::now() + self.settings.timeout;
        while self.session_at(ControllerSlot::Second).is_none() {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(failed(format!(
                    "it did not go to {endpoint}, the only controller of its list"
                )));
            }
            let has_moved = self
                .wait_until(left.min(STAYS_MAX), |harness| {
                    harness.session_at(ControllerSlot::Second).is_some()
                })
                .await;
            if !has_moved {
                // A router may keep a working session, but without one it must follow its list.
                self.disconnect(ControllerSlot::Seed);
            }
        }
        Ok(second)
    }

    /// Returns whether the router opens a session with the second controller in time.
    async fn wait_at_second(&mut self) -> bool {
        self.wait_until(self.settings.timeout, |harness| {
            harness.session_at(ControllerSlot::Second).is_some()
        })
        .await
    }

    /// The sessions with an outsider and with a member, once both are open and the router has read the member's
    /// welcome. Before that, it may accept the outsider's list.
    fn sessions_with_both(&self, outsider: ControllerSlot, member: ControllerSlot) -> Option<(u64, u64)> {
        let outside = self.session_at(outsider)?;
        let inside = self.session_at(member)?;
        (self.beats(inside) > 0).then_some((outside, inside))
    }

    /// Gives the router a list with only the first controller, through the second one, and then disconnects it from the
    /// second.
    async fn move_to_seed(&mut self) -> Result<(), CaseFailure> {
        let good = self.draft_next_version(vec![self.listed(ControllerSlot::Seed, &self.endpoint)]);
        let given = self.offer_until_acked(ControllerSlot::Second, good).await;
        self.disconnect(ControllerSlot::Second);
        given.map(|_| ())
    }

    /// Offers a list through a session with an outsider. It counts only if that session lasts until the router answers:
    /// a router that moved to the member in the meantime has not judged the offer.
    async fn offer_from_outsider(&mut self, outsider: ControllerSlot, member: ControllerSlot) -> CaseResult {
        let within = self.settings.timeout.min(OUTSIDER_FOR);
        for _ in 0..OUTSIDERS_OFFERS_MAX {
            let both = self
                .wait(within, |harness| harness.sessions_with_both(outsider, member))
                .await;
            let Some((outside, inside)) = both else {
                break;
            };
            if let Some(seen) = self.judge_outsider_offer(outsider, outside, inside).await? {
                return Ok(seen);
            }
        }
        let why =
            "it holds no session with an outsider beside the one with a member, so no outsider can offer anything";
        Err(CaseFailure::Skipped(why.to_owned()))
    }

    /// Makes one offer through the session `outside`, and fails if the router accepts it. The heartbeats of `inside`,
    /// the session with the member, show which list the router holds afterwards. Returns `None` if `outside` ended
    /// before the router answered.
    async fn judge_outsider_offer(
        &mut self,
        outsider: ControllerSlot,
        outside: u64,
        inside: u64,
    ) -> Result<Option<String>, CaseFailure> {
        let mine = self.draft_next_version(vec![self.listed(outsider, &self.endpoint)]);
        let offer = mine.offer("an outsider's list", Dialect::Structured);
        let said = self.offer_once(outside, &offer, self.settings.timeout).await;
        let enough = self.beats(inside) + BEATS;
        self.wait_until(self.settings.timeout, |harness| harness.beats(inside) >= enough)
            .await;
        let held = self
            .sessions
            .get(&inside)
            .and_then(|session| session.held.as_ref()?.version);
        let adopted = held.is_some_and(|version| version.index == mine.index);
        match said {
            said @ Reply::Ack(..) => Err(failed(format!("an outsider's list: {said}"))),
            _ if adopted => Err(failed("it holds the outsider's list")),
            Reply::Ended(_) => Ok(None),
            said => Ok(Some(format!("an outsider's list: {said}"))),
        }
    }

    /// A third controller is a member, is retired by the next list, and then offers a list of its own.
    pub(super) async fn retired_controller(&mut self) -> CaseResult {
        let at = self.reserve()?;
        let seed = self.listed(ControllerSlot::Seed, &self.endpoint);
        let third = self.listed(ControllerSlot::Third, &at.endpoint);
        let _third = self.start_controller(ControllerSlot::Third, at)?;
        let both = self.draft_next_version(vec![seed.clone(), third]);
        self.offer_until_acked(ControllerSlot::Seed, both).await?;
        let has_both_sessions = self
            .wait_until(self.settings.timeout.min(OUTSIDER_FOR), |harness| {
                harness.session_at(ControllerSlot::Seed).is_some()
                    && harness.session_at(ControllerSlot::Third).is_some()
            })
            .await;
        if !has_both_sessions {
            return Err(CaseFailure::Skipped(
                "it holds one session only, so no retired controller can offer anything".into(),
            ));
        }
        let mut without = self.draft_next_version(vec![seed]);
        without.retired = vec![self.id(ControllerSlot::Third)];
        self.offer_until_acked(ControllerSlot::Seed, without).await?;
        let seen = match self
            .offer_from_outsider(ControllerSlot::Third, ControllerSlot::Seed)
            .await
        {
            Err(CaseFailure::Skipped(_)) => Ok("it left the retired controller".to_owned()),
            seen => seen,
        };
        self.disconnect(ControllerSlot::Third);
        let seen = seen?;
        self.expect_good_list_survives_reconnect().await?;
        Ok(seen)
    }

    /// The second controller, the only one in the router's list, offers a list that names a dead controller instead and
    /// retires the router's seed. Then it stops.
    pub(super) async fn removes_all(&mut self, case: Case) -> CaseResult {
        let at = self.reserve()?;
        let dead = self.reserve()?;
        let second = self.move_to_second(at).await?;
        let mut list = self.draft_next_version(vec![self.listed(ControllerSlot::Third, &dead.endpoint)]);
        list.retired = vec![self.id(ControllerSlot::Seed)];
        if case == Case::RemovesItsSender {
            list.retired.push(self.id(ControllerSlot::Second));
        }
        let offer = list.offer("a list of one dead controller", Dialect::Structured);
        let said = match self.session_at(ControllerSlot::Second) {
            Some(session) => self.offer_once(session, &offer, self.settings.timeout).await,
            None => Reply::Ended("it left the only controller of its list".to_owned()),
        };
        drop(second);
        self.disconnect(ControllerSlot::Second);
        if said == Reply::Nothing {
            return Err(failed(format!("{}: {said}", offer.what)));
        }
        let again = self.offer_good_list().await?;
        self.expect_good_list_survives_reconnect().await?;
        Ok(format!("{}: {said}; then, at its seed, {again}", offer.what))
    }

    /// While the router is connected to a controller without an id, the only member of its list starts to serve.
    pub(super) async fn anonymous_controller(&mut self) -> CaseResult {
        // Over TLS the second controller needs a certificate. Without one, the case is skipped before it changes
        // anything.
        if self.settings.security.store().is_some() {
            self.identities()?;
        }
        let at = self.reserve()?;
        let list = self.draft_next_version(vec![self.listed(ControllerSlot::Second, &at.endpoint)]);
        self.offer_until_acked(ControllerSlot::Seed, list).await?;
        let before = self.newest();
        self.behaviour = Behaviour::Anonymous;
        self.disconnect(ControllerSlot::Seed);
        let returned = self.wait_for_session_after(before).await;
        let second = self.start_controller(ControllerSlot::Second, at);
        let has_moved = returned.is_ok() && second.is_ok() && self.wait_at_second().await;
        // Whatever the result, the first controller behaves properly again.
        self.behaviour = Behaviour::Proper;
        self.disconnect(ControllerSlot::Seed);
        let _second = second?;
        returned?;
        if !has_moved {
            return Err(failed("it stayed with a controller that does not say who it is"));
        }
        self.move_to_seed().await?;
        self.expect_good_list_survives_reconnect().await?;
        Ok("it went to the member".to_owned())
    }

    /// One member accepts connections and never answers.
    pub(super) async fn mute_member(&mut self) -> CaseResult {
        let at = self.reserve()?;
        let members = vec![
            self.listed(ControllerSlot::Seed, &self.endpoint),
            self.listed(ControllerSlot::Second, &at.endpoint),
        ];
        // The kernel completes connections to this listener, but nothing reads from them.
        let _mute = at
            .listen()
            .map_err(|why| CaseFailure::Skipped(format!("another controller cannot listen: {why}")))?;
        let list = self.draft_next_version(members.clone());
        self.offer_until_acked(ControllerSlot::Seed, list).await?;
        // The router may now connect to the mute member.
        self.disconnect(ControllerSlot::Seed);
        let newer = self.draft_next_version(members);
        let seen = self.offer_until_acked(ControllerSlot::Seed, newer).await?;
        self.expect_good_list_survives_reconnect().await?;
        Ok(format!("{seen} beside a mute member"))
    }

    /// The router accepts a valid list whose controllers are all dead, and must then return to its seed.
    pub(super) async fn dead_controllers(&mut self) -> CaseResult {
        let reserved = (0..DEAD).map(|_| self.reserve()).collect::<Result<Vec<_>, _>>()?;
        let first = self.id(ControllerSlot::Third) + 1;
        let controllers = (first..)
            .zip(&reserved)
            .map(|(id, dead)| (id, vec![dead.endpoint.to_string()]))
            .collect();
        let dead = self.draft_next_version(controllers);
        let seen = self.offer_until_acked(ControllerSlot::Seed, dead).await?;
        self.expect_reconnect().await?;
        let again = self.offer_good_list().await?;
        self.expect_good_list_survives_reconnect().await?;
        Ok(format!(
            "{seen} of dead controllers, came back to its seed, {again} there"
        ))
    }
}
