//! `pilothouse pki cluster` at later starts: what it renews, what it takes over, and when it creates no CA.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::PathBuf;

use pilothouse_tls::authority::{CertificateInfo, describe};
use tempfile::TempDir;

use support::cli::pilothouse;
use support::fleet::Answer;

/// A folder with the CA in `ca`, and the identities in `tls`.
struct Site(TempDir);

impl Site {
    fn blank() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn founded() -> Self {
        let site = Self::blank();
        site.cluster("").is(0, "");
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Runs `pki`, with `./` standing for the site's folder.
    fn pki(&self, line: &str) -> Answer {
        let line = format!("pki {line} --dir ./ca").replace("./", &format!("{}/", self.0.path().display()));
        pilothouse(&line.split_whitespace().collect::<Vec<_>>())
    }

    fn cluster(&self, flags: &str) -> Answer {
        self.pki(&format!("cluster --trust-domain example.org --out ./tls {flags}"))
    }

    fn text(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn certificate(&self, name: &str) -> CertificateInfo {
        describe(&self.text(name)).unwrap().remove(0)
    }

    /// Gives the identity a certificate that ends tomorrow.
    fn shorten(&self, name: &str) {
        self.pki(&format!("renew --in ./tls/{name} --days 1")).is(0, "");
    }
}

#[test]
fn extends_short_certificates_of_controllers_and_operators() {
    let site = Site::founded();
    for (name, issuer) in [
        ("controller-2", "controllers"),
        ("admin", "admins"),
        ("viewer", "admins"),
    ] {
        let file = format!("tls/{name}/certificate.pem");
        let first = site.certificate(&file);
        assert_eq!(
            first.not_after,
            site.certificate(&format!("ca/issuer-{issuer}.pem")).not_after
        );
        site.shorten(name);
        let key = site.text(&format!("tls/{name}/key.pem"));

        assert_eq!(site.cluster("").is(0, "").out.lines().count(), 1);
        let renewed = site.certificate(&file);
        assert_eq!((renewed.not_after, renewed.dns), (first.not_after, first.dns));
        assert_eq!(site.text(&format!("tls/{name}/key.pem")), key);
    }
}

#[test]
fn leaves_a_valid_certificate_to_its_router() {
    let site = Site::founded();
    site.shorten("router-1");
    assert_eq!(site.cluster("").is(0, "").out, "");
}

#[test]
fn renews_nothing_that_is_not_plainly_its_own() {
    let site = Site::founded();
    for name in ["controller-1", "controller-2", "controller-3", "admin"] {
        site.shorten(name);
    }
    fs::rename(site.path("tls/controller-1/key.pem"), site.path("key.pem")).unwrap();
    symlink(site.path("key.pem"), site.path("tls/controller-1/key.pem")).unwrap();
    for file in ["key.pem", "certificate.pem"] {
        let from = site.path("tls/controller-3").join(file);
        fs::copy(from, site.path("tls/controller-2").join(file)).unwrap();
    }
    fs::copy(site.path("key.pem"), site.path("tls/controller-3/key.pem")).unwrap();
    site.pki("renew --issuer admins").is(0, "");

    let answer = site.cluster("").is(0, "");
    assert_eq!(answer.out, "");
    for reason in ["symbolic links", "is not for", "does not match", "the current issuer"] {
        assert!(answer.err.contains(reason), "{reason}: {}", answer.err);
    }
}

#[test]
fn links_of_a_router_cannot_reach_the_ca() {
    let site = Site::founded();
    let targets = [
        ("key.pem", "ca/issuer-admins-key.pem"),
        ("ca-controllers.pem", "ca/issuer-admins.pem"),
    ];
    let before = targets.map(|(_, target)| site.text(target));
    fs::remove_dir_all(site.path("tls/router-1")).unwrap();
    fs::create_dir(site.path("tls/router-1")).unwrap();
    for (name, target) in targets {
        symlink(site.path(target), site.path("tls/router-1").join(name)).unwrap();
    }
    site.cluster("").is(0, "router/router-1");
    assert_eq!(targets.map(|(_, target)| site.text(target)), before);
    assert_ne!(site.text("tls/router-1/key.pem"), before[0]);
}

#[test]
fn creates_no_second_ca_beside_a_certificate() {
    let site = Site::founded();
    fs::remove_dir_all(site.path("ca")).unwrap();
    site.cluster("").is(1, "has no CA, but");
    assert!(!site.path("ca").exists());

    // Compose leaves an empty folder for each volume.
    fs::remove_dir_all(site.path("tls")).unwrap();
    fs::create_dir_all(site.path("tls/admin")).unwrap();
    site.cluster("").is(0, "");
}

#[test]
fn takes_identities_over_from_the_shared_volume_once() {
    let site = Site::founded();
    fs::rename(site.path("tls"), site.path("shared")).unwrap();
    assert_eq!(site.cluster("--shared-volume ./shared").is(0, "").out, "");
    for name in ["controller-1", "router-3", "viewer"] {
        for entry in fs::read_dir(site.path("shared").join(name)).unwrap() {
            let original = entry.unwrap().path();
            let copy = site.path("tls").join(name).join(original.file_name().unwrap());
            let [original, copy] = [original, copy].map(|file| {
                let mode = file.metadata().unwrap().permissions().mode();
                (fs::read(file).unwrap(), mode)
            });
            assert_eq!(copy, original);
        }
    }

    site.shorten("router-3");
    let newer = site.text("tls/router-3/key.pem");
    site.cluster("--shared-volume ./shared").is(0, "");
    assert_eq!(site.text("tls/router-3/key.pem"), newer);
}

#[test]
fn creates_no_cluster_beside_that_of_the_former_project() {
    let site = Site::blank();
    fs::create_dir_all(site.path("former/router")).unwrap();
    site.cluster("--former-project ./former").is(1, "docker/.env");
    assert!(!site.path("ca").exists());

    fs::remove_dir(site.path("former/router")).unwrap();
    site.cluster("--former-project ./former").is(0, "");
    // An existing cluster starts, whatever else the host has.
    fs::create_dir(site.path("former/router")).unwrap();
    site.cluster("--former-project ./former").is(0, "");
}
