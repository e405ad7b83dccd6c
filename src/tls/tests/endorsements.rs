//! Verifies endorsements made by Python's `cryptography`, from `tests/data/endorsements`.

use std::path::Path;
use std::time::Duration;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, Error};
use serde::Deserialize;

use super::authority::{Trust, issue, wanted};
use crate::Credentials;
use crate::endorsement::{Endorsement, EndorsementError};
use crate::trust::verify::VerifyError;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::principal::RoleKind;

#[derive(Deserialize)]
struct Golden {
    /// Unix seconds at which the certificates are valid.
    at: u64,
    trust_domain: String,
    cases: Vec<Case>,
}

#[derive(Deserialize)]
struct Case {
    case: String,
    result: String,
    controller_id: u64,
    scheme: u16,
    signature: String,
    /// Names of the files that hold the certificates.
    certificates: Vec<String>,
}

impl Case {
    fn endorsement(&self) -> Endorsement {
        let certificate = |name: &String| CertificateDer::from_pem_slice(read(name).as_bytes()).unwrap().to_vec();
        Endorsement {
            controller: ControllerId::new(self.controller_id).unwrap(),
            scheme: self.scheme,
            signature: from_hex(&self.signature),
            chain: self.certificates.iter().map(certificate).collect(),
        }
    }
}

fn read(name: &str) -> String {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/data/endorsements");
    std::fs::read_to_string(folder.join(name)).unwrap_or_else(|why| panic!("{name}: {why}"))
}

fn from_hex(digits: &str) -> Vec<u8> {
    let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
    (0..digits.len()).step_by(2).map(byte).collect()
}

fn list() -> Vec<u8> {
    read("list.hex")
        .lines()
        .filter(|line| !line.starts_with('#'))
        .flat_map(from_hex)
        .collect()
}

/// The credentials of a router in the trust domain of the golden files.
fn credentials(golden: &Golden) -> Credentials {
    let trust = Trust::new();
    trust.write("ca-controllers.pem", &read("issuer.pem"));
    let own = issue(
        &wanted(&format!("spiffe://{}/router/edge-7", golden.trust_domain)),
        &trust.routers,
    );
    Credentials::load(&trust.files("router", RoleKind::Router, &own.pem, &own.key)).unwrap()
}

/// The result as `cases.json` names it.
fn name(result: &Result<ControllerId, EndorsementError>) -> &'static str {
    let Err(why) = result else { return "valid" };
    match why {
        EndorsementError::Oversized { .. } => "oversized",
        EndorsementError::NoCertificate => "no certificate",
        EndorsementError::Scheme(_) => "unknown scheme",
        EndorsementError::OtherController { .. } => "other controller",
        EndorsementError::Signature => "wrong signature",
        EndorsementError::Untrusted(why) => name_untrusted(why),
    }
}

fn name_untrusted(why: &VerifyError) -> &'static str {
    let reason = match why {
        VerifyError::InvalidLeaf(_) => return "no identity",
        VerifyError::OtherDomain { .. } => return "other trust domain",
        VerifyError::OtherRole { .. } => return "other role",
        VerifyError::Chain {
            reason: Error::InvalidCertificate(reason),
            ..
        } => reason,
        _ => return "another reason",
    };
    match reason {
        // The foreign CA has the name of the trusted one, so only the signature on the certificate is wrong.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => "unknown issuer",
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => "expired",
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => "other purpose",
        _ => "another reason",
    }
}

#[test]
fn verifies_endorsements_of_another_implementation() {
    let golden: Golden = serde_json::from_str(&read("cases.json")).unwrap();
    let (credentials, list) = (credentials(&golden), list());
    let at = UnixTime::since_unix_epoch(Duration::from_secs(golden.at));
    assert_eq!(golden.cases.iter().filter(|case| case.result == "valid").count(), 5);
    for case in &golden.cases {
        let result = credentials.verify_endorsement(&list, &case.endorsement(), at);
        assert_eq!(name(&result), case.result, "{}: {result:?}", case.case);
    }
}

#[test]
fn rejects_a_valid_endorsement_for_another_list() {
    let golden: Golden = serde_json::from_str(&read("cases.json")).unwrap();
    let (credentials, mut list) = (credentials(&golden), list());
    let at = UnixTime::since_unix_epoch(Duration::from_secs(golden.at));
    *list.last_mut().unwrap() ^= 1;
    for case in golden.cases.iter().filter(|case| case.result == "valid") {
        let result = credentials.verify_endorsement(&list, &case.endorsement(), at);
        assert!(
            matches!(result, Err(EndorsementError::Signature)),
            "{}: {result:?}",
            case.case
        );
    }
}
