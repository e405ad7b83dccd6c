//! What may replace the files of a process, and what may not.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::{Duration, SystemTime};

use prost::Message as _;
use rustls::pki_types::UnixTime;
use tempfile::TempDir;

use super::{Anchors, InstallError, Statement, Update};
use crate::authority::{Issuer, LeafSpec, Request, ValidityPeriod, make_request, write_certificates, write_key};
use crate::trust::verify::INTERMEDIATES_MAX;
use crate::{CredentialFiles, CredentialStore, Credentials, pem};
use pilothouse_domain::principal::{Principal, RoleKind};

fn since(days: u32) -> ValidityPeriod {
    let day = Duration::from_hours(24);
    ValidityPeriod::starting(SystemTime::now() - day * days, day * 100)
}

fn issuer(kind: RoleKind, age_days: u32) -> Issuer {
    Issuer::create(&"example.org".parse().unwrap(), kind, since(age_days)).unwrap()
}

fn successor(of: &Issuer, age_days: u32) -> Issuer {
    let next = issuer(RoleKind::Controller, age_days);
    let crosses = of.cross_sign(&next).unwrap();
    next.with_cross_certificates(&crosses).unwrap()
}

fn principal(role: &str) -> Principal {
    format!("spiffe://example.org/{role}").parse().unwrap()
}

fn sign(by: &Issuer, role: &str, request: &[u8], age_days: u32) -> String {
    let leaf = LeafSpec {
        principal: principal(role),
        dns: Vec::new(),
        ips: Vec::new(),
        valid: since(age_days),
    };
    by.sign(&Request::from_der(request).unwrap(), &leaf).unwrap()
}

fn stated(number: u64, controllers: &[&Issuer], by: &Issuer) -> Update {
    let anchors = Anchors {
        number,
        controllers: controllers.iter().map(|one| one.certificate_pem()).collect(),
        ..Anchors::default()
    };
    Update::Anchors(Statement::sign(anchors, by).unwrap())
}

/// The files of one process, and the issuers that it starts with.
struct Host {
    folder: TempDir,
    store: CredentialStore,
    controllers: Issuer,
    routers: Issuer,
}

impl Host {
    fn new(role: &str) -> Self {
        let (folder, made) = (TempDir::new().unwrap(), make_request(&principal(role)).unwrap());
        let [controllers, routers] = [RoleKind::Controller, RoleKind::Router].map(|kind| issuer(kind, 50));
        let (at, expected) = (|name: &str| folder.path().join(name), principal(role).role.kind());
        let write = |name, text: String| write_certificates(&at(name), &text).map(|()| at(name)).unwrap();
        let is_controller = expected == RoleKind::Controller;
        let by = if is_controller { &controllers } else { &routers };
        write_key(&at("key"), &made.key).unwrap();
        write_key(&at("issuer-key"), &routers.key_pem()).unwrap();
        let files = CredentialFiles {
            certificate: write("chain", sign(by, role, &made.request_der, 10)),
            key: at("key"),
            ca_controllers: write("anchors", controllers.certificate_pem()),
            ca_routers: is_controller.then(|| write("routers", routers.certificate_pem())),
            ca_admins: None,
            router_issuer: is_controller.then(|| (write("issuer", routers.certificate_pem()), at("issuer-key"))),
            trust_domain: None,
            expected,
        };
        Self {
            store: CredentialStore::open(files).unwrap(),
            folder,
            controllers,
            routers,
        }
    }

    fn contents(&self) -> Vec<Vec<u8>> {
        let all = fs::read_dir(self.folder.path()).unwrap();
        let mut all: Vec<_> = all.map(|one| fs::read(one.unwrap().path()).unwrap()).collect();
        all.sort();
        all
    }

    #[track_caller]
    fn refuses(&self, update: &Update, words: &str) {
        let before = self.contents();
        let why: InstallError = self.store.install(update).unwrap_err();
        assert!(why.to_string().contains(words), "{why}");
        assert!(self.contents() == before, "a refusal has changed the files");
    }

