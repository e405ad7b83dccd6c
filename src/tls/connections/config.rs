//! The `[tls]` table in the configuration of controllers, routers and operators.
//!
//! The `…File` structs are the table as it is written. Their `resolve` validates it into a `TlsConfig`, and adds its
//! errors to `Problems`, which collects those of the whole configuration. The files `ca-*.pem` hold the CA certificates
//! that are trusted for each role. The *router issuer* is the CA certificate and key with which a controller signs the
//! certificates of routers.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::connections::security::Security;
use crate::files::credentials::{CredentialFiles, CredentialsError};
use crate::files::store::CredentialStore;
use pilothouse_domain::endpoint::{Endpoint, Scheme};
use pilothouse_domain::principal::{RoleKind, TrustDomain};
use pilothouse_ops::config::Problems;

/// File names in `tls.dir`, as `pilothouse pki issue` writes them.
pub mod file_names {
    /// PEM chain of this process: the leaf, then the intermediates.
    pub const CERTIFICATE: &str = "certificate.pem";
    pub const KEY: &str = "key.pem";
    pub const CA_CONTROLLERS: &str = "ca-controllers.pem";
    pub const CA_ROUTERS: &str = "ca-routers.pem";
    pub const CA_ADMINS: &str = "ca-admins.pem";
    pub const ROUTER_ISSUER: &str = "router-issuer.pem";
    pub const ROUTER_ISSUER_KEY: &str = "router-issuer-key.pem";
}

/// The table as written for routers and operators. Unknown keys are errors.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TlsFile {
    /// Directory with all files under their default names. Each key below overrides one of them.
    pub dir: Option<PathBuf>,
    /// PEM certificate chain of this process, leaf first.
    pub certificate: Option<PathBuf>,
    /// PEM key of the certificate. Other users must not be able to read it.
    pub key: Option<PathBuf>,
    pub ca_controllers: Option<PathBuf>,
    /// The trust domain that the certificate must have. By default any.
    pub trust_domain: Option<String>,
    /// Plain text instead of TLS, on loopback only.
    pub insecure: Option<bool>,
    /// Allows plain text to and from other hosts. Needs `insecure`.
    pub insecure_off_loopback: Option<bool>,
}

/// As [`TlsFile`], for controllers, which also verify routers and admins. Unknown keys are errors.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ControllerTlsFile {
    pub dir: Option<PathBuf>,
    pub certificate: Option<PathBuf>,
    pub key: Option<PathBuf>,
    pub ca_controllers: Option<PathBuf>,
    pub ca_routers: Option<PathBuf>,
    pub ca_admins: Option<PathBuf>,
    /// PEM certificate of the issuer that signs routers, on controllers that enrol them.
    pub router_issuer: Option<PathBuf>,
    pub router_issuer_key: Option<PathBuf>,
    pub trust_domain: Option<String>,
    pub insecure: Option<bool>,
    pub insecure_off_loopback: Option<bool>,
}

/// The validated `[tls]` table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TlsConfig {
    /// Plain text instead of TLS.
    Insecure {
        /// Whether other hosts may connect and be connected to.
        off_loopback: bool,
    },
    Files(Box<CredentialFiles>),
}

impl TlsConfig {
    /// Loads the credentials, if TLS is configured.
    pub fn open(&self) -> Result<Security, CredentialsError> {
        match self {
            Self::Insecure { off_loopback } => Ok(Security::Plain {
                off_loopback: *off_loopback,
            }),
            Self::Files(files) => CredentialStore::open((**files).clone()).map(Security::Tls),
        }
    }

    /// As [`TlsConfig::open`], but retries while the files are being replaced. For long-running processes.
    pub async fn open_with_retry(&self) -> Result<Security, CredentialsError> {
        match self {
            Self::Insecure { .. } => self.open(),
            Self::Files(files) => CredentialStore::open_with_retry((**files).clone())
                .await
                .map(Security::Tls),
        }
    }

    /// The scheme that addresses must have with this configuration.
    pub const fn scheme(&self) -> Scheme {
        match self {
            Self::Insecure { .. } => Scheme::Plain,
            Self::Files(_) => Scheme::Tls,
        }
    }

    /// Adds a problem if the scheme of `endpoint` contradicts this configuration. `key` names the setting that has it.
    pub fn check(&self, key: &str, endpoint: &Endpoint, problems: &mut Problems) {
        match (self.scheme(), endpoint.scheme()) {
            (Scheme::Tls, Scheme::Plain) => problems.add(
                key,
                format!("{endpoint} is plain text"),
                "write https://HOST:PORT; http:// works only with tls.insecure = true",
            ),
            (Scheme::Plain, Scheme::Tls) => problems.add(
                key,
                format!("{endpoint} asks for TLS, and tls.insecure is set"),
                "write http://HOST:PORT, or remove tls.insecure and set tls.dir",
            ),
            _ => {}
        }
    }
}

impl TlsFile {
    /// Plain text on loopback.
    pub fn plain() -> Self {
        Self {
            insecure: Some(true),
            ..Self::default()
        }
    }

