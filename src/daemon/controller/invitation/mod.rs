//! Turns an invitation into the certificates and the configuration of a controller. The configuration comes last, and
//! later starts use it without the invitation.
//!
//! `controller run --invitation` calls this before each start. The files go into the controller's home. There are three
//! kinds of invitations:
//!
//! - That of `cluster init` is for a founder.
//! - That of `cluster invite` is for a controller that joins. Its keys are encrypted, and the running cluster releases
//!   the opener.
//! - That of `cluster restore` is for a controller that restores a snapshot.
//!
//! Terms: founder, home in `guide/concepts.md`; opener in `tls/enrolment/invitation.rs`.

pub(super) mod accept;
pub(super) mod installing;

use std::fs;
use std::io;
use std::path::Path;

use serde_json::{Value, json};
use strum::VariantArray as _;

use self::accept::INVITE_AGAIN;
use self::installing::{TrialInstallation, bind_all, install};
use super::history::Home;
use super::restoring::{Restoring, supplied_settings};
use crate::arguments::ControllerRun;
use crate::first_start;
use pilothouse_console::config_layers::FlagValue;
use pilothouse_console::files::new_config::{absolute, refuse_existing, toml_lines, write_new};
use pilothouse_console::files::secret_files::read_invitation;
use pilothouse_console::host::homes;
use pilothouse_console::host::homes::FROM_AN_INVITATION;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::text::instant;
use pilothouse_console::peer_address;
use pilothouse_console::peer_address::Port;
use pilothouse_console::settings::configured::configured;
use pilothouse_controller::config::{ControllerConfig, ControllerFile};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::principal::{Principal, Role};
use pilothouse_domain::text::shell_word;
use pilothouse_ops::host::files::NewFile;
use pilothouse_tls::authority::{describe, read_certificates};
use pilothouse_tls::connections::config::file_names as names;
use pilothouse_tls::enrolment::invitation::InvitationFile;
use pilothouse_tls::files::store::unix_now;

/// Sets up the home from the invitation at `path`. If the home already has a configuration, this only checks that the
/// invitation is not for another controller.
pub(crate) async fn unpack(path: &Path, asked: &ControllerRun, console: Console) -> Result<(), Failure> {
    let home = absolute(&asked.flags.home())?;
    let config = homes::config_in(&home, homes::CONTROLLER);
    let is_first_start = !config.exists();
    let unpacked = match (read_invitation(path), is_first_start) {
        (Ok(file), false) => check_same_controller(&file, &home),
        // Later starts do not need the invitation, which the operator should have deleted.
        (Err(_), false) => Ok(()),
        (Ok(file), true) => unpack_into(&file, &home, asked, console).await.inspect(|()| {
            console.note(&format!(
                "wrote {}; later starts do not need the invitation",
                config.display()
            ));
        }),
        (Err(failure), true) => Err(failure),
    };
    unpacked.map_err(|why| why.doing(format!("cannot use the invitation {}", path.display())))?;
    if !is_first_start && asked.snapshot.is_some() {
        console.note("this controller is already set up, so it ignores --snapshot, and saves no --check or --service");
    }
    Ok(())
}

fn owner(certificate: &str) -> Result<Principal, Failure> {
    let leaf = describe(certificate).map_err(Failure::of)?.into_iter().next();
    leaf.and_then(|leaf| leaf.principal)
        .ok_or_else(|| Failure::new("its certificate names no controller"))
}

/// Fails if the home belongs to another controller than the invitation.
fn check_same_controller(file: &InvitationFile, home: &Path) -> Result<(), Failure> {
    // An operator may have moved the certificates since.
    let Ok(held) = read_certificates(&home.join("tls").join(names::CERTIFICATE)) else {
        return Ok(());
    };
    let held = owner(&held)?;
    let invited = owner(&file.certificate)?;
    if held == invited {
        return Ok(());
    }
    let what = if held.domain == invited.domain {
        "controller"
    } else {
        "cluster"
    };
    Err(Failure::new(format!(
        "it is for another {what}: {invited}, while {} belongs to {held}",
        home.display()
    ))
    .hint(format!(
        "to start the controller that lives there, run `pilothouse controller run --home {home}`; to replace it, first move \
         its files aside with `pilothouse controller reset --home {home}`; for a further controller, choose another --home",
        home = shell_word(home.display())
    )))
}

