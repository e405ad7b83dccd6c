//! The first start with an invitation of `cluster restore`, which fills the controller's data directory from a
//! snapshot.
//!
//! A restored cluster has a higher epoch, so its lists count as newer than those of the snapshot's cluster, even if
//! that cluster still runs. Most of this module therefore checks that the old cluster is gone, and that the invitation
//! has not been used before.
//!
//! The steps are: install the certificates, restore the data, and note the invitation in the home's `history.toml`. The
//! caller then writes the configuration. If a start is interrupted after it has restored the data, the next start does
//! not restore it again.
//!
//! Terms: history in `daemon/controller/history/mod.rs`.

mod survivors;

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::UdpSocket;
use std::path::Path;

use serde_json::json;

use super::history::Home;
use super::invitation::installing::{TrialInstallation, bind_all};
use super::recovering;
use crate::arguments::{ControllerFlags, ControllerRun};
use pilothouse_console::config_layers::{FlagValue, quoted};
use pilothouse_console::output::console::Console;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::text::listed;
use pilothouse_console::peer_address;
use pilothouse_console::restoring::notes::parse_owner;
use pilothouse_console::restoring::snapshots::cluster_of;
use pilothouse_console::restoring::snapshots::{age, source};
use pilothouse_console::restoring::{answers, losses};
use pilothouse_console::settings::configured::layered;
use pilothouse_controller::config::{ControllerConfig, ControllerFile};
use pilothouse_controller::lifecycle::recovering::plan_restore_of;
use pilothouse_domain::controller_list::Epoch;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::recovery::{CarriedBan, with_bans};
use pilothouse_domain::services::ServiceName;
use pilothouse_domain::state::ClusterState;
use pilothouse_domain::text::shell_word;
use pilothouse_raft::recovery::state_in;
use pilothouse_storage::SnapshotFile;
use pilothouse_storage::recovery::assignment_of;
use pilothouse_tls::enrolment::invitation::{Ban, InvitationFile, Restore};
use pilothouse_tls::files::store::unix_now;

const AFTER_A_REFUSAL: &str = "to keep the cluster that ran, leave or start its controllers, and on your machine move the \
    newest client.toml.before-restore-TIME back to client.toml\n\
    to restore after all, begin again with `pilothouse cluster restore`";

/// A first start that restores a snapshot.
pub(super) struct Restoring<'a> {
    pub(super) invitation: &'a InvitationFile,
    pub(super) restore: &'a Restore,
    /// The id in the invitation's certificate.
    pub(super) id: ControllerId,
    pub(super) config: &'a ControllerConfig,
    pub(super) asked: &'a ControllerRun,
    pub(super) home: &'a Path,
    pub(super) console: Console,
}

