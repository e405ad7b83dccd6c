//! Which certificates are accepted as a renewal, and when they replace the present one.

use std::path::Path;

use rcgen::KeyPair;

use super::authority::{Trust, Wanted, issue, issue_for, wanted};
use crate::CredentialStore;
use crate::enrolment::renewal::RenewalError;
use pilothouse_domain::principal::RoleKind;

const ROUTER: &str = "spiffe://example.org/router/edge-7";

fn until(days: i64) -> Wanted {
    Wanted {
        until_days: days,
        ..wanted(ROUTER)
    }
}

/// A store whose certificate is valid for ten days, and its key.
fn present(trust: &Trust) -> (CredentialStore, KeyPair) {
    let first = issue(&until(10), &trust.routers);
    let store = CredentialStore::open(trust.files("a", RoleKind::Router, &first.pem, &first.key)).unwrap();
    (store, KeyPair::from_pem(&first.key).unwrap())
}

fn names(folder: &Path) -> usize {
    std::fs::read_dir(folder).unwrap().count()
}

#[test]
fn renewal_needs_the_same_identity_and_key_and_a_later_end() {
    let trust = Trust::new();
    let (store, key) = present(&trust);
    let request = store.request().unwrap();
    let before = names(trust.folder.path());
    let refused = |chain: &str| store.stage_renewal(chain, &request).unwrap_err();

    let other = Wanted {
        uris: vec!["spiffe://example.org/router/edge-8".into()],
        ..until(20)
    };
    assert!(matches!(
        refused(&issue_for(&other, &key, &trust.routers)),
        RenewalError::UnexpectedCertificate(_)
    ));
    assert!(matches!(
        refused(&issue(&until(20), &trust.routers).pem),
        RenewalError::UnexpectedCertificate(_)
    ));
    // Without a chain, a leaf that begins even a second later counts as coming from a newer issuer.
    let shorter = Wanted {
        from_days: -2,
        ..until(9)
    };
    assert!(matches!(
        refused(&issue_for(&shorter, &key, &trust.routers)),
        RenewalError::NoLonger
    ));
    assert!(matches!(refused("garbage"), RenewalError::UnexpectedCertificate(_)));
    assert_eq!(
        names(trust.folder.path()),
        before,
        "a rejected certificate leaves no file"
    );

    let next = issue_for(&until(20), &key, &trust.routers);
    let read = || std::fs::read_to_string(trust.path("a.pem")).unwrap();
    drop(store.stage_renewal(&next, &request).unwrap());
    assert!(
        (read() != next) && (names(trust.folder.path()) == before),
        "a dropped renewal leaves no file"
    );
    store.stage_renewal(&next, &request).unwrap().replace().unwrap();
    assert!((read() == next) && (names(trust.folder.path()) == before));
}

#[test]
fn renewal_fails_if_the_key_was_replaced_meanwhile() {
    let trust = Trust::new();
    let (store, key) = present(&trust);
    let request = store.request().unwrap();
    let successor = store
        .stage_renewal(&issue_for(&until(20), &key, &trust.routers), &request)
        .unwrap();
    let by_hand = issue(&until(15), &trust.routers);
    trust.write("a-key.pem", &by_hand.key);
    trust.write("a.pem", &by_hand.pem);
    assert!(matches!(successor.replace().unwrap_err(), RenewalError::Unusable(_)));
    assert_eq!(std::fs::read_to_string(trust.path("a.pem")).unwrap(), by_hand.pem);
}
