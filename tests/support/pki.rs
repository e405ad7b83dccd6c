//! A temporary authority: issuers in memory, certificates in directories as `pilothouse pki issue` creates them.

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use pilothouse_domain::principal::{Principal, Role, RoleKind, TrustDomain};
use pilothouse_tls::authority::{
    Issuer, LeafSpec, PrivateKey, Request, ValidityPeriod, make_request, make_request_with_key, plural,
    write_certificates, write_key,
};
use pilothouse_tls::connections::config::file_names;
use pilothouse_tls::{CredentialFiles, CredentialStore, Security};
use strum::VariantArray as _;
use tempfile::TempDir;

/// The trust domain of all certificates.
pub const TRUST_DOMAIN: &str = "test.example";
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Issuers and their certificates.
pub struct Pki {
    folder: TempDir,
    issuers: Mutex<Vec<Issuer>>,
    /// Issuers that are trusted besides the current ones: the earlier ones during a rollover.
    earlier: Mutex<Vec<(RoleKind, String)>>,
}

fn validity(lasting: Duration) -> ValidityPeriod {
    ValidityPeriod::starting(SystemTime::now(), lasting)
}

fn new_issuer(kind: RoleKind) -> Issuer {
    Issuer::create(&TRUST_DOMAIN.parse::<TrustDomain>().unwrap(), kind, validity(30 * DAY)).unwrap()
}

/// `spiffe://…/ROLE/ID`.
pub fn principal(role: &str) -> Principal {
    format!("spiffe://{TRUST_DOMAIN}/{role}").parse().unwrap()
}

impl Default for Pki {
    fn default() -> Self {
        Self::new()
    }
}

impl Pki {
    pub fn new() -> Self {
        let issuers = RoleKind::VARIANTS.iter().copied().map(new_issuer).collect();
        Self {
            folder: TempDir::new().unwrap(),
            issuers: Mutex::new(issuers),
            earlier: Mutex::default(),
        }
    }

    /// The directory of an identity such as `controller/1`. The first call creates and fills it.
    pub fn directory(&self, role: &str) -> PathBuf {
        let directory = self.folder.path().join(role.replace('/', "-"));
        if !directory.exists() {
            std::fs::create_dir(&directory).unwrap();
            self.trust(&directory);
            self.issue(role);
        }
        directory
    }

    /// Issues a new key and certificate for an identity, with the current issuer.
    pub fn issue(&self, role: &str) {
        self.issue_for(role, 10 * DAY);
    }

    pub fn issue_for(&self, role: &str, lasting: Duration) {
        self.issue_valid(role, validity(lasting));
    }

    /// Issues a certificate as if some time had passed since.
    pub fn issue_aged(&self, role: &str, age: Duration, lasting: Duration) {
        self.issue_valid(role, ValidityPeriod::starting(SystemTime::now() - age, lasting));
    }

    /// The same for the key that a directory has.
    pub fn age(&self, directory: &Path, role: &str, age: Duration, lasting: Duration) {
        let key = PrivateKey::from_pem(std::fs::read_to_string(directory.join(file_names::KEY)).unwrap());
        let made = make_request_with_key(&principal(role), &key).unwrap();
        let chain = self.sign(
            role,
            &made.request_der,
            ValidityPeriod::starting(SystemTime::now() - age, lasting),
        );
        write_certificates(&directory.join(file_names::CERTIFICATE), &chain).unwrap();
    }

    fn sign(&self, role: &str, request: &[u8], valid: ValidityPeriod) -> String {
        let (principal, request) = (principal(role), Request::from_der(request).unwrap());
        let dns = if matches!(principal.role, Role::Controller(_)) {
            vec!["localhost".to_owned()]
        } else {
            Vec::new()
        };
        let kind = principal.role.kind();
        let leaf = LeafSpec {
            principal,
            dns,
            ips: Vec::new(),
            valid,
        };
        self.issuer(kind).sign(&request, &leaf).unwrap()
    }

    fn issue_valid(&self, role: &str, valid: ValidityPeriod) {
        let directory = self.folder.path().join(role.replace('/', "-"));
        let made = make_request(&principal(role)).unwrap();
        let chain = self.sign(role, &made.request_der, valid);
        write_key(&directory.join(file_names::KEY), &made.key).unwrap();
        write_certificates(&directory.join(file_names::CERTIFICATE), &chain).unwrap();
        if principal(role).role.kind() == RoleKind::Controller {
            let routers = self.issuer(RoleKind::Router);
            write_key(&directory.join(file_names::ROUTER_ISSUER_KEY), &routers.key_pem()).unwrap();
            write_certificates(&directory.join(file_names::ROUTER_ISSUER), &routers.certificate_pem()).unwrap();
        }
    }

