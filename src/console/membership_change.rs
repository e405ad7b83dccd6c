//! Sends a change of the membership to the cluster, and follows its steps to the end.

use crate::flags::Reach;
use crate::output::failure::Failure;
use crate::reach::{connect, endpoints};
use pilothouse_proto::admin::{ChangeProgress, ChangeRequest};
use pilothouse_rpc::client::{AdminClient, ClientError};
use pilothouse_rpc::status::LEADER_UNREACHABLE;

/// Makes a membership change, and returns its last message. The caller sets the deadline.
pub async fn carry_out(
    request: ChangeRequest,
    reach: &Reach,
    on_step: impl Fn(&str),
) -> Result<ChangeProgress, Failure> {
    let mut end = request_and_report(connect(reach).await?, request.clone(), &on_step).await;
    // A departing leader hands over its leadership first, and may then be unable to forward the rest of the change. So
    // the request is repeated on a new connection, which prefers the new leader. That leader refuses a change that has
    // already happened. If the second attempt fails, the first error is reported, because it describes that case
    // better.
    if matches!(&end, Err(ClientError::Refused { reason, .. }) if reason == LEADER_UNREACHABLE)
        && endpoints(reach)?.len() > 1
        && let Ok(client) = connect(reach).await
    {
        end = request_and_report(client, request, &on_step).await.or(end);
    }
    end?.ok_or_else(|| {
        Failure::new("the connection ended before the change was complete")
            .hint("check `pilothouse cluster status` before you repeat it")
    })
}

/// Sends a change, and reports its steps. Returns the last message, or `None` if the connection ends before it.
async fn request_and_report(
    mut client: AdminClient,
    request: ChangeRequest,
    on_step: &impl Fn(&str),
) -> Result<Option<ChangeProgress>, ClientError> {
    let mut steps = client.change(request).await?;
    while let Some(step) = steps.next().await? {
        if step.done {
            return Ok(Some(step));
        }
        on_step(&step.message);
    }
    Ok(None)
}
