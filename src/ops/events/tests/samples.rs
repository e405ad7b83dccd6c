//! One sample event of every kind.

use super::{at, not_saved, superseded};
use crate::events::{Event, Subject};
use pilothouse_domain::controller_list::{Epoch, ListVersion};
use pilothouse_domain::feature::FeatureLevel;
use pilothouse_domain::ids::{ClusterId, ControllerId};
use pilothouse_domain::state_change::{Changed, MemberChange, StateChange};

pub(super) fn one_of_each() -> Vec<Event> {
    [
        list_events(),
        operational_events(),
        member_findings(),
        other_findings(),
        service_events(),
        server_events(),
        cluster_events(),
        way_back_events(),
    ]
    .concat()
}

fn list_events() -> Vec<Event> {
    let text = str::to_owned;
    vec![
        Event::OfferRefused {
            from: Subject::Controller("2".into()),
            at: text("http://10.0.0.2:7002"),
            reason: "stale",
            message: text("older"),
            hint: text("look at it"),
            late: false,
        },
        Event::FellBack {
            to: "reserve",
            message: text("no controller answers"),
        },
        Event::RunningOnSeeds {
            first: false,
            message: text("no controller answers"),
        },
        Event::NoControllerReachable {
            after: at(30),
            known: 3,
            held: None,
        },
        Event::FileSetAside {
            path: text("/a/list"),
            kept_as: text("/a/list.rejected-1"),
            message: text("empty"),
        },
        not_saved("full"),
        Event::PublicationWithheld {
            reason: "empty",
            message: text("empty"),
        },
        Event::RouterRefused {
            router: text("edge-1"),
            reason: text("stale"),
            message: text("older"),
            late: false,
        },
        Event::ControllerReturned {
            controller: ControllerId::new(3).unwrap(),
            version: text("2.7"),
        },
        Event::Recovered {
            before: text("1.90"),
            version: text("2.7"),
        },
        Event::TrustReset {
            before: text("1.90"),
            version: text("1.7"),
            from: Subject::Controller(text("2")),
        },
    ]
}

fn operational_events() -> Vec<Event> {
    let text = str::to_owned;
    vec![
        superseded(1),
        Event::EnrolmentRefused {
            router: text("edge-1"),
            reason: "used",
            message: text("used"),
            hint: "make another",
        },
        Event::StateDiffers {
            controller: ControllerId::new(3).unwrap(),
            index: 9,
        },
        Event::UpgradeBlocked {
            level: FeatureLevel::ONE,
            message: text("3 is away"),
            hint: "start it",
        },
        Event::Removed,
        Event::CertificateReplaced {
            principal: text("spiffe://x/router/edge-1"),
        },
        Event::CertificateUnusable {
            message: text("no key"),
        },
        Event::CertificateExpires {
            certificate: "certificate",
            within: text("within a day"),
            over: false,
        },
        Event::NotListening {
            at: text("http://127.0.0.1:7080"),
            message: text("in use"),
        },
        Event::TaskPanicked {
            task: "renewal",
            message: text("index out of bounds"),
        },
        Event::NotRenewed {
            urgent: false,
            message: text("no controller is known"),
        },
        Event::OutputStale {
            output: "on_change",
            message: text("the command ended with 1"),
        },
        Event::BackupFailed {
            message: text("the disk is full"),
        },
        Event::StorageLost {
            controller: ControllerId::new(4).unwrap(),
            path: "/data/log/db".into(),
        },
        Event::LinkDown {
            one: ControllerId::new(4).unwrap(),
            other: ControllerId::new(5).unwrap(),
            message: "controller 4 cannot connect to controller 5".into(),
            urgent: false,
        },
        Event::HomeDiffers {
            message: "the home is unused".into(),
            remedy: "edit the file".into(),
        },
    ]
}

