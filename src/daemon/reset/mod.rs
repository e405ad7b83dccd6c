//! `controller reset` and `router reset`: move a stopped daemon's files aside, so that its host can start over.
//!
//! The files are in the daemon's home. An `Occupant` describes the daemon that was found there.
//!
//! Terms: home in `guide/concepts.md`.

mod moving;
mod occupant;

use std::path::PathBuf;

use self::occupant::{Kind, Occupant};
use super::arguments::reset::ResetFlags;
use super::controller::history::record_reset;
use super::first_start;
use pilothouse_console::files::new_config::absolute;
use pilothouse_console::host::{homes, host_daemons};
use pilothouse_console::output::confirm::confirm;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_domain::text::shell_word;

pub(crate) fn controller(asked: &ResetFlags, console: Console) -> Result<ExitStatus, Failure> {
    reset(Kind::Controller, asked, console)
}

pub(crate) fn router(asked: &ResetFlags, console: Console) -> Result<ExitStatus, Failure> {
    reset(Kind::Router, asked, console)
}

fn reset(kind: Kind, asked: &ResetFlags, console: Console) -> Result<ExitStatus, Failure> {
    let role = kind.role();
    let occupant = Occupant::find(kind, config_of(asked, role)?)?;
    let home = occupant.home.display();
    if occupant.is_manual {
        return print_paths(&occupant, console);
    }
    let entries = occupant.own_entries();
    if entries.is_empty() {
        console.note(&format!(
            "{home} has no {role}, so nothing was changed; a {role} of another user, or with another --home, is not affected"
        ));
        if let Some(hint) = host_daemons::hint_for_ordinary_user(role) {
            console.note(&format!("hint: {hint}"));
        }
        return Ok(ExitStatus::Done);
    }
    // Both locks last until this function returns. A controller's first start locks the home, and a running daemon
    // locks its data directory.
    let _first_starts = first_start::lock(&occupant.home)
        .map_err(|failure| failure.hint(format!("stop the {role} first, and run this as its user or as root")))?;
    let _later_starts = occupant.lock()?;

    console.note(&format!("{home} has {}", occupant.describe()));
    console.note(consequence(&occupant));
    if !asked.yes {
        confirm(console)?;
    }
    if kind == Kind::Controller {
        // The reset is noted in `history.toml`, which stays in the home, so that the old invitation of a former member
        // cannot found a second cluster.
        let member = occupant.owner.as_ref().filter(|_| occupant.cluster.is_some());
        record_reset(&occupant.home, member)
            .map_err(|why| Failure::from(why).doing(format!("cannot write {} in {home}", homes::HISTORY)))?;
    }
    for folder in moving::move_aside(&occupant.home, &entries)? {
        console.data(&format!("{}\n", folder.display()))?;
    }
    console.note("the files were moved there, and hold keys: delete them once you no longer need them");
    let backups = occupant.home.join(homes::BACKUPS);
    if kind == Kind::Controller && backups.is_dir() {
        console.note(&format!("the backups stay in {}", backups.display()));
    }
    for path in occupant.paths_outside() {
        console.note(&format!(
            "{} is outside the home, so it stays: move it away before another {role} uses that path",
            path.display()
        ));
    }
    console.note(&next_steps(&occupant));
    Ok(ExitStatus::Done)
}

fn config_of(asked: &ResetFlags, role: &str) -> Result<PathBuf, Failure> {
    if let Some(config) = &asked.config {
        config
            .metadata()
            .map_err(|why| Failure::from(why).doing(format!("cannot read {}", config.display())))?;
        return absolute(config);
    }
    if let Some(home) = &asked.home {
        return Ok(homes::config_in(&absolute(home)?, role));
    }
    let config = homes::config(role).unwrap_or_else(|| homes::config_in(&homes::of(role), role));
    absolute(&config)
}

/// Prints the paths of a manual setup, and moves nothing. Those files may be shared, or belong to a configuration tool.
fn print_paths(occupant: &Occupant, console: Console) -> Result<ExitStatus, Failure> {
    for path in occupant.configured_paths() {
        console.data(&format!("{}\n", path.display()))?;
    }
    let role = occupant.kind.role();
    Err(
        Failure::new(format!("this {role} was set up by hand, so nothing was moved"))
            .hint(format!("stop the {role}, and move the files above aside yourself")),
    )
}

const fn consequence(occupant: &Occupant) -> &'static str {
    match occupant.kind {
        Kind::Controller if occupant.cluster.is_none() => "the reset moves its configuration and keys aside",
        Kind::Controller => {
            "the reset moves its configuration, keys and data aside; if its cluster has no other copy of that data, \
             keep it for `pilothouse controller recover` instead"
        }
        Kind::Router => {
            "the reset moves its configuration, key and saved lists aside; it then forwards nothing until it has enrolled again"
        }
    }
}

fn next_steps(occupant: &Occupant) -> String {
    let id = occupant.id().unwrap_or_else(|| "ID".to_owned());
    match occupant.kind {
        Kind::Controller => format!(
            "next: if a running cluster still lists this controller, run `pilothouse cluster remove {id}` on your machine; \
             then start this host with a new invitation from `cluster invite`, `cluster restore` or `cluster init`"
        ),
        Kind::Router => format!(
            "next: on your machine, run `pilothouse routers forget {id}`, and create a new token with \
             `pilothouse token create --id {id}{} --out token`; then start the router here with --token-file token\n\
             if this host is a clone and router {id} still runs elsewhere, forget nothing, and choose another id",
            occupant
                .named_seeds
                .iter()
                .map(|seed| format!(" --seed {}", shell_word(seed)))
                .collect::<String>()
        ),
    }
}
