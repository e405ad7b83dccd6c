//! Promise 15 under random schedules: the real rules of controllers and routers, with made-up servers and delays.
//!
//! A minority of the controllers is odd. The servers change once. Before that, and from some seconds after it, each
//! router must be right at every step. In between, none goes back from the new primary. `PILOTHOUSE_SEEDS` sets the
//! number of schedules.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::tests::{address, decide, name, policy, scope, view_since};
use super::*;
use crate::following::tests::ModelRouter;
use crate::steering::Mode;
use crate::verdicts::{RoutingVerdict, ServiceView, Verdict, VerdictSet, merged};
use CheckOutcome::{Passed, Rejected, Unreachable};
use pilothouse_domain::fixtures::effort::seeds;
use pilothouse_domain::fixtures::id;

const STEP_MS: u64 = 125;
const DELAY_MS_MAX: u64 = 400;
/// From a change to the agreement of all routers: a lost report, two checks, the patience with a primary, and delays.
const SETTLED_AFTER_MS: u64 = 9_000;
const CHANGE_MS: u64 = 16_000;
const END_MS: u64 = 32_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::VariantArray)]
enum Oddity {
    Blind,
    RejectsAll,
    PassesAll,
    /// It passes the servers that fail, and the reverse.
    Inverted,
    Flapping,
    CannotRun,
    /// Its checks are late, and its messages take longer.
    Slow,
    Restarted,
    /// It reaches only routers and the last server.
    CutOff,
    RestartedAndCutOff,
    /// Its host is gone, and its sessions linger.
    Lost,
    /// It exchanges nothing, and sends routers its own results.
    Release07,
}

/// Whether it has a primary, and what its servers do before and after the change.
type Application = (bool, [CheckOutcome; 3], [CheckOutcome; 3]);
const APPLICATIONS: [Application; 7] = [
    (false, [Passed; 3], [Passed, Rejected, Unreachable]),
    (false, [Rejected, Passed, Unreachable], [Passed; 3]),
    (true, [Passed, Rejected, Rejected], [Rejected, Passed, Rejected]),
    (true, [Rejected, Passed, Rejected], [Rejected, Unreachable, Passed]),
    (true, [Unreachable, Passed, Rejected], [Passed, Passed, Rejected]),
    (true, [Passed; 3], [Unreachable, Passed, Passed]),
    (true, [Passed; 3], [Passed, Passed, Rejected]),
];

#[derive(Default)]
struct Controller {
    oddity: Option<Oddity>,
    odd_ms: std::ops::Range<u64>,
    started_ms: u64,
    aggregator: CheckAggregator,
    histories: [AttemptHistory; 3],
    due_ms: [u64; 3],
    sent: Report,
    /// What its sessions have, on the model's clock.
    view: Option<VerdictSet>,
}

impl Controller {
    fn oddity(&self, now_ms: u64) -> Option<Oddity> {
        self.oddity
            .filter(|oddity| *oddity == Oddity::Release07 || self.odd_ms.contains(&now_ms))
    }

    fn is_isolated(&self, now_ms: u64) -> bool {
        matches!(
            self.oddity(now_ms),
            Some(Oddity::CutOff | Oddity::RestartedAndCutOff | Oddity::Lost)
        )
    }

    fn restart(&mut self, now_ms: u64) {
        self.aggregator = CheckAggregator::new(self.aggregator.report(Default::default()));
        self.histories = Default::default();
        self.started_ms = now_ms;
        self.view = None;
    }

    fn check(
        &mut self,
        servers: [CheckOutcome; 3],
        random: &mut StdRng,
        now_ms: u64,
    ) -> BTreeMap<Address, CheckResult> {
        for (index, truth) in servers.into_iter().enumerate() {
            if now_ms < self.due_ms[index] {
                continue;
            }
            let outcome = match self.oddity(now_ms) {
                Some(Oddity::Blind) => CheckOutcome::Dead,
                Some(Oddity::RejectsAll) => Rejected,
                Some(Oddity::PassesAll) => Passed,
                Some(Oddity::Inverted) if truth == Passed => Rejected,
                Some(Oddity::Inverted) => Passed,
                Some(Oddity::CannotRun) => CheckOutcome::CannotRun,
                Some(Oddity::Flapping) => *[Passed, Passed, Rejected, Unreachable].choose(random).unwrap(),
                Some(Oddity::Slow) if random.random() => Unreachable,
                _ if self.is_isolated(now_ms) && index != 2 => CheckOutcome::Dead,
                _ => truth,
            };
            let repeats_early = self.histories[index].attempted(outcome == Passed);
            self.histories[index].responded(CheckResult::new(outcome, ""), now_ms);
            self.due_ms[index] = now_ms + if repeats_early { 250 } else { 1_000 };
        }
        (0..3)
            .filter_map(|index| Some((address(index), self.histories[index].result()?)))
            .collect()
    }

