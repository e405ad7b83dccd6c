//! What a seed stands for: a cluster, its surroundings, and what happens to it. It does not depend on the product's
//! timing, so a seed keeps its plan when the product changes.

use std::path::PathBuf;

use rand::prelude::*;
use strum::{Display, VariantArray};

const ROUNDS: usize = 2;

/// What the command line decides instead of the seed.
#[derive(Clone, clap::Args)]
pub(crate) struct Choices {
    /// A dynamically linked binary
    #[arg(long, default_value = env!("CARGO_BIN_EXE_pilothouse"))]
    pub(crate) binary: PathBuf,
    /// The binary of the previous version, for mixed clusters
    #[arg(long)]
    pub(crate) older: Option<PathBuf>,
    /// Choose only among these faults, operations, episodes and hardships
    #[arg(long, value_delimiter = ',', value_parser = clap::builder::PossibleValuesParser::new(names()))]
    pub(crate) only: Vec<String>,
    /// Use real time, threads and TCP, with the faults that signals can cause
    #[arg(long)]
    pub(crate) real: bool,
    /// Log filter of the daemons; another one changes the order of threads
    #[arg(long, default_value = "info")]
    pub(crate) log: String,
}

/// Something that breaks for a few seconds.
#[derive(Debug, Clone, Copy, PartialEq, Display, VariantArray, strum::VariantNames)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum Fault {
    Kill,
    Stop,
    Freeze,
    PowerCut,
    PowerCutOfAll,
    SlowDisk,
    FullDisk,
    DamagedSnapshot,
    Partition,
    OneWayCut,
    RandomCuts,
    LossyLinks,
    ResetConnections,
    ClockJump,
    WrongNames,
    RouterPowerCut,
    RouterDamage,
}

/// What an operator does during faults.
#[derive(Debug, Clone, Copy, PartialEq, Display, VariantArray, strum::VariantNames)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum Operation {
    Add,
    Remove,
    Demote,
    Readdress,
    Transfer,
}

/// Something that begins with a healthy cluster, and ends with the documented remedy.
#[derive(Debug, Clone, Copy, PartialEq, Display, VariantArray, strum::VariantNames)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum Episode {
    Lies,
    ForgedEntries,
    Recover,
    Restore,
    ChangeVersion,
}

/// A fault that lasts. Writes must go on if a majority can talk, and otherwise resume soon after it.
#[derive(Debug, Clone, Copy, PartialEq, Display, VariantArray, strum::VariantNames)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum Hardship {
    SlowLeaderLinks,
    SlowLinks,
    SlowDisksAndKill,
    SlowLeaderDisk,
    Stalls,
    LeaderReachesOne,
    ShortOfDisk,
    UnevenDisksAndKill,
    UnevenLinksAndKill,
    LeaderIsWalledIn,
    LeaderReachesLaggard,
    StalledElection,
    StalledHandover,
    SuccessorDies,
    LeaderDiskStallsAfterCut,
    LeaderDropsLargePackets,
    StuckLeaderIsBusy,
    LeaderFeedsLaggard,
    CopiedController,
}

impl Hardship {
    /// Those that a seed can draw. The last five have seeds of their own, so that the regressions keep their plans.
    fn of_seed(seed: u64, choices: &Choices) -> &'static [Self] {
        let (others, with_copy) = Self::VARIANTS.split_at(Self::CopiedController as usize);
        let (others, with_backlog) = others.split_at(Self::StuckLeaderIsBusy as usize);
        let (usual, without_commits) = others.split_at(Self::LeaderDiskStallsAfterCut as usize);
        match seed % 8 {
            _ if !choices.only.is_empty() => Self::VARIANTS,
            4 if seed % 16 == 4 => with_copy,
            5 => without_commits,
            6 => with_backlog,
            _ => usual,
        }
    }
}

fn names() -> Vec<&'static str> {
    use strum::VariantNames as Names;
    [
        <Fault as Names>::VARIANTS,
        <Operation as Names>::VARIANTS,
        <Episode as Names>::VARIANTS,
        <Hardship as Names>::VARIANTS,
    ]
    .concat()
}

