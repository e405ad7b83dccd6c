//! The events of routers and controllers, with their messages and hints. `properties` derives the severity, subject and
//! facts of an event, and has the hints that depend on its fields or that several events share.
//!
//! A field `term` is a Raft term unless its event is about the primary of a service, and a field `index` is a position
//! in the Raft log. The *epoch* of a cluster rises with each recovery or restore. A router that reaches no controller
//! of its list falls back on its previous list, on its *reserve* of removed controllers, on the addresses that protocol
//! 1 has sent as *hints*, and on the *seeds* in its configuration.

use std::time::Duration;

use super::phrases::{acknowledged, elsewhere, expiry, in_use, led_before, named, room, unanswered, unlisted};
use super::subject::Subject;
use pilothouse_domain::controller_list::ListVersion;
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::ids::{ClusterId, ControllerId, ControllerName};
use pilothouse_domain::text::{counted, routers_that};

/// A condition that a controller found in a periodic check of its disk, clock, links or the other members.
pub type Finding = Event;

/// An event, or the start of a condition. The attribute `error` is its message, and `strum(message)` is its hint, which
/// says what the operator should do. New kinds go to the end, because programs may depend on the order of [`Kind`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, strum::EnumDiscriminants, strum::EnumMessage)]
#[strum_discriminants(
    name(Kind),
    doc = "The kind of an event. Its name in metrics and in the API is stable: kinds are added, never renamed.",
    derive(PartialOrd, Ord, Hash, strum::IntoStaticStr, strum::VariantArray),
    strum(serialize_all = "snake_case")
)]
pub enum Event {
    /// A router refused an offered list and kept its own.
    #[error("refused a list offered by {}{at}: {message}", named(.from))]
    OfferRefused {
        /// The controller that offered the list.
        from: Subject,
        at: String,
        /// `Refusal::code`.
        reason: &'static str,
        message: String,
        hint: String,
        /// Whether a newer list had just overtaken the offer. Then no action is needed.
        late: bool,
    },
    /// A router refused a list that this controller offered.
    #[error("router {router} refused a list: {message}")]
    #[strum(message = "the router keeps its previous list; `pilothouse events --router ID` shows why")]
    RouterRefused {
        router: String,
        /// The code that the router sent.
        reason: String,
        message: String,
        /// Whether a newer list had just overtaken the offer, according to the router.
        late: bool,
    },
    /// A router could not use a file and renamed it.
    #[error("cannot use {path}, and renamed it to {kept_as}: {message}")]
    #[strum(message = "the router gets its list from another file or from a controller; check the router's disk")]
    FileSetAside {
        path: String,
        kept_as: String,
        message: String,
    },
    /// A router adopted a list of a later epoch from a removed controller. This means that the cluster was restored to
    /// a state from before the removal.
    #[error(
        "controller {controller}, which had been removed, offered version {version} of a later epoch: the cluster was \
         restored to a state from before its removal"
    )]
    #[strum(
        message = "no action needed if you restored the cluster; otherwise stop that controller and find out who runs it"
    )]
    ControllerReturned { controller: ControllerId, version: String },
    /// A router adopted the first list of a later epoch: the cluster was recovered or restored, and the router follows it.
    #[error("follows the recovered cluster: adopted list {version} after {before}")]
    #[strum(
        message = "no action needed if you recovered or restored the cluster; otherwise find out who did: \
                       `pilothouse cluster status`"
    )]
    Recovered { before: String, version: String },
    /// An operator had the router forget what it held, and it took a list that it would have refused.
    #[error("forgot list {before} and adopted {version}, as an operator asked through {from}")]
    #[strum(
        message = "no action needed if an operator ran `pilothouse routers trust-reset`; otherwise stop that controller"
    )]
    TrustReset {
        before: String,
        version: String,
        from: Subject,
    },
    /// A task of a router panicked and was restarted.
    #[error("the task {task:?} of this router panicked and was restarted: {message}")]
    #[strum(message = "the task was restarted; this is a bug in this build: report it")]
    TaskPanicked { task: &'static str, message: String },
    /// Certificate, key or trust anchors were replaced on disk and are now in use.
    #[error("the certificate of {principal} was replaced")]
    #[strum(message = "no action needed: open connections keep the earlier certificate until they end")]
    CertificateReplaced { principal: String },
    /// A router opened a second session with the same id, which replaced the first.
    #[error("router {router} opened a newer session; the older one ends")]
    #[strum(message = "if this repeats, two routers use one id: give each its own")]
    SessionSuperseded { router: String },
    /// A request for a certificate was rejected because of its join token.
    #[error("rejected an enrolment as router {router}: {message} ({reason})")]
    EnrolmentRefused {
        /// The router id in the request, unverified.
        router: String,
        /// `TokenRefusal::code`.
        reason: &'static str,
        message: String,
        hint: &'static str,
    },
    /// Routers registered for the first time. One event stands for all of a second.
    #[error("router {router} registered{}", if *.others > 0 { format!(", and {others} more") } else { String::new() })]
    #[strum(message = "no action needed")]
    RouterRegistered { router: String, others: u64 },
    #[error("this controller was removed from the cluster")]
    #[strum(
        message = "stop it; its host can join again only as a new controller: run `pilothouse controller reset` there, \
                   and create a new invitation with `pilothouse cluster invite`"
    )]
    Removed,
    /// A controller became leader.
    #[error("controller {leader} leads since term {term}{}", led_before(*.before))]
    #[strum(
        message = "no action needed; if it repeats, look at the log of the former leader, at its disk and at the \
                       network to it"
    )]
    LeaderChanged {
        leader: ControllerId,
        before: Option<ControllerId>,
        term: u64,
    },
    /// A controller joined the cluster as a learner.
    #[error("controller {controller} ({name}) was added, without a vote")]
    #[strum(
        message = "no action needed if it was invited; otherwise run `pilothouse cluster promote ID` once it has \
                   caught up"
    )]
    ControllerAdded {
        controller: ControllerId,
        name: ControllerName,
        index: u64,
    },
    #[error("controller {controller} ({name}) was promoted: it votes")]
    ControllerPromoted {
        controller: ControllerId,
        name: ControllerName,
        index: u64,
    },
    #[error("controller {controller} ({name}) was demoted: it no longer votes")]
    ControllerDemoted {
        controller: ControllerId,
        name: ControllerName,
        index: u64,
    },
    #[error("controller {controller} ({name}) was removed")]
    #[strum(message = "stop its process; its data directory is no longer needed")]
    ControllerRemoved {
        controller: ControllerId,
        name: ControllerName,
        index: u64,
    },
    /// The addresses of a controller changed.
    #[error("controller {controller} ({name}) has new addresses: {at}")]
    ControllerReaddressed {
        controller: ControllerId,
        name: ControllerName,
        index: u64,
        at: String,
    },
    #[error("the feature level was raised to {level}")]
    #[strum(message = "no action needed; you can no longer roll controllers back to a version without this level")]
    LevelRaised { level: FeatureLevel, index: u64 },
    /// A controller list was published, and the connected routers had time to acknowledge it.
    #[error("controller list {version} was published{}", acknowledged(*.routers, *.behind))]
    #[strum(message = "see which routers hold another list: `pilothouse routers list`")]
    ListPublished {
        version: ListVersion,
        /// Number of sessions, of which a router has several.
        routers: u64,
        /// Number of sessions that have not acknowledged the list.
        behind: u64,
    },

    // Most events below are conditions. The table in `kinds` says which.
    /// A router uses an older source for its list than it should.
    #[error("fell back to {to}: {message}")]
    FellBack {
        /// The source: `previous`, `reserve` or `hints`.
        to: &'static str,
        message: String,
    },
    /// A router knows or reaches only the controllers in its configuration.
    #[error("{} seeds: {message}", if *.first { "running on" } else { "fell back to" })]
    RunningOnSeeds {
        /// Whether the router never had a list, as every new router.
        first: bool,
        message: String,
    },
    /// A router has had no session with any controller for too long.
    #[error(
        "no controller of its cluster reachable for {} s at any of {known} known addresses; {}",
        .after.as_secs(),
        in_use(.held.as_deref())
    )]
    #[strum(
        message = "the router keeps its list and retries; `pilothouse status` on its host shows what is wrong with \
                   each address, and `pilothouse cluster status` which controllers run"
    )]
    NoControllerReachable {
        after: Duration,
        /// Number of addresses that the router tries.
        known: usize,
        /// Version of the list that stays in use, if there is one.
        held: Option<String>,
    },
    /// A router cannot write its data directory, so its list is only in memory.
    #[error("the router cannot save its list, and holds it in memory only: {message}")]
    #[strum(
        message = "free disk space, or give the router's user write access to its data directory; until then, a \
                   restart would bring back an older list"
    )]
    NotSaved { message: String },
    /// A controller withheld a new list because routers would refuse it. The previous one stays published.
    #[error("withheld a list that routers would refuse: {message}")]
    #[strum(
        message = "the previous list stays published; this is a bug in this build: report it, and transfer leadership \
                       to another controller"
    )]
    PublicationWithheld {
        /// `Refusal::code` or `Defect::code`.
        reason: &'static str,
        message: String,
    },
    /// The replicated state of a member differs from the leader's, so one of them is wrong.
    #[error("the data of controller {controller} differs from the leader's at log index {index}")]
    #[strum(
        message = "do not finalize an upgrade; replace the controller that `pilothouse cluster upgrade status` \
                   shows to differ from the majority, and report this as a bug"
    )]
    StateDiffers { controller: ControllerId, index: u64 },
    #[error("the upgrade to feature level {level} is blocked: {message}")]
    UpgradeBlocked {
        level: FeatureLevel,
        message: String,
        hint: &'static str,
    },
    /// The certificate files on disk cannot be used.
    #[error("the certificates on disk cannot be used: {message}")]
    #[strum(message = "repair the file; it is read again as soon as it changes")]
    CertificateUnusable { message: String },
    /// A certificate expires soon or has expired.
    #[error("a certificate ({certificate}) {}", expiry(.within, *.over))]
    #[strum(
        message = "renew it with `pilothouse pki rotate` or `pki renew`, which needs no restart; a router renews its own \
                   certificate if its configuration has `renew_certificate = true`"
    )]
    CertificateExpires {
        /// The name of the file, such as `certificate` or `ca-routers`.
        certificate: &'static str,
        /// The remaining time, for example `within 7 days`.
        within: String,
        /// Whether the certificate has expired.
        over: bool,
    },
    /// The HTTP API of a router cannot listen. The rest of the router works.
    #[error("cannot listen on {at} (http): {message}")]
    #[strum(
        message = "stop the process that uses the address, or choose another one (`http`); the router retries until it \
                       works"
    )]
    NotListening { at: String, message: String },
    /// A router cannot renew its certificate.
    #[error("the certificate cannot be renewed: {message}")]
    #[strum(
        message = "check that the router reaches a controller that has the routers' CA and its key; otherwise \
                   create a new token, and run `pilothouse router enroll --again` on the router's host"
    )]
    NotRenewed {
        /// Whether the certificate expires soon.
        urgent: bool,
        message: String,
    },
    /// An output of a router does not show the list in use.
    #[error("output.{output} {}: {message}", if *.output == "forward" { "does not work" } else { "does not show the list in use" })]
    #[strum(
        message = "programs that read this output still use an older list; fix that error, and the router retries \
                   by itself"
    )]
    OutputStale {
        /// The configuration key of the output.
        output: &'static str,
        message: String,
    },
    /// A controller cannot save a snapshot, or its `after_save` command fails.
    #[error("no backup was made: {message}")]
    #[strum(
        message = "check the directory in `backup.dir`, and try the command in `backup.after_save`; older backups \
                   are kept, and the controller retries"
    )]
    BackupFailed { message: String },
    /// This controller's log is longer than what the leader has committed.
    #[error(
        "leader {leader} lacks changes that this controller has: most controllers run on older copies of their data"
    )]
    #[strum(message = "stop all controllers, and recover the one with the newest data: `pilothouse help recovery`")]
    ClusterWentBack { leader: ControllerId },
    /// A member uses other heartbeat and election timeouts.
    #[error("controller {controller} runs with {theirs}, but this controller runs with {own}")]
    #[strum(message = "give every controller the same [raft] settings")]
    TimingDiffers {
        controller: ControllerId,
        theirs: String,
        own: String,
    },

    /// Registered routers have had no session with any controller for a while.
    #[error("{} been disconnected from the controllers for minutes", routers_that(.routers, .examples, "has", "have"))]
    #[strum(
        message = "run `pilothouse status` on the router's host; if that host is gone for good, run `pilothouse \
                   routers forget ID`; `pilothouse routers list --state disconnected` lists all such routers"
    )]
    RoutersLost { routers: usize, examples: String },

    // The events from here to `LeaderUnsteady` have values that every check measures again: see `Nature::Measured`.
    /// Syncs of this controller's log are so slow that elections are at risk.
    #[error("the disk takes {sync_ms} ms for a sync, and elections may fail above {allowed_ms} ms")]
    #[strum(message = "move data_dir to a faster disk, or set raft.profile = \"far\" on every controller")]
    DiskSlow {
        /// Typical duration of a sync.
        sync_ms: u64,
        allowed_ms: u64,
    },
    /// A sync of this controller's log takes far longer than usual.
    #[error("the disk does not finish a sync of the log")]
    #[strum(
        message = "check the disk of data_dir; another controller takes over, and the process ends if the disk stays \
                       stuck"
    )]
    DiskHangs,
    /// The disk of a member is nearly full, so the cluster rejects new registrations.
    #[error(
        "the disk of controller {controller} is nearly full: it has {free_mib} MiB left, and needs {needed_mib} MiB"
    )]
    #[strum(
        message = "free space on that disk; if most voters' disks are full, new routers cannot register, but \
                   routers keep working"
    )]
    DiskFull {
        controller: ControllerId,
        free_mib: u64,
        needed_mib: u64,
    },
    /// A member runs on an older copy of its data directory.
    #[error("controller {controller} runs on an older copy of its data directory, so the cluster rejects it")]
    #[strum(message = "its disk was restored or rolled back: replace it as `pilothouse help recovery` describes")]
    MemberWentBack { controller: ControllerId },
    /// Two processes use the identity of one member.
    #[error("two processes run as controller {controller}: the member at {member}, and a copy at {copy}")]
    #[strum(
        message = "stop the controller on the copy's host, and delete its files there; if the member is gone for good, \
                   replace it as `pilothouse help recovery` describes"
    )]
    MemberTwice {
        controller: ControllerId,
        /// Where the original runs.
        member: String,
        copy: String,
    },
    /// The round trip to a member is too long for the configured profile.
    #[error("controller {controller} answers in {round_trip_ms} ms, and elections may fail above {allowed_ms} ms")]
    #[strum(
        message = "look for a busy CPU on both hosts; if the network is that slow, every controller needs raft.profile = \
                   \"far\": restart them one after the other if you change it"
    )]
    LinkSlow {
        controller: ControllerId,
        round_trip_ms: u64,
        allowed_ms: u64,
    },
    /// The clock of a member differs from those of the others.
    #[error(
        "the clock of controller {controller} is {} s {} the others",
        .by_s.unsigned_abs(),
        if *.by_s < 0 { "behind" } else { "ahead of" }
    )]
    #[strum(message = "repair time synchronisation (NTP) on that controller's machine")]
    ClockOff { controller: ControllerId, by_s: i64 },
    /// The replicated time is ahead of the members' clocks.
    #[error("the time that the cluster has stored is {by_s} s ahead of the controllers' clocks")]
    #[strum(
        message = "check the clocks of all controllers, then run `pilothouse cluster time reset`: until then join \
                       tokens do not expire as they should"
    )]
    TimeAhead { by_s: u64 },
    /// Nearly all file descriptors of this process are in use.
    #[error("{open} of {limit} file descriptors are open, so new connections may soon fail")]
    #[strum(message = "raise the limit of open files (LimitNOFILE, ulimit -n) and restart")]
    DescriptorsShort { open: u64, limit: u64 },
    /// Routers hold newer lists than the cluster has committed, and refuse the committed one.
    #[error(
        "the cluster's list {committed} is refused by {} with newer lists (up to {highest})", counted(.routers, "router")
    )]
    #[strum(
        message = "after a restore, these routers follow a second cluster, from a later restore or an earlier use of the \
                       same invitation: if its data is lost, stop this one, reset its host, and run `pilothouse cluster restore` \
                       again with your newest snapshot; if the controllers were restored from copies of their disks, stop them, run `pilothouse controller recover` \
                       on one, and invite the others anew; if a faulty controller forged the \
                       newer list, stop these routers and run `pilothouse router trust --cluster UUID --reset-floor`"
    )]
    RoutersAhead {
        /// Number of such routers connected to this controller.
        routers: usize,
        highest: String,
        committed: String,
    },
    /// The membership has outdated addresses of this controller.
    #[error("the cluster lists controller {controller} at {listed}, but it listens at {own}: run `{command}`")]
    #[strum(
        message = "run that command, or configure the previous addresses again; if no leader is elected, use \
                   `pilothouse controller recover` as `pilothouse help recovery` describes"
    )]
    AddressDiffers {
        controller: ControllerId,
        listed: String,
        own: String,
        command: String,
    },
    /// This controller cannot reach itself at addresses that it advertises.
    #[error("controller {controller} does not reach itself at {addresses}, which it advertises")]
    #[strum(
        message = "no action needed if others reach it there; otherwise correct `advertise` in its configuration, or \
                       the network"
    )]
    AddressSilent {
        controller: ControllerId,
        addresses: String,
    },
    /// This controller knows no leader.
    #[error("controller {by} knows no leader, so it accepts no changes{}", unanswered(.silent))]
    NoLeader {
        /// The controller that has no leader.
        by: ControllerId,
        /// The members that do not answer it.
        silent: Vec<ControllerId>,
    },
    /// This controller leads, but a majority of the voters does not answer.
    #[error("the leader has lost its majority, so nothing can be changed{}", unanswered(.silent))]
    QuorumLost { silent: Vec<ControllerId> },
    /// A member does not answer.
    #[error(
        "controller {controller} takes no part in the cluster{}",
        if *.urgent { "; if one more voter fails, nothing can be changed" } else { "" }
    )]
    #[strum(
        message = "run `pilothouse check` before you restart it, because that shows the cause and the remedy; if it is \
                   lost for good, replace it as `pilothouse help recovery` describes"
    )]
    MemberDown {
        controller: ControllerId,
        /// Whether one more failure would cost the quorum.
        urgent: bool,
    },
    /// A member is far behind the log.
    #[error(
        "controller {controller} {}",
        if *.receives { "is far behind and receives a snapshot" } else { "lags far behind the leader" }
    )]
    #[strum(
        message = "look at its disk, its load and the network to it; `pilothouse cluster status` shows its progress"
    )]
    MemberBehind {
        controller: ControllerId,
        /// Whether the member already receives a snapshot.
        receives: bool,
    },
    /// The disk of this controller is filling up.
    #[error("the disk of controller {controller} is filling up: {} are left", room(*.free_mib, *.free_inodes))]
    #[strum(
        message = "free space on the disk of its data directory; below 128 MiB, it has no room to register new \
                   routers"
    )]
    DiskLow {
        controller: ControllerId,
        free_mib: u64,
        /// `None` while there are enough.
        free_inodes: Option<u64>,
    },
    /// Two scheduled backups are missing.
    #[error("no backup was completed for {age_s} s; one is due every {every_s} s")]
    #[strum(message = "see the event backup_failed; meanwhile save one by hand: `pilothouse snapshot save`")]
    BackupOld { age_s: u64, every_s: u64 },
    /// A number has reached 80 % of its limit.
    #[error("a limit is nearly reached, {what}: {used} of at most {limit}")]
    LimitNear {
        what: &'static str,
        used: u64,
        limit: u64,
        hint: &'static str,
    },
    /// The loss of one controller would leave routers without a session.
    #[error("if one controller fails, the others can hold only {capacity} of the routers' {sessions} sessions")]
    #[strum(message = "add a controller with `pilothouse cluster invite`, or raise the limit of open files")]
    CapacityShort { sessions: u64, capacity: u64 },
    /// The system queues fewer pending connections than routers may open at once.
    #[error("the kernel queues only {limit} new connections, so a large fleet reconnects slowly")]
    #[strum(message = "set net.core.somaxconn to 4096 or more, and restart the controller")]
    BacklogShort { limit: u32 },
    /// A controller runs the same cluster in another epoch: one of the two was recovered or restored without the other.
    #[error("controller {controller} at {at} runs this cluster {} in epoch {own}", elsewhere(*.theirs, *.own))]
    #[strum(
        message = "the cluster was recovered or restored without one of the two: choose one, stop all controllers of the \
                       other, and invite their hosts again; routers follow the later epoch, or in one epoch stay where they are"
    )]
    EpochsDiffer {
        controller: ControllerId,
        at: String,
        /// The other controller's epoch; `None` if it only says that this controller was removed.
        theirs: Option<u32>,
        own: u32,
    },
    /// A voter with a higher priority keeps losing the leadership soon after it gets it.
    #[error("controller {controller} lost the leadership within a minute, {times} times in a row")]
    #[strum(
        message = "look at its log for crashes, or lower its raft.priority so that it is not made the leader again"
    )]
    LeaderUnsteady { controller: ControllerId, times: u32 },
    /// The list does not follow the controllers' `[services]`.
    #[error("the configured services are not published: {message}")]
    ServicesHeldBack { message: String, hint: &'static str },
    #[error("the cluster no longer lists these services, so the router keeps using their last servers: {services}")]
    ServicesKept { services: String },
    #[error(
        "the clock of this host differs from the controllers' by {by_s:+} s, so the router checks certificates by \
         the controllers' time"
    )]
    ClockWrong { by_s: i64 },
    #[error(
        "{} a certificate that the controllers reject, or will soon reject",
        routers_that(.routers, .examples, "has", "have")
    )]
    RouterCertificatesEnd { routers: usize, examples: String },
    #[error("two hosts run as router {router}, so the one that started first gets no session")]
    RouterTwice { router: String },
    #[error("alerts do not reach {to}: {message}")]
    AlertsUndelivered { to: String, message: String },
    /// `reason` is what the forwarder lacks: `places`, `descriptors` or `ports`.
    #[error("the forwarder on {at} refuses clients for lack of {reason}")]
    ClientsRefused {
        at: String,
        reason: &'static str,
        hint: &'static str,
    },
    #[error("the templates leave out servers whose names do not resolve: {message}")]
    #[strum(message = "repair the name or the nameserver; the router then renders the templates again")]
    NameUnresolved { message: String },
    #[error("the service {service} has {reason}")]
    #[strum(
        message = "start or repair that server, or check its network and its health check; `pilothouse cluster \
                   services` shows each server"
    )]
    ServiceDown { service: String, reason: String },
    #[error("server {address} of the service {service} does not work: {reason}")]
    #[strum(message = "start or repair that server, check the network to it, or drain it")]
    AddressFailing {
        service: String,
        address: String,
        reason: String,
    },
    #[error("the service {service} has several primaries: {addresses}")]
    #[strum(
        message = "routers send clients only to the primary that `pilothouse cluster services` marks: demote the \
                   other servers in your application, or use a health check that only its primary passes"
    )]
    SeveralPrimaries { service: String, addresses: String },
    #[error(
        "{} too old to follow a primary, and may send writes to replicas",
        routers_that(.routers, .examples, "is", "are")
    )]
    #[strum(message = "upgrade the routers' software")]
    PrimaryIgnored { routers: u64, examples: String },
    #[error("the controllers have different health checks for {services}")]
    #[strum(message = "give all controllers the same [checks]; until then, the majority of their results decides")]
    ChecksDiffer { services: String },
    #[error("list {version} changes the services: {changes}")]
    #[strum(message = "no action needed")]
    ServicesChanged { version: ListVersion, changes: String },
    #[error("a reload or an upgrade has failed: {message}")]
    #[strum(
        message = "the daemon goes on as before: fix the cause, and repeat the command; a restart may fail too, unless \
                   this message asks for one"
    )]
    ChangeFailed { message: String },
    #[error("the token is for the cluster {token}, but this router is enrolled in {own}, and stays there")]
    #[strum(
        message = "start the router without that token; or, to move it to the other cluster, stop it and delete its \
                   directory first"
    )]
    TokenOfOtherCluster { token: String, own: String },
    #[error("the invited controller {controller} does not vote yet: {reason}")]
    #[strum(message = "fix that, and it becomes a voter by itself; `pilothouse cluster demote ID` keeps it a learner")]
    PromotionWaits { controller: ControllerId, reason: String },
    /// A running router found a saved file unusable, and wrote it again from memory.
    #[error("repaired {path}: {message}")]
    #[strum(message = "nothing is lost; find out what changes the router's data directory, and check the disk")]
    FileRepaired { path: String, message: String },
    #[error("the service {service} has a new primary: {address}, after {before}")]
    #[strum(message = "no action needed after a planned switchover; otherwise look at the former primary")]
    PrimaryChanged {
        service: String,
        address: String,
        before: String,
        term: u64,
    },
    #[error("controller {controller} has a problem with a health check: {reason}")]
    #[strum(
        message = "no client is affected while the other controllers agree; fix this controller's check, or its \
                   network"
    )]
    CheckDisagrees { controller: ControllerId, reason: String },
    #[error("the health check of {service} does not work as meant: {reason}")]
    #[strum(
        message = "correct it with `pilothouse cluster services set`, or in [checks] or --check of each controller"
    )]
    CheckIneffective { service: String, reason: String },
    #[error("the list of the only voter is refused by {}, for lack of a second signature", counted(.routers, "router"))]
    #[strum(
        message = "add a second voter with `pilothouse cluster invite`, then `pilothouse cluster promote`; the \
                   routers keep their old list until then"
    )]
    SecondVoterNeeded { routers: usize },
    #[error("the service {service} has no working replica: its clients reach the primary {address}")]
    #[strum(message = "repair or undrain a replica; `pilothouse cluster services` shows each server")]
    NoReplica { service: String, address: String },
    #[error("the renewed certificate is in use, but only in memory: {message}")]
    #[strum(
        message = "make the router's directory writable; after a restart it would have only its old certificate, \
                   which expires"
    )]
    CertificateUnsaved { message: String },
    #[error("the leader cannot store changes, although a majority of the voters answers it")]
    #[strum(
        message = "check the controllers' disks, and the MTU between their hosts; the leader tries to hand over by \
                   itself"
    )]
    WritesStalled,
    #[error("{routers} cannot use the service {service}, whose servers cannot be reached from there, or do not answer")]
    #[strum(
        message = "look for a firewall between the router and the servers, or for a frozen server; `pilothouse \
                   routers show ID --live` shows what the router sees"
    )]
    RoutersCutOff { service: String, routers: String },
    #[error("server {address} of the service {service} keeps failing its health check and recovering")]
    #[strum(message = "repair or drain the server; if it is only slow, raise timeout_s of its check")]
    AddressFlapping { service: String, address: String },
    #[error("controller {controller} cannot resolve the name of the server {address}: {reason}")]
    #[strum(
        message = "repair the name or the nameserver, or remove the server: its last IP address may lead elsewhere by now"
    )]
    ServerUnresolved {
        address: String,
        controller: ControllerId,
        reason: String,
    },
    /// The daemon's home has data or certificates, but its configuration names other directories.
    #[error("{message}")]
    HomeDiffers { message: String, remedy: String },
    #[error(
        "controller {controller} is configured to advertise {addresses}, which the cluster does not list{}",
        unlisted(.command.as_deref())
    )]
    #[strum(
        message = "run that command, or set `advertise` to the addresses in `pilothouse cluster members` and restart it"
    )]
    AddressUnlisted {
        controller: ControllerId,
        addresses: String,
        /// `None` if those addresses do not lead to the controller.
        command: Option<String>,
    },

    #[error(
        "controller {controller} has lost its data, because {path} was deleted or replaced while it ran; it no \
         longer votes, but still serves routers from memory"
    )]
    #[strum(
        message = "do not restart it yet, because its memory may be the last copy: first run `pilothouse snapshot \
                   save --stale FILE`, then follow `pilothouse help recovery`"
    )]
    StorageLost { controller: ControllerId, path: String },

    #[error("{message}{}", if *.urgent { "; if the leader fails, the others may be unable to elect a new one" } else { "" })]
    #[strum(message = "both controllers are running: open the peer port between their hosts, in both directions")]
    LinkDown {
        one: ControllerId,
        other: ControllerId,
        message: String,
        /// Whether broken links have lowered the failure tolerance to 0.
        urgent: bool,
    },

    #[error("the clients of the service {service} use its backup {address}")]
    #[strum(
        message = "they stay there, unless the service has --failback: once a regular server is healthy and has the \
                   backup's writes, drain the backup with `pilothouse cluster services drain`, and undrain it again"
    )]
    BackupInUse { service: String, address: String },

    #[error(
        "server {address} passes its check, so the clients of {service} move there from the backup within 30 s, and \
         their connections are reset"
    )]
    #[strum(
        message = "no action needed if that server has the backup's writes; otherwise drain it now with `pilothouse \
                   cluster services drain`"
    )]
    PrimaryReturning { service: String, address: String },

    #[error("the router knows no primary of {services}, so those clients reach no server")]
    #[strum(
        message = "`pilothouse cluster services` shows whether a server passes its check; if one does, let the router \
                   reach a controller whose list it accepts"
    )]
    NoPrimary { services: String },

    #[error("the controllers no longer know that {services} has a primary, so the router follows no switchover")]
    #[strum(
        message = "run `pilothouse cluster services set NAME --primary --check URL`; if all servers may take writes, \
                   then set the service with `--no-primary`"
    )]
    PrimaryForgotten { services: String },

    #[error(
        "the service {service} has a primary, but no controller has a check for it, so routers follow no switchover"
    )]
    #[strum(
        message = "give the controllers the check with `primary = true` again, or store one with `pilothouse cluster \
                   services set NAME --check URL`; if all servers may take writes, use `--no-primary --accept-risk \
                   strand-routers` instead"
    )]
    CheckLost { service: String },

    #[error(
        "{} been able to use only controller {controller} for {after_s} s or more, although another controller is in \
         service; without controller {controller}, such a router would learn of no change",
        routers_that(.routers, .examples, "has", "have")
    )]
    #[strum(
        message = "open the other controllers' router ports to the routers' hosts; `pilothouse routers show ID --live` \
                   shows what is wrong with each address"
    )]
    RoutersDependent {
        controller: ControllerId,
        routers: usize,
        examples: String,
        after_s: u64,
    },

    #[error(
        "{} to another cluster, so the lists of this cluster ({cluster}) are refused there",
        routers_that(.routers, .examples, "belongs", "belong")
    )]
    #[strum(
        message = "controllers form a new cluster if they start without their data, or as another user; see \"A second \
                   cluster was founded\" in `pilothouse help recovery`"
    )]
    RoutersForeign {
        cluster: ClusterId,
        routers: usize,
        examples: String,
    },

    #[error("the address of controller {controller} ({name}) answers for another cluster, {cluster}")]
    #[strum(
        message = "stop the controller on that host, which was started with other data or as another user; then see \
                   \"A second cluster was founded\" in `pilothouse help recovery`"
    )]
    MemberForeign {
        controller: ControllerId,
        name: ControllerName,
        cluster: ClusterId,
    },

    #[error("controller {controller} ({name}) was started without its data, so it takes no part in the cluster")]
    #[strum(
        message = "start it with its data, as the user that ran it before; if the data is lost, its log says how the \
                   host joins again"
    )]
    MemberBlank {
        controller: ControllerId,
        name: ControllerName,
    },

    #[error("the router reaches no address in its list, and depends on the former address {at}: {message}")]
    #[strum(
        message = "let the router's host resolve and reach the addresses in `pilothouse cluster members`, or correct them \
                   with `pilothouse cluster set-address`"
    )]
    AddressOutdated { at: String, message: String },

    #[error(
        "controller {controller} does not vote, because its data was moved away while it ran; the data is back now"
    )]
    #[strum(message = "restart that controller")]
    StorageReturned { controller: ControllerId },

    #[error("controller {controller} ({name}) accepts connections, but TLS with it fails: {reason}")]
    #[strum(
        message = "compare the clocks of the controllers' hosts, because a wrong clock makes certificates invalid; then \
                   look for the certificate's fault in the log on that host"
    )]
    MemberTlsFailed {
        controller: ControllerId,
        name: ControllerName,
        reason: String,
    },

    #[error("controller {other} answers at {at}, which the cluster lists for controller {controller}")]
    AddressTaken {
        controller: ControllerId,
        other: ControllerId,
        at: String,
        remedy: String,
    },

    #[error("the cluster also lists controller {controller} at {addresses}, where it does not answer")]
    #[strum(
        message = "if you are about to move it there, go on; if it has moved away from there, run `pilothouse cluster \
                   set-address` with only its new addresses; see \"Renumber all controllers\" in `pilothouse help controllers`"
    )]
    AddressSpare {
        controller: ControllerId,
        addresses: String,
    },
}
