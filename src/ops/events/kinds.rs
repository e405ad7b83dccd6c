//! What all events of one kind have in common: who reports them, whether they last, and their usual severity.

use super::severity::Severity;

/// The process that reports an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reporter {
    Router,
    /// Routers and controllers, each about itself.
    Both,
    /// Each controller, about what it has observed itself.
    Controller,
    /// Only the controller that leads.
    Leader,
    /// Several controllers, whose reports are one event and one alert.
    Cluster,
    /// As `Cluster`, for a condition that follows from the current health of a service's servers.
    Overview,
}

impl Reporter {
    pub(super) const fn is_cluster_wide(self) -> bool {
        matches!(self, Self::Cluster | Self::Overview)
    }
}

/// Whether an event lasts, and when raising it again counts as a new event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Nature {
    /// An event without duration.
    Once,
    /// A condition: it lasts until the process that raised it resolves it. Raising it again is a new event if any of
    /// its fields has changed.
    Lasting,
    /// A condition whose values change with every check. Raising it again updates those values, and is a new event only
    /// if its severity has changed.
    Measured,
}

pub(super) struct Row {
    pub(super) reporter: Reporter,
    pub(super) nature: Nature,
    /// The usual severity. An event's fields can change it.
    pub(super) severity: Severity,
    #[cfg(test)]
    pub(super) meaning: &'static str,
}

impl Row {
    /// Whether several controllers report one event of this kind, so that they need a common number for it.
    pub(super) const fn needs_occasion(&self) -> bool {
        self.reporter.is_cluster_wide() && matches!(self.nature, Nature::Once)
    }
}
