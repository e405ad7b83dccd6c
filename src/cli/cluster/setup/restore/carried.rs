//! What the invitation of a restore carries from this machine's notes: the later bans, and the new epoch.

use super::super::arguments::ClusterRestore;
use super::settings::Settings;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::restoring::notes::{Fact, Note, Position, RestoreNotes, carried_bans, epochs, owner_name};
use pilothouse_domain::command::{BANNED_ADMINS_MAX, BANNED_ROUTERS_MAX};
use pilothouse_domain::controller_list::Epoch;
use pilothouse_domain::principal::Role;
use pilothouse_domain::recovery::{CarriedBan, NotRecoverable, epoch_for_restore, with_bans};
use pilothouse_domain::state::ClusterState;
use pilothouse_ops::events::since_1970;
use pilothouse_tls::enrolment::invitation::Ban;

/// Further bans are only counted in the output.
const SHOWN_BANS_MAX: usize = 50;

pub(super) struct Carried {
    pub(super) epoch: Epoch,
    bans: Vec<CarriedBan>,
    /// Each needs the operator's confirmation.
    pub(super) warnings: Vec<String>,
    /// These only inform the operator.
    remarks: Vec<String>,
    notes: RestoreNotes,
    snapshot: Position,
}

impl Carried {
    pub(super) fn find(asked: &ClusterRestore, state: &ClusterState, settings: &Settings) -> Result<Self, Failure> {
        let snapshot = Position::of_snapshot(state).ok_or_else(|| Failure::of(NotRecoverable::NotFounded))?;
        let notes = RestoreNotes::beside(Some(&settings.path));
        // A command without a `client.toml` has left its notes in the operator's directory.
        let mut files = vec![RestoreNotes::beside(Some(&settings.path)), RestoreNotes::beside(None)];
        files.dedup_by(|one, other| one.path() == other.path());
        let mut noted = Vec::new();
        let mut warnings = Vec::new();
        for file in files {
            let (read, problems) = file.read();
            noted.extend(read);
            warnings.extend(problems.first().map(|problem| {
                let path = file.path().display();
                format!("{path} cannot be read completely ({problem}), so bans may be missing; add them with --ban")
            }));
        }
        let seen = epochs(&noted, snapshot.cluster);
        let epoch = epoch_for_restore(state, &seen, since_1970().as_secs());
        let mut remarks = Vec::new();
        if seen.iter().any(|epoch| *epoch > snapshot.epoch) {
            remarks.push(
                "this snapshot is older than another restore or recovery that this machine has prepared or seen; if \
                 that cluster has run, its backups are newer"
                    .to_owned(),
            );
        }
        let mut carried = Self {
            epoch: epoch.ok_or_else(|| Failure::of(NotRecoverable::NoRoom))?,
            bans: carried_bans(&noted, snapshot),
            warnings,
            remarks,
            notes,
            snapshot,
        };
        carried
            .bans
            .retain(|ban| !state.identity_status(&ban.owner, None).banned);
        carried.apply_flags(asked, state)?;
        if let Some(store) = settings.security.store() {
            carried.spare(&store.current().leaf().principal.role, asked, state)?;
        }
        Ok(carried)
    }

