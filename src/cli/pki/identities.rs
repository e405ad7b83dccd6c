//! `pki issue` and `pki renew --in`: create and renew the key, certificate and CA files of one identity.
//!
//! `out` is the directory with the files of a controller, a router or an operator.
//!
//! Terms: anchor, authority, issuer in `guide/concepts.md`.

use std::path::Path;

use super::arguments::{PkiIssue, PkiRenew};
use pilothouse_console::authority_dir::{AuthorityDir, IssuedCertificate, refuse_existing};
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::text::instant;
use pilothouse_domain::principal::{Principal, Role, RoleKind};
use pilothouse_domain::text::shell_word;
use pilothouse_tls::authority::{
    CertificateInfo, Issuer, LeafSpec, Request, describe, leaf_issued_by, plural, read_certificates,
};
use pilothouse_tls::connections::config::file_names::{CERTIFICATE, KEY, ROUTER_ISSUER, ROUTER_ISSUER_KEY};

pub(super) fn issue(asked: &PkiIssue, console: Console) -> Result<ExitStatus, Failure> {
    if asked.with_router_issuer && asked.role != "controller" {
        return Err(Failure::usage("only controllers enroll routers").hint("leave out --with-router-issuer"));
    }
    let role = Role::parse(&asked.role, &asked.id).map_err(|why| {
        Failure::usage(why)
            .doing(format!("{:?} is not a valid id of a {}", asked.id, asked.role))
            .hint("a controller has a number from 1; a router or an admin has a name of A-Z a-z 0-9 . _ -")
    })?;
    let authority = AuthorityDir(&asked.dir);
    let kind = role.kind();
    let issuer = authority.issuer(kind)?;
    let default = || asked.dir.join("issued").join(format!("{}-{}", asked.role, asked.id));
    let out = asked.out.clone().unwrap_or_else(default);
    let files = [CERTIFICATE, KEY, ROUTER_ISSUER, ROUTER_ISSUER_KEY].map(|name| out.join(name));
    refuse_existing(
        &files,
        "renew the existing files with `pilothouse pki renew --in`, or choose another directory with --out",
    )?;
    let leaf = LeafSpec {
        principal: Principal {
            domain: issuer.trust_domain().clone(),
            role,
        },
        dns: asked.dns.clone(),
        ips: asked.ip.clone(),
        valid: authority.validity(kind, asked.days, None)?,
    };
    let signed = signed_by(&issuer, &leaf, asked.csr.as_deref())?;
    authority.fill(&out, kind, asked.with_router_issuer, &signed)?;
    // The CA keeps a copy of an operator's certificate, so that a replacement of the issuer can name that operator.
    authority.note_operator(&leaf.principal.role, &signed.chain);
    report(&signed, &leaf.principal, &out, console)?;
    let secret = if signed.key.is_some() {
        "; key.pem is secret: only the user of the daemon may read it"
    } else {
        ""
    };
    console.note(&format!(
        "copy the files in {} to the host that uses them{secret}",
        out.display()
    ));
    if asked.with_router_issuer {
        console.note("router-issuer-key.pem can enroll any router: only the user of the controller may read it");
    }
    note_rollover(&authority, kind, console)?;
    Ok(ExitStatus::Done)
}

/// `pki renew --in`: issues a new certificate for the same identity and names, and updates the CA files.
pub(super) fn renew(asked: &PkiRenew, out: &Path, console: Console) -> Result<ExitStatus, Failure> {
    let authority = AuthorityDir(&asked.dir);
    let (held, principal) = read_own_certificate(&authority, out)?;
    let kind = principal.role.kind();
    // A key in the directory is replaced by a new key. If the key is on another host, --csr must give its request.
    match (out.join(KEY).symlink_metadata().is_ok(), asked.csr.is_some()) {
        (true, true) => {
            return Err(Failure::usage(format!("{} contains the key", out.display()))
                .hint("leave out --csr to create a new key and certificate"));
        }
        (false, false) => {
            return Err(Failure::new(format!(
                "{} has no key.pem, so the key is on another host",
                out.display()
            ))
            .hint("create a certificate request on that host, and give it with --csr"));
        }
        _ => {}
    }
    let issuer = authority.issuer(kind)?;
    let valid = authority.validity(kind, asked.days, Some(out))?;
    let leaf = LeafSpec {
        principal,
        dns: held.dns,
        ips: held.ips,
        valid,
    };
    let signed = signed_by(&issuer, &leaf, asked.csr.as_deref())?;
    authority.copy_trust(kind, out)?;
    // A controller that enrolls routers gets the current issuer of routers, because that may have been replaced.
    let enrols = kind == RoleKind::Controller && out.join(ROUTER_ISSUER).exists();
    if enrols {
        authority.copy_router_issuer(out)?;
    }
    signed.put(out)?;
    authority.note_operator(&leaf.principal.role, &signed.chain);
    report(&signed, &leaf.principal, out, console)?;
    console.note(&format!(
        "copy the files in {} to the host that uses them; they are reloaded without a restart",
        out.display()
    ));
    note_rollover(&authority, kind, console)?;
    Ok(ExitStatus::Done)
}

