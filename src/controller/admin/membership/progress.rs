//! What an operator sees of a running change: its steps in words, their failures, and the stream that carries them.

use tokio::sync::mpsc;

use crate::cluster::leader::forwarded;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::membership_change::{Refusal, Step};
use pilothouse_proto::admin;
use pilothouse_raft::ChangeError;
use pilothouse_rpc::client;
use pilothouse_rpc::errors::AdminError;

/// The sending end of the operator's stream of progress.
pub(super) type Report = mpsc::Sender<Result<admin::ChangeProgress, AdminError>>;

/// Reports progress to the operator and to the log. Errors of sending are ignored, because the change continues if the
/// operator disconnects.
#[derive(Clone)]
pub(super) struct ProgressReporter(pub(super) Report);

impl ProgressReporter {
    pub(super) async fn report(&self, message: impl Into<String>) {
        let message = message.into();
        tracing::info!("membership change: {message}");
        let _ = self
            .0
            .send(Ok(admin::ChangeProgress {
                message,
                ..Default::default()
            }))
            .await;
    }

    pub(super) async fn end(&self, end: Result<admin::ChangeProgress, AdminError>) {
        if let Err(error) = &end {
            tracing::warn!(%error, "membership change failed");
        }
        let _ = self.0.send(end).await;
    }
}

/// Forwards the progress of a change that another controller runs.
pub(crate) async fn pass_on<M>(
    leader: ControllerId,
    mut stream: client::Progress<M>,
    report: mpsc::Sender<Result<M, AdminError>>,
) {
    loop {
        let next = tokio::select! {
            next = stream.next() => next,
            // The operator has disconnected. The leader notices that because this stream ends.
            () = report.closed() => return,
        };
        match next {
            Ok(Some(progress)) => {
                if report.send(Ok(progress)).await.is_err() {
                    return;
                }
            }
            Ok(None) => return,
            Err(error) => {
                let _ = report.send(Err(forwarded(leader, error))).await;
                return;
            }
        }
    }
}

/// A step in words. `absent` is the leaving controller, if it does not respond.
pub(super) fn describe(step: &Step, absent: Option<ControllerId>) -> String {
    match step {
        Step::HandOver { to } => format!("handing leadership to controller {to}"),
        Step::AddLearner(member) => format!("adding {} as learner {}", member.name, member.id),
        Step::SetVoters(voters) => {
            let ids: Vec<_> = voters.iter().map(ToString::to_string).collect();
            format!("changing the voters to {}", ids.join(", "))
        }
        Step::AwaitApplied(id) if Some(*id) == absent => {
            format!("controller {id} does not respond; it learns of this when it returns")
        }
        Step::AwaitApplied(id) => format!("waiting until controller {id} has applied this"),
        Step::ReplaceMember(member) => format!("changing the record of controller {}", member.id),
        Step::SwapAddresses(pair) => format!(
            "swapping the addresses of controllers {} and {}",
            pair[0].id, pair[1].id
        ),
        Step::ConfirmAddresses { id, .. } => format!("making sure that controller {id} is at its new addresses"),
        Step::SetServices(_) => "changing the services".to_owned(),
        Step::RemoveLearner(id) => format!("removing controller {id}"),
        Step::NotifyRemoved(member) => format!("notifying controller {} of its removal", member.id),
    }
}

pub(super) fn failed(step: &str, why: &ChangeError) -> AdminError {
    match why {
        ChangeError::InProgress => Refusal::ChangeInProgress.into(),
        why => AdminError::StepFailed {
            step: step.to_owned(),
            reason: why.to_string(),
        },
    }
}
