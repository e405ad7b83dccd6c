//! The replicated state, and the state machine that changes it: [`ClusterState::apply`] for commands, and
//! `apply_membership` and `apply_blank` for the entries that Raft writes itself.
//!
//! Applying is deterministic: every controller that applies the same entries has the same state. Therefore time comes
//! from the entries, limits are constants of the feature level, and the result does not depend on the order of a map.
//!
//! The methods whose names begin with `judge` check a command without changing the state. The leader can call them
//! before it proposes an entry, and applying the entry checks again. The exception is `judge_build`, which checks a
//! controller before it joins, and is not repeated.
//!
//! An upgrade raises the feature level. Builds of different versions must apply an entry in the same way, so a new
//! behaviour begins only at the level that introduces it.
//!
//! Terms: feature level in `guide/concepts.md`.

mod builds;
mod invitations;
mod lasting_tokens;
mod registrations;
mod router_record;
mod router_table;
mod time_reset;
mod tokens;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub use self::builds::IncompatibleBuild;
pub use self::lasting_tokens::ForgetRules;
pub use self::router_record::{RouterHistory, RouterRecord};
pub use self::router_table::RouterTable;
use super::access::IdentityStatus;
use super::certificates::RouterNotes;
use super::command::{BANNED_ADMINS_MAX, BANNED_ROUTERS_MAX, Change, Command, CommandRefusal, Outcome};
use super::feature::{Announcement, FeatureLevel};
use super::invitation::Invitation;
use super::token::Tokens;
use crate::identity::ids::{AdminId, ControllerId, RouterId, TokenId};
use crate::identity::principal::Role;
use crate::list::controller_list::{AppliedFacts, ClusterIdentity, ControllerList, Defect, ListState};
use crate::list::membership::Membership;
use crate::list::services::Services;
use crate::list::services::definitions::Definitions;

/// Most routers in a cluster.
pub const ROUTERS_MAX: usize = 1_000_000;
/// Number of previous boot ids that are stored for each router, to recognise delayed registrations.
pub const SUPERSEDED_BOOTS_MAX: usize = 8;

/// A position in the Raft log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogPosition {
    /// Raft term of the entry.
    pub term: u64,
    /// Index of the entry.
    pub index: u64,
}

/// A membership with the log entry that it comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppliedMembership {
    /// Position of the membership entry.
    pub position: LogPosition,
    /// Index of the previous membership entry.
    pub previous_log_index: Option<u64>,
    /// The voters and learners that the entry sets.
    pub membership: Membership,
}

/// The replicated state. Clones share the registrations.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterState {
    /// Position of the last applied entry.
    pub applied: Option<LogPosition>,
    /// Applied time in milliseconds since 1970: the latest time of any entry since the last reset.
    pub time_ms: u64,
    /// The cluster's identity; `None` until the founding entry is applied.
    pub identity: Option<ClusterIdentity>,
    /// The cluster's feature level; `None` until the founding entry is applied.
    pub level: Option<FeatureLevel>,
    /// The applied membership; `None` before the first membership entry. That means unknown, not empty.
    pub membership: Option<AppliedMembership>,
    /// Ids of all present and former members. Ids are never removed, so that none is reused.
    pub used_ids: BTreeSet<ControllerId>,
    /// What each member announced at its start: its version, and the feature levels and protocols that it supports.
    pub announcements: BTreeMap<ControllerId, Announcement>,
    /// All registered routers.
    pub routers: RouterTable,
    /// Banned routers; at most [`BANNED_ROUTERS_MAX`]. None of them is in `routers`.
    pub banned: BTreeSet<RouterId>,
    /// For each router that was banned and enrolled again, the time of that enrolment in seconds since 1970. Its older
    /// certificates stay rejected. At most [`BANNED_ROUTERS_MAX`].
    pub certified_since_s: BTreeMap<RouterId, u64>,
    /// Banned operators; at most [`BANNED_ADMINS_MAX`].
    pub banned_admins: BTreeSet<AdminId>,
    /// Join tokens; at most [`super::token::TOKENS_MAX`], and the [revoked ones](Self::revoked_tokens). Expired ones are
    /// removed when the next token is created.
    pub tokens: Tokens,
    /// Members in maintenance. They still vote, but avoid leadership and sessions. The leader copies this to the list.
    pub drained: BTreeSet<ControllerId>,
    /// Invitations of new controllers. Expired ones are removed when the next one is created, unless their controller
    /// still waits for its promotion to a voter.
    pub invitations: BTreeMap<TokenId, Invitation>,
    /// The services that operators have defined. The leader copies their addresses to the list.
    pub definitions: Arc<Definitions>,
}

