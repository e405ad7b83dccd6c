//! What follows from an event: its severity, subject, hint and facts.

use serde::{Deserialize, Serialize};
use strum::{EnumMessage as _, EnumString, IntoStaticStr};

use super::event::{Event, Kind};
use super::phrases::listed;
use super::subject::Subject;
use pilothouse_domain::acceptance::RefusalKind;
use pilothouse_domain::state_change::{Changed, MemberChange, StateChange};

const UNKNOWN_TOKEN: &str = "token_unknown";

/// Most facts of an event, to keep it readable.
pub const FACTS_MAX: usize = 8;

#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, EnumString, IntoStaticStr,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum Severity {
    Info,
    /// A problem that was handled, or may need attention.
    Warning,
    /// An operator must act.
    Error,
}

impl Severity {
    /// The stable name.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        name.parse().ok()
    }
}

/// Facts with the names of the variables that hold them.
macro_rules! facts {
    ($($name:ident),+) => { vec![$((stringify!($name), $name.to_string())),+] };
}

impl Event {
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.into()
    }

    /// The stable name of the kind.
    #[must_use]
    pub fn code(&self) -> &'static str {
        self.kind().as_str()
    }

    /// The severity, which can depend on the facts. It is a warning unless the event is listed here.
    #[must_use]
    pub fn severity(&self) -> Severity {
        match self {
            Self::OfferRefused { late: true, .. } | Self::RouterRefused { late: true, .. } => Severity::Info,
            Self::OfferRefused { reason, .. } if disagrees(reason) => Severity::Error,
            Self::RouterRefused { reason, .. } if disagrees(reason) => Severity::Error,
            // Anyone can send unknown tokens, so they must not raise warnings.
            Self::EnrolmentRefused { reason: UNKNOWN_TOKEN, .. }
            // Some networks do not route a host to its own public address, although it works for others.
            | Self::AddressSilent { .. }
            | Self::MemberBehind { receives: true, .. }
            | Self::RunningOnSeeds { first: true, .. }
            | Self::SessionSuperseded { .. }
            | Self::Recovered { .. } | Self::RouterRegistered { .. }
            | Self::Removed
            | Self::CertificateReplaced { .. } => Severity::Info,
            Self::PublicationWithheld { .. }
            | Self::NotSaved { .. }
            | Self::StateDiffers { .. }
            | Self::ControllerReturned { .. }
            | Self::NoControllerReachable { .. }
            | Self::CertificateUnusable { .. }
            | Self::CertificateExpires { over: true, .. }
            | Self::NotListening { .. }
            | Self::NotRenewed { urgent: true, .. }
            | Self::TaskPanicked { .. }
            | Self::OutputStale { .. }
            | Self::DiskHangs | Self::BackupOld { .. }
            | Self::DiskFull { .. }
            | Self::MemberWentBack { .. }
            | Self::MemberTwice { .. }
            | Self::MemberDown { urgent: true, .. }
            | Self::ClusterWentBack { .. }
            | Self::TimeAhead { .. }
            | Self::NoLeader { .. }
            | Self::QuorumLost { .. }
            | Self::EpochsDiffer { .. }
            | Self::AddressDiffers { .. }
            | Self::RoutersAhead { .. } => Severity::Error,
            _ if self.occasion().is_some() => Severity::Info,
            _ => Severity::Warning,
        }
    }

    /// What the event is about: what its first fact names if that is a controller or a router, else this process.
    #[must_use]
    pub fn subject(&self) -> Subject {
        match self {
            Self::OfferRefused { from, .. } => from.clone(),
            Self::LimitNear { what, .. } => Subject::Limit(what),
            Self::FileSetAside { path, .. } => Subject::File(path.clone()),
            Self::CertificateExpires { certificate, .. } => Subject::Certificate((*certificate).to_owned()),
            Self::NotListening { at, .. } => Subject::Address(at.clone()),
            // The router name of a request with an unknown token is worth nothing.
            Self::EnrolmentRefused { reason: UNKNOWN_TOKEN, .. } => Subject::Itself,
            _ => match self.facts().into_iter().next() {
                Some(("controller", id)) => Subject::Controller(id),
                Some(("router", id)) => Subject::Router(id),
                _ => Subject::Itself,
            },
        }
    }

    /// For an event that each controller notices: what distinguishes it from others of its kind and subject, by the same
    /// number on all controllers.
    pub(super) const fn occasion(&self) -> Option<u64> {
        match self {
            Self::LeaderChanged { term, .. } => Some(*term),
            Self::ControllerAdded { index, .. }
            | Self::ControllerPromoted { index, .. }
            | Self::ControllerDemoted { index, .. }
            | Self::ControllerRemoved { index, .. }
            | Self::ControllerReaddressed { index, .. }
            | Self::LevelRaised { index, .. } => Some(*index),
            Self::ListPublished { version, .. } => Some(version.index),
            _ => None,
        }
    }

    /// Whether several controllers may report the event. Its source is then the cluster, so that all reports are one
    /// event and one alert.
    #[must_use]
    pub const fn is_cluster_wide(&self) -> bool {
        self.occasion().is_some()
            || matches!(self, Self::NoLeader { .. } | Self::MemberDown { .. } | Self::MemberBehind { .. })
            || matches!(self, Self::RoutersLost { .. } | Self::CapacityShort { .. })
    }

    /// Whether a condition is reported again without news, compared with the last report of its kind and subject.
    pub(super) fn repeats(&self, before: &Self) -> bool {
        if self.kind().is_measured() {
            self.severity() == before.severity()
        } else {
            self == before
        }
    }

    #[must_use]
    pub fn hint(&self) -> &str {
        match self {
            Self::OfferRefused { late: true, .. } | Self::RouterRefused { late: true, .. } => {
                "no action needed: a newer list overtook the offer, and the slower controller will receive it too"
            }
            Self::OfferRefused { hint, .. } => hint,
            Self::EnrolmentRefused { hint, .. } | Self::UpgradeBlocked { hint, .. } | Self::LimitNear { hint, .. } => {
                hint
            }
            Self::ListPublished { behind: 0, .. } => "no action needed",
            Self::MemberBehind { receives: true, .. } => {
                "no action needed: it catches up; `pilothouse cluster status` shows its progress"
            }
            _ => self.get_message().unwrap_or_default(),
        }
    }

    /// The facts as names and values in a fixed order, at most [`FACTS_MAX`]. They are for programs.
    #[must_use]
    pub fn facts(&self) -> Vec<(&'static str, String)> {
        match self {
            Self::OfferRefused { from, at, reason, late, .. } => facts![from, at, reason, late],
            Self::RouterRefused { router, reason, late, .. } => facts![router, reason, late],
            Self::FileSetAside { path, kept_as, .. } => facts![path, kept_as],
            Self::ControllerReturned { controller, version } => facts![controller, version],
            Self::Recovered { before, version } => facts![before, version],
            Self::TrustReset { before, version, from } => facts![before, version, from],
            Self::TaskPanicked { task, .. } => facts![task],
            Self::CertificateReplaced { principal } => facts![principal],
            Self::SessionSuperseded { router } => facts![router],
            Self::EnrolmentRefused { router, reason, .. } => facts![router, reason],
            Self::LeaderChanged { leader: controller, term, before: None } => facts![controller, term],
            Self::LeaderChanged { leader: controller, term, before: Some(before) } => facts![controller, term, before],
            Self::ControllerAdded { controller, name, index }
            | Self::ControllerPromoted { controller, name, index }
            | Self::ControllerDemoted { controller, name, index }
            | Self::ControllerRemoved { controller, name, index }
            | Self::ControllerReaddressed { controller, name, index, .. } => facts![controller, name, index],
            Self::LevelRaised { level, index } => facts![level, index],
            Self::ListPublished { version, routers, behind } => facts![version, routers, behind],
            Self::FellBack { to, .. } => facts![to],
            Self::RunningOnSeeds { first, .. } => facts![first],
            Self::NoControllerReachable { after, known, held } => {
                let (after_s, held) = (after.as_secs(), held.as_deref().unwrap_or("none"));
                facts![after_s, known, held]
            }
            Self::PublicationWithheld { reason, .. } => facts![reason],
            Self::StateDiffers { controller, index } => facts![controller, index],
            Self::UpgradeBlocked { level, .. } => facts![level],
            Self::CertificateExpires { certificate, within, over } => facts![certificate, within, over],
            Self::NotListening { at, .. } => facts![at],
            Self::NotRenewed { urgent, .. } => facts![urgent],
            Self::OutputStale { output, .. } => facts![output],
            Self::ClusterWentBack { leader } => facts![leader],
            Self::TimingDiffers { controller, theirs, own } => facts![controller, theirs, own],
            Self::DiskSlow { sync_ms, allowed_ms } => facts![sync_ms, allowed_ms],
            Self::DiskFull { controller, free_mib, needed_mib } => facts![controller, free_mib, needed_mib],
            Self::MemberWentBack { controller } | Self::MemberTwice { controller } => facts![controller],
            Self::LinkSlow { controller, round_trip_ms, allowed_ms } => facts![controller, round_trip_ms, allowed_ms],
            Self::ClockOff { controller, by_s } => facts![controller, by_s],
            Self::TimeAhead { by_s } => facts![by_s],
            Self::DescriptorsShort { open, limit } => facts![open, limit],
            Self::RoutersAhead { routers, highest, committed } => facts![routers, highest, committed],
            Self::AddressDiffers { controller, listed, own, command } => facts![controller, listed, own, command],
            Self::AddressSilent { controller, addresses } => facts![controller, addresses],
            Self::NoLeader { by, silent } => vec![("by", by.to_string()), ("silent", listed(silent))],
            Self::QuorumLost { silent } => vec![("silent", listed(silent))],
            Self::MemberDown { controller, urgent } => facts![controller, urgent],
            Self::MemberBehind { controller, receives: receives_snapshot } => facts![controller, receives_snapshot],
            Self::DiskLow { controller, free_mib } => facts![controller, free_mib],
            Self::RouterRegistered { router, others } => facts![router, others],
            Self::RoutersLost { routers, examples } => facts![routers, examples],
            Self::BackupOld { age_s, every_s } => facts![age_s, every_s],
            Self::LimitNear { what, used, limit, .. } => facts![what, used, limit],
            Self::CapacityShort { sessions, capacity } => facts![sessions, capacity],
            Self::BacklogShort { limit } => facts![limit],
            Self::EpochsDiffer { controller, at, theirs, own } => {
                let theirs = theirs.map_or_else(|| "unknown".to_owned(), |epoch| epoch.to_string());
                facts![controller, at, theirs, own]
            }
            Self::Removed
            | Self::NotSaved { .. }
            | Self::CertificateUnusable { .. }
            | Self::BackupFailed { .. }
            | Self::DiskHangs => Vec::new(),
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
            MemberChange::Added => Self::ControllerAdded { controller, name, index },
            MemberChange::Promoted => Self::ControllerPromoted { controller, name, index },
            MemberChange::Demoted => Self::ControllerDemoted { controller, name, index },
            MemberChange::Removed => Self::ControllerRemoved { controller, name, index },
            MemberChange::Readdressed { at } => Self::ControllerReaddressed { controller, name, index, at },
        }
    }
}

/// Whether a refusal means that controllers contradict each other, which does not resolve by itself.
fn disagrees(reason: &str) -> bool {
    reason.parse().is_ok_and(RefusalKind::is_contradiction)
}