async fn unpack_into(
    file: &InvitationFile,
    home: &Path,
    asked: &ControllerRun,
    console: Console,
) -> Result<(), Failure> {
    if file.restore.is_none() && asked.snapshot.is_some() {
        return Err(
            Failure::usage("it is not from `cluster restore`, so it restores no snapshot")
                .hint("leave out --snapshot, or create the invitation with `pilothouse cluster restore SNAPSHOT HOST`"),
        );
    }
    let flags = &asked.flags;
    if flags.home.is_none() {
        super::storage_place::require_volume(home)?;
    }
    let mut settings = settings(file, home)?;
    // Find every mistake before the invitation is used up.
    let backups = FlagValue::new("backup.dir", "--invitation", json!(home.join(homes::BACKUPS)));
    let config = configured::<ControllerFile>(None, [settings.clone(), vec![backups], flags.values()].concat())?;
    // The lock keeps another first start out of the home until this function returns.
    let _alone = first_start::lock(home)?;
    refuse_existing(&homes::config_in(home, homes::CONTROLLER))
        .map_err(|failure| failure.hint(first_start::OWN_HOME))?;
    first_start::patiently(console, async || check_clock(file)).await?;
    let host = home.join("host");
    if let Some(restore) = &file.restore {
        let Role::Controller(id) = owner(&file.certificate)?.role else {
            return Err(Failure::new("its certificate names no controller"));
        };
        settings.extend(supplied_settings(flags)?);
        let restoring = Restoring {
            invitation: file,
            restore,
            id,
            config: &config,
            asked,
            home,
            console,
        };
        restoring.run().await?;
    } else if file.founders.is_empty() {
        // This invitation is from `cluster invite`.
        let peer_port = bind_all(&config).await?;
        let opener = accept::redeem_invitation(file, &host_number(&host)?, peer_port, console).await?;
        install(file, file.keys(Some(&opener)), &home.join("tls"))?;
        super::window::refuse_old_inviters(file, &config).await?;
    } else {
        prepare_founder(file, &config, home, console).await?;
    }
    let header = format!("{FROM_AN_INVITATION} `pilothouse controller example-config` explains every key.\n");
    write_new(
        &homes::config_in(home, homes::CONTROLLER),
        &(header + &toml_lines(&settings)),
    )?;
    // The keys are saved, so the number with which this host could ask for the opener again is no longer needed.
    _ = fs::remove_file(host);
    Ok(())
}

/// Installs a founder's certificates, unless its invitation has expired, it must not found a cluster, or one of its
/// ports is taken.
async fn prepare_founder(
    file: &InvitationFile,
    config: &ControllerConfig,
    home: &Path,
    console: Console,
) -> Result<(), Failure> {
    if file.expires_s <= unix_now().cast_unsigned() {
        let other_user = homes::of_another_user(homes::CONTROLLER);
        return Err(Failure::new("it has expired")
            .hint(format!("{other_user}; otherwise, if its cluster runs, {INVITE_AGAIN}")));
    }
    let trial = TrialInstallation::begin(file, home)?;
    if let Some(home) = Home::at(home.to_owned(), config).await? {
        home.check_and_record_first_start(console).await?;
    }
    bind_all(config).await?;
    trial.keep();
    Ok(())
}

/// Fails if the certificate begins in the future, because the other members would reject it. The caller retries,
/// because a host that has just booted may not know the time yet.
fn check_clock(file: &InvitationFile) -> Result<(), Failure> {
    match describe(&file.certificate).map_err(Failure::of)?.first() {
        Some(leaf) if leaf.not_before.unix_timestamp() > unix_now() => {
            let start = instant(leaf.not_before);
            let failure = Failure::new(format!(
                "by the clock of this host, its certificate begins only at {start}"
            ));
            Err(failure
                .passing()
                .hint("correct this clock, or that of the operator and make the invitation again"))
        }
        _ => Ok(()),
    }
}

/// Reads the random number that identifies this host to the cluster, and first creates its file if needed. The cluster
/// releases the opener again for the same number, so a lost response or an interrupted start does not waste the
/// invitation.
fn host_number(path: &Path) -> io::Result<Vec<u8>> {
    if !path.exists() {
        NewFile::begin(path, 0o600)?.replace_with(&rand::random::<[u8; 32]>())?;
    }
    fs::read(path)
}

/// The configuration that follows from an invitation.
fn settings(file: &InvitationFile, home: &Path) -> Result<Vec<FlagValue>, Failure> {
    let peer = parse_endpoint(&file.peer)?;
    let mut settings = Vec::new();
    let mut set = |key: &str, value: Value| settings.push(FlagValue::new(key, "--invitation", value));
    let name = if file.name.is_empty() {
        peer_address::name(&peer)
    } else {
        file.name.clone()
    };
    set("name", json!(name));
    set("data_dir", json!(home.join("data")));
    set("tls.dir", json!(home.join("tls")));
    match file.founders.iter().position(|founder| *founder == file.peer) {
        Some(at) => {
            set("id", json!(at + 1));
            set("initial_members", initial_members(&file.founders)?);
        }
        None => set("join", json!(true)),
    }
    for port in Port::VARIANTS {
        set(&format!("listen.{port}"), json!(peer_address::listen(&peer, *port)));
    }
    for port in [Port::Peer, Port::Router, Port::Admin] {
        set(&format!("advertise.{port}"), json!([peer_address::url(&peer, port)]));
    }
    Ok(settings)
}

fn initial_members(founders: &[String]) -> Result<Value, Failure> {
    let mut members = Vec::new();
    for (id, peer) in (1_u64..).zip(founders) {
        members.push(json!({ "id": id, "name": peer_address::name(&parse_endpoint(peer)?), "peer": peer }));
    }
    Ok(members.into())
}

fn parse_endpoint(text: &str) -> Result<Endpoint, Failure> {
    text.parse().map_err(|why| Failure::new(format!("an address {why}")))
}
