//! Keeps an operator's client from making a change through a leader whose release is too old for it. Such a leader may
//! ignore a part of the request, such as a guard or a dry run.

use tonic::Code;

use super::calls::Call;
use super::{AdminClient, ClientError};
use crate::status::LEADER_TOO_OLD;
use pilothouse_domain::release::{Release, TooOld, check_window};
use pilothouse_proto::admin::StatusResponse;

/// What a status says about the members that are too old.
#[derive(Debug, Clone, Default)]
pub(super) struct OldMembers {
    leader: Option<(u64, TooOld)>,
    ids: Vec<u64>,
}

impl OldMembers {
    pub(super) fn of(status: &StatusResponse) -> Self {
        let mut old = Self::default();
        for member in &status.members {
            let Err(too_old) = check_window(&member.software_version) else {
                continue;
            };
            old.ids.push(member.id);
            if member.id == status.leader {
                old.leader = Some((member.id, too_old));
            }
        }
        old
    }
}

impl AdminClient {
    /// Sends a request that changes the cluster.
    pub(super) async fn ask_to_change<Q: Clone, A>(&mut self, question: Q, call: Call<Q, A>) -> Result<A, ClientError> {
        self.refuse_old_leader(None).await?;
        self.ask(question, call).await
    }

    /// Fails if the leader is too old, unless `removed` is a member that is too old.
    pub(super) async fn refuse_old_leader(&mut self, removed: Option<u64>) -> Result<(), ClientError> {
        // A request that a controller forwards was checked by its sender.
        if self.hops != 0 {
            return Ok(());
        }
        if self.old_members.is_none() {
            self.connect_to_best_controller().await;
        }
        // Without a status, the change itself reports what is wrong.
        let old = self.old_members.clone().unwrap_or_default();
        let Some((leader, too_old)) = old.leader else {
            return Ok(());
        };
        if removed.is_some_and(|id| old.ids.contains(&id)) {
            return Ok(());
        }
        // The next attempt asks again, because the operator may upgrade the leader meanwhile.
        self.old_members = None;
        Err(ClientError::Refused {
            at: self.connected_to().ok_or(ClientError::NoTarget)?,
            reason: LEADER_TOO_OLD.to_owned(),
            message: format!("nothing was changed, because the leader, controller {leader}, {too_old}"),
            hint: Some(format!(
                "first upgrade the controllers to {}, and use that command line until then; if another voter is newer, \
                 `pilothouse cluster transfer --to ID` makes it the leader",
                Release::PREVIOUS
            )),
            code: Code::FailedPrecondition,
        })
    }
}
