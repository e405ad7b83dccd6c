//! `cluster replace`. The new controller gets its vote before the old one loses it, so the failure tolerance never falls,
//! and its applications work before the old ones are drained.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::arguments::{Change, ClusterReplace, DefinitionFlags, RemovalFlags};
use super::maintenance::{Open, until_applied};
use super::membership::{self, consent, lowers, removal};
use super::services::hosts::stored_on;
use super::services::moving::Moves;
use super::status;
use crate::shell::flags::Reach;
use crate::shell::output::confirm::confirm;
use crate::shell::output::console::Console;
use crate::shell::output::exit::ExitStatus;
use crate::shell::output::failure::Failure;
use crate::shell::output::progress::Progress;
use crate::shell::reach::{REPEAT_EVERY, request};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::retry::Backoff;
use pilothouse_domain::text::counted;
use pilothouse_proto::admin::change_request::Change as Wire;
use pilothouse_proto::admin::{AddMember, ChangeRequest, DrainRequest, ListTokensRequest, MemberStatus};
use pilothouse_rpc::client::ClientError;
use pilothouse_rpc::status::NO_WORKING_ADDRESS;

const GRACE: Duration = Duration::from_secs(30);
/// Default time limit for the newcomer to join, and for its applications to work.
const NEWCOMER_TIMEOUT: Duration = Duration::from_secs(300);
const STILL_INVITED: &str = "gave up waiting; the invitation is still valid: run `pilothouse controller run --invitation \
                             FILE` on that host, and repeat this command";
const NO_LONGER_INVITED: &str =
    "gave up waiting; the cluster no longer shows the invitation: see `pilothouse token list`";

struct Replacement {
    asked: ClusterReplace,
    console: Console,
}

pub(super) async fn run(mut asked: ClusterReplace, console: Console) -> Result<ExitStatus, Failure> {
    asked.change.wait = true;
    let this = Replacement { asked, console };
    let ClusterReplace {
        id, leaving, change, ..
    } = &this.asked;
    let unknown = || Failure::new(format!("controller {id} is not a member")).hint("`pilothouse members` shows them");
    let old = this.member(|member| member.id == id.get()).await?.ok_or_else(unknown)?;
    if change.dry_run {
        return this.show_plan(&old).await;
    }
    let new = this.newcomer().await?;
    let cluster = status::of_leader(&change.reach).await?;
    let moves = Moves::between(&cluster, &old, &new);
    for leftover in moves.leftovers(&cluster, &old, &new) {
        console.note(&format!("warning: {leftover}"));
    }
    let flags = DefinitionFlags {
        dry_run: false,
        accept_risk: leaving.accept_risk.clone(),
        reach: change.reach.clone(),
    };
    moves.add_new(&flags, console).await?;
    let drain = DrainRequest {
        controller: old.id,
        successor: new.id,
        accept_stranded_routers: leaving.accept_risk.is_some(),
        ..DrainRequest::default()
    };
    if !old.services.is_empty() {
        this.until_working(drain).await?;
    }
    if new.role == "voter" {
        this.check_tolerance(&new).await?;
    } else if old.role == "voter" {
        this.promote(new.id).await?;
    }
    this.until_reached(drain).await?;
    if !old.services.is_empty() {
        this.drain(drain).await?;
    }
    moves.delete_old(&flags, console).await?;
    membership::remove(*id, leaving, change, console).await
}

impl ClusterReplace {
    pub(super) const fn with_usual_grace(
        id: ControllerId,
        peer: Endpoint,
        leaving: RemovalFlags,
        change: Change,
    ) -> Self {
        Self {
            id,
            peer,
            grace: GRACE,
            leaving,
            change,
        }
    }
}

fn change_of(wire: Wire) -> ChangeRequest {
    ChangeRequest {
        change: Some(wire),
        ..ChangeRequest::default()
    }
}

impl Replacement {
    const fn reach(&self) -> &Reach {
        &self.asked.change.reach
    }

    async fn member(&self, is_wanted: impl Fn(&MemberStatus) -> bool) -> Result<Option<MemberStatus>, Failure> {
        Ok(status::of_leader(self.reach())
            .await?
            .members
            .into_iter()
            .find(is_wanted))
    }

    /// The new controller, if its invitation or an interrupted replacement has added it.
    async fn added(&self) -> Result<Option<MemberStatus>, Failure> {
        let peer = self.asked.peer.to_string();
        self.member(|member| member.id > self.asked.id.get() && member.peer.contains(&peer))
            .await
    }

