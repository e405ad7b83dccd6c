//! Chains of other authorities: which of them load, and which end is watched.

use rcgen::{CertifiedIssuer, ExtendedKeyUsagePurpose, KeyPair};
use time::{Duration, OffsetDateTime};

use super::authority::{Authority, Trust, Wanted, ca_params, issue, wanted};
use super::handshakes::CONTROLLER;
use crate::files::store::unix_now;
use crate::{Credentials, CredentialsError};
use pilothouse_domain::principal::RoleKind;

/// A root, or an intermediate of `by`.
fn ending_in(days: i64, by: Option<&Authority>, usages: &[ExtendedKeyUsagePurpose]) -> Authority {
    let (mut params, key) = (
        ca_params(&format!("{days} days")),
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
    );
    params.not_after = OffsetDateTime::now_utc() + Duration::days(days);
    params.extended_key_usages = usages.to_vec();
    match by {
        Some(by) => CertifiedIssuer::signed_by(params, key, by).unwrap(),
        None => CertifiedIssuer::self_signed(params, key).unwrap(),
    }
}

/// Loads a controller whose leaf lasts 90 days.
fn load(trust: &Trust, by: &Authority) -> Result<Credentials, CredentialsError> {
    let leaf = Wanted {
        until_days: 90,
        ..wanted(CONTROLLER)
    };
    let own = issue(&leaf, by);
    Credentials::load(&trust.files("own", RoleKind::Controller, &(own.pem + &by.pem()), &own.key))
}

fn days_left(credentials: &Credentials, file: &str) -> i64 {
    let (_, valid) = credentials.validities().iter().find(|(name, _)| *name == file).unwrap();
    (valid.not_after - unix_now() + 43_200) / 86_400
}

#[test]
fn leaf_that_outlives_its_intermediate_ends_with_it() {
    let trust = Trust::new();
    let loaded = load(&trust, &ending_in(5, Some(&trust.controllers), &[])).unwrap();
    assert_eq!(days_left(&loaded, "certificate"), 5);
}

#[test]
fn only_the_root_that_the_chain_depends_on_is_watched() {
    let (trust, roots) = (Trust::new(), [-3, 100, 900].map(|days| ending_in(days, None, &[])));
    let bundle: String = roots.iter().map(|root| root.pem()).collect();
    trust.write("ca-controllers.pem", &bundle);
    trust.write("ca-admins.pem", &bundle);
    let loaded = load(&trust, &roots[1]).unwrap();
    assert_eq!(
        ["ca-controllers", "ca-admins"].map(|file| days_left(&loaded, file)),
        [100, 900]
    );
}

#[test]
fn intermediate_for_servers_only_is_named() {
    let trust = Trust::new();
    let by = ending_in(100, Some(&trust.controllers), &[ExtendedKeyUsagePurpose::ServerAuth]);
    let why = load(&trust, &by).unwrap_err().to_string();
    assert!(
        why.contains("an intermediate's extended key usage lacks clientAuth"),
        "{why}"
    );
}

#[test]
fn endorsement_carries_intermediates_but_no_root() {
    let trust = Trust::new();
    let root = ending_in(100, None, &[]);
    trust.write("ca-controllers.pem", &root.pem());
    let intermediate = ending_in(99, Some(&root), &[]);
    let namesake_of_root = ending_in(100, Some(&root), &[]);
    for (issuer, certificates) in [(&root, 1), (&intermediate, 2), (&namesake_of_root, 2)] {
        let signer = load(&trust, issuer).unwrap();
        let endorsement = signer.endorse(b"list").unwrap();
        assert_eq!(endorsement.chain.len(), certificates);
        let now = crate::certificate::unix_time(unix_now());
        signer.verify_endorsement(b"list", &endorsement, now).unwrap();
    }
}
