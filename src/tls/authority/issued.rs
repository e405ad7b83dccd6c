//! Checks that an issued certificate has the requested identity and key. It does not check the issuer: the caller
//! already trusts the controller that sent the certificate.

use sha2::{Digest, Sha256};

use super::certificate_info::{CertificateError, certificates, describe, parsed};
use super::{Request, RequestError};
use pilothouse_domain::principal::Principal;

/// Why an issued certificate does not answer the request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UnexpectedCertificate {
    #[error(transparent)]
    Unreadable(#[from] CertificateError),
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("the certificate is for {found}, but {requested} was requested: report this")]
    OtherIdentity {
        /// The identity in the certificate, or a phrase if it has none.
        found: String,
        requested: Box<Principal>,
    },
    #[error("the certificate is for another key than the request: report this")]
    OtherKey,
    #[error("the certificate can sign others, which was not requested: report this")]
    Issuer,
}

/// Returns the leaf of a PEM chain if it has this identity and the key of the request (DER).
pub fn check_issued(
    chain_pem: &str,
    principal: &Principal,
    request_der: &[u8],
) -> Result<super::CertificateInfo, UnexpectedCertificate> {
    let requested_key = Request::from_der(request_der)?.public_key_sha256();
    let described = describe(chain_pem)?.into_iter().next().ok_or(CertificateError::None)?;
    if described.principal.as_ref() != Some(principal) {
        let found = described
            .principal
            .map_or_else(|| "an unknown identity".to_owned(), |found| found.to_string());
        return Err(UnexpectedCertificate::OtherIdentity {
            found,
            requested: Box::new(principal.clone()),
        });
    }
    if described.is_ca {
        return Err(UnexpectedCertificate::Issuer);
    }
    let chain = certificates(chain_pem)?;
    let leaf = chain
        .first()
        .and_then(|leaf| parsed(leaf))
        .ok_or(CertificateError::Unreadable { number: 1 })?;
    let key: [u8; 32] = Sha256::digest(leaf.public_key().raw).into();
    if key == requested_key {
        Ok(described)
    } else {
        Err(UnexpectedCertificate::OtherKey)
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use super::*;
    use crate::authority::{Issuer, LeafSpec, ValidityPeriod, make_request, make_request_with_key};
    use pilothouse_domain::principal::RoleKind;

    #[test]
    fn accepts_only_the_requested_identity_and_key() {
        let router = |id: &str| -> Principal { format!("spiffe://example.org/router/{id}").parse().unwrap() };
        let valid = || ValidityPeriod::starting(SystemTime::now(), Duration::from_secs(3600));
        let issuer = Issuer::create(&router("a").domain, RoleKind::Router, valid()).unwrap();
        let sign = |request_der: &[u8], principal: Principal| {
            let leaf = LeafSpec {
                principal,
                dns: Vec::new(),
                ips: Vec::new(),
                valid: valid(),
            };
            issuer.sign(&Request::from_der(request_der).unwrap(), &leaf).unwrap()
        };
        let request = make_request(&router("a")).unwrap();
        let chain = sign(&request.request_der, router("a"));
        let described = check_issued(&chain, &router("a"), &request.request_der).unwrap();
        assert_eq!(described.principal, Some(router("a")));
        let again = make_request_with_key(&router("a"), &request.key).unwrap();
        assert!(
            check_issued(&chain, &router("a"), &again.request_der).is_ok(),
            "a second request with the same key"
        );

        let rejected = |chain: &str| check_issued(chain, &router("a"), &request.request_der).unwrap_err();
        let other = rejected(&sign(&request.request_der, router("b"))).to_string();
        assert!(other.contains("router/b, but spiffe://example.org/router/a"), "{other}");
        let other_key = make_request(&router("a")).unwrap();
        assert_eq!(
            rejected(&sign(&other_key.request_der, router("a"))),
            UnexpectedCertificate::OtherKey
        );
        assert!(matches!(
            rejected(&issuer.certificate_pem()),
            UnexpectedCertificate::OtherIdentity { .. }
        ));
        assert_eq!(rejected(""), UnexpectedCertificate::Unreadable(CertificateError::None));
        let garbage = super::super::PrivateKey::from_pem("no key".into());
        assert_eq!(
            make_request_with_key(&router("a"), &garbage).unwrap_err(),
            RequestError::OwnKey
        );
    }
}
