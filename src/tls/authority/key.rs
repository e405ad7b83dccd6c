//! A private key as text that is never printed and is wiped on drop.

use std::fmt;

use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::sign::CertifiedKey;
use zeroize::Zeroizing;

/// A private key as PEM (PKCS#8). It is parsed where it is used.
#[derive(Clone)]
pub struct PrivateKey(Zeroizing<String>);

impl PrivateKey {
    /// Takes the text without checking it.
    pub fn from_pem(text: String) -> Self {
        Self(Zeroizing::new(text))
    }

    pub fn pem(&self) -> &str {
        &self.0
    }

    /// The key of this certificate (DER), if the text has several keys, as it does while
    /// [`write_pair`](super::write_pair) replaces a key. If none fits, the text stays as it is.
    #[must_use]
    pub(crate) fn matching(self, certificate: &[u8]) -> Self {
        let text = crate::pem::tidy(self.pem());
        let sections = Vec::from_iter(text.match_indices("-----BEGIN ").map(|(start, _)| start));
        if sections.len() < 2 {
            return self;
        }
        let ends = sections.iter().copied().skip(1).chain([text.len()]);
        for (start, end) in sections.iter().copied().zip(ends) {
            if is_key_of(&text[start..end], certificate) {
                return Self::from_pem(text[start..end].to_owned());
            }
        }
        self
    }
}

fn is_key_of(pem: &str, certificate: &[u8]) -> bool {
    let Ok(key) = PrivateKeyDer::from_pem_slice(pem.as_bytes()) else {
        return false;
    };
    CertifiedKey::from_der(vec![certificate.to_vec().into()], key, &crate::provider::ring()).is_ok()
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PrivateKey(not shown)")
    }
}
