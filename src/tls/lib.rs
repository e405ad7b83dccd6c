//! TLS identities and certificates: the only crate that uses rustls, rcgen and X.509.
//!
//! A certificate has one of three *roles*: controller, router or admin.
//!
//! The higher layers come first:
//!
//! | module | what it is |
//! |---|---|
//! | `enrolment` | how a node gets its certificate: tokens, invitations and renewal |
//! | [`rotation`], [`endorsement`] | installs new trust anchors and certificates; signs controller lists |
//! | `connections` | the `[tls]` table; [`connections::security`], for connections with controllers; TLS to other programs |
//! | `files` | loads and reloads certificate, key and trust anchors |
//! | `trust` | [`trust::verify`], handshakes, and signed statements of trust anchors |
//! | [`authority`] | issuers, requests and certificates, for `pilothouse pki` and enrolment |
//! | [`certificate`], [`validity`], `pem`, `provider` | identity and lifetime of a certificate; its file format; the ciphers |
//!
//! Terms: anchor, issuer in `guide/concepts.md`.

pub mod authority;
pub mod certificate;
pub mod connections;
pub mod endorsement;
pub mod enrolment;
pub mod files;
mod pem;
mod provider;
pub mod rotation;
pub mod trust;
pub mod validity;

#[cfg(test)]
mod tests;

pub use connections::bootstrap_trust::{BootstrapClient, BootstrapError};
pub use connections::config::{ControllerTlsFile, TlsConfig, TlsFile};
pub use connections::security::{ControllerConnection, PeerCheck, Security, Stream, expect_controller, failure_kind};
pub use files::credentials::{CredentialFiles, Credentials, CredentialsError};
pub use files::store::{CredentialStore, Reload};
pub use trust::handshake::ListenerKind;
pub use validity::{Expiry, Validity};
