//! Incidents that `model_tests` leaves out: a lost majority, a partition, a long interval and a changed check.
//!
//! The servers are the first primary, its successor, and a third. The sessions of a lost controller linger.

use std::collections::VecDeque;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};

use super::tests::{address, decide, name, policy, scope, view_since, with_saved};
use super::*;
use crate::following::tests::ModelRouter;
use crate::steering::Mode;
use crate::verdicts::{Verdict, VerdictSet};
use CheckOutcome::{Dead, Passed, Rejected, Unreachable};
use Incident::*;
use pilothouse_domain::fixtures::effort::seeds;
use pilothouse_domain::fixtures::id;

const STEP_MS: u64 = 125;
const FAULT_MS: u64 = 8_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::VariantArray)]
enum Incident {
    /// A minority is cut off, and its standby promotes itself. Routers reach both sides.
    SelfPromotion,
    /// The same, while the majority switches over to the third server.
    TwoPromotions,
    /// The majority dies with the primary, and later returns with what it has saved.
    ZoneLost,
    /// The same, but it only loses its network, and its primary steps down.
    ZoneCutOff,
    /// The same, but it is frozen, and wakes with its old results.
    ZoneFrozen,
    SwitchAsOneDies,
    SwitchAsMostDie,
    /// At an interval of 5 s.
    SwitchBack,
    /// One of two equal writers has a bad status for 2 s.
    Hiccup,
    /// A readiness check becomes a check for the primary.
    NewCheck,
    BalancedZoneLost,
    /// The majority is dead. A server has a bad status for 3 s, and then stops.
    BalancedStop,
    BalancedCutOff,
    /// The routers have sessions only with the minority.
    BalancedCutOffAlone,
}

struct Schedule {
    incident: Incident,
    change_ms: u64,
    healed_ms: u64,
    interval_ms: u64,
}

impl Schedule {
    fn new(incident: Incident, random: &mut StdRng) -> Self {
        let (change_ms, lasts_ms) = match incident {
            ZoneLost | ZoneFrozen | ZoneCutOff => (5_000..30_000, 37_000),
            SelfPromotion | TwoPromotions => (1_000..10_000, 16_000),
            SwitchBack => (7_000..12_000, 20_000),
            BalancedZoneLost => (0..1, 37_000),
            BalancedStop => (4_000..10_000, 37_000),
            _ => (0..4_000, 12_000),
        };
        Self {
            incident,
            change_ms: FAULT_MS + random.random_range(change_ms),
            healed_ms: FAULT_MS + lasts_ms,
            interval_ms: if incident == SwitchBack { 5_000 } else { 1_000 },
        }
    }

    /// The server that routers should use, and from when on.
    const fn right_server(&self) -> (usize, u64) {
        match self.incident {
            SelfPromotion | Hiccup | BalancedCutOff | BalancedCutOffAlone => (0, FAULT_MS - STEP_MS),
            NewCheck => (1, FAULT_MS - STEP_MS),
            SwitchBack => (0, self.change_ms),
            TwoPromotions => (2, self.change_ms),
            _ => (1, self.change_ms),
        }
    }

    fn is_balanced(&self) -> bool {
        matches!(
            self.incident,
            BalancedZoneLost | BalancedStop | BalancedCutOff | BalancedCutOffAlone
        )
    }

    fn is_split(&self, now_ms: u64) -> bool {
        matches!(
            self.incident,
            SelfPromotion | TwoPromotions | ZoneCutOff | BalancedCutOff | BalancedCutOffAlone
        ) && (FAULT_MS..self.healed_ms).contains(&now_ms)
    }

    fn servers(&self, in_minority: bool, now_ms: u64) -> [CheckOutcome; 3] {
        let has_changed = now_ms >= self.change_ms;
        let (old, new) = if has_changed {
            (Rejected, Passed)
        } else {
            (Passed, Rejected)
        };
        let is_during = (FAULT_MS..self.healed_ms).contains(&now_ms);
        let all = match self.incident {
            SelfPromotion => [Passed, new, Rejected],
            TwoPromotions => [old, new, new],
            ZoneLost | ZoneFrozen if is_during => [Dead, new, Dead],
            ZoneLost if has_changed => [Unreachable, new, Rejected],
            ZoneLost | ZoneFrozen | ZoneCutOff | SwitchAsOneDies | SwitchAsMostDie => [old, new, Rejected],
            SwitchBack if now_ms >= FAULT_MS => [new, old, Rejected],
            SwitchBack => [Passed, Rejected, Rejected],
            Hiccup if now_ms < self.change_ms + 2_000 => [old, Passed, Unreachable],
            Hiccup => [Passed, Passed, Unreachable],
            NewCheck => [Rejected, Passed, Rejected],
            BalancedZoneLost if is_during => [Dead, Passed, Dead],
            BalancedStop if now_ms >= self.change_ms + 3_000 => [Unreachable, Passed, Passed],
            BalancedStop => [old, Passed, Passed],
            BalancedZoneLost | BalancedCutOff | BalancedCutOffAlone => [Passed; 3],
        };
        [0, 1, 2].map(|server| {
            if self.is_split(now_ms) && in_minority != (server == 1) {
                Dead
            } else {
                all[server]
            }
        })
    }
}

