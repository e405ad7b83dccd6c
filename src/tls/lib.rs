//! TLS identities and certificates: the only module that uses rustls, rcgen and X.509.
//!
//! | module | what it is |
//! |---|---|
//! | [`certificate`] | parses the identity and validity of a leaf certificate |
//! | [`verify`] | verifies certificate chains against the trust anchors of each role |
//! | [`endorsement`] | signatures on controller lists |
//! | [`credentials`], [`store`] | loads certificate, key and trust anchors from disk, and reloads them without a
//! restart |
//! | `handshake` | rustls configurations of each listener and of the clients |
//! | [`bootstrap_trust`] | a client without a certificate that learns which issuers to trust |
//! | [`identity`] | the key and certificate files of a node that is being enrolled |
//! | [`renewal`] | replaces a certificate with a later one for the same key |
//! | [`rotation`] | signed statements of trust anchors, their installation, and routers with lapsed certificates |
//! | `pem` | reads PEM as editors and `cat` leave it |
//! | [`security`] | transport security: every outgoing and incoming connection passes through it |
//! | [`certificate_monitor`] | metrics and events about certificates that expire, change or cannot be loaded |
//! | [`config`] | the `[tls]` table of every configuration file |
//! | [`authority`] | issuers, requests and certificates, for `pilothouse pki` and enrolment |
//! | [`invitation`] | the file with the certificates and sealed keys of a new controller |
//! | [`webhook_tls`] | TLS to external servers such as an Alertmanager |
//! | `check_tls` | TLS to the applications that a controller checks |
//! | [`enrol`] | the traits through which a controller signs certificates of routers; tests replace them |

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