impl Restoring<'_> {
    pub(super) async fn run(&self) -> Result<(), Failure> {
        let has_restored = self.has_restored_data()?;
        // The certificates are needed to ask other controllers. A return before `trial.keep()` removes them again,
        // unless their directory existed before.
        let trial = TrialInstallation::begin(self.invitation, self.home)?;
        let home = Home::at(self.home.to_owned(), self.config).await?;
        let home = home.ok_or_else(|| Failure::new("a restore with an invitation needs TLS"))?;
        if !has_restored {
            self.refuse_a_spent_invitation(&home)?;
            let (file, state) = self.read_snapshot()?;
            self.refuse_a_mistyped_check(&state)?;
            self.warn_of_another_host();
            self.refuse_a_living_cluster(&home, &state).await?;
            self.fill_data_directory(&file, state).await?;
        }
        trial.keep();
        home.record_restore().await.map_err(Failure::new)
    }

    /// Whether an earlier start has already restored the data. Fails if the data belongs to another controller.
    fn has_restored_data(&self) -> Result<bool, Failure> {
        match assignment_of(&self.config.data_dir) {
            None => Ok(false),
            Some(assignment) if assignment.id == self.id => Ok(true),
            Some(assignment) => Err(Failure::new(format!(
                "{} has the data of controller {}, which may be newer than the snapshot",
                self.config.data_dir.display(),
                assignment.id
            ))
            .hint(format!(
                "to restore all the same, move that data aside with `pilothouse controller reset --home {}`",
                shell_word(self.home.display())
            ))),
        }
    }

    fn refuse_a_spent_invitation(&self, home: &Home) -> Result<(), Failure> {
        if home.has_recorded_restore()? {
            return Err(Failure::new(
                "it has already restored its snapshot on this host, or was refused here because the cluster still ran; \
                 it must not roll the cluster back",
            )
            .hint(format!(
                "after a refusal:\n{AFTER_A_REFUSAL}\nafter a restore:\n{}",
                self.how_to_go_on()
            )));
        }
        if self.invitation.expires_s <= unix_now().cast_unsigned() {
            return Err(Failure::new("it has expired").hint(self.how_to_go_on()));
        }
        Ok(())
    }

    fn read_snapshot(&self) -> Result<(SnapshotFile, ClusterState), Failure> {
        let Some(path) = &self.asked.snapshot else {
            return Err(Failure::usage("it restores a snapshot, which is not given")
                .hint("copy the snapshot that you gave to `cluster restore` to this host, and add --snapshot FILE"));
        };
        let (file, state) = state_in(source(path)).map_err(|error| {
            let user = nix::unistd::geteuid();
            Failure::of(error).hint(format!(
                "copy the whole snapshot to this host, and let user {user} read it"
            ))
        })?;
        if file.sha256()[..] != self.restore.snapshot_sha256 {
            return Err(Failure::new(format!("it is for another snapshot than {}", path.display())).hint(
                "copy the snapshot that you gave to `cluster restore`, or run `pilothouse cluster restore` with this one",
            ));
        }
        Ok((file, state))
    }

    /// The services that would return without any health check.
    fn unchecked(&self, state: &ClusterState) -> Vec<ServiceName> {
        let mut names = losses::without_stored_check(state);
        names.retain(|name| !self.config.checks.contains_key(name));
        Vec::from_iter(names)
    }

    /// Refuses a check for an unknown service while another service has none. Only the first start saves a check, so a
    /// second start could not correct a mistyped name.
    fn refuse_a_mistyped_check(&self, state: &ClusterState) -> Result<(), Failure> {
        let unchecked = self.unchecked(state);
        let mut known = BTreeSet::from_iter(state.services().providers().into_keys());
        known.extend(state.definitions.services.keys().cloned());
        known.extend(self.config.services.iter().map(|(name, _)| name.clone()));
        match self.config.checks.keys().find(|name| !known.contains(*name)) {
            Some(name) if !unchecked.is_empty() => Err(Failure::usage(format!(
                "a health check is given for {name}, but the snapshot has no such service"
            ))
            .hint(format!(
                "correct or leave out that --check; these services have no check: {}",
                listed(&unchecked)
            ))),
            _ => Ok(()),
        }
    }

    /// Warns if this host lacks the invited address. This is no refusal, because a host behind NAT does not own its
    /// address either.
    fn warn_of_another_host(&self) {
        let peer = self.invitation.peer.parse::<Endpoint>();
        let Some(address) = peer.ok().and_then(|peer| peer.address()) else {
            return;
        };
        // The socket is bound only to find out whether this host has the address.
        if UdpSocket::bind((address, 0)).is_err_and(|why| why.kind() == ErrorKind::AddrNotAvailable) {
            self.console.note(&format!(
                "warning: the invitation is for {address}, which is no address of this host; unless that address is \
                 forwarded here, stop this process, run `pilothouse controller reset`, and start on the right host"
            ));
        }
    }

    /// Fails if a controller of the snapshot's cluster may still run, unless `--despite-answers` is given. Even with
    /// that flag, it fails if a cluster already knows the id of this invitation.
    async fn refuse_a_living_cluster(&self, home: &Home, state: &ClusterState) -> Result<(), Failure> {
        let peer_port = bind_all(self.config).await.map_err(|failure| {
            failure.hint("if a controller still runs on this host, stop it, and run `pilothouse controller reset`")
        })?;
        let members = state.membership.iter().flat_map(|applied| applied.membership.members());
        let mut peers = BTreeSet::from_iter(members.flat_map(|member| member.peer.clone()));
        peers.extend(
            self.restore
                .later_peers
                .iter()
                .flat_map(|peer| peer.parse::<Endpoint>()),
        );
        self.console
            .note("checking for a few seconds that the snapshot's cluster no longer runs");
        let survivors = survivors::find(home.security(), peers, peer_port).await;
        if let Some(sign) = survivors.earlier_use {
            self.spend_invitation(home).await;
            return Err(self.already_used(&sign));
        }
        let despite_answers = self.asked.despite_answers;
        let Err(refusal) = answers::judge(&survivors.answers, cluster_of(state)?, despite_answers, self.console) else {
            return Ok(());
        };
        self.spend_invitation(home).await;
        let (reason, hint) = refusal.into_texts();
        Err(Failure::new(reason).hint(format!("this invitation is now used up\n{AFTER_A_REFUSAL}\n{hint}")))
    }

    /// A service manager repeats a refused start, and would restore as soon as the living cluster is down for a moment.
    async fn spend_invitation(&self, home: &Home) {
        if let Err(warning) = home.record_restore().await {
            self.console.note(&format!("warning: {warning}"));
        }
    }

    fn carried_bans(&self) -> Result<Vec<CarriedBan>, Failure> {
        let mut bans = Vec::new();
        for Ban { owner, before_s } in &self.restore.bans {
            let owner = parse_owner(owner).map_err(|_| {
                Failure::new("it has a ban that this version does not know").hint("upgrade this host's binary")
            })?;
            let before_s = *before_s;
            bans.push(CarriedBan { owner, before_s });
        }
        Ok(bans)
    }

    async fn fill_data_directory(&self, file: &SnapshotFile, state: ClusterState) -> Result<(), Failure> {
        let state = with_bans(state, &self.carried_bans()?);
        let plan = plan_restore_of(self.config, file, state, Epoch::new(self.restore.epoch)).map_err(Failure::of)?;
        self.console.note(&format!(
            "the last change in the snapshot is from {}; all later changes are lost",
            age(&plan.from)
        ));
        recovering::explain(&plan, &self.config.tls, self.console);
        let unchecked = self.unchecked(&plan.from);
        if !unchecked.is_empty() {
            self.console.note(&format!(
                "warning: these services return without a health check: {}; `pilothouse cluster services set NAME --check \
                 URL` gives them one",
                listed(&unchecked)
            ));
        }
        plan.carry_out().await.map_err(Failure::of)?;
        self.console.note(
            "restored the snapshot; now repeat the changes that were lost, and add two more hosts with \
             `pilothouse cluster invite`",
        );
        Ok(())
    }

    fn already_used(&self, sign: &str) -> Failure {
        let reason = format!("it has already restored its snapshot, and must not roll the cluster back: {sign}");
        Failure::new(reason).hint(self.how_to_go_on())
    }

    fn how_to_go_on(&self) -> String {
        let peer = self.invitation.peer.parse();
        let address = peer.map_or_else(|_| "HOST".to_owned(), |peer| peer_address::argument(&peer));
        let id = self.id;
        let invitation = format!("after-{id}.invitation");
        format!(
            "if the restored controller's files still exist, start it as the same user and with the same --home\n\
             if they are lost and the cluster has a leader, let this host join as a new controller:\n  \
             on your machine, run `pilothouse cluster remove {id} --if-needed`\n  \
             then `pilothouse cluster invite {address} --out {invitation}`, and copy that file to this host\n  \
             here, run `pilothouse controller run --invitation {invitation} --home {}`, with your other flags, such as --check\n\
             if no controller has its data, run `pilothouse cluster restore` again, with your newest snapshot",
            shell_word(self.home.display())
        )
    }
}

/// The checks and the services of the flags, for the configuration. A later start without those flags would otherwise
/// leave a database without its check, while no other controller has it either.
pub(super) fn supplied_settings(flags: &ControllerFlags) -> Result<Vec<FlagValue>, Failure> {
    let written = json!(layered::<ControllerFile>(None, flags.values())?.written);
    let mut settings = Vec::new();
    for table in ["services", "checks"] {
        for (name, value) in written[table].as_object().into_iter().flatten() {
            let key = format!("{table}.{}", quoted(name));
            settings.push(FlagValue::new(&key, "--invitation", value.clone()));
        }
    }
    Ok(settings)
}
