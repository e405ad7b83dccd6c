//! `admins …`: bans operators, and lifts bans.
//!
//! An admin is an operator, identified by the name in the operator's certificate.

use super::arguments::AdminsCommand;
use pilothouse_console::authority_dir::AuthorityDir;
use pilothouse_console::authority_dir::in_use::authority_for;
use pilothouse_console::flags::{Output, Reach};
use pilothouse_console::if_needed::IfNeeded;
use pilothouse_console::output::confirm::confirm;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::text::json;
use pilothouse_console::reach::{ANSWER_MAX, connect, resolve_destination, within};
use pilothouse_console::restoring::notes::{self, Fact};
use pilothouse_domain::ids::AdminId;
use pilothouse_domain::principal::{Role, RoleKind};

pub(crate) async fn dispatch(command: AdminsCommand, console: Console) -> Result<ExitStatus, Failure> {
    let (id, reach, is_unban, if_needed) = match command {
        AdminsCommand::Ban { id, yes, reach } => {
            confirm_own_ban(&id, yes, &reach, console)?;
            (id, reach, false, IfNeeded::default())
        }
        AdminsCommand::Unban { id, reach, if_needed } => (id, reach, true, if_needed),
    };
    // An operator who has banned their own name can no longer ask where the log stands.
    let before = if is_the_caller(&id, &reach) {
        notes::position(&reach).await
    } else {
        None
    };
    let changed = send_ban(&id, &reach, is_unban).await?;
    let owner = format!("admin/{id}");
    let fact = if is_unban {
        Fact::Unban(owner)
    } else {
        Fact::Ban(vec![owner])
    };
    let position = notes::position(&reach).await.or(before);
    notes::note_change_at(position, fact, &reach, console);
    if !changed && is_unban {
        let refusal = Failure::new(format!("admin {id} is not banned")).hint("the certificate contains the name");
        return if_needed.end(refusal, &reach, console);
    }
    if !is_unban {
        warn_of_unknown(&id, &reach, console);
    }
    console.data(&match reach.output.output {
        Output::Json => json(&serde_json::json!({ "admin": id.to_string(), "banned": !is_unban, "changed": changed })),
        Output::Table if is_unban => {
            format!("admin {id} is no longer banned; certificates with this name are accepted again\n")
        }
        Output::Table => format!(
            "admin {id} is banned: controllers in contact with the leader refuse certificates with this name; \
             issue the operator one with another name\n"
        ),
    })?;
    Ok(ExitStatus::Done)
}

fn confirm_own_ban(id: &AdminId, yes: bool, reach: &Reach, console: Console) -> Result<(), Failure> {
    if !is_the_caller(id, reach) {
        return Ok(());
    }
    console.note(&format!(
        "warning: your own certificate has the name {id}, so the ban locks you out too; first get one with another \
         name, as `pilothouse help certificates` describes"
    ));
    if yes { Ok(()) } else { confirm(console) }
}

/// Whether the certificate that this command uses has the name `id`.
fn is_the_caller(id: &AdminId, reach: &Reach) -> bool {
    let Ok((_, _, security)) = resolve_destination(reach) else {
        return false;
    };
    security
        .store()
        .is_some_and(|own| own.current().leaf().principal.role == Role::Admin(id.clone()))
}

/// Bans the admin, or with `is_unban` lifts the ban. Returns whether that has changed anything.
async fn send_ban(id: &AdminId, reach: &Reach, is_unban: bool) -> Result<bool, Failure> {
    let asking = async { Ok(connect(reach).await?.ban_admin(id, is_unban).await?) };
    within(reach.deadline_or(ANSWER_MAX), asking).await
}

/// Warns if the authority on this host has issued no certificate with this name. The cluster does not know its
/// operators, so it cannot notice a mistyped name.
fn warn_of_unknown(id: &AdminId, reach: &Reach, console: Console) {
    let Ok(dir) = authority_for(reach.config.as_deref()) else {
        return;
    };
    let authority = AuthorityDir(&dir);
    let known = authority.operators_of(&authority.anchors(RoleKind::Admin).unwrap_or_default());
    if !known.is_empty() && !known.iter().any(|name| name.ends_with(&format!("/{id}"))) {
        console.note(&format!(
            "warning: {} knows no operator {id}, only {}: check the name",
            dir.display(),
            known.join(", ")
        ));
    }
}