fn member_findings() -> Vec<Event> {
    let controller = ControllerId::new(3).unwrap();
    let text = str::to_owned;
    vec![
        Event::DiskFull {
            controller,
            free_mib: 90,
            needed_mib: 128,
        },
        Event::MemberWentBack { controller },
        Event::MemberTwice {
            controller,
            member: "10.0.0.2:7001".into(),
            copy: "10.0.0.9".into(),
        },
        Event::ClusterWentBack { leader: controller },
        Event::LinkSlow {
            controller,
            round_trip_ms: 130,
            allowed_ms: 33,
        },
        Event::TimingDiffers {
            controller,
            theirs: text("heartbeat 500 ms"),
            own: text("heartbeat 100 ms"),
        },
        Event::ClockOff { controller, by_s: -90 },
        Event::EpochsDiffer {
            controller,
            at: text("a"),
            theirs: Some(2),
            own: 1,
        },
        Event::AddressDiffers {
            controller,
            listed: text("a"),
            own: text("b"),
            command: text("c"),
        },
        Event::AddressUnlisted {
            controller,
            addresses: text("a"),
            command: Some(text("c")),
        },
        Event::AddressSilent {
            controller,
            addresses: text("a"),
        },
        Event::NoLeader {
            by: controller,
            silent: Vec::new(),
        },
        Event::QuorumLost {
            silent: vec![controller],
        },
        Event::MemberDown {
            controller,
            urgent: true,
        },
        Event::MemberBehind {
            controller,
            receives: false,
        },
        Event::DiskLow {
            controller,
            free_mib: 400,
            free_inodes: None,
        },
    ]
}

fn other_findings() -> Vec<Event> {
    let text = str::to_owned;
    vec![
        Event::DiskSlow {
            sync_ms: 150,
            allowed_ms: 50,
        },
        Event::DiskHangs,
        Event::TimeAhead { by_s: 7_200 },
        Event::DescriptorsShort {
            open: 950,
            limit: 1_024,
        },
        Event::RoutersAhead {
            routers: 12,
            highest: text("1.90"),
            committed: text("1.57"),
        },
        Event::BacklogShort { limit: 128 },
        Event::RouterRegistered {
            router: text("edge-1"),
            others: 2,
        },
        Event::RoutersLost {
            routers: 1,
            examples: text("edge-1"),
        },
        Event::LeaderUnsteady {
            controller: pilothouse_domain::fixtures::id(2),
            times: 2,
        },
        Event::PromotionWaits {
            controller: pilothouse_domain::fixtures::id(4),
            reason: "it is drained".into(),
        },
        Event::ServicesHeldBack {
            message: "no address would be left for api".into(),
            hint: "add it to [services] again",
        },
        Event::RouterTwice {
            router: "edge-1".into(),
        },
        Event::AlertsUndelivered {
            to: "http://am:9093".into(),
            message: "connection refused".into(),
        },
        Event::ClockWrong { by_s: -86_400 },
        Event::RouterCertificatesEnd {
            routers: 2,
            examples: "edge-1, edge-2".into(),
        },
        Event::BackupOld {
            age_s: 200,
            every_s: 60,
        },
        Event::LimitNear {
            what: "sessions",
            used: 8,
            limit: 10,
            hint: "add a learner",
        },
        Event::CapacityShort {
            sessions: 30,
            capacity: 20,
        },
    ]
}

