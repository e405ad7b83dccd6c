//! What follows from an event: its severity, subject, hint and facts.
//!
//! The *subject* is what the event is about, the *hint* says what an operator should do, and the *facts* are its values
//! for programs. A *condition* is an event that lasts until it is resolved. `row` reads the table in `kinds`, which has
//! the properties that depend only on the kind.

use strum::EnumMessage as _;

use super::event::{Event, Kind};
use super::kinds::{Nature, Reporter, kind_of, row};
use super::phrases::listed;
use super::severity::Severity;
use super::subject::Subject;
use pilothouse_domain::acceptance::RefusalKind;
use pilothouse_domain::state_change::{Changed, MemberChange, StateChange};

/// The code of `TokenRefusal::Unknown`.
const UNKNOWN_TOKEN: &str = "token_unknown";

/// Most facts of an event, to keep it readable.
pub const FACTS_MAX: usize = 8;

impl Kind {
    /// The stable name.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Whether the kind with this name is one of the conditions that the controllers derive from the current health of
    /// a service's servers.
    #[must_use]
    pub fn is_of_a_service(code: &str) -> bool {
        let kinds = [
            Self::ServiceDown,
            Self::SeveralPrimaries,
            Self::NoReplica,
            Self::BackupInUse,
            Self::PrimaryReturning,
            Self::CheckLost,
            Self::RoutersCutOff,
            Self::AddressFailing,
        ];
        kinds.map(Self::as_str).contains(&code)
    }

    /// Whether several controllers may report one condition of the kind with this name.
    #[must_use]
    pub fn is_of_the_cluster(code: &str) -> bool {
        let mut kinds = <Self as strum::VariantArray>::VARIANTS.iter();
        kinds.any(|kind| kind.as_str() == code && row(*kind).reporter == Reporter::Cluster)
    }

    /// Whether it is a condition, which lasts until the process that raised it resolves it.
    pub(super) fn is_condition(self) -> bool {
        row(self).nature != Nature::Once
    }
}

/// Facts with the names of the variables that hold them.
macro_rules! facts {
    ($($name:ident),+) => { vec![$((stringify!($name), $name.to_string())),+] };
}

