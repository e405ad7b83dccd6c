//! `pki renew --issuer`: replaces an issuer in three steps, so that every host always trusts the certificates of its
//! peers.
//!
//! 1. Create the new issuer and trust both. 2. Renew all certificates of the role. 3. Drop the old issuer.
//!    After each step, the changed files must be copied to all hosts.
//!
//! A *predecessor issuer* is a replaced issuer that is still among the anchors of its role.
//!
//! Terms: issuer in `guide/concepts.md`.

use super::arguments::PkiRenew;
use pilothouse_console::authority_dir::AuthorityDir;
use pilothouse_console::lifetimes::issuer_lifetime;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::text::instant;
use pilothouse_domain::principal::RoleKind;
use pilothouse_domain::text::shell_word;
use pilothouse_tls::authority::plural;

/// Step 1. Step 2 is `pki renew --in`, in `identities.rs`.
pub(super) fn begin(asked: &PkiRenew, kind: RoleKind, console: Console) -> Result<ExitStatus, Failure> {
    let authority = AuthorityDir(&asked.dir);
    let dir = shell_word(asked.dir.display());
    let roles = plural(kind);
    if !authority.predecessors(kind)?.is_empty() {
        return Err(Failure::new(format!("the issuer of {roles} is already being replaced")).hint(format!(
            "renew all certificates of {roles}, then run `pilothouse pki renew --dir {dir} --issuer {roles} --drop-old`"
        )));
    }
    let new = authority.begin_replacement(kind, issuer_lifetime(asked.days))?;
    sign_statement_for_routers(&authority, kind)?;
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
            .note("existing join tokens stop working at step 3: create new ones once controllers trust both issuers");
    }
    Ok(ExitStatus::Done)
}

/// Step 3.
pub(super) fn finish(asked: &PkiRenew, kind: RoleKind, console: Console) -> Result<ExitStatus, Failure> {
    let authority = AuthorityDir(&asked.dir);
    let dir = shell_word(asked.dir.display());
    // The current issuer must be usable, before it is the only one.
    authority.issuer(kind)?;
    // These identities still have a certificate from the old issuer, as far as the CA's directory shows.
    let left = authority.operators_of(&authority.predecessors(kind)?);
    if !left.is_empty() {
        let left = pilothouse_console::output::text::listed(&left);
        console.note(&format!(
            "warning: these lose their access once the controllers have the new files: {left}"
        ));
    }
    authority.write_anchors(kind, &authority.lasting_anchors(kind)?)?;
    sign_statement_for_routers(&authority, kind)?;
    console.data(&format!(
        "{}  no longer contains a replaced issuer\n",
        authority.bundle(kind).display()
    ))?;
    console.note(&format!(
        "step 3 of 3 is done on this host. Last, for {}, and copy its ca-*.pem files to its host:\n  \
         pilothouse pki renew --dir {dir} --in OUT --trust-only",
        who_trusts(kind)
    ));
    Ok(ExitStatus::Done)
}

/// Signs a new statement of the trust anchors if those of controllers have changed. Routers that renew their
/// certificates take the anchors from a controller that has this statement.
fn sign_statement_for_routers(authority: &AuthorityDir<'_>, kind: RoleKind) -> Result<(), Failure> {
    match kind {
        RoleKind::Controller => authority.state_anchors().map(drop),
        RoleKind::Router | RoleKind::Admin => Ok(()),
    }
}

/// The hosts that need the CA file of a role's issuer.
fn who_trusts(kind: RoleKind) -> &'static str {
    match kind {
        RoleKind::Controller => "each controller, router and admin",
        RoleKind::Router | RoleKind::Admin => "each controller",
    }
}