impl ClusterState {
    /// Applies a command. Each entry is applied once, in the order of the log.
    pub fn apply(&mut self, position: LogPosition, command: &Command) -> Outcome {
        self.applied = Some(position);
        // A reset sets the time itself.
        if !matches!(command.change, Change::ResetTime { .. }) {
            self.time_ms = self.time_ms.max(command.time_ms);
        }
        match &command.change {
            Change::Found { identity, level } => self.found(*identity, *level),
            Change::Register(routers) => {
                Outcome::Registered(routers.iter().map(|registration| self.register(registration)).collect())
            }
            Change::Forget(router) => {
                self.release_id(router);
                Outcome::Forgotten {
                    existed: self.routers.remove(router),
                }
            }
            Change::Announce(announcement) => self.announce(announcement),
            Change::Ban(router) => self.ban(router),
            Change::Allow(router) => Outcome::Allowed {
                existed: self.banned.remove(router),
            },
            Change::CreateToken(token) => Outcome::TokenCreated(self.create_token(token)),
            Change::RedeemToken(redemption) => Outcome::TokenRedeemed(self.redeem_token(redemption)),
            Change::Raise(level) => self.raise(*level),
            Change::ResetTime { time_ms } => self.reset_time(*time_ms),
            Change::BanAdmin { admin, lift } => self.ban_admin(admin, *lift),
            Change::Drain { controller, lift } => self.drain(*controller, *lift),
            Change::RevokeToken(id) => {
                // The id names a token or an invitation. A token is revoked by letting it expire. Its record stays like
                // any expired one, because it shows which routers have used the token.
                self.tokens.entry(*id).and_modify(|token| token.expires_ms = 0);
                self.invitations.entry(*id).and_modify(Invitation::revoke);
                Outcome::Done
            }
            Change::Invite(id, invitation) => Outcome::TokenCreated(self.invite(*id, invitation)),
            Change::Define(definitions) => {
                self.definitions.clone_from(definitions);
                Outcome::Done
            }
            Change::NoteRouters(routers) => {
                for (router, news) in routers {
                    self.routers.note(router, |known| known.merged(*news));
                }
                Outcome::Done
            }
            Change::MarkGone(routers) => {
                for (router, &gone_since_ms) in routers {
                    self.routers
                        .note(router, |known| RouterNotes { gone_since_ms, ..known });
                }
                Outcome::Done
            }
        }
    }

    /// The index of the last applied entry; 0 before the first.
    pub fn applied_index(&self) -> u64 {
        self.applied.map_or(0, |applied| applied.index)
    }

    /// Applies an entry without content. Each new leader writes one.
    pub fn apply_blank(&mut self, position: LogPosition) {
        self.applied = Some(position);
    }

    /// Applies a membership entry, which also changes the result of [`ClusterState::list`].
    pub fn apply_membership(&mut self, position: LogPosition, membership: Membership) {
        self.applied = Some(position);
        self.used_ids.extend(membership.members().map(|member| member.id));
        self.announcements.retain(|id, _| membership.member(*id).is_some());
        self.drained.retain(|id| membership.member(*id).is_some());
        // `is_promoted` means that the invited controller is still to be promoted. That ends once it is a voter, so
        // that it is not promoted again after a demotion.
        for invitation in self.invitations.values_mut() {
            invitation.is_promoted &= !membership.voters().contains(&invitation.controller);
        }
        let previous_log_index = self.membership.as_ref().map(|applied| applied.position.index);
        self.membership = Some(AppliedMembership {
            position,
            previous_log_index,
            membership,
        });
    }

    /// Derives the controller list from the applied membership.
    ///
    /// # Errors
    /// Returns the same errors as [`ControllerList::derive`].
    pub fn list(&self) -> Result<ListState, Defect> {
        let Some(applied) = &self.membership else {
            return Ok(ListState::Unknown);
        };
        ControllerList::derive(
            &applied.membership,
            AppliedFacts {
                identity: self.identity.as_ref(),
                term: applied.position.term,
                log_index: applied.position.index,
                used_ids: &self.used_ids,
                previous_log_index: applied.previous_log_index,
            },
        )
    }

    /// Whether the feature level lets the records of routers have notes, which older builds would drop. Notes are what
    /// controllers have observed of a router, such as its certificate.
    pub fn takes_notes(&self) -> bool {
        self.level >= Some(FeatureLevel::SEVEN)
    }

    /// The highest id of a member; 0 if there is none.
    pub fn newest_controller(&self) -> u64 {
        let members = self.membership.iter().flat_map(|applied| applied.membership.members());
        members.map(|member| member.id.get()).max().unwrap_or(0)
    }

    /// The services in the applied membership.
    pub fn services(&self) -> Services {
        let services = self.membership.as_ref().map(|applied| applied.membership.services());
        services.cloned().unwrap_or_default()
    }

    /// Checks whether [`Change::Ban`] would be accepted now.
    pub fn judge_ban(&self, router: &RouterId) -> Result<(), CommandRefusal> {
        if !self.all_read(FeatureLevel::TWO) {
            return Err(CommandRefusal::NotAllUpgraded);
        }
        let is_full = self.banned.len() >= BANNED_ROUTERS_MAX && !self.banned.contains(router);
        if is_full { Err(CommandRefusal::BansFull) } else { Ok(()) }
    }

