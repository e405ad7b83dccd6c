//! `admins …`: bans operators, and lifts bans.

use super::arguments::AdminsCommand;
use crate::shell::flags::{Output, Reach};
use crate::shell::output::console::Console;
use crate::shell::output::exit::ExitStatus;
use crate::shell::output::failure::Failure;
use crate::shell::output::text::json;
use crate::shell::reach::{ANSWER_MAX, connect, within};
use pilothouse_domain::ids::AdminId;

pub(crate) async fn dispatch(command: AdminsCommand, console: Console) -> Result<ExitStatus, Failure> {
    let (id, reach, lift) = match command {
        AdminsCommand::Ban { id, reach } => (id, reach, false),
        AdminsCommand::Unban { id, reach } => (id, reach, true),
    };
    let changed = decide(&id, &reach, lift).await?;
    if !changed && lift {
        return Err(Failure::new(format!("admin {id} is not banned")).hint("the certificate contains the name"));
    }
    console.data(&match reach.output.output {
        Output::Json => json(&serde_json::json!({ "admin": id.to_string(), "banned": !lift, "changed": changed })),
        Output::Table if lift => {
            format!("admin {id} is no longer banned; certificates with this name are accepted again\n")
        }
        Output::Table => format!(
            "admin {id} is banned: all controllers refuse certificates with this name; issue the operator one \
             with another name\n"
        ),
    })?;
    Ok(ExitStatus::Done)
}

async fn decide(id: &AdminId, reach: &Reach, lift: bool) -> Result<bool, Failure> {
    let asking = async { Ok(connect(reach).await?.ban_admin(id, lift).await?) };
    within(reach.deadline_or(ANSWER_MAX), asking).await
}
