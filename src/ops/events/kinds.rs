//! One row for each kind of event: who reports it, whether it lasts, its usual severity, and what it means.
//!
//! `BLESS=1 cargo test --lib reference` writes the page `event-kinds` of the guide from it.

use super::event::{Event, Kind};
use super::severity::Severity;

/// The process that reports an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reporter {
    Router,
    /// Routers and controllers, each about itself.
    Both,
    Controller,
    Leader,
    /// Several controllers, whose reports are one event and one alert.
    Cluster,
}

/// Whether an event lasts, and when raising it again counts as a new event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Nature {
    /// An event without duration.
    Once,
    /// A condition: it lasts until the process that raised it resolves it. Raising it again is a new event if any of
    /// its fields has changed.
    Lasting,
    /// A condition whose values change with every check. Raising it again is a new event only if its severity has
    /// changed.
    Measured,
}

pub(super) struct Row {
    pub(super) reporter: Reporter,
    pub(super) nature: Nature,
    /// The usual severity. [`super::Event::severity`] has the exceptions.
    pub(super) severity: Severity,
    #[cfg(test)]
    pub(super) meaning: &'static str,
}

/// Generates `kind_of` and `row` from rows of the form `Kind: Reporter, Nature, Severity, "meaning";`.
macro_rules! kinds {
    ($($kind:ident: $reporter:ident, $nature:ident, $severity:ident, $meaning:literal;)+) => {
        /// As `Kind::from`, but `const`.
        pub(super) const fn kind_of(event: &Event) -> Kind {
            match event {
                $(Event::$kind { .. } => Kind::$kind,)+
            }
        }

        pub(super) const fn row(kind: Kind) -> Row {
            match kind {
                $(Kind::$kind => Row {
                    reporter: Reporter::$reporter,
                    nature: Nature::$nature,
                    severity: Severity::$severity,
                    #[cfg(test)]
                    meaning: $meaning,
                },)+
            }
        }
    };
}