    fn apply_flags(&mut self, asked: &ClusterRestore, state: &ClusterState) -> Result<(), Failure> {
        for owner in &asked.ban {
            let name = owner_name(owner);
            if asked.unban.contains(owner) {
                return Err(Failure::usage(format!("{name} has both --ban and --unban")).hint("leave one of them out"));
            }
            if matches!(owner, Role::Router(id) if !state.routers.contains(id) && !state.banned.contains(id)) {
                self.remarks
                    .push(format!("the snapshot has no {name}, so check that id"));
            }
        }
        for owner in &asked.unban {
            if self.bans.iter().all(|ban| ban.owner != *owner) {
                let message = format!(
                    "this machine has noted no ban of {} since the snapshot",
                    owner_name(owner)
                );
                return Err(Failure::usage(message)
                    .hint("check the name; if the snapshot has that ban, run `routers unban` or `admins unban` after the restore"));
            }
        }
        self.bans
            .retain(|ban| !asked.unban.contains(&ban.owner) && !asked.ban.contains(&ban.owner));
        self.bans.extend(asked.ban.iter().map(|owner| CarriedBan {
            owner: owner.clone(),
            before_s: None,
        }));
        let after = with_bans(state.clone(), &self.bans);
        let routers = after.banned.len().max(after.certified_since_s.len());
        if routers > BANNED_ROUTERS_MAX || after.banned_admins.len() > BANNED_ADMINS_MAX {
            return Err(
                Failure::new("the snapshot's bans and the later ones are more than a cluster can store").hint(format!(
                    "use a newer snapshot, or delete lines from {}",
                    self.notes.path().display()
                )),
            );
        }
        Ok(())
    }

    /// Makes sure that the restored cluster accepts the operator who restores it, because no other may be left.
    fn spare(&mut self, operator: &Role, asked: &ClusterRestore, state: &ClusterState) -> Result<(), Failure> {
        const OTHER_NAME: &str = "restore with a certificate of another name: give its client.toml with --config, or add \
            --admin NAME if you have only the CA";
        let name = owner_name(operator);
        if asked.ban.contains(operator) {
            let message = format!("--ban {name} would lock you out, because that is the name in your own certificate");
            return Err(Failure::usage(message).hint(format!("leave that flag out, or {OTHER_NAME}")));
        }
        if state.identity_status(operator, None).banned {
            let message =
                format!("the snapshot bans {name}, so the restored cluster would refuse your own certificate");
            return Err(Failure::new(message).hint(OTHER_NAME));
        }
        if self.bans.iter().any(|ban| ban.owner == *operator) {
            self.bans.retain(|ban| ban.owner != *operator);
            self.warnings.push(format!(
                "{name} was banned after the snapshot, but is your own name, so the restore accepts every certificate \
                 with that name again; if one was stolen, {OTHER_NAME}"
            ));
        }
        Ok(())
    }

    pub(super) fn show(&self, console: Console) {
        if !self.bans.is_empty() {
            let mut text = "the restore keeps these later bans; --ban adds one, and --unban drops one:".to_owned();
            for ban in self.bans.iter().take(SHOWN_BANS_MAX) {
                let scope = ban
                    .before_s
                    .map_or("", |_| ", only its certificates from before its new token");
                text += &format!("\n  {}{scope}", owner_name(&ban.owner));
            }
            if self.bans.len() > SHOWN_BANS_MAX {
                let more = self.bans.len() - SHOWN_BANS_MAX;
                text += &format!("\n  and {more} more, which {} lists", self.notes.path().display());
            }
            console.note(&text);
        }
        for remark in &self.remarks {
            console.note(&format!("note: {remark}"));
        }
        for warning in &self.warnings {
            console.note(&format!("warning: {warning}"));
        }
    }

    pub(super) fn stored_bans(&self) -> Vec<Ban> {
        let stored = self.bans.iter().map(|ban| Ban {
            owner: owner_name(&ban.owner),
            before_s: ban.before_s,
        });
        stored.collect()
    }

    /// Notes the epoch and the bans of `--ban`, for the next restore. Without the note, the clock gives that restore a
    /// higher epoch.
    pub(super) fn note(&self, asked: &ClusterRestore, console: Console) {
        let position = Position {
            epoch: self.epoch,
            ..self.snapshot
        };
        let fact = Fact::CARRIED;
        _ = self.notes.append(&Note { position, fact });
        if asked.ban.is_empty() {
            return;
        }
        let fact = Fact::Ban(asked.ban.iter().map(owner_name).collect());
        if let Err(why) = self.notes.append(&Note { position, fact }) {
            let path = self.notes.path().display();
            console.note(&format!(
                "warning: cannot write {path} ({why}), so repeat --ban if you restore this snapshot again"
            ));
        }
    }
}
