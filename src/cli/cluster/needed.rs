//! Finds out for `--if-needed` whether a change of the membership is already done. The leader's dry run decides that.

use super::status;
use pilothouse_console::flags::Reach;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::reach::request;
use pilothouse_domain::ids::ControllerId;
use pilothouse_proto::admin::change_request::Change as Wire;
use pilothouse_proto::admin::{ChangeRequest, StatusResponse};
use pilothouse_rpc::client::ClientError;

/// Whether the leader refuses a dry run of the change because it is already done. Any other refusal counts as not done.
/// The change itself then reports that refusal, or waits for it to end.
pub(super) async fn is_done(change: &Wire, reach: &Reach) -> Result<bool, Failure> {
    let asked = ChangeRequest {
        change: Some(change.clone()),
        ..ChangeRequest::default()
    };
    let plan = request(reach, async |mut client| Ok(client.plan_change(asked).await)).await?;
    let Err(ClientError::Refused { reason, .. }) = plan else {
        return Ok(false);
    };
    match (change, reason.as_str()) {
        (Wire::Add(_), "already_member")
        | (Wire::Promote(_), "already_voter")
        | (Wire::Demote(_), "already_learner")
        | (Wire::Readdress(_), "nothing_to_change") => Ok(true),
        (Wire::Remove(id), "not_a_member") => was_member(*id, reach).await,
        // During another change, the leader makes no plan. A removal is final, so the status can tell.
        (Wire::Remove(id), _) => Ok(status::ask(reach).await.is_ok_and(|status| was_removed(*id, &status))),
        _ => Ok(false),
    }
}

/// Returns those of `ids` that the leader does not report as voters already.
pub(super) async fn without_voters(ids: Vec<ControllerId>, reach: &Reach) -> Result<Vec<ControllerId>, Failure> {
    let mut others = Vec::new();
    for id in ids {
        if !is_done(&Wire::Promote(id.get()), reach).await? {
            others.push(id);
        }
    }
    Ok(others)
}

fn was_removed(id: u64, status: &StatusResponse) -> bool {
    status.used_ids.contains(&id) && status.members.iter().all(|member| member.id != id)
}

/// Whether a controller that is no member was one before. An id that no member ever had is probably a typing mistake.
async fn was_member(id: u64, reach: &Reach) -> Result<bool, Failure> {
    Ok(status::ask(reach).await?.used_ids.contains(&id))
}
