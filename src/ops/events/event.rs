//! The events of routers and controllers, with their messages and hints. `properties` has the rest, and the hints that
//! several events share.

use std::time::Duration;

use super::phrases::{acknowledged, elsewhere, expiry, in_use, led_before, named, unanswered};
use super::subject::Subject;
use pilothouse_domain::controller_list::ListVersion;
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::ids::{ControllerId, ControllerName};
use pilothouse_domain::text::counted;

/// A condition that a controller found in a periodic check of its disk, clock, links or the other members.
pub type Finding = Event;

/// An event, or the start of a condition. `error` is its message, and `strum` what the operator should do.
/// New kinds go to the end: programs may depend on the order of [`Kind`].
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
    #[strum(message = "see `pilothouse routers show`, and the router's own log")]
    RouterRefused {
        router: String,
        /// The code that the router sent.
        reason: String,
        message: String,
        /// Whether a newer list had just overtaken the offer, according to the router.
        late: bool,
    },
    /// A router could not use a file and renamed it.
    #[error("set {path} aside as {kept_as}: {message}")]
    #[strum(message = "nothing is lost: the router uses the next best source; check the disk")]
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
    #[strum(message = "no action needed: open connections keep the earlier one until they end")]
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
        message = "its data stays; stop the process, or wipe its data directory to let it join as a new controller"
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
        message = "no action needed if it was invited; else run `pilothouse cluster promote` once it has caught up"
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
    #[strum(message = "no action needed; controllers of builds that cannot read this level no longer start")]
    LevelRaised { level: FeatureLevel, index: u64 },
    /// A controller list was published, and the connected routers had time to acknowledge it.
    #[error("controller list {version} was published{}", acknowledged(*.routers, *.behind))]
    #[strum(message = "see which routers hold another list: `pilothouse routers list`")]
    ListPublished {
        version: ListVersion,
        /// Number of sessions, of which a router has several, and below of those without an acknowledgement.
        routers: u64,
        behind: u64,
    },

    // All below are conditions: see `Kind::is_condition`.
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
        "no controller reachable for {} s at any of {known} known addresses; {}",
        .after.as_secs(),
        in_use(.held.as_deref())
    )]
    #[strum(
        message = "the router keeps its list and retries: check that controllers run (`pilothouse cluster status`), \
                       then the network and the certificates between them"
    )]
    NoControllerReachable {
        after: Duration,
        /// Number of addresses that the router tries.
        known: usize,
        /// Version of the list that stays in use, if there is one.
        held: Option<String>,
    },
    /// A router cannot write its data directory, so its list is only in memory.
    #[error("lists are held in memory only: {message}")]
    #[strum(
        message = "free space, repair the data directory, or give the router's user write access to it; until then a \
                       restart falls back to the older file"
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
    #[error("the state of controller {controller} differs from this leader's at log index {index}")]
    #[strum(
        message = "do not finalize; compare the members with `pilothouse cluster upgrade status`, remove the one that \
                       differs from a majority, wipe its data directory, add it again under a new id, and report this"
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
    #[strum(message = "renew it with `pilothouse pki rotate` or `pki renew`; the new file is used without a restart")]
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
        message = "check that controllers are reachable, have the routers' issuer and its key, and trust it \
                       (`tls.ca_routers`); else give it a new token: `pilothouse router enroll --again`"
    )]
    NotRenewed {
        /// Whether the certificate expires soon.
        urgent: bool,
        message: String,
    },
    /// An output of a router does not show the list in use.
    #[error("output.{output} {}: {message}", if *.output == "forward" { "does not work" } else { "does not show the list in use" })]
    #[strum(
        message = "programs that read this output use an older list: fix the error; if the output is a command, run it \
                       by hand; the router retries"
    )]
    OutputStale {
        /// The configuration key of the output.
        output: &'static str,
        message: String,
    },
    /// A controller cannot save a snapshot, or its `after_save` command fails.
    #[error("no backup was made: {message}")]
    #[strum(
        message = "older backups are kept, and the controller retries: check `backup.dir` and its disk, and run \
                       `backup.after_save` by hand"
    )]
    BackupFailed { message: String },
    /// This controller's log is longer than what the leader has committed.
    #[error("leader {leader} has committed less than this controller holds: the cluster runs on older copies")]
    #[strum(message = "stop that leader and compare the members' data directories: a majority runs on older copies")]
    ClusterWentBack { leader: ControllerId },
    /// A member uses other heartbeat and election timeouts.
    #[error("controller {controller} runs with {theirs}, this one with {own}")]
    #[strum(message = "give every controller the same [raft] settings")]
    TimingDiffers {
        controller: ControllerId,
        theirs: String,
        own: String,
    },

    /// Registered routers have had no session with any controller for a while.
    #[error("registered routers without a session: {routers}, among them {examples}")]
    #[strum(
        message = "`pilothouse routers list --state disconnected` shows them: run `pilothouse status` on their \
        hosts, or delete those that are gone with `pilothouse routers forget`"
    )]
    RoutersLost { routers: usize, examples: String },

    // Those below, up to `LeaderUnsteady`, have values that every check measures again: see `Nature::Measured`.
    /// Syncs of this controller's log are so slow that elections are at risk.
    #[error("the disk takes {sync_ms} ms for a sync; the election times allow {allowed_ms} ms")]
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
    #[error("the disk of controller {controller} has {free_mib} MiB left, {needed_mib} MiB are needed")]
    #[strum(
        message = "free space on that disk, or remove the member; while no majority of the voters has room, no new \
                       registrations are accepted, and controller lists are still served"
    )]
    DiskFull {
        controller: ControllerId,
        free_mib: u64,
        needed_mib: u64,
    },
    /// A member runs on an older copy of its data directory.
    #[error("controller {controller} runs on an older copy of its data directory and is kept out")]
    #[strum(
        message = "remove that controller with `pilothouse cluster remove`, wipe its data directory and add it again; a \
                       restored copy or a rolled-back machine has forgotten what it acknowledged"
    )]
    MemberWentBack { controller: ControllerId },
    /// Two processes use the identity of one member.
    #[error("two processes run as controller {controller}; the second one is kept out")]
    #[strum(message = "stop the copy: two processes run from copies of one data directory")]
    MemberTwice { controller: ControllerId },
    /// The round trip to a member is too long for the configured profile.
    #[error("controller {controller} answers in {round_trip_ms} ms, the configured profile allows {allowed_ms} ms")]
    #[strum(message = "set raft.profile = \"far\" on every controller, and restart one after the other")]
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
    #[error("the replicated time is {by_s} s ahead of the controllers' clocks")]
    #[strum(
        message = "check the clocks of all controllers, then run `pilothouse cluster time reset`: until then join \
                       tokens do not expire as they should"
    )]
    TimeAhead { by_s: u64 },
    /// Nearly all file descriptors of this process are in use.
    #[error("{open} of {limit} file descriptors are open")]
    #[strum(message = "raise the limit of open files (LimitNOFILE, ulimit -n) and restart")]
    DescriptorsShort { open: u64, limit: u64 },
    /// Routers hold newer lists than the cluster has committed, and refuse the committed one.
    #[error(
        "the cluster's list {committed} is refused by {} with newer lists (up to {highest})", counted(.routers, "router")
    )]
    #[strum(
        message = "if the controllers were restored from copies of their disks, stop them, run `pilothouse controller recover` \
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
    #[error("the membership lists controller {controller} at {listed}, but it listens at {own}: run `{command}`")]
    #[strum(
        message = "run that command, or configure the previous addresses again; if most controllers have moved, stop all, run \
        `pilothouse controller recover` on one, and invite the others anew"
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
    #[error("controller {by} knows no leader{}", unanswered(.silent))]
    NoLeader {
        /// The controller that has no leader.
        by: ControllerId,
        /// The members that do not answer it.
        silent: Vec<ControllerId>,
    },
    /// This controller leads, but a majority of the voters does not answer.
    #[error("a majority of the voters does not answer this leader{}", unanswered(.silent))]
    QuorumLost { silent: Vec<ControllerId> },
    /// A member does not answer.
    #[error(
        "controller {controller} does not answer{}",
        if *.urgent { ": one more failure would cost the quorum" } else { "" }
    )]
    #[strum(
        message = "start it, or repair the network to it; if it is lost for good, run `pilothouse cluster invite`, \
                       then `pilothouse cluster replace`"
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
    #[error("the disk of controller {controller} fills up: {free_mib} MiB are left")]
    #[strum(message = "free space on the disk of data_dir: below 128 MiB it has no room for new routers")]
    DiskLow { controller: ControllerId, free_mib: u64 },
    /// Two scheduled backups are missing.
    #[error("no backup was completed for {age_s} s; one is due every {every_s} s")]
    #[strum(message = "see the event backup_failed; meanwhile save one by hand: `pilothouse snapshot save`")]
    BackupOld { age_s: u64, every_s: u64 },
    /// A number has reached 80 % of its limit.
    #[error("{what}: {used} of at most {limit}")]
    LimitNear {
        what: &'static str,
        used: u64,
        limit: u64,
        hint: &'static str,
    },
    /// The loss of one controller would leave routers without a session.
    #[error("with one controller fewer, the others could hold only {capacity} of {sessions} sessions")]
    #[strum(message = "add a controller with `pilothouse cluster invite`, or raise the limit of open files")]
    CapacityShort { sessions: u64, capacity: u64 },
    /// The system queues fewer pending connections than routers may open at once.
    #[error("only {limit} connections may wait to be accepted")]
    #[strum(message = "set net.core.somaxconn to 4096 or more, and restart the controller")]
    BacklogShort { limit: u32 },
    /// A controller runs the same cluster in another epoch: one of the two was recovered or restored without the other.
    #[error("controller {controller} at {at} runs this cluster {} in epoch {own}", elsewhere(*.theirs))]
    #[strum(
        message = "the cluster was recovered or restored without one of the two: choose one epoch, stop all controllers of \
                       the other, and add them again with empty data directories; routers follow the later epoch"
    )]
    EpochsDiffer {
        controller: ControllerId,
        at: String,
        /// Its epoch; `None`: it only says that this controller was removed.
        theirs: Option<u32>,
        own: u32,
    },
    /// A voter with a higher priority keeps losing the leadership soon after it gets it.
    #[error("controller {controller} lost the leadership within a minute, {times} times in a row")]
    #[strum(message = "look at its log for crashes, or lower its raft.priority; it waits twice as long each time")]
    LeaderUnsteady { controller: ControllerId, times: u32 },
    /// The list does not follow the controllers' `[services]`.
    #[error("the configured services are not published: {message}")]
    ServicesHeldBack { message: String, hint: &'static str },
    #[error("the list lacks services, whose last addresses stay in use: {services}")]
    ServicesKept { services: String },
    #[error("the clock of this host differs from the controllers' by {by_s:+} s; certificates are judged by theirs")]
    ClockWrong { by_s: i64 },
    #[error("routers that cannot connect with their certificates, or soon cannot: {routers}, among them {examples}")]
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
    #[error("the templates lack addresses: {message}")]
    #[strum(message = "repair the name or the nameserver; the agent renders the templates again once it resolves")]
    NameUnresolved { message: String },
    #[error("the service {service} has {reason}")]
    #[strum(
        message = "repair the server, its check or the way from the routers; `pilothouse cluster services` shows each server"
    )]
    ServiceDown { service: String, reason: String },
    #[error("the address {address} of the service {service} does not work: {reason}")]
    #[strum(message = "repair the server or the way there, or drain it")]
    AddressFailing {
        service: String,
        address: String,
        reason: String,
    },
    #[error("the service {service} has several primaries: {addresses}")]
    #[strum(
        message = "routers use the one that `pilothouse cluster services` marks: demote the others, or use a check that only \
                       the elected server passes: `pilothouse help recipes`"
    )]
    SeveralPrimaries { service: String, addresses: String },
    #[error("routers that cannot follow a primary: {routers}, among them {examples}")]
    #[strum(message = "upgrade them: their forwarders send connections to replicas too")]
    PrimaryIgnored { routers: u64, examples: String },
    #[error("the controllers differ in their checks of {services}")]
    #[strum(message = "give all controllers the same [checks]: a majority of their results decides")]
    ChecksDiffer { services: String },
    #[error("list {version} changes the services: {changes}")]
    #[strum(message = "no action needed")]
    ServicesChanged { version: ListVersion, changes: String },
    #[error("a reload or an upgrade has failed: {message}")]
    #[strum(message = "the daemon goes on as before, but a restart may fail: mend the cause, and repeat the command")]
    ChangeFailed { message: String },
    #[error("the token is for the cluster {token}, but this router is enrolled in {own}, and stays there")]
    #[strum(message = "to move it, stop it, delete its directory, and start it with that token; else remove the token")]
    TokenOfOtherCluster { token: String, own: String },
    #[error("the invited controller {controller} does not vote yet: {reason}")]
    #[strum(message = "mend that, and it is promoted; `pilothouse cluster demote ID` keeps it a learner")]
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
    #[strum(message = "its result alone moves no client; fix its check, its files and programs, or its network")]
    CheckDisagrees { controller: ControllerId, reason: String },
    #[error("the health check of {service} does not work as meant: {reason}")]
    #[strum(
        message = "correct it with `pilothouse cluster services set`, or in [checks] or --check of each controller"
    )]
    CheckIneffective { service: String, reason: String },
    #[error("the list of the only voter is refused by {}, for lack of a second signature", counted(.routers, "router"))]
    #[strum(
        message = "add a second voter: `pilothouse cluster invite`, then `cluster promote`; they keep their old list until then"
    )]
    SecondVoterNeeded { routers: usize },
    #[error("the service {service} has no working replica: its clients reach the primary {address}")]
    #[strum(message = "repair or undrain a replica; `pilothouse cluster services` shows each server")]
    NoReplica { service: String, address: String },
    #[error("the renewed certificate is in use, but only in memory: {message}")]
    #[strum(
        message = "repair the disk before the old certificate's grace ends, because a restart falls back to that one"
    )]
    CertificateUnsaved { message: String },
    #[error("the leader commits nothing, although a majority answers its heartbeats")]
    #[strum(message = "check the controllers' disks, and the MTU between them; it hands over if another voter is fit")]
    WritesStalled,
    #[error("{routers} can use no healthy server of the service {service}")]
    #[strum(
        message = "look for a firewall on the way, or a frozen server; `pilothouse routers show ID` shows each server"
    )]
    RoutersCutOff { service: String, routers: String },
    #[error("the address {address} of the service {service} keeps failing its check and recovering")]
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
        "controller {controller} is configured to advertise {addresses}, which the cluster does not list: run `{command}`"
    )]
    #[strum(
        message = "run that command, or set `advertise` to the addresses in `pilothouse cluster members` and restart it"
    )]
    AddressUnlisted {
        controller: ControllerId,
        addresses: String,
        command: String,
    },

    #[error(
        "controller {controller} has lost its data, because {path} was deleted or replaced while it ran; it no longer votes, but still serves routers from memory"
    )]
    #[strum(
        message = "do not restart it yet, because its memory may be the last copy: first run `pilothouse snapshot save --stale FILE`, then follow `pilothouse help recovery`"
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
}
