//! Finds the new controller of a replacement, or adds it.
//!
//! The new controller is the one at `--peer`. It joins with an invitation of `cluster invite`, or it is blank: it runs
//! without data, and waits to be added.

use super::{Replacement, change_of};
use crate::cluster::membership;
use crate::cluster::waiting::{Reply, Wait, in_turn};
use pilothouse_balancer_rules::drain_wait::OPERATOR_TIMEOUT;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::reach::request;
use pilothouse_proto::admin::change_request::Change;
use pilothouse_proto::admin::{AddMember, ChangePlan, ChangeRequest, ListTokensRequest, MemberStatus, StatusResponse};
use pilothouse_rpc::status::ALREADY_MEMBER;

const STILL_INVITED: &str = "nothing has moved, and the invitation is still valid: run `pilothouse controller run --invitation \
                             FILE` on that host, and repeat this command";
const OTHER_NAME: &str =
    "nothing was replaced: give --peer of a newer controller, exactly as `pilothouse members` shows it";

pub(super) enum Newcomer {
    /// It is a member already, with this id.
    Member(u64),
    /// It waits to be added, and this is the plan of that addition.
    Blank(ChangePlan),
    /// It has an invitation, but cannot be added yet, for this reason.
    Invited(Failure),
}

impl Replacement {
    /// The new controller, if its invitation or an interrupted replacement has added it. A member at `--peer` counts
    /// only if it is newer than the old controller, which its higher id shows.
    pub(super) fn added(&self, cluster: &StatusResponse) -> Option<MemberStatus> {
        let peer = self.asked.peer.to_string();
        let mut newer = cluster.members.iter().filter(|member| member.id > self.old.get());
        newer.find(|member| member.peer.contains(&peer)).cloned()
    }

    /// The new controller as it will probably be, for a plan before its addition. Its id is 0.
    pub(super) fn expected(&self, old: &MemberStatus) -> MemberStatus {
        let at = vec![self.asked.peer.to_string()];
        MemberStatus {
            peer: at.clone(),
            router: at.clone(),
            admin: at,
            zone: old.zone.clone(),
            ..MemberStatus::default()
        }
    }

    pub(super) async fn find_newcomer(&self) -> Result<Newcomer, Failure> {
        // The invitation is checked before the members, because an addition by the leader ends the invitation.
        let planned = in_turn(&self.reach, async |mut client| {
            client.plan_change(self.addition()).await
        })
        .await?;
        let is_invited = self.is_invited().await;
        match (self.added(&self.cluster().await?), planned) {
            (Some(member), _) => Ok(Newcomer::Member(member.id)),
            (None, Reply::Done(plan)) => Ok(Newcomer::Blank(plan)),
            (None, Reply::Refused(_, failure)) if is_invited => Ok(Newcomer::Invited(failure)),
            (None, Reply::Refused(reason, failure)) if reason == ALREADY_MEMBER => Err(failure.hint(OTHER_NAME)),
            (None, Reply::Refused(_, failure)) => Err(failure),
        }
    }

    /// Adds the new controller if it is no member yet, and returns its id. An invited controller may not listen yet,
    /// and the leader may add it meanwhile.
    pub(super) async fn add_newcomer(&self) -> Result<u64, Failure> {
        let mut wait = Wait::new(self.asked.change.reach.deadline_or(OPERATOR_TIMEOUT), self.console);
        loop {
            let obstacle = match self.find_newcomer().await? {
                Newcomer::Member(id) => return Ok(id),
                Newcomer::Invited(obstacle) => obstacle,
                Newcomer::Blank(_) => {
                    // If the addition fails, the leader may have added an invited controller in the meantime.
                    match membership::run("add", self.addition(), &self.asked.change, self.console).await {
                        Ok(done) => return Ok(done.member),
                        Err(failure) if self.is_invited().await => failure,
                        Err(failure) => {
                            return self
                                .added(&self.cluster().await?)
                                .map(|member| member.id)
                                .ok_or(failure);
                        }
                    }
                }
            };
            let line = format!("waiting for the invited controller at {}", self.asked.peer);
            wait.saying(line, obstacle.hint(STILL_INVITED)).await?;
        }
    }

    fn addition(&self) -> ChangeRequest {
        let peer = self.asked.peer.to_string();
        change_of(Change::Add(AddMember { peer }))
    }

    /// Whether the cluster lists an invitation for `--peer`; false if the request fails.
    async fn is_invited(&self) -> bool {
        let tokens = request(&self.reach, async |mut client| {
            client.list_tokens(ListTokensRequest {}).await
        })
        .await;
        let peer = self.asked.peer.authority();
        tokens.is_ok_and(|all| all.tokens.iter().any(|token| token.peer == peer))
    }
}
