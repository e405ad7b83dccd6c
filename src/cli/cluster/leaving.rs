//! What only a controller that is being removed has: its audit entries, and perhaps the cluster's last alerts or its
//! last copy of backups to another host. A controller that does not answer holds no removal up.

use std::time::Duration;

use super::status::inspect_members;
use crate::events;
use pilothouse_console::files::private_file::PrivateFile;
use pilothouse_console::files::set_aside::unused_name;
use pilothouse_console::flags::Reach;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::text::json;
use pilothouse_console::reach::connect;
use pilothouse_console::restoring::notes::RestoreNotes;
use pilothouse_ops::events::Severity;
use pilothouse_proto::admin::{InspectRequest, Inspection, StatusResponse};
use pilothouse_rpc::convert::status::MemberState;

const AUDIT_TIMEOUT: Duration = Duration::from_secs(10);

fn is_up(id: u64, cluster: &StatusResponse) -> bool {
    let mut members = cluster.members.iter();
    members.any(|member| member.id == id && !MemberState::of(member).is_silent())
}

/// A warning for each setting that the controller `id` has, and that no other running controller has.
pub(super) async fn last_settings(id: u64, cluster: &StatusResponse, reach: &Reach) -> Vec<String> {
    if !is_up(id, cluster) {
        return Vec::new();
    }
    let Ok(client) = connect(reach).await else {
        return Vec::new();
    };
    let mut running = cluster.clone();
    running.members.retain(|member| is_up(member.id, cluster));
    let responses = inspect_members(&client, &running, InspectRequest::default()).await;
    let members = Vec::from_iter(responses.into_iter().filter_map(|(_, response)| response.ok()));
    let is_last = |has: fn(&Inspection) -> bool| {
        let holders = members.iter().filter(|member| has(member));
        holders.map(|member| member.id).eq([id])
    };
    let mut warnings = Vec::new();
    for (is_last, what, table) in [
        (is_last(|member| member.sends_alerts), "send alerts", "alerts"),
        (
            is_last(|member| member.copies_backups),
            "copy backups to another host",
            "backup",
        ),
    ] {
        if is_last {
            warnings.push(format!(
                "warning: no other running controller is known to {what}; copy the table [{table}] from the \
                 controller.toml of controller {id} to one that stays, and restart that one"
            ));
        }
    }
    warnings
}

/// Saves the audit entries of the controller `id` in the operator's directory, because no other member has them.
pub(super) async fn save_audit_entries(id: u64, cluster: &StatusResponse, reach: &Reach, console: Console) {
    if !is_up(id, cluster) {
        return;
    }
    let saved = tokio::time::timeout(AUDIT_TIMEOUT, fetch_and_save(id, reach, console)).await;
    if let Err(failure) = saved.map_err(Failure::of).flatten() {
        let (reason, _) = failure.into_texts();
        console.note(&format!(
            "warning: the audit entries of controller {id} stay only on its disk and in its log ({reason})"
        ));
    }
}

async fn fetch_and_save(id: u64, reach: &Reach, console: Console) -> Result<(), Failure> {
    let mut stream = connect(reach).await?.events(false).await?;
    let mut merged = events::render::merge(events::all(&mut stream).await?, Severity::Info);
    merged
        .events
        .retain(|event| event.is_audit() && event.reported_by == id);
    if merged.events.is_empty() {
        return Ok(());
    }
    let name = RestoreNotes::of(reach).path().with_file_name("audit");
    let path = unused_name(&name, &format!("controller-{id}"));
    pilothouse_ops::host::files::create_durably(&path.with_file_name(""))?;
    PrivateFile::create(path.clone())?.write_new(&json(&events::render::as_json(&merged)))?;
    console.note(&format!(
        "saved the audit entries of controller {id} in {}",
        path.display()
    ));
    Ok(())
}