    fn addition(&self) -> ChangeRequest {
        let peer = self.asked.peer.to_string();
        change_of(Wire::Add(AddMember { peer }))
    }

    async fn show_plan(&self, old: &MemberStatus) -> Result<ExitStatus, Failure> {
        let (added, addition) = (self.added().await?, self.addition());
        let first = match &added {
            None => addition,
            Some(new) if new.role != "voter" && old.role == "voter" => change_of(Wire::Promote(new.id)),
            Some(_) => removal(self.asked.id, &self.asked.leaving),
        };
        let removes = matches!(first.change, Some(Wire::Remove(_)));
        let mut plan = request(self.reach(), async |mut client| client.plan_change(first).await).await?;
        if added.is_none() && old.role == "voter" {
            plan.steps.push("making it a voter once it has caught up".to_owned());
        }
        if !old.services.is_empty() {
            let step = format!("draining controller {} once the new addresses work", old.id);
            plan.steps.insert(if removes { 0 } else { plan.steps.len() }, step);
        }
        for address in stored_on(&status::of_leader(self.reach()).await?, old.id) {
            plan.steps.insert(
                if removes { 0 } else { plan.steps.len() },
                format!("moving {address} to the new host"),
            );
        }
        plan.steps
            .extend((!removes).then(|| format!("removing controller {}", old.id)));
        consent(&plan, &self.asked.change, confirm, self.console).map(|_| ExitStatus::Done)
    }

    /// Adds the new controller. An invited one may not listen yet, and the leader may add it meanwhile.
    async fn newcomer(&self) -> Result<MemberStatus, Failure> {
        let deadline = Instant::now() + self.reach().deadline_or(NEWCOMER_TIMEOUT);
        let (mut failure, mut is_waiting) = (None, false);
        loop {
            // Asked first, because the addition ends the invitation.
            let may_come = failure.is_some() && self.is_invited().await;
            if let Some(added) = self.added().await? {
                return Ok(added);
            }
            if let Some(failure) = failure {
                if !may_come {
                    if is_waiting {
                        self.console.note(NO_LONGER_INVITED);
                    }
                    return Err(failure);
                } else if Instant::now() >= deadline {
                    self.console.note(STILL_INVITED);
                    return Err(failure);
                }
                if !std::mem::replace(&mut is_waiting, true) {
                    self.console
                        .note(&format!("waiting for the invited controller at {}", self.asked.peer));
                }
                sleep(REPEAT_EVERY).await;
            }
            self.reject_other_name().await?;
            let quietly = async {
                membership::carry_out(self.addition(), self.reach(), |_| {})
                    .await
                    .map(|done| done.member)
            };
            let added = match is_waiting {
                true => quietly.await,
                false => self.make("add", self.addition()).await,
            };
            match added {
                // It may advertise another spelling of its address.
                Ok(id) => {
                    return self
                        .member(|member| member.id == id)
                        .await?
                        .ok_or_else(|| Failure::new("it has left again"));
                }
                Err(error) => failure = Some(error),
            }
        }
    }

    /// The controller at `--peer` may be a member under another name of its host, or an older member.
    async fn reject_other_name(&self) -> Result<(), Failure> {
        let addition = self.addition();
        match request(self.reach(), async |mut client| Ok(client.plan_change(addition).await)).await? {
            Err(refusal) if has_reason(&refusal, "already_member") && self.added().await?.is_none() => {
                Err(Failure::from(refusal).hint(
                    "nothing was replaced: give --peer of a newer controller, exactly as `pilothouse members` shows it",
                ))
            }
            _ => Ok(()),
        }
    }

    async fn make(&self, name: &'static str, change: ChangeRequest) -> Result<u64, Failure> {
        Ok(membership::run(name, change, &self.asked.change, self.console)
            .await?
            .member)
    }

    async fn is_invited(&self) -> bool {
        let tokens = request(self.reach(), async |mut client| {
            client.list_tokens(ListTokensRequest {}).await
        })
        .await;
        let ending = format!(" at {}", self.asked.peer.authority());
        tokens.is_ok_and(|all| all.tokens.iter().any(|token| token.routers.ends_with(&ending)))
    }

