//! The methods of events and kinds that need no line in a declaration, and the events for changes of the state.

use strum::VariantArray as _;

use super::declarations::{Event, Kind};
use super::kinds::{Nature, Reporter};
use pilothouse_domain::state_change::{Changed, MemberChange, StateChange};

/// Most facts of an event, to keep it readable.
pub const FACTS_MAX: usize = 8;

impl Kind {
    /// The stable name.
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Whether the kind with this name is one of the conditions that the controllers derive from the current health of
    /// a service's servers.
    pub fn is_of_a_service(code: &str) -> bool {
        Self::named(code).is_some_and(|kind| kind.row().reporter == Reporter::Overview)
    }

    /// Whether several controllers may report one condition of the kind with this name.
    pub fn is_of_the_cluster(code: &str) -> bool {
        Self::named(code).is_some_and(|kind| kind.row().reporter.is_cluster_wide())
    }

    fn named(code: &str) -> Option<Self> {
        Self::VARIANTS.iter().copied().find(|kind| kind.as_str() == code)
    }

    /// Whether it is a condition, which lasts until the process that raised it resolves it.
    pub(super) fn is_condition(self) -> bool {
        self.row().nature != Nature::Once
    }
}

impl Event {
    /// The stable name of the kind.
    pub fn code(&self) -> &'static str {
        self.kind().as_str()
    }

    /// Whether several controllers may report the event. Its source is then the cluster, so that all reports are one
    /// event and one alert.
    pub const fn is_cluster_wide(&self) -> bool {
        self.kind().row().reporter.is_cluster_wide()
    }

    /// Whether a condition is reported again without news, compared with the last report of its kind and subject.
    pub(super) fn repeats(&self, before: &Self) -> bool {
        if self.kind().row().nature == Nature::Measured {
            self.severity() == before.severity()
        } else {
            self == before
        }
    }
}

impl From<StateChange> for Event {
    fn from(StateChange { index, what }: StateChange) -> Self {
        let (controller, name, how) = match what {
            Changed::Level(level) => return Self::LevelRaised { level, index },
            Changed::Member { controller, name, how } => (controller, name, how),
        };
        match how {
            MemberChange::Added => Self::ControllerAdded {
                controller,
                name,
                index,
            },
            MemberChange::Promoted => Self::ControllerPromoted {
                controller,
                name,
                index,
            },
            MemberChange::Demoted => Self::ControllerDemoted {
                controller,
                name,
                index,
            },
            MemberChange::Removed => Self::ControllerRemoved {
                controller,
                name,
                index,
            },
            MemberChange::Readdressed { at } => Self::ControllerReaddressed {
                controller,
                name,
                index,
                at,
            },
        }
    }
}
