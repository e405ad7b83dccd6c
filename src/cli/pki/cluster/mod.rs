//! `pki cluster`: creates an authority and all certificates of a small cluster; skips existing ones.
//!
//! The *authority* is the cluster's CA. It has one *issuer*, a CA certificate with its key, for each of controllers,
//! routers and admins.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::time::SystemTime;

use super::arguments::PkiCluster;
use super::identities::report;
use crate::shell::authority_dir::{AuthorityDir, IssuedCertificate};
use crate::shell::lifetimes::{issuer_lifetime, leaf_lifetime};
use crate::shell::output::console::Console;
use crate::shell::output::exit::ExitStatus;
use crate::shell::output::failure::Failure;
use pilothouse_domain::principal::{Principal, Role, RoleKind};
use pilothouse_tls::authority::{LeafSpec, ValidityPeriod};
use pilothouse_tls::config::file_names::CERTIFICATE;

/// The owner of a certificate, and the name of its directory.
struct Identity {
    role: &'static str,
    id: String,
    name: String,
}

pub(super) fn cluster(asked: &PkiCluster, console: Console) -> Result<ExitStatus, Failure> {
    let authority = AuthorityDir(&asked.dir);
    if !authority.certificate(RoleKind::Controller).exists() {
        let valid = ValidityPeriod::starting(SystemTime::now(), issuer_lifetime(None));
        // `found` creates the three issuers.
        authority.found(&asked.trust_domain, valid)?;
        console.data(&format!(
            "created an authority for {} in {}\n",
            asked.trust_domain,
            asked.dir.display()
        ))?;
    }
    for identity in identities(asked.controllers, asked.routers) {
        let out = asked.out.join(&identity.name);
        // The certificate is written last, so the directory is complete if it exists.
        if out.join(CERTIFICATE).exists() {
            console.note(&format!("{} already exists and stays unchanged", out.display()));
        } else {
            issue(asked, &authority, &identity, &out, console)?;
        }
    }
    Ok(ExitStatus::Done)
}

fn identities(controllers: u64, routers: u64) -> Vec<Identity> {
    let controller = |id| Identity {
        role: "controller",
        id: format!("{id}"),
        name: format!("controller-{id}"),
    };
    let router = |id| Identity {
        role: "router",
        id: format!("router-{id}"),
        name: format!("router-{id}"),
    };
    let operator = |role: &'static str| Identity {
        role,
        id: role.to_owned(),
        name: role.to_owned(),
    };
    (1..=controllers)
        .map(controller)
        .chain((1..=routers).map(router))
        .chain(["admin", "viewer"].map(operator))
        .collect()
}

fn issue(
    asked: &PkiCluster,
    authority: &AuthorityDir<'_>,
    identity: &Identity,
    out: &Path,
    console: Console,
) -> Result<(), Failure> {
    let role = Role::parse(identity.role, &identity.id).map_err(Failure::usage)?;
    let kind = role.kind();
    let issuer = authority.issuer(kind)?;
    let domain = issuer.trust_domain().clone();
    if domain != asked.trust_domain {
        return Err(
            Failure::new(format!("the CA in {} belongs to {domain}", asked.dir.display()))
                .hint("use that --trust-domain, or another --dir"),
        );
    }
    let (dns, ips) = match kind {
        RoleKind::Controller => (
            vec![identity.name.clone(), "localhost".to_owned()],
            vec![IpAddr::from(Ipv4Addr::LOCALHOST)],
        ),
        RoleKind::Router | RoleKind::Admin => (Vec::new(), Vec::new()),
    };
    let valid = ValidityPeriod::starting(SystemTime::now(), leaf_lifetime(None, kind));
    let leaf = LeafSpec {
        principal: Principal { domain, role },
        dns,
        ips,
        valid,
    };
    let signed = IssuedCertificate::with_new_key(&issuer, &leaf)?;
    // A controller also gets the issuer of routers, so that it can enroll routers.
    authority.fill(out, kind, kind == RoleKind::Controller, &signed)?;
    // The CA keeps a copy of an operator's certificate, so that a replacement of the issuer can name that operator.
    authority.note_operator(&leaf.principal.role, &signed.chain);
    report(&signed, &leaf.principal, out, console)
}