kinds! {
    OfferRefused: Router, Once, Warning,
        "The router refused a list that a controller offered. It is an error for two lists with the same version. \
         It is info if the list was merely late.";
    FileSetAside: Router, Once, Warning, "The router could not use a saved file and renamed it.";
    FileRepaired: Router, Once, Warning,
        "A saved file was emptied, deleted or damaged under the running router, which wrote it again within 10 s.";
    ControllerReturned: Router, Once, Error,
        "A removed controller offered a list of a later epoch, and the router adopted it.";
    Recovered: Router, Once, Info,
        "The router adopted the first list of a later epoch, because the cluster was recovered or restored.";
    TrustReset: Router, Once, Warning, "An operator made the router accept a list that it had refused.";
    TaskPanicked: Router, Once, Error, "A task of the router panicked and was restarted.";
    TokenOfOtherCluster: Router, Lasting, Warning,
        "An enrolled router was started with a token of another trust domain. Ends with a start without that token.";
    FellBack: Router, Lasting, Warning,
        "The router uses an older list, or no controller of its list answers. Ends when the router knows that it \
         holds the newest list.";
    RunningOnSeeds: Router, Lasting, Warning,
        "The router knows or reaches only its seeds. Ends like `fell_back`. It is info at the first start.";
    NoControllerReachable: Router, Lasting, Error,
        "The router has had no session for `no_controller_after_ms` (30 s). Ends when a controller answers.";
    NotSaved: Router, Lasting, Error,
        "The router cannot write its data directory, so the current or the next list is only in memory. Ends when \
         the list is saved.";
    NotListening: Router, Lasting, Error,
        "The address of the router's HTTP API is taken. Ends when the router listens.";
    NotRenewed: Router, Lasting, Warning,
        "Three attempts in a row to renew the certificate failed. Ends when it is renewed. It is an error when \
         less than a third of the certificate's lifetime, or less than a week, is left.";
    CertificateUnsaved: Router, Lasting, Warning,
        "The router cannot write its renewed certificate, and uses it from memory. Ends when it is saved.";
    OutputStale: Router, Lasting, Error,
        "An output fails, so its readers follow an older list. The message is that of the first output; `pilothouse \
         status` shows all. Ends when all work.";
    ServicesKept: Router, Lasting, Warning,
        "The list lacks a service without retiring it, so the router keeps its last addresses. Ends when a \
         controller has the service, or it is retired.";
    ClientsRefused: Router, Measured, Error,
        "A forwarder has refused a client because it has reached `connections_max`, or has run out of file descriptors \
         or source ports. Ends after 30 s without a refusal.";
    NameUnresolved: Router, Measured, Warning,
        "A host name of a service has never resolved, so the templates leave its address out. Ends when all resolve.";
    ClockWrong: Router, Measured, Warning,
        "The router's clock differs from the controllers' by more than five minutes. Ends when it is correct.";
    CertificateReplaced: Both, Once, Info, "New certificate files are in use.";
    CertificateUnusable: Both, Lasting, Error,
        "The certificate files cannot be used. The previous ones stay in use; a router that never had any serves \
         its saved list. Ends when the files are usable.";
    CertificateExpires: Both, Lasting, Warning,
        "The certificate expires within 30 days, 7 days or 1 day. Ends when it is replaced. It is an error once \
         expired.";
    RouterTwice: Both, Lasting, Warning,
        "Two hosts run under one router id, and the one that started first gets no session. Ends when it has one, \
         or after 20 minutes without its attempts.";
    AlertsUndelivered: Both, Measured, Warning,
        "Four posts in a row to a webhook failed. It must speak TLS 1.3 or plain text, and alerts use no HTTP \
         proxy. Ends when a post succeeds.";
    RouterRefused: Controller, Once, Warning,
        "A router refused a list that this controller offered. It is an error for two lists with the same \
         version. It is info if the list was merely late.";
    SessionSuperseded: Controller, Once, Info, "Two live routers use the same id.";
    EnrolmentRefused: Controller, Once, Warning,
        "A request for a certificate was rejected because of its join token, or because the grace of an expired \
         certificate does not apply. It is info if the token is unknown.";
    RouterRegistered: Controller, Once, Info,
        "A router registered for the first time. Routers that register in the same second share one event.";
    Removed: Controller, Once, Info, "This controller was removed from the cluster.";
    PublicationWithheld: Controller, Lasting, Error,
        "Routers would refuse the list that the controller was about to publish. Ends when it publishes a good \
         list.";
    BackupFailed: Controller, Lasting, Warning,
        "A snapshot could not be saved, or the command that copies it to another host failed. Ends when one \
         succeeds.";
    ClusterWentBack: Controller, Lasting, Error,
        "The leader has committed less than this controller holds. Ends when another controller leads.";
    TimingDiffers: Controller, Lasting, Warning,
        "A member runs with other heartbeat and election timeouts. Ends when they are equal.";
    DiskSlow: Controller, Measured, Warning,
        "A sync of the log takes longer than the election timeouts allow. Ends when syncs are faster.";
    DiskHangs: Controller, Measured, Error, "A sync of the log does not return. Ends when it returns.";
    DiskFull: Controller, Measured, Error,
        "The disk of a member has too little space. While no majority of the voters has room, no new routers are \
         registered. Ends when there is space.";
    MemberWentBack: Controller, Measured, Error,
        "A member runs on an older copy of its data directory. Ends when it is replaced.";
    MemberTwice: Controller, Measured, Error, "Two processes run as the same member. The event names both hosts. Ends when the copy stops.";
    DescriptorsShort: Controller, Measured, Warning,
        "Nearly all file descriptors are in use. Ends when some are free.";
    SecondVoterNeeded: Controller, Measured, Error,
        "Routers that held a list signed by two voters refuse that of a sole voter. Ends when a second one is promoted.";
    RoutersAhead: Controller, Measured, Error,
        "Routers hold newer lists than the committed one, and refuse it. Ends when no router does.";
    AddressDiffers: Controller, Measured, Error,
        "The membership has wrong addresses for the controller. The event names the command that corrects them. \
         Ends when both are equal.";
    AddressUnlisted: Controller, Lasting, Warning,
        "The controller is configured to advertise an address that the membership lacks. If the address works, the event \
         names the command that applies it. Ends when the address is listed, or no longer configured.";
    // Some networks do not route a host to its own public address, although it works for others.
    AddressSilent: Controller, Measured, Info,
        "The controller does not reach itself at one of its configured addresses. Ends when it does.";
    DiskLow: Controller, Measured, Warning,
        "The disk of the controller has less than 512 MiB or 1,000 inodes left. Ends when there is room.";
    BackupOld: Controller, Measured, Error,
        "No backup was completed for two of its intervals. Ends with the next one.";
    LimitNear: Controller, Measured, Warning,
        "Sessions, routers, tokens, bans, controllers, or the bytes of the list, of the log or of the garbage in \
         its files have reached 80 % of their limit. Ends below 75 %.";
    BacklogShort: Controller, Measured, Warning,
        "The kernel queues fewer new connections than routers may open at once. Ends when `net.core.somaxconn` is \
         raised.";
    EpochsDiffer: Controller, Measured, Error,
        "Another controller runs the same cluster in another epoch, because one of them was recovered without the \
         other. Ends when one of the two clusters is stopped.";
    LeaderUnsteady: Controller, Measured, Warning,
        "A voter with a higher priority than the leader's has lost the leadership within a minute, at least twice \
         in a row. Ends when it leads again.";
    PromotionWaits: Leader, Lasting, Warning,
        "An invited learner is drained, short of space, or cannot connect to a voter or the other way round. Ends \
         when that is mended, or `cluster demote` ends its promotion.";
    StateDiffers: Leader, Lasting, Error,
        "The replicated state of a member differs at the same position of the log. Ends when both are equal.";
    UpgradeBlocked: Leader, Lasting, Warning,
        "An upgrade could not be finalized for half an hour. Ends when it can be.";
    LinkSlow: Leader, Measured, Warning,
        "For 30 s, a member has answered too slowly for the configured profile, because of a busy CPU or a slow \
         network. Ends when it has been faster for 60 s.";
    ClockOff: Leader, Measured, Warning, "The clock of a member differs from the others. Ends when it is correct.";
    TimeAhead: Leader, Measured, Error,
        "The replicated time is ahead of the controllers' clocks. Ends when it is reset, or when the clocks reach \
         it.";
    QuorumLost: Leader, Measured, Error,
        "The leader has received no answer from a majority of the voters for 15 s. Ends when they answer.";
    LeaderChanged: Cluster, Once, Info, "A controller became the leader.";
    ControllerAdded: Cluster, Once, Info, "A controller was added as a learner.";
    ControllerPromoted: Cluster, Once, Info, "A learner became a voter.";
    ControllerDemoted: Cluster, Once, Info, "A voter became a learner.";
    ControllerRemoved: Cluster, Once, Info, "A controller was removed.";
    ControllerReaddressed: Cluster, Once, Info, "The addresses of a controller changed.";
    LevelRaised: Cluster, Once, Info, "The feature level was raised.";
    ListPublished: Cluster, Once, Info,
        "A controller list was published, and either all router sessions acknowledged it, or some did not within \
         60 s. A router usually has two.";
    WritesStalled: Leader, Lasting, Error,
        "The leader has not committed a waiting entry for 5 s, although a majority answers. Ends when it commits, or \
         no longer leads.";
    RoutersLost: Cluster, Lasting, Warning,
        "Registered routers have had no session for two minutes. It names their number and the three most \
         recent losses. Departed routers do not count. Ends when all are back or forgotten.";
    NoLeader: Cluster, Measured, Error,
        "A controller has not heard from a leader for 15 s. Ends when there is a leader.";
    MemberDown: Cluster, Measured, Warning,
        "A member has not answered for 60 s. Ends when it has answered for 10 s. It is an error if one more \
         failure would stop all changes.";
    MemberBehind: Cluster, Measured, Warning,
        "A member has lagged far behind for 60 s. Ends when it has caught up. It is info while it receives a \
         snapshot.";
    CapacityShort: Cluster, Measured, Warning,
        "With one controller fewer, the others could not hold all sessions. Ends when they could.";
    ServicesHeldBack: Cluster, Lasting, Warning,
        "The list does not follow `[services]` of the controllers: a service would lose its last address, or the \
         feature level is below 7. Ends when it does.";
    ServiceDown: Cluster, Measured, Error,
        "No server is fit for a new client: each is drained, fails its check, or accepts no connections. If the \
         service has a primary, only the primary counts. If the check itself is broken, clients may still be served. \
         Ends when a server is fit again.";
    RoutersCutOff: Cluster, Measured, Warning,
        "A service is not down, but all its healthy servers are unreachable or mute for some routers. Ends when each \
         of those routers can use a server.";
    AddressFlapping: Cluster, Lasting, Warning,
        "A server has failed its check and recovered three times, with less than a minute in between. Ends a minute \
         after its last recovery.";
    ServerUnresolved: Cluster, Measured, Warning,
        "A controller has failed to resolve the host name of a server for 10 s. Ends when the name resolves, or the \
         server is taken out of service.";
    NoReplica: Cluster, Lasting, Warning,
        "A service should send readers to a database's replicas, but no replica works, so the readers reach the \
         primary. Ends when a replica works.";
    AddressFailing: Cluster, Measured, Warning,
        "A server that is not drained fails its check, is mute, or is down for a tenth of the routers that have tried \
         it, and `service_down` does not already cover it. Ends when it works, or is taken out of service.";
    SeveralPrimaries: Cluster, Lasting, Error,
        "More than one address of a service with `primary = true` passes its check. Ends when at most one does.";
    PrimaryIgnored: Cluster, Measured, Warning,
        "A service has `primary = true`, and routers with outputs are too old to follow it. Ends when none is connected.";
    ChecksDiffer: Cluster, Lasting, Warning, "The controllers have different `[checks]`. Ends when they agree.";
    CheckDisagrees: Cluster, Measured, Warning,
        "A controller cannot run a health check, or has been outvoted for some seconds. Ends when it agrees.";
    CheckIneffective: Cluster, Lasting, Warning,
        "A check belongs to no service, ignores the server's address, or has a secret in its URL. Ends when that is \
         corrected.";
    PrimaryChanged: Cluster, Once, Info, "The controllers have named another address as the primary of a service.";
    ServicesChanged: Cluster, Once, Info, "A list adds, removes, drains or undrains addresses of services.";
    HomeDiffers: Both, Lasting, Warning,
        "The daemon's directory has data or certificates, but its configuration names other directories, as after a \
         copy. Ends with a start at which they agree.";
    ChangeFailed: Both, Lasting, Warning, "The last reload or upgrade has failed. Ends with one that succeeds.";
    RouterCertificatesEnd: Cluster, Lasting, Warning,
        "Disconnected routers cannot return with their certificates, or soon cannot. Ends when they return or are \
         forgotten.";

    StorageLost: Controller, Lasting, Error,
        "A file of the log was deleted or replaced under the running controller, which no longer votes. Save a snapshot \
         before you stop it. Lasts until the process ends.";

    LinkDown: Leader, Measured, Warning,
        "A running voter has failed three times in a row to connect to another. Ends when it connects, or when another \
         controller leads. It is an error if it lowers the failure tolerance to 0.";

    BackupInUse: Cluster, Lasting, Warning,
        "A backup server is the primary of its service. Ends when a regular server is the primary.";
    PrimaryReturning: Cluster, Lasting, Warning,
        "In a service with `--failback`, a regular server passes its check, and will take the clients from the backup \
         within 30 s. Ends when it has done so, fails again, or is drained.";
    NoPrimary: Router, Lasting, Error,
        "For 5 s, the router has known no primary of a service that its outputs use. Those clients reach no server. Ends \
         when a controller names a primary.";
    PrimaryForgotten: Router, Lasting, Error,
        "The router keeps the primary of a service, but its controllers know of none, as after the restore of a snapshot \
         from before the service had one. Ends when the service is set with `--primary`.";
    CheckLost: Cluster, Lasting, Error,
        "A service has a primary, but no controller has a check with `primary = true` for it. Routers stay with the last \
         primary. Ends when the check is back, or the service is set with `--no-primary`.";

    RoutersDependent: Controller, Measured, Warning,
        "For 60 s, routers of this controller have failed to use any other controller, although another one was running \
         and not drained. Ends when each reaches a second controller, or when no other controller is in service.";
    RoutersForeign: Cluster, Measured, Warning,
        "Routers refuse the lists because they belong to another cluster. Ends 60 s after the last such refusal.";
    MemberForeign: Cluster, Lasting, Warning,
        "A controller of another cluster answers at the address of a member. Ends when it stops, or the member is removed.";
    MemberBlank: Cluster, Lasting, Warning,
        "A controller without data answers at the address of a member. Ends when it stops, or the member is removed.";
    AddressOutdated: Router, Measured, Warning,
        "The router has sessions only at addresses that have left its list, and cannot connect to any listed address. \
         Ends when it can.";
    StorageReturned: Controller, Lasting, Error,
        "It replaces `storage_lost` once the same files are back in their place. Lasts until the controller restarts.";
    MemberTlsFailed: Cluster, Lasting, Warning,
        "A member accepts connections, but one side refuses the other's certificate, as with a wrong clock. Ends when TLS \
         works, or the member stops.";
    AddressTaken: Cluster, Lasting, Warning,
        "Another member answers at the address of a member, as after two hosts have swapped their addresses. The hint \
         names the file or the command that repairs it. Ends when the address is right.";
    AddressSpare: Controller, Lasting, Warning,
        "The membership has a further address for the controller that is neither configured nor working, as during a \
         renumbering. Ends when the address is removed, or works.";
}