/// `pki renew --in --trust-only`: updates the CA files, and leaves the key and the certificate unchanged.
pub(super) fn renew_trust(asked: &PkiRenew, out: &Path, console: Console) -> Result<ExitStatus, Failure> {
    let authority = AuthorityDir(&asked.dir);
    let (_, principal) = read(out)?;
    authority.copy_trust(principal.role.kind(), out)?;
    console.data(&format!(
        "{principal} in {} trusts the current issuers\n",
        out.display()
    ))?;
    console.note("copy its ca-*.pem files to the host that uses them; they are reloaded without a restart");
    Ok(ExitStatus::Done)
}

/// Reads the certificate in a directory, and the identity in it. It does not verify the issuer.
fn read(out: &Path) -> Result<(String, Principal), Failure> {
    let path = out.join(CERTIFICATE);
    let text = read_certificates(&path).map_err(Failure::of)?;
    let certificates =
        describe(&text).map_err(|why| Failure::of(why).doing(format!("cannot read {}", path.display())))?;
    match certificates.into_iter().next().and_then(|leaf| leaf.principal) {
        Some(principal) => Ok((text, principal)),
        None => Err(Failure::new(format!(
            "{} does not belong to a controller, router or admin",
            path.display()
        ))
        .hint("--in must be an output directory of `pilothouse pki issue`")),
    }
}

/// Reads the certificate in a directory and verifies that this authority issued it. A directory that was on another
/// host may have been modified there to obtain the certificate of another identity.
fn read_own_certificate(authority: &AuthorityDir<'_>, out: &Path) -> Result<(CertificateInfo, Principal), Failure> {
    let (text, principal) = read(out)?;
    let anchors = authority.anchors(principal.role.kind())?;
    let held = leaf_issued_by(&text, &anchors)
        .map_err(|why| Failure::of(why).doing(format!("cannot renew {principal} in {}", out.display())))?;
    Ok((held, principal))
}

/// Issues a certificate for a new key, or for the key of a certificate request.
fn signed_by(issuer: &Issuer, leaf: &LeafSpec, csr: Option<&Path>) -> Result<IssuedCertificate, Failure> {
    let Some(path) = csr else {
        return IssuedCertificate::with_new_key(issuer, leaf);
    };
    let chain = issuer
        .sign(&read_request(path, &leaf.principal)?, leaf)
        .map_err(Failure::of)?;
    Ok(IssuedCertificate { key: None, chain })
}

/// Reads a certificate request. Fails if it is for another identity.
fn read_request(path: &Path, principal: &Principal) -> Result<Request, Failure> {
    let text = read_certificates(path).map_err(Failure::of)?;
    let request =
        Request::from_pem(&text).map_err(|why| Failure::of(why).doing(format!("cannot use {}", path.display())))?;
    match request.other_identity_requested(principal) {
        Some(other) => Err(
            Failure::new(format!("{} requests {other:?}, not {principal}", path.display()))
                .hint("use a request for this identity, or the identity in this request"),
        ),
        None => Ok(request),
    }
}

/// Prints the next step if an issuer is being replaced.
fn note_rollover(authority: &AuthorityDir<'_>, kind: RoleKind, console: Console) -> Result<(), Failure> {
    if !authority.predecessors(kind)?.is_empty() {
        let dir = shell_word(authority.0.display());
        let roles = plural(kind);
        console.note(&format!(
            "the issuer of {roles} is being replaced; when all certificates of {roles} are renewed and in use, run:\n  \
             pilothouse pki renew --dir {dir} --issuer {roles} --drop-old"
        ));
    }
    Ok(())
}

/// Prints the owner, the directory and the expiry of a new certificate.
pub(super) fn report(
    signed: &IssuedCertificate,
    principal: &Principal,
    out: &Path,
    console: Console,
) -> Result<(), Failure> {
    let until = describe(&signed.chain)
        .map_err(Failure::of)?
        .first()
        .map(|leaf| instant(leaf.not_after));
    let until = until.unwrap_or_default();
    Ok(console.data(&format!("{principal} in {}  valid until {until}\n", out.display()))?)
}
