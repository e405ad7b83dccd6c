//! `pki renew --issuer`: replaces an issuer in three steps, so that every host always trusts the certificates of its
//! peers.
//!
//! 1. Create the new issuer and trust both. 2. Renew all certificates of the role. 3. Trust only the new issuer.
//!    After each step, the changed files must be copied to all hosts.

use std::time::SystemTime;

use crate::arguments::PkiRenew;
use crate::authority_dir::AuthorityDir;
use crate::console::Console;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::lifetimes::issuer_lifetime;
use crate::render::pki::instant;
use pilothouse_domain::principal::RoleKind;
use pilothouse_tls::authority::{
    Issuer, ValidityPeriod, describe, issuer_scope, merge_bundles, plural, read_certificates, write_certificates,
};

pub(super) fn begin(asked: &PkiRenew, kind: RoleKind, console: Console) -> Result<ExitStatus, Failure> {
    let authority = AuthorityDir(&asked.dir);
    let (dir, roles) = (asked.dir.display(), plural(kind));
    // This does not need the old key, because an issuer may be replaced because its key was lost.
    let old = read_certificates(&authority.certificate(kind)).map_err(Failure::of)?;
    let (domain, held) = issuer_scope(&old).map_err(Failure::of)?;
    if held != kind {
        return Err(
            Failure::new(format!("issuer-{roles}.pem is the issuer of {}", plural(held)))
                .hint("restore the files of this directory as `pilothouse pki init` created them"),
        );
    }
    let anchors = authority.anchors(kind)?;
    if describe(&anchors).map_err(Failure::of)?.len() > 1 {
        return Err(Failure::new(format!("the issuer of {roles} is already being replaced")).hint(format!(
            "renew all certificates of {roles}, then run `pilothouse pki renew --dir {dir} --issuer {roles} --drop-old`"
        )));
    }
    let valid = ValidityPeriod::starting(SystemTime::now(), issuer_lifetime(asked.days));
    let new = Issuer::create(&domain, kind, valid).map_err(Failure::of)?;
    let both = merge_bundles(&[&anchors, &old, &new.certificate_pem()]).map_err(Failure::of)?;
    // Write the bundle first: after a crash in between, it has an unused anchor, which --drop-old removes, and never
    // lacks one.
    write_certificates(&authority.bundle(kind), &both).map_err(Failure::of)?;
    authority.put_issuer(&new)?;
    console.data(&format!(
        "{}  valid until {}; {} still contains the old one\n",
        authority.certificate(kind).display(),
        instant(new.not_after()),
        authority.bundle(kind).display(),
    ))?;
    let enrolling = match kind {
        RoleKind::Router => ", but first for each controller with router-issuer.pem",
        RoleKind::Controller | RoleKind::Admin => "",
    };
    console.note(&format!(
        "step 1 of 3 is done: the new issuer now signs certificates. Next, in this order:\n  \
         1. for {}, and copy its ca-*.pem files to its host:\n     \
         pilothouse pki renew --dir {dir} --in OUT --trust-only\n  \
         2. for each of the {roles}{enrolling}, and copy its files to its host:\n     \
         pilothouse pki renew --dir {dir} --in OUT\n  \
         3. when all of them are in use:\n     pilothouse pki renew --dir {dir} --issuer {roles} --drop-old",
        who_trusts(kind)
    ));
    if kind == RoleKind::Controller {
        console
            .note("existing join tokens stop working at step 2: create new ones once controllers trust both issuers");
    }
    Ok(ExitStatus::Done)
}

pub(super) fn finish(asked: &PkiRenew, kind: RoleKind, console: Console) -> Result<ExitStatus, Failure> {
    let authority = AuthorityDir(&asked.dir);
    let dir = asked.dir.display();
    let current = authority.issuer(kind)?;
    write_certificates(&authority.bundle(kind), &current.certificate_pem()).map_err(Failure::of)?;
    console.data(&format!(
        "{}  now contains only the current issuer\n",
        authority.bundle(kind).display()
    ))?;
    console.note(&format!(
        "step 3 of 3 is done on this host. Last, for {}, and copy its ca-*.pem files to its host:\n  \
         pilothouse pki renew --dir {dir} --in OUT --trust-only",
        who_trusts(kind)
    ));
    Ok(ExitStatus::Done)
}

/// The hosts that need the CA file of a role's issuer.
fn who_trusts(kind: RoleKind) -> &'static str {
    match kind {
        RoleKind::Controller => "each controller, router and admin",
        RoleKind::Router | RoleKind::Admin => "each controller",
    }
}
