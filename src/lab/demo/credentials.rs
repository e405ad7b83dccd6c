//! Creates the certificate authority of a demo and the certificates of its children and its operator.
//!
//! Existing files stay unchanged, so that a folder keeps its identities. Without TLS, it creates nothing.
//!
//! The *children* are the controllers and routers that the demo runs as processes, and a `Unit` names one of them.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::Context as _;

use super::layout::{Layout, Unit};
use pilothouse_console::authority_dir::{AuthorityDir, IssuedCertificate};
use pilothouse_console::lifetimes::issuer_lifetime;
use pilothouse_console::output::failure::Failure;
use pilothouse_domain::principal::{Principal, Role, RoleKind, TrustDomain};
use pilothouse_ops::config::Problems;
use pilothouse_tls::authority::{LeafSpec, ValidityPeriod};
use pilothouse_tls::connections::config::file_names::CERTIFICATE;
use pilothouse_tls::{ControllerTlsFile, Security, TlsFile};

const TRUST_DOMAIN: &str = "demo.pilothouse";
/// Name of the operator, whose certificate the demo and its user share.
const ADMIN: &str = "demo";

/// Creates the authority of a new folder and the operator's certificate. Returns the credentials of the operator.
pub(crate) fn prepare(layout: &Layout) -> anyhow::Result<Security> {
    if !layout.secure {
        return Ok(Security::default());
    }
    let authority = layout.authority();
    if !authority.exists() {
        // Rename the directory when it is complete. An interrupted start leaves an unfinished one, which is deleted
        // here.
        let unfinished = layout.unfinished_authority();
        if unfinished.exists() {
            std::fs::remove_dir_all(&unfinished).with_context(|| format!("remove {}", unfinished.display()))?;
        }
        let domain = TrustDomain::new(TRUST_DOMAIN).context("the trust domain of a demo is valid")?;
        // `found` creates the CA, with one issuer each for controllers, routers and admins.
        AuthorityDir(&unfinished)
            .found(&domain, lasting())
            .map_err(Failure::into_error)?;
        std::fs::rename(&unfinished, &authority).with_context(|| format!("create {}", authority.display()))?;
    }
    let dir = layout.admin_tls();
    issue(layout, RoleKind::Admin, ADMIN, &dir)?;
    security(layout, RoleKind::Admin, &dir)
}

/// Issues the certificate of a child, unless it has one. The id of a controller is its number.
pub(crate) fn of_unit(layout: &Layout, unit: Unit) -> anyhow::Result<()> {
    if !layout.secure {
        return Ok(());
    }
    match unit {
        Unit::Controller(number) => issue(layout, RoleKind::Controller, &number.to_string(), &layout.tls_of(unit)),
        Unit::Router(_) => issue(layout, RoleKind::Router, &unit.to_string(), &layout.tls_of(unit)),
    }
}

/// Returns the credentials of a router that is not a child process. The first call issues its certificate.
pub(crate) fn of_router(layout: &Layout, id: &str) -> anyhow::Result<Security> {
    let dir = folder_of_router(layout, id);
    if layout.secure {
        issue(layout, RoleKind::Router, id, &dir)?;
    }
    security(layout, RoleKind::Router, &dir)
}

/// The folder in which [`of_router`] keeps the credentials of a router.
pub(crate) fn folder_of_router(layout: &Layout, id: &str) -> PathBuf {
    layout
        .authority()
        .join("issued")
        .join(format!("{}-{id}", RoleKind::Router))
}

/// Credentials of a child controller, for an imposter that uses its certificate.
pub(crate) fn as_controller(layout: &Layout, number: u16) -> anyhow::Result<Security> {
    security(layout, RoleKind::Controller, &layout.tls_of(Unit::Controller(number)))
}

/// Writes a key, a certificate and the CA files to `dir`, unless it has a certificate already.
fn issue(layout: &Layout, kind: RoleKind, id: &str, dir: &Path) -> anyhow::Result<()> {
    // The certificate is written last, so the directory is complete if it exists.
    if dir.join(CERTIFICATE).exists() {
        return Ok(());
    }
    let role = Role::new(kind, id).with_context(|| format!("use {kind}/{id} as an identity"))?;
    issue_to(layout, role, dir)
        .map_err(Failure::into_error)
        .with_context(|| format!("issue the certificate of {kind} {id}"))
}

