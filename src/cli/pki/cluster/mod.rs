//! `pki cluster`: creates a CA and all certificates of a small cluster, and keeps them valid at later runs.

mod folder;
mod identity;

use std::fs;
use std::path::Path;
use std::time::SystemTime;

use self::folder::is_filled;
use self::identity::CertificateOwner;
use super::arguments::PkiCluster;
use pilothouse_console::authority_dir::AuthorityDir;
use pilothouse_console::lifetimes::issuer_lifetime;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_domain::principal::RoleKind;
use pilothouse_tls::authority::ValidityPeriod;

pub(super) fn cluster(asked: &PkiCluster, console: Console) -> Result<ExitStatus, Failure> {
    let identities = CertificateOwner::all(asked)?;
    if let Some(shared) = &asked.shared_volume {
        take_over(shared, &identities)?;
    }
    let authority = AuthorityDir(&asked.dir);
    if !authority.certificate(RoleKind::Controller).exists() {
        found(asked, &authority, console)?;
    }
    let issuer = authority.issuer(RoleKind::Controller)?;
    let domain = issuer.trust_domain();
    if *domain != asked.trust_domain {
        return Err(
            Failure::new(format!("the CA in {} belongs to {domain}", asked.dir.display()))
                .hint("use that --trust-domain, or another --dir"),
        );
    }
    for identity in &identities {
        if !is_filled(&identity.folder) {
            identity.issue(&authority, console)?;
        } else if let Err(failure) = identity.renew_if_due(&authority, console) {
            // The cluster must still start with the certificates that it has.
            let folder = identity.folder.display();
            console.note(&format!("warning: {folder} is not kept valid: {}", failure.summary()));
        }
    }
    Ok(ExitStatus::Done)
}

/// Migrates a Compose cluster of 0.12 or older, which kept all keys in one volume. The originals stay, because during a
/// rolling upgrade the older containers still read them.
fn take_over(shared_volume: &Path, identities: &[CertificateOwner]) -> Result<(), Failure> {
    for identity in identities {
        let former = shared_volume.join(&identity.name);
        if is_filled(&former) && !is_filled(&identity.folder) {
            folder::fill_from(&former, &identity.folder)?;
        }
    }
    Ok(())
}

/// Creates the CA, unless there are traces of a cluster that has another one.
fn found(asked: &PkiCluster, authority: &AuthorityDir<'_>, console: Console) -> Result<(), Failure> {
    let dir = asked.dir.display();
    // `--out` may be missing.
    let mut entries = fs::read_dir(&asked.out).into_iter().flatten().flatten();
    if let Some(entry) = entries.find(|entry| is_filled(&entry.path())) {
        let folder = entry.path();
        return Err(
            Failure::new(format!("{dir} has no CA, but {} has a certificate", folder.display())).hint(
                "a second CA would not fit the existing certificates; put the CA back, or delete the certificates and \
                 the cluster's data; with Compose, `down --volumes` deletes both",
            ),
        );
    }
    if let Some(volume) = &asked.former_project {
        refuse_former_project(volume)?;
    }
    let valid = ValidityPeriod::starting(SystemTime::now(), issuer_lifetime(None));
    authority.found(&asked.trust_domain, valid)?;
    Ok(console.data(&format!("created an authority for {} in {dir}\n", asked.trust_domain))?)
}

/// Fails if the volume has data. Compose would otherwise start an empty cluster beside the user's real one.
fn refuse_former_project(volume: &Path) -> Result<(), Failure> {
    let mut entries =
        fs::read_dir(volume).map_err(|why| Failure::from(why).doing(format!("cannot read {}", volume.display())))?;
    if entries.next().is_none() {
        return Ok(());
    }
    Err(
        Failure::new("this host already has a cluster in the Compose project `docker`, so no new one was created")
            .hint(
                "to keep that cluster, delete the file docker/.env and repeat the command; to delete that cluster with \
                 its data, run `docker compose -f docker/compose.yaml down`, and then \
                 `docker compose -f docker/compose.yaml -p docker down --volumes`",
            ),
    )
}
