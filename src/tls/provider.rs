//! The cryptography behind all TLS connections and signatures.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

#[allow(
    deprecated,
    reason = "ring has no post-quantum algorithms; src/guide/security.md says why it stays"
)]
pub(crate) fn ring() -> Arc<CryptoProvider> {
    use rustls::crypto::ring::{default_provider, kx_group};
    Arc::new(CryptoProvider {
        // A client sends a key share for the first group. The default order of rustls differs between its versions.
        kx_groups: vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1],
        ..default_provider()
    })
}