    fn publish(&mut self, own: &ServiceResults, now_ms: u64) {
        if self.oddity != Some(Oddity::Release07) {
            self.view = view_since(&self.aggregator, self.started_ms);
            return;
        }
        let service = self.view.get_or_insert_default().entry(name()).or_default();
        service.primary = own.policy.primary;
        for (address, result) in &own.results {
            let status = if result.outcome == Passed {
                RoutingVerdict::Passing
            } else {
                RoutingVerdict::Failing
            };
            if service.status(address) != Some(status) {
                service.verdicts.insert(address.clone(), (status, now_ms.cast_signed()));
            }
        }
    }
}

struct World {
    random: StdRng,
    scope: Scope,
    application: Application,
    controllers: Vec<Controller>,
    /// The reports under way from one controller to another, in order, with their times of arrival.
    links: BTreeMap<(usize, usize), std::collections::VecDeque<(u64, Report)>>,
    /// By its two controllers, and whether it is of 0.7.
    routers: BTreeMap<(usize, usize, bool), ModelRouter>,
    agreed: Option<Mode>,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let size = *[1, 2, 3, 3, 3, 3, 5].choose(&mut random).unwrap();
        let mut controllers = Vec::new();
        for index in 0..size {
            let oddities = match size {
                // They cannot outvote a wrong controller.
                1 => &[Oddity::Restarted][..],
                2 => &[Oddity::Restarted, Oddity::CannotRun, Oddity::Release07],
                _ => <Oddity as strum::VariantArray>::VARIANTS,
            };
            let from_ms = STEP_MS * random.random_range(40..200);
            controllers.push(Controller {
                oddity: oddities
                    .choose(&mut random)
                    .copied()
                    .filter(|_| index == 0 || index == 4),
                odd_ms: from_ms..from_ms + random.random_range(1_000..30_000),
                due_ms: [(); 3].map(|()| random.random_range(0..1_000)),
                ..Controller::default()
            });
        }
        Self {
            application: *APPLICATIONS.choose(&mut random).unwrap(),
            scope: scope(size),
            random,
            controllers,
            links: BTreeMap::new(),
            routers: BTreeMap::new(),
            agreed: None,
        }
    }

    fn servers(&self, now_ms: u64) -> [CheckOutcome; 3] {
        if now_ms < CHANGE_MS {
            self.application.1
        } else {
            self.application.2
        }
    }

    fn run_controller(&mut self, index: usize, now_ms: u64) {
        let servers = self.servers(now_ms);
        let size = self.controllers.len();
        let this = &mut self.controllers[index];
        let restarts = match this.oddity {
            Some(Oddity::Restarted | Oddity::RestartedAndCutOff) => now_ms == this.odd_ms.start,
            Some(Oddity::Lost) => now_ms == this.odd_ms.end.next_multiple_of(STEP_MS),
            _ => false,
        };
        if restarts {
            this.restart(now_ms);
        }
        let own_ms = now_ms - this.started_ms;
        for from in 0..size {
            let link = self.links.entry((from, index)).or_default();
            while let Some((_, report)) = link.pop_front_if(|(arrival_ms, _)| *arrival_ms <= now_ms) {
                if !this.is_isolated(now_ms) {
                    this.aggregator.receive(id(from as u64 + 1), report, own_ms);
                }
            }
        }
        if this.oddity(now_ms) == Some(Oddity::Lost) {
            return;
        }
        let own = ServiceResults {
            policy: policy(self.application.0),
            results: this.check(servers, &mut self.random, now_ms),
        };
        let mut report = Report::default();
        if this.oddity != Some(Oddity::Release07) {
            report = decide(&mut this.aggregator, index, own.clone(), &self.scope, own_ms);
        }
        this.publish(&own, now_ms);
        if !this.is_isolated(now_ms) && (report != this.sent || own_ms.is_multiple_of(1_000)) {
            let slowness = if this.oddity(now_ms) == Some(Oddity::Slow) {
                10
            } else {
                1
            };
            for to in (0..size).filter(|to| *to != index) {
                let arrival_ms = now_ms + self.random.random_range(0..slowness * DELAY_MS_MAX);
                self.links
                    .entry((index, to))
                    .or_default()
                    .push_back((arrival_ms, report.clone()));
            }
            this.sent = report;
        }
    }

    fn run_routers(&mut self, now_ms: u64) -> Result<(), String> {
        let is_settled = (4_000..CHANGE_MS).contains(&now_ms) || now_ms >= CHANGE_MS + SETTLED_AFTER_MS;
        let servers = self.servers(now_ms);
        let addresses = [0, 1, 2].map(address);
        let healthy: Vec<_> = (0..3)
            .filter(|index| servers[*index] == Passed)
            .map(|index| Mode::Primary(Some(address(index))))
            .collect();
        // A primary that keeps passing is never left.
        self.agreed.take_if(|agreed| !healthy.contains(agreed));
        let sound = 1 % self.controllers.len();
        for (other, is_old) in (0..self.controllers.len()).flat_map(|other| [(other, false), (other, true)]) {
            let sessions = [&self.controllers[sound], &self.controllers[other]];
            let mut views: Vec<_> = sessions.iter().filter_map(|session| session.view.clone()).collect();
            if is_old {
                views.iter_mut().flatten().for_each(|(_, view)| view.named = None);
            }
            let view = merged(views.iter()).and_then(|mut view| view.remove(&name()));
            let router = self.routers.entry((sound, other, is_old)).or_default();
            if is_settled
                && !is_old
                && self.random.random_ratio(1, 20)
                && view.as_ref().is_some_and(|view| view.named.is_some())
            {
                // It restarts with any past.
                *router = ModelRouter::with_saved(addresses.choose(&mut self.random).cloned());
            }
            let was_healthy = healthy.contains(&router.mode());
            router.hear(&addresses, &views);
            let mode = &router.mode();
            let is_right = if !self.application.0 {
                self.has_right_verdicts(&view.clone().unwrap_or_default(), is_settled, now_ms)
            } else if is_old && sessions[1].oddity.is_some_and(|oddity| oddity == Oddity::Release07) {
                !is_settled || healthy.contains(mode)
            } else if is_settled {
                healthy.contains(mode) && self.agreed.get_or_insert(mode.clone()) == mode
            } else {
                let goes_back = !is_old && was_healthy && !healthy.contains(mode);
                !goes_back && self.agreed.as_ref().is_none_or(|agreed| agreed == mode)
            };
            if !is_right {
                return Err(format!(
                    "router {other}, old: {is_old}, agreed: {:?}, {view:?}",
                    self.agreed
                ));
            }
        }
        Ok(())
    }

    /// A server that does not change has the right verdict all the time. A sole controller that restarts has none.
    fn has_right_verdicts(&self, view: &ServiceView, is_settled: bool, now_ms: u64) -> bool {
        let (_, before, after) = self.application;
        (0..3)
            .filter(|index| is_settled || before[*index] == after[*index])
            .all(|index| match view.verdict(&address(index)) {
                Some(verdict) => verdict == Verdict::of(self.servers(now_ms)[index] == Passed),
                None => !is_settled || self.controllers.len() == 1,
            })
    }
}

