//! Credential files that cannot be loaded, and what the error says about them.

use super::authority::{Trust, issue, wanted};
use super::handshakes::{CONTROLLER, ROUTER};
use crate::{CredentialFiles, Credentials, CredentialsError};
use pilothouse_domain::principal::RoleKind;

#[test]
fn credentials_error_names_the_file() {
    let trust = Trust::new();
    let (one, two) = (
        issue(&wanted(ROUTER), &trust.routers),
        issue(&wanted(ROUTER), &trust.routers),
    );
    let load = |files: &CredentialFiles| Credentials::load(files).unwrap_err();
    let files = trust.files("a", RoleKind::Router, &one.pem, &two.key);
    assert!(matches!(load(&files), CredentialsError::Mismatch { .. }));
    let files = trust.files("a", RoleKind::Admin, &one.pem, &one.key);
    assert!(load(&files).to_string().contains("but admin is needed"));
    let files = trust.files("a", RoleKind::Router, &trust.routers.pem(), &one.key);
    assert!(load(&files).to_string().contains("is a CA certificate"));
    let files = trust.files("a", RoleKind::Router, "nothing", &one.key);
    assert!(load(&files).to_string().contains("has no certificate in it"));
    let files = trust.files("a", RoleKind::Router, &one.pem, "nothing");
    assert!(load(&files).to_string().contains("has no private key in it"));
    let files = CredentialFiles {
        trust_domain: Some("example.net".parse().unwrap()),
        ..trust.files("a", RoleKind::Router, &one.pem, &one.key)
    };
    assert!(load(&files).to_string().contains("but router of example.net is needed"));
    let own = issue(&wanted(CONTROLLER), &trust.controllers);
    trust.write("issuer-key.pem", &trust.routers.key().serialize_pem());
    let router_issuer = Some((trust.path("ca-routers.pem"), trust.path("issuer-key.pem")));
    let files = CredentialFiles {
        router_issuer,
        ..trust.files("a", RoleKind::Controller, &own.pem, &own.key)
    };
    assert!(
        load(&files)
            .to_string()
            .contains("ca-routers.pem is not a usable issuer")
    );
    let files = trust.files("a", RoleKind::Router, &one.pem, &one.key);
    std::fs::set_permissions(&files.key, std::os::unix::fs::PermissionsExt::from_mode(0o640)).unwrap();
    assert!(load(&files).to_string().contains("chmod 600"));
    std::fs::remove_file(&files.key).unwrap();
    assert!(load(&files).to_string().contains("a-key.pem"));
}