#[derive(Default)]
struct Controller {
    in_minority: bool,
    dead_ms: std::ops::Range<u64>,
    /// Routers hear nothing from it.
    silent_ms: std::ops::Range<u64>,
    lingers_ms: u64,
    /// After a partition, its reports return this much later than its checks.
    reconnects_ms: u64,
    new_check_ms: u64,
    started_ms: u64,
    aggregator: CheckAggregator,
    histories: [AttemptHistory; 3],
    due_ms: [u64; 3],
    sent: Report,
    view: Option<VerdictSet>,
}

/// How long a router was wrong.
#[derive(Debug, Default, Clone, Copy)]
struct Harm {
    /// From the change until it was right.
    late_ms: u64,
    /// How long it was wrong after that.
    relapse_ms: u64,
    ends_wrong: bool,
}

struct World {
    random: StdRng,
    schedule: Schedule,
    addresses: [Address; 3],
    controllers: Vec<Controller>,
    /// The reports under way, by receiver and sender, with their times of arrival.
    links: Vec<Vec<VecDeque<(u64, Report)>>>,
    /// The second is of 0.7, which does not read the named primary.
    routers: [Router; 2],
}

#[derive(Default)]
struct Router {
    model: ModelRouter,
    was_right: bool,
    harm: Harm,
}

impl Controller {
    fn new(index: usize, size: usize, schedule: &Schedule, random: &mut StdRng) -> Self {
        let incident = schedule.incident;
        let in_minority = index < size / 2;
        let away_ms = FAULT_MS..schedule.healed_ms + STEP_MS * random.random_range(0..16);
        let dies = match incident {
            ZoneLost | ZoneFrozen | SwitchAsMostDie | BalancedZoneLost | BalancedStop => !in_minority,
            _ => incident == SwitchAsOneDies && index == 0,
        };
        let is_silent = dies || incident == ZoneCutOff && !in_minority;
        Self {
            in_minority,
            dead_ms: if dies { away_ms.clone() } else { 0..0 },
            silent_ms: if is_silent { away_ms } else { 0..0 },
            reconnects_ms: random.random_range(0..3_000),
            lingers_ms: random.random_range(10_000..30_000),
            new_check_ms: if incident == NewCheck {
                FAULT_MS + STEP_MS * random.random_range(0..5)
            } else {
                0
            },
            ..Self::default()
        }
    }

    fn check(&mut self, schedule: &Schedule, addresses: &[Address; 3], now_ms: u64) -> ServiceResults {
        let has_old_check = now_ms < self.new_check_ms;
        let mut own = ServiceResults {
            policy: Policy {
                interval_ms: schedule.interval_ms.try_into().unwrap(),
                ..policy(!schedule.is_balanced() && !has_old_check)
            },
            results: BTreeMap::new(),
        };
        let servers = if has_old_check {
            [Passed; 3]
        } else {
            schedule.servers(self.in_minority, now_ms)
        };
        for (server, history) in self.histories.iter_mut().enumerate() {
            if now_ms >= self.due_ms[server] {
                let repeats_early = history.attempted(servers[server] == Passed);
                history.responded(CheckResult::new(servers[server], ""), now_ms);
                self.due_ms[server] = now_ms + schedule.interval_ms / if repeats_early { 4 } else { 1 };
            }
            own.results
                .extend(history.result().map(|result| (addresses[server].clone(), result)));
        }
        own
    }
}

impl World {
    fn new(incident: Incident, seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let size: usize = *[3, 3, 3, 5].choose(&mut random).unwrap();
        let mut addresses = [0, 1, 2].map(address);
        addresses.shuffle(&mut random);
        let schedule = Schedule::new(incident, &mut random);
        let saved = Primary {
            term: random.random_range(1..6),
            address: addresses[0].clone(),
        };
        let mut controllers = Vec::new();
        for index in 0..size {
            let mut controller = Controller::new(index, size, &schedule, &mut random);
            if !schedule.is_balanced() && incident != NewCheck {
                controller.aggregator = with_saved(Some(saved.clone()));
            }
            controllers.push(controller);
        }
        Self {
            random,
            schedule,
            addresses,
            controllers,
            links: vec![vec![VecDeque::new(); size]; size],
            routers: Default::default(),
        }
    }