fn issue_to(layout: &Layout, role: Role, dir: &Path) -> Result<(), Failure> {
    let kind = role.kind();
    let folder = layout.authority();
    let authority = AuthorityDir(&folder);
    let issuer = authority.issuer(kind)?;
    let mut leaf = LeafSpec {
        principal: Principal {
            domain: issuer.trust_domain().clone(),
            role,
        },
        dns: Vec::new(),
        ips: Vec::new(),
        valid: lasting(),
    };
    if kind == RoleKind::Controller {
        leaf.dns.push("localhost".to_owned());
        leaf.ips.push(IpAddr::from(Ipv4Addr::LOCALHOST));
    }
    let signed = IssuedCertificate::with_new_key(&issuer, &leaf)?;
    // A controller also gets the issuer of routers, so that it can enroll routers.
    authority.fill(dir, kind, kind == RoleKind::Controller, &signed)
}

/// All certificates are valid as long as their issuers, so that an old folder still works.
fn lasting() -> ValidityPeriod {
    ValidityPeriod::starting(SystemTime::now(), issuer_lifetime(None))
}

/// Loads the credentials in `dir`.
fn security(layout: &Layout, kind: RoleKind, dir: &Path) -> anyhow::Result<Security> {
    if !layout.secure {
        return Ok(Security::default());
    }
    let dir = Some(dir.to_owned());
    let mut problems = Problems::default();
    let tls = match kind {
        RoleKind::Controller => ControllerTlsFile {
            dir,
            ..ControllerTlsFile::default()
        }
        .resolve(&mut problems),
        RoleKind::Router | RoleKind::Admin => TlsFile {
            dir,
            ..TlsFile::default()
        }
        .resolve(kind, &mut problems),
    };
    let tls = tls.with_context(|| problems.into_invalid().to_string())?;
    Ok(tls.open()?)
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;
    use pilothouse_tls::authority::{describe, read_certificates};

    fn layout(folder: PathBuf, secure: bool) -> Layout {
        Layout {
            folder,
            base_port: 20_000,
            controllers: 3,
            places: 4,
            routers: 1,
            secure,
        }
    }

    fn identity(dir: &Path) -> String {
        let chain = read_certificates(&dir.join(CERTIFICATE)).unwrap();
        describe(&chain).unwrap()[0].principal.as_ref().unwrap().to_string()
    }

    #[test]
    fn certificates_are_issued_once_and_kept() {
        let folder = tempfile::tempdir().unwrap();
        let layout = layout(folder.path().to_owned(), true);
        // An unfinished authority of an earlier start is replaced.
        std::fs::create_dir(layout.unfinished_authority()).unwrap();
        std::fs::write(layout.unfinished_authority().join("issuer-admins.pem"), "half").unwrap();
        let (controller, router) = (layout.tls_of(Unit::Controller(4)), layout.tls_of(Unit::Router(1)));
        let certificates =
            || [&layout.admin_tls(), &controller, &router].map(|dir| std::fs::read(dir.join(CERTIFICATE)));
        let mut first = None;
        for _ in 0..2 {
            assert!(matches!(prepare(&layout).unwrap(), Security::Tls(_)));
            of_unit(&layout, Unit::Controller(4)).unwrap();
            of_unit(&layout, Unit::Router(1)).unwrap();
            let now = certificates().map(Result::unwrap);
            assert_eq!(first.get_or_insert_with(|| now.clone()), &now, "issued again");
        }
        assert_eq!(identity(&layout.admin_tls()), "spiffe://demo.pilothouse/admin/demo");
        assert_eq!(identity(&controller), "spiffe://demo.pilothouse/controller/4");
        assert_eq!(identity(&router), "spiffe://demo.pilothouse/router/router-1");
        assert!(matches!(as_controller(&layout, 4).unwrap(), Security::Tls(_)));
        let Security::Tls(probe) = of_router(&layout, "tour-probe-1").unwrap() else {
            panic!("plain")
        };
        assert_eq!(
            probe.current().leaf().principal.to_string(),
            "spiffe://demo.pilothouse/router/tour-probe-1"
        );
    }

    #[test]
    fn creates_nothing_without_tls() {
        let folder = tempfile::tempdir().unwrap();
        let layout = layout(folder.path().to_owned(), false);
        assert!(matches!(prepare(&layout).unwrap(), Security::Plain { .. }));
        of_unit(&layout, Unit::Controller(1)).unwrap();
        assert!(matches!(of_router(&layout, "a").unwrap(), Security::Plain { .. }));
        assert!(matches!(as_controller(&layout, 1).unwrap(), Security::Plain { .. }));
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