fn service_events() -> Vec<Event> {
    vec![
        Event::TokenOfOtherCluster {
            token: "new.example".into(),
            own: "old.example".into(),
        },
        Event::ServicesKept { services: "api".into() },
        Event::ServiceDown {
            service: "api".into(),
            reason: "no working server: 10.0.0.1:6443: status 503".into(),
        },
        Event::WritesStalled,
        Event::CertificateUnsaved {
            message: "cannot write certificate.pem: No space left on device".into(),
        },
        Event::NoReplica {
            service: "db-ro".into(),
            address: "10.0.0.1:5432".into(),
        },
        Event::AddressFailing {
            service: "api".into(),
            address: "10.0.0.1:6443".into(),
            reason: "status 503".into(),
        },
        Event::SeveralPrimaries {
            service: "db".into(),
            addresses: "10.0.0.1:5432, 10.0.0.2:5432".into(),
        },
        Event::PrimaryIgnored {
            routers: 1,
            examples: "edge-1".into(),
        },
        Event::ChangeFailed {
            message: "router.toml:3: unknown key".into(),
        },
        Event::FileRepaired {
            path: "list.current".into(),
            message: "it was missing".into(),
        },
        Event::PrimaryChanged {
            service: "db".into(),
            address: "b:1".into(),
            before: "a:1".into(),
            term: 2,
        },
        Event::CheckDisagrees {
            controller: ControllerId::new(3).unwrap(),
            reason: "it cannot run it".into(),
        },
        Event::CheckIneffective {
            service: "apii".into(),
            reason: "there is no such service".into(),
        },
        Event::SecondVoterNeeded { routers: 2 },
        Event::ChecksDiffer { services: "api".into() },
        Event::ServicesChanged {
            version: ListVersion::at(Epoch::FIRST, 7),
            changes: "api gains 10.0.0.4:6443".into(),
        },
        Event::ClientsRefused {
            at: "127.0.0.1:6443".into(),
            reason: "places",
            hint: "raise connections_max",
        },
        Event::NameUnresolved {
            message: "cannot resolve api.example".into(),
        },
    ]
}

fn server_events() -> Vec<Event> {
    vec![
        Event::BackupInUse {
            service: "db".into(),
            address: "10.0.0.2:5432".into(),
        },
        Event::PrimaryReturning {
            service: "db".into(),
            address: "10.0.0.1:5432".into(),
        },
        Event::NoPrimary { services: "db".into() },
        Event::PrimaryForgotten { services: "db".into() },
        Event::CheckLost { service: "db".into() },
        Event::ServerUnresolved {
            address: "web2:80".into(),
            controller: ControllerId::new(3).unwrap(),
            reason: "no nameserver answered".into(),
        },
        Event::RoutersCutOff {
            service: "api".into(),
            routers: "the router edge-7".into(),
        },
        Event::AddressFlapping {
            service: "api".into(),
            address: "10.0.0.1:6443".into(),
        },
    ]
}

pub(super) fn cluster_events() -> Vec<Event> {
    let controller = ControllerId::new(4).unwrap();
    let changed = |what| Event::from(StateChange { index: 57, what });
    let member = |how| {
        changed(Changed::Member {
            controller,
            name: "controller-4".parse().unwrap(),
            how,
        })
    };
    vec![
        Event::LeaderChanged {
            leader: controller,
            before: ControllerId::new(1),
            term: 7,
        },
        member(MemberChange::Added),
        member(MemberChange::Promoted),
        member(MemberChange::Demoted),
        member(MemberChange::Removed),
        member(MemberChange::Readdressed {
            at: "peer http://10.0.4.1:7001".into(),
        }),
        changed(Changed::Level(FeatureLevel::THREE)),
        Event::ListPublished {
            version: ListVersion {
                epoch: Epoch::FIRST,
                index: 58,
            },
            routers: 12,
            behind: 0,
        },
    ]
}

fn way_back_events() -> Vec<Event> {
    let controller = ControllerId::new(2).unwrap();
    let cluster = ClusterId::from_u128(8);
    vec![
        Event::RoutersDependent {
            controller,
            routers: 1,
            examples: "edge-1".into(),
            after_s: 60,
        },
        Event::RoutersForeign {
            cluster,
            routers: 1,
            examples: "edge-1".into(),
        },
        Event::MemberForeign {
            controller,
            name: "controller-2".parse().unwrap(),
            cluster,
        },
        Event::MemberBlank {
            controller,
            name: "controller-2".parse().unwrap(),
        },
        Event::AddressTaken {
            controller,
            other: controller,
            at: "https://10.0.0.2:7001".into(),
            remedy: "correct the name in DNS".into(),
        },
        Event::AddressSpare {
            controller,
            addresses: "https://10.0.1.2:7001".into(),
        },
        Event::AddressOutdated {
            at: "http://10.0.0.2:7002".into(),
            message: "no such name".into(),
        },
        Event::StorageReturned { controller },
        Event::MemberTlsFailed {
            controller,
            name: "controller-2".parse().unwrap(),
            reason: "the certificate has expired".into(),
        },
    ]
}