    /// Checks that the cluster has finalized a feature level. An entry of a higher level would stop older builds.
    ///
    /// # Errors
    /// Returns [`CommandRefusal::BelowLevel`] if the finalized level is below `needs`.
    pub fn require_level(&self, needs: FeatureLevel) -> Result<(), CommandRefusal> {
        if self.level < Some(needs) {
            Err(CommandRefusal::BelowLevel { needs })
        } else {
            Ok(())
        }
    }

    /// Checks whether [`Change::BanAdmin`] would be accepted now. With `lift`, the change ends the ban.
    pub fn judge_ban_of_admin(&self, admin: &AdminId, lift: bool) -> Result<(), CommandRefusal> {
        self.require_level(FeatureLevel::FIVE)?;
        let full = self.banned_admins.len() >= BANNED_ADMINS_MAX && !self.banned_admins.contains(admin);
        if full && !lift {
            Err(CommandRefusal::BansFull)
        } else {
            Ok(())
        }
    }

    /// Reasons to reject an identity whose certificate was issued at `made_s`, in seconds since 1970. `None` stands for
    /// any certificate of that identity. Unknown identities are not rejected, because they may be newer than this
    /// state.
    pub fn identity_status(&self, role: &Role, made_s: Option<u64>) -> IdentityStatus {
        match role {
            Role::Controller(id) => {
                let Some(applied) = &self.membership else {
                    return IdentityStatus::default();
                };
                let is_member = applied.membership.member(*id).is_some();
                let was_used = self.used_ids.contains(id);
                IdentityStatus {
                    retired: was_used && !is_member,
                    joining: !was_used && !is_member,
                    ..IdentityStatus::default()
                }
            }
            Role::Router(router) => {
                let certified_since_s = self.certified_since_s.get(router);
                IdentityStatus {
                    banned: self.banned.contains(router),
                    replaced: made_s
                        .zip(certified_since_s)
                        .is_some_and(|(made_s, since_s)| made_s < *since_s),
                    ..IdentityStatus::default()
                }
            }
            Role::Admin(admin) | Role::Viewer(admin) => IdentityStatus {
                banned: self.banned_admins.contains(admin),
                ..IdentityStatus::default()
            },
        }
    }

    /// Which of `retired`, `banned` and `replaced` may apply to at least one identity. If a flag is `false`, the caller
    /// need not check each identity for it.
    pub fn revocations(&self) -> IdentityStatus {
        IdentityStatus {
            retired: self
                .used_ids
                .iter()
                .any(|id| self.identity_status(&Role::Controller(*id), None).retired),
            banned: !self.banned.is_empty() || !self.banned_admins.is_empty(),
            replaced: !self.certified_since_s.is_empty(),
            joining: false,
        }
    }

    /// Whether this controller accepts a notice from the controller `by` that it was removed from the cluster. It
    /// trusts members. It trusts other controllers only if it is no member according to this state either.
    ///
    /// `own` is the id of this controller; `None` if it has no id yet.
    pub fn accepts_removal_notice(&self, own: Option<ControllerId>, by: ControllerId) -> bool {
        self.has_member(by) || own.is_none_or(|own| !self.has_member(own))
    }

    fn has_member(&self, id: ControllerId) -> bool {
        self.membership
            .as_ref()
            .is_some_and(|applied| applied.membership.member(id).is_some())
    }

    /// Founds the cluster: gives it its identity and its first feature level.
    fn found(&mut self, identity: ClusterIdentity, level: FeatureLevel) -> Outcome {
        if self.identity.is_some() {
            return Outcome::Refused(CommandRefusal::AlreadyFounded);
        }
        self.identity = Some(identity);
        self.level = Some(level);
        Outcome::Done
    }

    fn ban(&mut self, router: &RouterId) -> Outcome {
        if let Err(refusal) = self.judge_ban(router) {
            return Outcome::Refused(refusal);
        }
        self.raise_to(FeatureLevel::TWO);
        self.banned.insert(router.clone());
        self.return_use(router);
        // Otherwise a token that was created before the ban could be used after the ban is lifted.
        self.tokens
            .retain(|_, token| token.shared.is_some() || token.subject != *router);
        Outcome::Banned {
            existed: self.routers.remove(router),
        }
    }

    /// Begins the maintenance of a member, or ends it with `lift`. A controller that is no member is not drained.
    fn drain(&mut self, controller: ControllerId, lift: bool) -> Outcome {
        if self.has_member(controller) && !lift {
            self.drained.insert(controller);
        } else {
            self.drained.remove(&controller);
        }
        Outcome::Done
    }

    fn ban_admin(&mut self, admin: &AdminId, lift: bool) -> Outcome {
        if let Err(refusal) = self.judge_ban_of_admin(admin, lift) {
            return Outcome::Refused(refusal);
        }
        let changed = if lift {
            self.banned_admins.remove(admin)
        } else {
            self.banned_admins.insert(admin.clone())
        };
        Outcome::AdminBanned { changed }
    }
}