    /// Validates the table for a process with the `expected` role. Returns `None` if it reported a problem.
    pub fn resolve(self, expected: RoleKind, problems: &mut Problems) -> Option<TlsConfig> {
        let Self {
            dir,
            certificate,
            key,
            ca_controllers,
            trust_domain,
            insecure,
            insecure_off_loopback,
        } = self;
        let written = ControllerTlsFile {
            dir,
            certificate,
            key,
            ca_controllers,
            trust_domain,
            insecure,
            insecure_off_loopback,
            ..ControllerTlsFile::default()
        };
        written.resolve_for(expected, problems)
    }
}

impl ControllerTlsFile {
    /// Plain text on loopback.
    pub fn plain() -> Self {
        Self {
            insecure: Some(true),
            ..Self::default()
        }
    }

    /// Validates the table for a controller. Returns `None` if it reported a problem.
    pub fn resolve(self, problems: &mut Problems) -> Option<TlsConfig> {
        self.resolve_for(RoleKind::Controller, problems)
    }

    fn resolve_for(self, expected: RoleKind, problems: &mut Problems) -> Option<TlsConfig> {
        let insecure = self.insecure.unwrap_or(false);
        let off_loopback = self.insecure_off_loopback.unwrap_or(false);
        if off_loopback && !insecure {
            let key = "tls.insecure_off_loopback";
            problems.add(key, "is set without tls.insecure", "remove it, or set tls.insecure too");
            return None;
        }
        match (insecure, self.names_files()) {
            (true, true) => {
                problems.add(
                    "tls.insecure",
                    "is set beside certificates",
                    "choose one: plain text, or TLS",
                );
                None
            }
            (true, false) => Some(TlsConfig::Insecure { off_loopback }),
            (false, false) => {
                problems.add(
                    "tls",
                    "names no certificate",
                    "set tls.dir to what `pilothouse pki issue` wrote; or tls.insecure = true for plain text on this host",
                );
                None
            }
            (false, true) => self
                .files(expected, problems)
                .map(|files| TlsConfig::Files(Box::new(files))),
        }
    }

    /// Whether the table sets `dir` or the path of any file.
    fn names_files(&self) -> bool {
        let paths = [
            &self.dir,
            &self.certificate,
            &self.key,
            &self.ca_controllers,
            &self.ca_routers,
            &self.ca_admins,
            &self.router_issuer,
            &self.router_issuer_key,
        ];
        paths.into_iter().any(Option::is_some)
    }

    /// The path that `key` names, or else `default_name` in `tls.dir`. Reports a problem if there is neither.
    fn required_path(
        &self,
        key: &str,
        written: &Option<PathBuf>,
        default_name: &str,
        problems: &mut Problems,
    ) -> Option<PathBuf> {
        let path = written.clone().or_else(|| self.in_dir(default_name));
        if path.is_none() {
            problems.add(
                key,
                "is missing",
                format!("name the file, or set tls.dir, where it is {default_name}"),
            );
        }
        path
    }

    fn in_dir(&self, name: &str) -> Option<PathBuf> {
        self.dir.as_ref().map(|dir| dir.join(name))
    }

    fn files(self, expected: RoleKind, problems: &mut Problems) -> Option<CredentialFiles> {
        let certificate = self.required_path("tls.certificate", &self.certificate, file_names::CERTIFICATE, problems);
        let key = self.required_path("tls.key", &self.key, file_names::KEY, problems);
        let ca_controllers = self.required_path(
            "tls.ca_controllers",
            &self.ca_controllers,
            file_names::CA_CONTROLLERS,
            problems,
        );
        let mut ca_routers = None;
        let mut ca_admins = None;
        let mut router_issuer = None;
        if expected == RoleKind::Controller {
            ca_routers =
                Some(self.required_path("tls.ca_routers", &self.ca_routers, file_names::CA_ROUTERS, problems)?);
            ca_admins = Some(self.required_path("tls.ca_admins", &self.ca_admins, file_names::CA_ADMINS, problems)?);
            router_issuer = self.issuer(problems)?;
        }
        let trust_domain = self.trust_domain.clone().map(TrustDomain::new).transpose();
        let trust_domain = trust_domain
            .map_err(|why| problems.add("tls.trust_domain", why.to_string(), "write it as in \"example.org\""))
            .ok()?;
        Some(CredentialFiles {
            certificate: certificate?,
            key: key?,
            ca_controllers: ca_controllers?,
            ca_routers,
            ca_admins,
            router_issuer,
            trust_domain,
            expected,
        })
    }

    /// The paths of the router issuer and its key. Unlike the other files they are optional, so the defaults count only
    /// if they exist. Returns `Some(None)` without an issuer, and `None` if it reported a problem.
    fn issuer(&self, problems: &mut Problems) -> Option<Option<(PathBuf, PathBuf)>> {
        let existing = |name: &str| self.in_dir(name).filter(|path| path.exists());
        let certificate = self
            .router_issuer
            .clone()
            .or_else(|| existing(file_names::ROUTER_ISSUER));
        let key = self
            .router_issuer_key
            .clone()
            .or_else(|| existing(file_names::ROUTER_ISSUER_KEY));
        if certificate.is_some() != key.is_some() {
            problems.add(
                "tls.router_issuer",
                "and tls.router_issuer_key belong together",
                "give both, or neither: then other controllers enroll routers",
            );
            return None;
        }
        Some(certificate.zip(key))
    }
}
