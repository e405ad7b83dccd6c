//! Repeats the bans that this machine has noted, and that a recovery has lost. `controller recover` runs on a
//! controller's host, which lacks the notes. So the operator's next command that changes the cluster carries them.

use pilothouse_console::flags::Reach;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::reach::{ANSWER_MAX, connect, within};
use pilothouse_console::restoring::notes::{Fact, Note, Position, RestoreNotes, lost_bans, owner_name};
use pilothouse_domain::principal::Role;
use pilothouse_domain::recovery::CarriedBan;
use pilothouse_domain::text::counted;
use pilothouse_ops::Findings;
use pilothouse_proto::admin::StatusResponse;
use pilothouse_rpc::client::AdminClient;

/// `check` only counts further bans.
const NAMED_BANS_MAX: usize = 10;

/// Fails if a lost ban cannot be repeated. The command then does not run, so that the operator cannot miss that.
pub(crate) async fn repeat(reach: &Reach, console: Console) -> Result<(), Failure> {
    let file = RestoreNotes::of(reach);
    let (notes, _) = file.read();
    // Most machines have never banned anything, and need not ask the cluster.
    if !notes.iter().any(Note::bans_an_owner) {
        return Ok(());
    }
    let asking = async {
        let mut client = connect(reach).await?;
        let status = client.status().await?;
        Ok((client, status))
    };
    let (mut client, status) = within(reach.deadline_or(ANSWER_MAX), asking).await?;
    let lost = lost_bans(&notes, &status);
    let Some(position) = Position::of(&status).filter(|_| !lost.is_empty()) else {
        return Ok(());
    };
    for ban in lost {
        let name = owner_name(&ban.owner);
        let repeated = within(reach.deadline_or(ANSWER_MAX), repeat_one(&mut client, ban)).await;
        let remark = repeated.map_err(|why| why.doing(format!("cannot repeat the ban of {name}")))?;
        console.note(&format!("the recovery has lost your ban of {name}; {remark}"));
    }
    let fact = Fact::CARRIED;
    // Without this note, the next command repeats the bans again.
    _ = file.append(&Note { position, fact });
    Ok(())
}

/// Returns what has become of the ban.
async fn repeat_one(client: &mut AdminClient, ban: CarriedBan) -> Result<&'static str, Failure> {
    let own = client
        .security()
        .store()
        .map(|store| store.current().leaf().principal.role.clone());
    match &ban.owner {
        owner if Some(owner) == own.as_ref() => return Ok("that is your own name, so it stays allowed"),
        Role::Router(_) if ban.before_s.is_some() => {
            return Ok("it has got a new token since, so to refuse its older certificates, ban it and enroll it again");
        }
        Role::Router(id) => _ = client.ban(id).await?,
        Role::Admin(name) | Role::Viewer(name) => _ = client.ban_admin(name, false).await?,
        Role::Controller(_) => {}
    }
    Ok("it is banned again")
}

/// The finding of `check`, which changes nothing.
pub(crate) fn warn(status: &StatusResponse, reach: &Reach, findings: &mut Findings) {
    let lost = lost_bans(&RestoreNotes::of(reach).read().0, status);
    if lost.is_empty() {
        return;
    }
    let bans = counted(lost.len(), "ban");
    let names = Vec::from_iter(lost.iter().take(NAMED_BANS_MAX).map(|ban| owner_name(&ban.owner))).join(", ");
    findings.warn(
        "bans_lost",
        format!("the recovery has lost {bans} that this machine has made, including {names}"),
        "run `pilothouse admins ban` or `routers ban` for any of them, which repeats them all",
    );
}