    fn run(mut self) -> [Harm; 2] {
        for now_ms in (0..(self.schedule.healed_ms + 10_000) / STEP_MS).map(|step| step * STEP_MS) {
            (0..self.controllers.len()).for_each(|index| self.run_controller(index, now_ms));
            self.run_routers(now_ms);
        }
        self.routers.map(|router| router.harm)
    }

    fn run_controller(&mut self, index: usize, now_ms: u64) {
        let size = self.controllers.len();
        let schedule = &self.schedule;
        let this = &mut self.controllers[index];
        let is_silent = this.silent_ms.contains(&now_ms);
        this.view.take_if(|_| is_silent && now_ms >= FAULT_MS + this.lingers_ms);
        if this.dead_ms.contains(&now_ms) {
            return self.links[index].iter_mut().for_each(VecDeque::clear);
        }
        let restarts = now_ms == this.dead_ms.end && schedule.incident != ZoneFrozen;
        if restarts {
            this.aggregator = CheckAggregator::new(this.aggregator.report(Default::default()));
            this.started_ms = now_ms;
        }
        if restarts || now_ms == this.new_check_ms {
            this.histories = Default::default();
            this.due_ms = [(); 3].map(|()| now_ms + self.random.random_range(0..schedule.interval_ms));
        }
        let own_ms = now_ms - this.started_ms;
        for (from, link) in (1..).zip(&mut self.links[index]) {
            while let Some((_, report)) = link.pop_front_if(|(arrival_ms, _)| *arrival_ms <= now_ms) {
                this.aggregator.receive(id(from), report, own_ms);
            }
        }
        let own = this.check(schedule, &self.addresses, now_ms);
        let mut scope = scope(size);
        scope
            .defined
            .extend(own.policy.primary.then(|| (name(), ServiceKind::Primary)));
        let report = decide(&mut this.aggregator, index, own, &scope, own_ms);
        if !is_silent {
            this.view = view_since(&this.aggregator, this.started_ms);
        }
        if report != this.sent || own_ms.is_multiple_of(1_000) {
            let is_split = schedule.is_split(now_ms) || schedule.is_split(now_ms.saturating_sub(this.reconnects_ms));
            for to in (0..size).filter(|to| *to != index) {
                if !is_split || (to < size / 2) == this.in_minority {
                    self.links[to][index].push_back((now_ms + self.random.random_range(0..400), report.clone()));
                }
            }
            this.sent = report;
        }
    }

    fn run_routers(&mut self, now_ms: u64) {
        let schedule = &self.schedule;
        let incident = schedule.incident;
        let (wanted, from_ms) = schedule.right_server();
        let size = self.controllers.len();
        let reached = if incident == BalancedCutOffAlone {
            size / 2
        } else {
            size
        };
        let sessions = [&self.controllers[0], &self.controllers[reached - 1]];
        let mut views: Vec<_> = sessions.iter().filter_map(|session| session.view.clone()).collect();
        for router in &mut self.routers {
            let view = router.model.hear(&self.addresses, &views);
            views.iter_mut().flatten().for_each(|(_, view)| view.named = None);
            let is_recovering =
                incident == BalancedZoneLost && (schedule.healed_ms..schedule.healed_ms + 6_000).contains(&now_ms);
            if now_ms < from_ms || is_recovering {
                continue;
            }
            let is_right = match &router.model.mode() {
                Mode::Primary(Some(primary)) => *primary == self.addresses[wanted],
                _ if schedule.is_balanced() => {
                    let truth = Verdict::of(schedule.servers(false, now_ms)[0] == Passed);
                    view.and_then(|view| view.verdict(&self.addresses[0])) == Some(truth)
                }
                _ => incident == NewCheck && now_ms < FAULT_MS + 3_000,
            };
            router.was_right |= is_right;
            router.harm.ends_wrong = !is_right;
            if !router.was_right {
                router.harm.late_ms += STEP_MS;
            } else if !is_right {
                router.harm.relapse_ms += STEP_MS;
            }
        }
    }
}

#[test]
fn routers_end_right_and_in_time() {
    let mut violations = Vec::new();
    for &incident in <Incident as strum::VariantArray>::VARIANTS {
        let (late_ms, relapse_ms) = match incident {
            // A router may follow a controller that is cut off, until the partition ends.
            SelfPromotion | TwoPromotions | BalancedCutOffAlone => (20_000, 20_000),
            // Until the lost sessions end.
            BalancedZoneLost => (30_000, 0),
            ZoneFrozen => (2_000, 1_500),
            SwitchAsMostDie | SwitchBack => (7_000, 0),
            _ => (2_000, 0),
        };
        for seed in seeds(5) {
            let harms = World::new(incident, seed).run();
            if harms
                .iter()
                .any(|harm| harm.ends_wrong || harm.late_ms > late_ms || harm.relapse_ms > relapse_ms)
            {
                violations.push(format!("{incident:?}, seed {seed}: {harms:?}"));
            }
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}