/// How controllers are addressed. Flaws of names are never repaired.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Names {
    Unused,
    Good,
    DeadAddressFirst,
    DeadNameserverFirst,
}

#[derive(Debug)]
pub(crate) struct Setup {
    pub(crate) founders: u8,
    pub(crate) tls: bool,
    pub(crate) names: Names,
    /// Whether routers have a seed at which a leftover of protocol 1 responds.
    pub(crate) outsider: bool,
    pub(crate) latency_ms: u64,
    pub(crate) snapshot_every_entries: u32,
}

pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) choices: Choices,
    pub(crate) setup: Setup,
    /// The faults and the operation of one round overlap.
    pub(crate) rounds: Vec<(Vec<Fault>, Option<Operation>)>,
    pub(crate) episode: Option<Episode>,
    pub(crate) hardship: Option<Hardship>,
}

impl Plan {
    pub(crate) fn new(seed: u64, choices: &Choices) -> Self {
        use Names::{DeadAddressFirst, DeadNameserverFirst, Good, Unused};
        let rng = &mut StdRng::seed_from_u64(seed);
        let names = pick(
            rng,
            &[Unused, Unused, Unused, Good, DeadAddressFirst, DeadNameserverFirst],
        );
        let mut setup = Setup {
            founders: pick(rng, &[3, 3, 3, 3, 3, 3, 4, 5]),
            tls: rng.random_bool(0.6),
            names: if choices.real { Unused } else { names },
            outsider: rng.random_bool(0.2),
            latency_ms: pick(rng, &[0, 0, 2, 8]),
            snapshot_every_entries: pick(rng, &[10, 10, 30, 20_000]),
        };
        let (faults, operations, episodes) = if choices.real {
            (
                &[Fault::Kill, Fault::Stop, Fault::Freeze][..],
                &[Operation::Transfer][..],
                &[][..],
            )
        } else {
            (Fault::VARIANTS, Operation::VARIANTS, Episode::VARIANTS)
        };
        let round = |_| {
            let count = rng.random_range(1..=3);
            (
                choices.among(rng, faults, count),
                choices.among(rng, operations, 1).pop(),
            )
        };
        let rounds = (0..ROUNDS).map(round).collect();
        let episode = choices.among(rng, episodes, 1).pop();
        let episode = episode.filter(|_| rng.random_bool(0.5) || !choices.only.is_empty());
        let episode = episode.filter(|episode| *episode != Episode::ChangeVersion || choices.older.is_some());
        if episode == Some(Episode::ChangeVersion) {
            // The least that version 0.4 accepts.
            setup.snapshot_every_entries = 100;
        }
        let hardship = choices.among(rng, Hardship::of_seed(seed, choices), 1).pop();
        let hardship = hardship.filter(|_| episode.is_none() && !choices.real);
        if hardship == Some(Hardship::LeaderFeedsLaggard) {
            // Otherwise the follower would get a snapshot instead of entries.
            setup.snapshot_every_entries = 20_000;
        }
        Self {
            hardship,
            seed,
            choices: choices.clone(),
            setup,
            rounds,
            episode,
        }
    }

    /// Whether some daemons start with the previous version.
    pub(crate) fn is_mixed(&self) -> bool {
        let has_stall = matches!(
            self.hardship,
            Some(Hardship::StalledElection | Hardship::StalledHandover)
        );
        let has_copy = self.hardship == Some(Hardship::CopiedController);
        let is_drawn = (has_stall && self.seed.is_multiple_of(8)) || (has_copy && self.seed.is_multiple_of(3));
        (is_drawn && self.choices.older.is_some()) || self.episode == Some(Episode::ChangeVersion)
    }
}

impl Choices {
    fn among<T: Copy + ToString>(&self, rng: &mut StdRng, all: &[T], count: usize) -> Vec<T> {
        let allowed = all
            .iter()
            .filter(|one| self.only.is_empty() || self.only.contains(&one.to_string()));
        allowed.copied().sample(rng, count)
    }
}

pub(crate) fn pick<T: Copy>(rng: &mut impl Rng, among: &[T]) -> T {
    *among.choose(rng).expect("there is a choice")
}
