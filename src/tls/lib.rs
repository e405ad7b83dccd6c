//! TLS identities and certificates: the only module that uses rustls, rcgen and X.509.
//!
//! | module | what it is |
//! |---|---|
//! | [`certificate`], [`validity`] | the identity and the lifetime of a certificate |
//! | [`endorsement`] | signatures on controller lists |
//! | `connections` | [`security`], through which every connection passes; [`verify`]; TLS to webhooks and applications |
//! | `files` | the `[tls]` table; loads and reloads certificate, key and anchors, and reports on them |
//! | `enrolment` | how a node gets its certificate: tokens, invitations and renewal |
//! | [`authority`] | issuers, requests and certificates, for `pilothouse pki` and enrolment |
//! | [`rotation`] | signed statements of trust anchors, their installation, and routers with lapsed certificates |

pub mod authority;
pub mod certificate;
mod connections;
pub mod endorsement;
mod enrolment;
mod files;
pub mod rotation;
pub mod validity;

#[cfg(test)]
mod tests;

#[cfg(feature = "alerts")]
#[doc(hidden)]
pub use connections::check_tls;
pub use connections::handshake::ListenerKind;
pub use connections::security::{ControllerConnection, PeerCheck, Security, Stream, expect_controller, failure_kind};
#[cfg(feature = "alerts")]
pub use connections::webhook_tls;
pub use connections::{security, verify};
pub use enrolment::bootstrap_trust::{BootstrapClient, BootstrapError};
pub use enrolment::{bootstrap_trust, enrol, identity, invitation, renewal};
pub use files::config::{ControllerTlsFile, TlsConfig, TlsFile};
pub use files::credentials::{CredentialFiles, Credentials, CredentialsError};
pub use files::store::{CredentialStore, Reload};
pub use files::{certificate_monitor, config, credentials, store};
pub use validity::{Expiry, Validity};

#[doc(hidden)]
#[deprecated(note = "use `CredentialsError`")]
pub type MaterialError = CredentialsError;