    /// Other refusals are left to the steps that they concern.
    async fn until_working(&self, drain: DrainRequest) -> Result<(), Failure> {
        let progress = Progress::begin(self.console, "checking the applications …");
        let deadline = Instant::now() + self.reach().deadline_or(NEWCOMER_TIMEOUT);
        let (dry_run, mut said) = (DrainRequest { dry_run: true, ..drain }, String::new());
        // A short --timeout must not hide the reason.
        let reach = Reach {
            timeout: None,
            ..self.reach().clone()
        };
        loop {
            let refusal = match request(&reach, async |mut client| Ok(client.drain(dry_run).await)).await? {
                Err(refusal) if has_reason(&refusal, NO_WORKING_ADDRESS) => Failure::from(refusal),
                Err(refusal) if has_reason(&refusal, "service_at_risk") => return Err(refusal.into()),
                _ => return Ok(()),
            };
            let (message, hint) = refusal.into_texts();
            if Instant::now() >= deadline {
                return Err(Failure::new(message).hint(hint));
            } else if message != said {
                progress.step(&format!("waiting, because {message}"));
                said = message;
            }
            sleep(REPEAT_EVERY).await;
        }
    }

    /// A router that dialed the newcomer before it served pauses before its next attempt. A refusal that outlasts this
    /// pause is left to the next step.
    async fn until_reached(&self, drain: DrainRequest) -> Result<(), Failure> {
        let deadline = Instant::now() + Backoff::DIAL.cap;
        let dry_run = DrainRequest { dry_run: true, ..drain };
        while Instant::now() < deadline {
            match request(self.reach(), async |mut client| Ok(client.drain(dry_run).await)).await? {
                Err(refusal) if has_reason(&refusal, "strands_routers") => {
                    self.console.note("waiting for routers to reach the new controller");
                }
                _ => break,
            }
            sleep(REPEAT_EVERY).await;
        }
        Ok(())
    }

    /// Two invited controllers vote at once, and the cluster can spare one of five voters. It cannot spare one of three.
    async fn check_tolerance(&self, new: &MemberStatus) -> Result<(), Failure> {
        let ClusterReplace { id, peer, leaving, .. } = &self.asked;
        let plan = request(self.reach(), async |mut client| {
            client.plan_change(removal(*id, leaving)).await
        })
        .await?;
        if !lowers(&plan) || plan.failure_tolerance_after > 0 {
            return Ok(());
        }
        let message = format!(
            "controller {} at {peer} votes already, so the failure tolerance would fall",
            new.id
        );
        Err(Failure::new(message).hint(format!(
            "name a new controller, or run `pilothouse cluster remove {id}`"
        )))
    }

    /// The leader may promote an invited controller meanwhile.
    async fn promote(&self, id: u64) -> Result<(), Failure> {
        let Err(failure) = self.make("promote", change_of(Wire::Promote(id))).await else {
            return Ok(());
        };
        self.member(|member| member.id == id && member.role == "voter")
            .await?
            .map(drop)
            .ok_or(failure)
    }

    /// Sends new connections elsewhere, and gives the open ones time to end.
    async fn drain(&self, drain: DrainRequest) -> Result<(), Failure> {
        let id = drain.controller;
        match request(self.reach(), async |mut client| Ok(client.drain(drain).await)).await? {
            // Controllers of 0.6 do not drain one of two voters.
            Err(refusal) if has_reason(&refusal, "loses_quorum") => return Ok(()),
            drained => drained?,
        };
        let deadline = Instant::now() + self.asked.grace;
        if !drain.accept_stranded_routers {
            until_applied(&format!("controller {id}"), self.reach(), self.console).await?;
        }
        let (progress, mut said) = (Progress::begin(self.console, "draining …"), String::new());
        loop {
            let open = Open::to(id, &status::ask(self.reach()).await?);
            if open.is_dead || open.connections == 0 && open.unreporting.is_none() {
                return Ok(());
            } else if Instant::now() >= deadline {
                progress.step(&format!(
                    "the grace is over; cutting {}",
                    counted(open.connections, "connection")
                ));
                return Ok(());
            } else if open.to_string() != said {
                said = open.to_string();
                progress.step(&format!("controller {id} is drained; {said}"));
            }
            sleep(REPEAT_EVERY / 2).await;
        }
    }
}

fn has_reason(error: &ClientError, wanted: &str) -> bool {
    matches!(error, ClientError::Refused { reason, .. } if reason == wanted)
}