    /// Whether it verifies a controller of this issuer, after a restart.
    fn trusts(&self, issuer: &Issuer) -> bool {
        let request = make_request(&principal("controller/1")).unwrap().request_der;
        let chain = pem::certificates(&sign(issuer, "controller/1", &request, 0)).unwrap();
        let loaded = Credentials::load(self.store.files()).unwrap();
        let verified = loaded.anchors().controller(&chain[0], &chain[1..], UnixTime::now());
        verified.is_ok()
    }
}

#[test]
fn only_a_trusted_issuer_of_controllers_changes_anchors() {
    let (host, new) = (Host::new("router/edge-7"), issuer(RoleKind::Controller, 1));
    for signer in [&new, &host.routers, &successor(&new, 0)] {
        host.refuses(&stated(1, &[&host.controllers, &new], signer), "no trusted issuer");
    }
    let Update::Anchors(signed) = stated(1, &[&host.controllers, &new], &host.controllers) else {
        unreachable!()
    };
    let mut forged = signed.to_bytes();
    let number = forged.windows(2).position(|field| field == [8, 1]).unwrap() + 1;
    forged[number] = 9;
    let forged = Statement::from_bytes(&forged).unwrap();
    assert_eq!(forged.number(), 9);
    host.refuses(&Update::Anchors(forged), "no trusted issuer");

    host.store.install(&Update::Anchors(signed)).unwrap();
    assert!(host.trusts(&new) && host.trusts(&host.controllers));
    assert_eq!(host.store.current().offered_anchors(), 1);
}

/// A router that has renewed its certificate, and has not saved it yet.
fn with_unsaved_certificate() -> Host {
    let host = Host::new("router/edge-7");
    let request = host.store.request().unwrap();
    let renewed = sign(&issuer(RoleKind::Router, 2), "router/edge-7", &request, 1);
    let staged = host.store.stage_renewal(&renewed, &request).unwrap();
    staged.use_from_memory().unwrap();
    host
}

#[test]
fn unsaved_certificate_outlasts_new_anchors() {
    let host = with_unsaved_certificate();
    let renewed = host.store.current().leaf().clone();
    let new = issuer(RoleKind::Controller, 1);
    let anchors = stated(1, &[&host.controllers, &new], &host.controllers);
    host.store.install(&anchors).unwrap();
    assert_eq!(*host.store.current().leaf(), renewed);
    // The changed file of the anchors causes a reload.
    host.store.reload().unwrap();
    assert_eq!(*host.store.current().leaf(), renewed);
    assert_eq!(host.store.current().anchors_number(), 1);
    host.store.save().unwrap();
    assert_eq!(*Credentials::load(host.store.files()).unwrap().leaf(), renewed);
}

#[test]
fn certificate_of_an_operator_replaces_an_unsaved_one() {
    let host = with_unsaved_certificate();
    let by_hand = sign(&host.routers, "router/edge-7", &host.store.request().unwrap(), 5);
    fs::write(&host.store.files().certificate, by_hand).unwrap();
    host.store.reload().unwrap();
    let on_disk = Credentials::load(host.store.files()).unwrap();
    assert_eq!(host.store.current().leaf(), on_disk.leaf());
    assert!(!host.store.has_unsaved());
}

#[test]
fn anchors_never_go_backwards() {
    let host = Host::new("router/edge-7");
    let (old, new, newest) = (
        &host.controllers,
        &issuer(RoleKind::Controller, 2),
        issuer(RoleKind::Controller, 1),
    );
    host.store.install(&stated(1, &[old, new], old)).unwrap();
    host.refuses(&stated(2, &[old], old), "older than those in use");
    host.store.install(&stated(2, &[new], new)).unwrap();
    host.refuses(&stated(3, &[old, new], old), "no trusted issuer");
    host.refuses(&stated(3, &[old, new], new), "older than those in use");
    host.store.install(&stated(2, &[new, &newest], new)).unwrap();
    assert!(host.trusts(new) && !host.trusts(old) && !host.trusts(&newest));
}