/// An exhaustive `match` on an event: first the variants whose facts are the listed fields, then ordinary arms.
macro_rules! match_facts {
    ($event:expr; $($variant:ident { $($field:ident),+ }),+; $($pattern:pat => $facts:expr,)+) => {
        match $event {
            $(Event::$variant { $($field,)+ .. } => facts![$($field),+],)+
            $($pattern => $facts,)+
        }
    };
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

    /// The severity, which can depend on the facts.
    #[must_use]
    pub fn severity(&self) -> Severity {
        match self {
            Self::OfferRefused { late: true, .. } | Self::RouterRefused { late: true, .. } => Severity::Info,
            Self::OfferRefused { reason, .. } if disagrees(reason) => Severity::Error,
            Self::RouterRefused { reason, .. } if disagrees(reason) => Severity::Error,
            // Anyone can send unknown tokens, so they must not raise warnings.
            Self::EnrolmentRefused {
                reason: UNKNOWN_TOKEN, ..
            }
            | Self::MemberBehind { receives: true, .. }
            | Self::RunningOnSeeds { first: true, .. } => Severity::Info,
            Self::CertificateExpires { over: true, .. }
            | Self::NotRenewed { urgent: true, .. }
            | Self::LinkDown { urgent: true, .. }
            | Self::MemberDown { urgent: true, .. } => Severity::Error,
            _ => row(self.kind()).severity,
        }
    }

    /// What the event is about. For the kinds that are not listed here, it is this process.
    #[must_use]
    pub fn subject(&self) -> Subject {
        match self {
            Self::OfferRefused { from, .. } => from.clone(),
            Self::LinkDown { one, other, .. } => Subject::Controller(format!("{one} to {other}")),
            Self::LimitNear { what, .. } => Subject::Limit(what),
            Self::ServiceDown { service, .. }
            | Self::SeveralPrimaries { service, .. }
            | Self::NoReplica { service, .. }
            | Self::BackupInUse { service, .. }
            | Self::PrimaryReturning { service, .. }
            | Self::CheckLost { service }
            | Self::RoutersCutOff { service, .. }
            | Self::PrimaryChanged { service, .. }
            | Self::CheckIneffective { service, .. } => Subject::Service(service.clone()),
            Self::AddressFailing { service, address, .. } | Self::AddressFlapping { service, address } => {
                Subject::Service(format!("{service} at {address}"))
            }
            Self::FileSetAside { path, .. } | Self::FileRepaired { path, .. } => Subject::File(path.clone()),
            Self::CertificateExpires { certificate, .. } => Subject::Certificate((*certificate).to_owned()),
            Self::NotListening { at, .. }
            | Self::ClientsRefused { at, .. }
            | Self::ServerUnresolved { address: at, .. }
            | Self::AlertsUndelivered { to: at, .. } => Subject::Address(at.clone()),
            // The router name in a request with an unknown token is unverified, so it does not become a subject.
            Self::EnrolmentRefused {
                reason: UNKNOWN_TOKEN, ..
            } => Subject::Itself,
            Self::RouterRefused { router, .. }
            | Self::SessionSuperseded { router, .. }
            | Self::RouterTwice { router, .. }
            | Self::EnrolmentRefused { router, .. }
            | Self::RouterRegistered { router, .. } => Subject::Router(router.clone()),
            Self::LeaderChanged { leader: controller, .. }
            | Self::ControllerReturned { controller, .. }
            | Self::ControllerAdded { controller, .. }
            | Self::ControllerPromoted { controller, .. }
            | Self::ControllerDemoted { controller, .. }
            | Self::ControllerRemoved { controller, .. }
            | Self::ControllerReaddressed { controller, .. }
            | Self::StateDiffers { controller, .. }
            | Self::TimingDiffers { controller, .. }
            | Self::DiskFull { controller, .. }
            | Self::MemberWentBack { controller, .. }
            | Self::MemberTwice { controller, .. }
            | Self::LinkSlow { controller, .. }
            | Self::ClockOff { controller, .. }
            | Self::AddressDiffers { controller, .. }
            | Self::AddressUnlisted { controller, .. }
            | Self::AddressSilent { controller, .. }
            | Self::AddressSpare { controller, .. }
            | Self::AddressTaken { controller, .. }
            | Self::MemberDown { controller, .. }
            | Self::MemberBehind { controller, .. }
            | Self::DiskLow { controller, .. }
            | Self::EpochsDiffer { controller, .. }
            | Self::LeaderUnsteady { controller, .. }
            | Self::CheckDisagrees { controller, .. }
            | Self::StorageLost { controller, .. }
            | Self::RoutersDependent { controller, .. }
            | Self::MemberForeign { controller, .. }
            | Self::MemberBlank { controller, .. }
            | Self::MemberTlsFailed { controller, .. }
            | Self::StorageReturned { controller }
            | Self::PromotionWaits { controller, .. } => Subject::Controller(controller.to_string()),
            _ => Subject::Itself,
        }
    }

    /// A number that identifies an event that every controller notices, such as the term of a new leader. It is the
    /// same on all controllers, and differs between the events of one kind and subject. It is `None` for the other
    /// events, which the reporting process numbers itself.
    pub(super) const fn occasion(&self) -> Option<u64> {
        match self {
            Self::LeaderChanged { term, .. } | Self::PrimaryChanged { term, .. } => Some(*term),
            Self::ControllerAdded { index, .. }
            | Self::ControllerPromoted { index, .. }
            | Self::ControllerDemoted { index, .. }
            | Self::ControllerRemoved { index, .. }
            | Self::ControllerReaddressed { index, .. }
            | Self::LevelRaised { index, .. } => Some(*index),
            Self::ListPublished { version, .. } | Self::ServicesChanged { version, .. } => Some(version.index),
            _ => None,
        }
    }

    /// Whether several controllers may report the event. Its source is then the cluster, so that all reports are one
    /// event and one alert.
    #[must_use]
    pub const fn is_cluster_wide(&self) -> bool {
        matches!(row(kind_of(self)).reporter, Reporter::Cluster)
    }

    /// Whether a condition is reported again without news, compared with the last report of its kind and subject.
    pub(super) fn repeats(&self, before: &Self) -> bool {
        if row(self.kind()).nature == Nature::Measured {
            self.severity() == before.severity()
        } else {
            self == before
        }
    }

    /// What the operator should do. Unless an arm here has the hint, it is the `strum(message)` of the variant.
    #[must_use]
    pub fn hint(&self) -> &str {
        match self {
            Self::HomeDiffers { remedy, .. } | Self::AddressTaken { remedy, .. } => remedy,
            Self::AddressUnlisted { command: None, .. } => {
                "in its controller.toml, set `advertise` to the addresses in `pilothouse cluster members`, and restart \
                 it; only if others do reach it there, list the address with `pilothouse cluster set-address`"
            }
            Self::DiskLow {
                free_inodes: Some(_), ..
            } => {
                "delete files on the disk of its data directory, because each file needs an inode (`df -i`); without \
                 inodes, it can neither write a snapshot nor start again"
            }
            Self::OfferRefused { late: true, .. } | Self::RouterRefused { late: true, .. } => {
                "no action needed: a newer list overtook the offer, and the slower controller will receive it too"
            }
            Self::OfferRefused { hint, .. } => hint,
            Self::EnrolmentRefused { hint, .. } | Self::UpgradeBlocked { hint, .. } | Self::LimitNear { hint, .. } => {
                hint
            }
            Self::ServicesHeldBack { hint, .. } | Self::ClientsRefused { hint, .. } => hint,
            Self::PublicationWithheld {
                reason: "unendorsed", ..
            } => {
                "routers keep the previous list: start the controllers that are down, even one that you are removing, or \
                 promote another voter"
            }
            Self::ServicesKept { .. } => {
                "define them again with `pilothouse cluster services set`, or end them with `cluster services retire`"
            }
            Self::OutputStale { output: "forward", .. } => {
                "the clients of that forwarder fail: fix that error on the router's host, and the router retries by \
                 itself"
            }
            Self::AlertsUndelivered { .. } => "check alerts.url, and the network to it; alerts use no HTTP proxy",
            Self::RouterTwice { .. } => {
                "a disk was cloned: stop the router on the clone, which is usually the host that has the sessions, and \
                 the original returns by itself; then follow `pilothouse help routers`"
            }
            Self::ClockWrong { by_s: 1.. } => {
                "set the clock, and turn on NTP; if it is right and the controllers were suspended, as on a laptop, wait: \
                 they hold their time back for ten minutes"
            }
            Self::ClockWrong { .. } => "set the clock, and turn on NTP: other programs on this host may depend on it",
            Self::RouterCertificatesEnd { .. } => {
                "`pilothouse routers show ID` says why: start the router in time, or enroll it again; if its host \
                 is gone, run `pilothouse routers forget ID`"
            }
            Self::ListPublished { behind: 0, .. } => "no action needed",
            Self::MemberBehind { receives: true, .. } => {
                "no action needed: it catches up; `pilothouse cluster status` shows its progress"
            }
            Self::ControllerPromoted { .. } | Self::ControllerDemoted { .. } | Self::ControllerReaddressed { .. } => {
                "no action needed: controllers and routers learn of it automatically"
            }
            Self::FellBack { .. } | Self::RunningOnSeeds { .. } => {
                "no action needed if a controller answers soon; otherwise run `pilothouse status` on the router's \
                 host"
            }
            Self::NoLeader { .. } | Self::QuorumLost { .. } => {
                "routers keep forwarding; first start the controllers that are down, or repair the network between \
                 them; only if they are lost for good, follow `pilothouse help recovery`"
            }
            _ => self.get_message().unwrap_or_default(),
        }
    }

    /// The facts as names and values in a fixed order, at most [`FACTS_MAX`]. They are for programs.
    #[must_use]
    #[allow(clippy::too_many_lines, reason = "it is a table, with a row for each event")]
    pub fn facts(&self) -> Vec<(&'static str, String)> {
        match_facts! {
            self;
            OfferRefused { from, at, reason, late },
            RouterRefused { router, reason, late },
            FileSetAside { path, kept_as }, FileRepaired { path },
            ControllerReturned { controller, version },
            Recovered { before, version },
            TrustReset { before, version, from },
            TaskPanicked { task },
            CertificateReplaced { principal },
            SessionSuperseded { router }, RouterTwice { router },
            EnrolmentRefused { router, reason },
            ControllerAdded { controller, name, index },
            ControllerPromoted { controller, name, index },
            ControllerDemoted { controller, name, index },
            ControllerRemoved { controller, name, index },
            ControllerReaddressed { controller, name, index },
            LevelRaised { level, index },
            ListPublished { version, routers, behind },
            FellBack { to }, RunningOnSeeds { first },
            PublicationWithheld { reason },
            StateDiffers { controller, index },
            UpgradeBlocked { level },
            CertificateExpires { certificate, within, over },
            NotListening { at }, AlertsUndelivered { to },
            NotRenewed { urgent },
            OutputStale { output },
            ClusterWentBack { leader },
            TimingDiffers { controller, theirs, own },
            DiskSlow { sync_ms, allowed_ms },
            DiskFull { controller, free_mib, needed_mib },
            MemberWentBack { controller },
            MemberTwice { controller, member, copy },
            LinkSlow { controller, round_trip_ms, allowed_ms },
            ClockOff { controller, by_s },
            TimeAhead { by_s }, ClockWrong { by_s },
            DescriptorsShort { open, limit },
            RoutersAhead { routers, highest, committed }, SecondVoterNeeded { routers },
            AddressDiffers { controller, listed, own, command },
            AddressSilent { controller, addresses }, AddressSpare { controller, addresses },
            AddressTaken { controller, other, at },
            MemberDown { controller, urgent },
            RouterRegistered { router, others },
            RoutersLost { routers, examples },
            BackupOld { age_s, every_s },
            LeaderUnsteady { controller, times }, PromotionWaits { controller, reason },
            TokenOfOtherCluster { token, own },
            ServicesKept { services },
            ClientsRefused { at, reason },
            ServiceDown { service }, AddressFailing { service, address }, SeveralPrimaries { service, addresses },
            PrimaryChanged { service, address, before }, CheckDisagrees { controller }, CheckIneffective { service },
            PrimaryIgnored { routers, examples }, NoReplica { service, address },
            RoutersCutOff { service, routers }, AddressFlapping { service, address }, ServerUnresolved { address },
            ChecksDiffer { services }, ServicesChanged { version },
            RouterCertificatesEnd { routers, examples },
            LimitNear { what, used, limit },
            CapacityShort { sessions, capacity },
            StorageLost { controller, path }, LinkDown { one, other, urgent },
            BackupInUse { service, address }, PrimaryReturning { service, address },
            NoPrimary { services }, PrimaryForgotten { services }, CheckLost { service },
            RoutersDependent { controller, routers, examples, after_s }, RoutersForeign { cluster, routers, examples },
            MemberForeign { controller, name, cluster }, MemberBlank { controller, name }, AddressOutdated { at },
            StorageReturned { controller }, MemberTlsFailed { controller, name },
            BacklogShort { limit };

            Self::LeaderChanged { leader: controller, term, before: None } => facts![controller, term],
            Self::LeaderChanged { leader: controller, term, before: Some(before) } => facts![controller, term, before],
            Self::NoControllerReachable { after, known, held } => {
                let after_s = after.as_secs();
                let held = held.as_deref().unwrap_or("none");
                facts![after_s, known, held]
            },
            Self::NoLeader { by, silent } => vec![("by", by.to_string()), ("silent", listed(silent))],
            Self::AddressUnlisted { controller, addresses, command: None } => facts![controller, addresses],
            Self::AddressUnlisted { controller, addresses, command: Some(command) } => facts![controller, addresses, command],
            Self::DiskLow { controller, free_mib, free_inodes: None } => facts![controller, free_mib],
            Self::DiskLow { controller, free_mib, free_inodes: Some(free_inodes) } => facts![controller, free_mib, free_inodes],
            Self::QuorumLost { silent } => vec![("silent", listed(silent))],
            Self::MemberBehind { controller, receives: receives_snapshot } => facts![controller, receives_snapshot],
            Self::EpochsDiffer { controller, at, theirs, own } => {
                let theirs = theirs.map_or_else(|| "unknown".to_owned(), |epoch| epoch.to_string());
                facts![controller, at, theirs, own]
            },
            Self::Removed | Self::DiskHangs | Self::ServicesHeldBack { .. } | Self::NameUnresolved { .. } => Vec::new(),
            Self::NotSaved { .. } | Self::CertificateUnusable { .. } | Self::BackupFailed { .. } => Vec::new(),
            Self::ChangeFailed { .. } | Self::CertificateUnsaved { .. } | Self::WritesStalled => Vec::new(),
            Self::HomeDiffers { .. } => Vec::new(),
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

/// Whether a refusal means that controllers contradict each other, which does not resolve by itself.
fn disagrees(reason: &str) -> bool {
    reason.parse().is_ok_and(RefusalKind::is_contradiction)
}