    /// Writes the currently trusted issuers into a directory.
    pub fn trust(&self, directory: &Path) {
        for &kind in RoleKind::VARIANTS {
            let text = self.trusted(kind);
            write_certificates(&directory.join(format!("ca-{}.pem", plural(kind))), &text).unwrap();
        }
    }

    fn trusted(&self, kind: RoleKind) -> String {
        let issuers = self.issuers.lock().unwrap();
        let now = issuers
            .iter()
            .filter(|issuer| issuer.kind() == kind)
            .map(Issuer::certificate_pem);
        let earlier = self.earlier.lock().unwrap();
        let earlier = earlier.iter().filter(|(of, _)| *of == kind).map(|(_, pem)| pem.clone());
        now.chain(earlier).collect()
    }

    /// Replaces an issuer; the earlier one stays trusted.
    pub fn replace_issuer(&self, kind: RoleKind) {
        let mut issuers = self.issuers.lock().unwrap();
        let issuer = issuers.iter_mut().find(|issuer| issuer.kind() == kind).unwrap();
        let earlier = std::mem::replace(issuer, new_issuer(kind));
        self.earlier.lock().unwrap().push((kind, earlier.certificate_pem()));
    }

    /// Gives a controller an issuer for routers that no other controller trusts. It is older than the cluster's issuer,
    /// because routers would try to move to a newer one.
    pub fn use_untrusted_issuer(&self, controller: &str) {
        let valid = ValidityPeriod::starting(SystemTime::now() - DAY, 30 * DAY);
        let stranger = Issuer::create(&TRUST_DOMAIN.parse().unwrap(), RoleKind::Router, valid).unwrap();
        let directory = self.directory(controller);
        let trusted = self.trusted(RoleKind::Router) + &stranger.certificate_pem();
        write_certificates(&directory.join(file_names::CA_ROUTERS), &trusted).unwrap();
        write_key(&directory.join(file_names::ROUTER_ISSUER_KEY), &stranger.key_pem()).unwrap();
        write_certificates(&directory.join(file_names::ROUTER_ISSUER), &stranger.certificate_pem()).unwrap();
    }

    /// Stops trusting the earlier issuers.
    pub fn drop_earlier(&self) {
        self.earlier.lock().unwrap().clear();
    }

    /// All directories that were filled.
    pub fn directories(&self) -> Vec<PathBuf> {
        std::fs::read_dir(self.folder.path())
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .collect()
    }

    /// The TLS identity of a role.
    pub fn security(&self, role: &str) -> Security {
        Self::security_in(&self.directory(role), role)
    }

    /// The same, with the files of this directory.
    pub fn security_in(directory: &Path, role: &str) -> Security {
        let at = |name: &str| directory.join(name);
        let is_controller = principal(role).role.kind() == RoleKind::Controller;
        Security::Tls(
            CredentialStore::open(CredentialFiles {
                certificate: at(file_names::CERTIFICATE),
                key: at(file_names::KEY),
                ca_controllers: at(file_names::CA_CONTROLLERS),
                ca_routers: is_controller.then(|| at(file_names::CA_ROUTERS)),
                ca_admins: None,
                router_issuer: None,
                trust_domain: None,
                expected: principal(role).role.kind(),
            })
            .unwrap(),
        )
    }

    /// The certificate chain and the key of a new identity, as PEM and without files.
    pub fn chain_and_key(&self, role: &str) -> (String, String) {
        let made = make_request(&principal(role)).unwrap();
        let chain = self.sign(role, &made.request_der, validity(DAY));
        (chain, made.key.pem().to_owned())
    }

    /// The current issuer.
    pub fn issuer(&self, kind: RoleKind) -> Issuer {
        let issuers = self.issuers.lock().unwrap();
        let issuer = issuers.iter().find(|issuer| issuer.kind() == kind).unwrap();
        Issuer::open(&issuer.certificate_pem(), &issuer.key_pem()).unwrap()
    }

    /// The issuers in a directory, as `pilothouse pki init` creates them.
    pub fn authority(&self) -> PathBuf {
        let directory = self.folder.path().join("authority");
        std::fs::create_dir_all(&directory).unwrap();
        for issuer in self.issuers.lock().unwrap().iter() {
            let roles = plural(issuer.kind());
            write_key(&directory.join(format!("issuer-{roles}-key.pem")), &issuer.key_pem()).unwrap();
            write_certificates(
                &directory.join(format!("issuer-{roles}.pem")),
                &issuer.certificate_pem(),
            )
            .unwrap();
        }
        self.trust(&directory);
        directory
    }

    /// The certificate of the controllers' issuer, in PEM.
    pub fn controllers(&self) -> String {
        self.trusted(RoleKind::Controller)
    }
}
