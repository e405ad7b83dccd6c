//! The flags of `controller run` for the invitation of a restore.

use std::path::PathBuf;

use clap::{Arg, ArgAction, ArgMatches, Args, FromArgMatches, value_parser};

const SNAPSHOT: &str = "snapshot";
const DESPITE_ANSWERS: &str = "despite_answers";

/// Only `controller run` declares these flags. The commands that share its other flags have a `--despite-answers` of
/// their own, so this type declares nothing when it is flattened.
#[doc(hidden)]
#[derive(Debug, Clone, Default)]
pub struct RestoreFlags {
    pub(crate) snapshot: Option<PathBuf>,
    pub(crate) despite_answers: bool,
}

impl RestoreFlags {
    pub(crate) fn arguments() -> [Arg; 2] {
        let snapshot = Arg::new(SNAPSHOT)
            .long("snapshot")
            .value_name("FILE")
            .value_parser(value_parser!(PathBuf))
            .requires("invitation")
            .help("Snapshot for an invitation of `cluster restore`; only the first start reads it, and saves --check and --service");
        let despite_answers = Arg::new(DESPITE_ANSWERS)
            .long("despite-answers")
            .action(ArgAction::SetTrue)
            .requires(SNAPSHOT)
            .help("Restore although controllers of the snapshot's cluster still answer; what only they have is lost");
        [snapshot, despite_answers]
    }
}

impl Args for RestoreFlags {
    fn augment_args(command: clap::Command) -> clap::Command {
        command
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        command
    }
}

impl FromArgMatches for RestoreFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self {
            snapshot: matches.try_get_one(SNAPSHOT).ok().flatten().cloned(),
            despite_answers: matches!(matches.try_get_one(DESPITE_ANSWERS), Ok(Some(true))),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}