#[test]
fn host_that_missed_four_issuers_still_follows() {
    let host = Host::new("router/edge-7");
    let mut last = successor(&host.controllers, 40);
    for step in 1..INTERMEDIATES_MAX as u32 {
        last = successor(&last, 40 - step);
    }
    let beyond = successor(&last, 1);
    assert!(host.trusts(&last) && !host.trusts(&beyond));
    host.refuses(&stated(10, &[&beyond], &beyond), "no trusted issuer");
    host.store.install(&stated(8, &[&last], &last)).unwrap();
    assert!(host.trusts(&beyond) && !host.trusts(&host.controllers));
}

#[test]
fn files_of_another_tool_are_never_replaced() {
    let host = Host::new("router/edge-7");
    let (path, aside) = (&host.store.files().ca_controllers, host.folder.path().join("aside"));
    let update = stated(1, &[&host.controllers], &host.controllers);
    fs::set_permissions(path, fs::Permissions::from_mode(0o444)).unwrap();
    host.refuses(&update, "is read-only");
    fs::rename(path, &aside).unwrap();
    std::os::unix::fs::symlink(&aside, path).unwrap();
    host.refuses(&update, "is a link");
    fs::remove_file(path).unwrap();
    let foreign = rcgen::generate_simple_self_signed(["ca.example".into()])
        .unwrap()
        .cert
        .pem();
    fs::write(path, host.controllers.certificate_pem() + &foreign).unwrap();
    host.refuses(&update, "a certificate of another CA");
}

#[test]
fn certificate_is_replaced_only_by_a_newer_one_that_peers_accept() {
    let host = Host::new("controller/1");
    let (own, other) = (
        host.store.request().unwrap(),
        make_request(&principal("controller/1")).unwrap(),
    );
    let issued = |by, role, request, age_days| Update::Certificate(sign(by, role, request, age_days));
    let (ours, stranger) = (&host.controllers, &issuer(RoleKind::Controller, 1));
    host.refuses(&issued(ours, "controller/1", &own, 20), "not newer");
    host.refuses(&issued(ours, "controller/2", &own, 0), "this process is");
    host.refuses(&issued(ours, "controller/1", &other.request_der, 0), "do not fit");
    host.refuses(&issued(stranger, "controller/1", &own, 0), "would be rejected");
    let before = host.store.current().leaf().not_before;
    host.store.install(&issued(ours, "controller/1", &own, 0)).unwrap();
    assert!(host.store.current().leaf().not_before > before);
}

#[test]
fn issuer_of_routers_is_replaced_only_by_a_newer_one_that_is_trusted() {
    let (host, new) = (Host::new("controller/1"), issuer(RoleKind::Router, 1));
    let copy = |of: &Issuer| Update::RouterIssuer(Issuer::open(&of.certificate_pem(), &of.key_pem()).unwrap().into());
    host.refuses(&copy(&new), "not trusted here");
    let both = host.routers.certificate_pem() + &new.certificate_pem();
    write_certificates(&host.folder.path().join("routers"), &both).unwrap();
    host.store.install(&copy(&new)).unwrap();
    assert_eq!(host.store.current().router_issuer().unwrap().0, new.certificate_pem());
    host.refuses(&copy(&host.routers), "older than the one in use");
}

#[test]
fn statement_keeps_its_bytes() {
    let file =
        "-----BEGIN PILOTHOUSE ANCHORS-----\r\nCg4IBxIBYxoBciIBYSoBZhIBcxoBeA==\r\n-----END PILOTHOUSE ANCHORS-----";
    let statement = Statement::in_file(file).unwrap();
    let Anchors {
        number,
        controllers,
        routers,
        admins,
        former_routers,
    } = statement.anchors().clone();
    assert_eq!(
        format!("{number}{controllers}{routers}{admins}{former_routers}"),
        "7craf"
    );
    assert_eq!(statement.anchors().encode_to_vec(), statement.to_bytes()[2..16]);
    let indented: String = file.lines().map(|line| format!(" {line}\n")).collect();
    assert_eq!(statement.to_pem(), indented);
    assert_eq!(Statement::in_file(&indented), Some(statement));
}
