//! `pki operator`: writes the directory of a second operator, or rebuilds the first operator's directory beside a
//! backup of the CA.
//!
//! The operator's directory has an admin's certificate in `tls`, and the settings that reach the cluster. `--out` is
//! given for a second operator, and left out for the first.

use std::path::Path;

use super::arguments::PkiOperator;
use super::identities::report;
use pilothouse_console::authority_dir::{AuthorityDir, make_private, refuse_existing};
use pilothouse_console::files::new_config::{absolute, beside};
use pilothouse_console::flags::Reach;
use pilothouse_console::host::homes;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::reach::{endpoints, request};
use pilothouse_console::settings::operator_home;
use pilothouse_domain::principal::RoleKind;
use pilothouse_proto::admin::InspectRequest;

pub(super) async fn write(asked: &PkiOperator, console: Console) -> Result<ExitStatus, Failure> {
    let authority = AuthorityDir(&asked.dir);
    // Fail before anything is written if the CA cannot sign the certificates of admins.
    authority.issuer(RoleKind::Admin)?;
    let endpoints = endpoints(&asked.reach)?;
    if endpoints.is_empty() {
        return Err(
            Failure::usage("no controller is given").hint("name their admin ports, as in --endpoint https://HOST:7003")
        );
    }
    let tls = match &asked.out {
        Some(out) => absolute(out)?.join("tls"),
        None => beside(&absolute(&asked.dir)?, "tls")?,
    };
    let settings = tls.with_file_name(homes::CLIENT);
    refuse_existing(
        &[tls.clone(), settings.clone()],
        "move it away, or choose another directory with --out",
    )?;
    make_private(&tls)?;
    // The CA is taken to be a backup, which lacks its record of the operators that were added later.
    if asked.out.is_none() {
        authority.mark_operators_unknown();
    }
    let (owner, signed) = authority.add_operator(&asked.name, &tls, asked.days)?;
    // The directory of a second operator moves to another host, so its settings get a relative path.
    let named = if asked.out.is_some() { Path::new("tls") } else { &tls };
    operator_home::write_settings(&settings, endpoints.iter().map(ToString::to_string), named)?;
    report(&signed, &owner, &tls, console)?;
    // Try the new certificate on a controller, and check that the controller has no newer CA certificates than this
    // copy of the CA.
    let with_it = Reach {
        endpoints,
        tls_dir: Some(tls),
        ..asked.reach.clone()
    };
    let inspected = request(&with_it, async |mut client| {
        client.inspect(InspectRequest::default()).await
    })
    .await;
    let checked =
        inspected.and_then(|controller| authority.check_not_outdated(controller.anchors, &controller.trusted));
    checked.map_err(|why| {
        why.doing("the directory is written, but its CA could not be confirmed as the cluster's").hint(format!(
            "check the admin ports in {}, and try `pilothouse cluster status` with that file; for an old backup of the \
             authority, see `pilothouse help certificates`",
            settings.display()
        ))
    })?;
    if let Some(out) = &asked.out {
        console.note(&format!(
            "{} is a key: hand it over as ~/.config/pilothouse, and delete it here; to renew it, repeat this command",
            out.display()
        ));
    }
    Ok(ExitStatus::Done)
}