#[test]
fn one_bad_view_changes_nothing_for_clients() {
    let mut violations = Vec::new();
    for seed in seeds(60) {
        let mut world = World::new(seed);
        for now_ms in (0..END_MS / STEP_MS).map(|step| step * STEP_MS) {
            (0..world.controllers.len()).for_each(|index| world.run_controller(index, now_ms));
            if let Err(violation) = world.run_routers(now_ms) {
                let odd: Vec<_> = world
                    .controllers
                    .iter()
                    .map(|each| Some((each.oddity?, &each.odd_ms)))
                    .collect();
                violations.push(format!(
                    "seed {seed} at {now_ms} ms: {odd:?} {:?}: {violation}",
                    world.application
                ));
                break;
            }
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

/// The regular server fails at the change, and recovers at this time.
const RECOVERY_MS: u64 = CHANGE_MS + 10_000;

impl World {
    /// Server 1 is active, server 2 is its backup, and server 0 never works.
    fn with_backup(seed: u64, after_change: [CheckOutcome; 3]) -> Self {
        let mut world = Self::new(seed);
        world.application = (true, [Unreachable, Passed, Passed], after_change);
        world.scope.backups.insert(name(), [address(2)].into());
        // A cluster with backups has no controller of an older release.
        for controller in &mut world.controllers {
            controller.oddity.take_if(|oddity| *oddity == Oddity::Release07);
        }
        world
    }

    /// The times at which a router changes its primary. Each server recovers at its time in `recoveries_ms`.
    fn moves_ms(&mut self, recoveries_ms: [u64; 3], end_ms: u64) -> Vec<u64> {
        let addresses = [0, 1, 2].map(address);
        let mut router = ModelRouter::with_saved(Some(address(1)));
        let mut moves_ms = Vec::new();
        for now_ms in (0..end_ms).step_by(STEP_MS as usize) {
            for server in (0..3).filter(|server| now_ms >= recoveries_ms[*server]) {
                self.application.2[server] = self.application.1[server];
            }
            (0..self.controllers.len()).for_each(|index| self.run_controller(index, now_ms));
            let sessions = self.controllers.iter().take(2).flat_map(|controller| &controller.view);
            let before = router.mode();
            router.hear(&addresses, &Vec::from_iter(sessions.cloned()));
            moves_ms.extend((router.mode() != before).then_some(now_ms));
        }
        moves_ms
    }
}

#[test]
fn routers_go_to_the_backup_once_and_stay() {
    for seed in seeds(12) {
        let mut world = World::with_backup(seed, [Unreachable, Unreachable, Passed]);
        let moves_ms = world.moves_ms([RECOVERY_MS; 3], RECOVERY_MS + 30_000 + SETTLED_AFTER_MS);
        assert!(
            matches!(moves_ms[..], [CHANGE_MS..RECOVERY_MS]),
            "seed {seed}: {moves_ms:?}"
        );
    }
}

#[test]
fn with_failback_routers_go_to_the_backup_once_and_return_once() {
    for seed in seeds(12) {
        let mut world = World::with_backup(seed, [Unreachable, Unreachable, Passed]);
        world.scope.with_failback.insert(name());
        let moves_ms = world.moves_ms([RECOVERY_MS; 3], RECOVERY_MS + 30_000 + SETTLED_AFTER_MS);
        let is_right = matches!(moves_ms[..], [CHANGE_MS..RECOVERY_MS, back_ms] if back_ms >= RECOVERY_MS + 30_000);
        assert!(is_right, "seed {seed}: {moves_ms:?}, {:?}", world.controllers[0].oddity);
    }
}

#[test]
fn a_shared_break_moves_writers_only_if_the_primary_stays_away() {
    let mut violations = Vec::new();
    for seed in seeds(24) {
        let fault = if seed % 2 == 0 { Unreachable } else { Rejected };
        let mut world = World::with_backup(seed, [Unreachable, fault, fault]);
        let backup_ms = CHANGE_MS + world.random.random_range(1_000..10_000);
        let stays_away = seed % 3 == 0;
        // The phases of the checks and the delays of the reports take up the rest of the patience.
        let lag_ms = world.random.random_range(0..=1_000);
        let active_ms = if stays_away { u64::MAX } else { backup_ms + lag_ms };
        let moves_ms = world.moves_ms([0, active_ms, backup_ms], backup_ms + SETTLED_AFTER_MS);
        if moves_ms.len() != usize::from(stays_away) {
            let oddity = world.controllers[0].oddity;
            violations.push(format!(
                "seed {seed}: {fault:?} until {backup_ms}, {oddity:?}: {moves_ms:?}"
            ));
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}
