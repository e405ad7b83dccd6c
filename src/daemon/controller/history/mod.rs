//! Keeps a controller from founding a cluster beside its own, from restoring a snapshot a second time, and from starting
//! on an older copy of its data.
//!
//! A founder's configuration makes it form a cluster whenever it has no data, which is dangerous if its cluster lives
//! on without it.
//!
//! So a home that was made from an invitation keeps a *history*, the file `history.toml`. The history has the `Stage`
//! that the home has reached, and bars a former member from starting without data. It also lists the
//! invitations that have restored a snapshot here. It does not block a recovery or a new invitation.
//!
//! `controller run` calls `check_and_record_first_start` while it unpacks a founder's invitation,
//! `check_and_record_later_start` before each later start, and `keep_record` while the controller runs.
//!
//! Terms: founder, home in `guide/concepts.md`; bar in `daemon/controller/history/record.rs`.

mod hints;
mod record;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;

use self::hints::{AFTER_A_RESET, MOVED_DATA, STARTING_OVER};
use self::record::{History, LastStart, Stage};
use super::invitation::accept::calling_member;
use pilothouse_console::files::new_config::absolute;
use pilothouse_console::host::homes::{self, CONTROLLER, HISTORY};
use pilothouse_console::output::console::Console;
use pilothouse_console::output::failure::Failure;
use pilothouse_controller::Dialer;
use pilothouse_controller::config::{Bootstrap, ControllerConfig};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::principal::{Principal, Role};
use pilothouse_raft::network::founders::{Obstacle, RunningFounder};
use pilothouse_raft::{InitialMember, Node};
use pilothouse_storage::recovery::starts_blank;
use pilothouse_tls::Security;
use pilothouse_tls::authority::{describe, read_certificates};
use pilothouse_tls::connections::config::file_names::CA_CONTROLLERS;

/// How often a running controller compares its history with what it knows. A new list causes a comparison at once.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(1);

/// The home of a controller that was made from an invitation.
pub(super) struct Home {
    path: PathBuf,
    config: ControllerConfig,
    security: Security,
    trust_domain: String,
    /// The fingerprint of the first certificate in its `ca-controllers.pem`; empty if that file cannot be read.
    authority: String,
    id: ControllerId,
    /// This controller's own peer address, for the commands in hints.
    peer: Endpoint,
}

impl Home {
    /// The home that contains the configuration `file`; `None` after a manual setup. `has_invitation` says whether the
    /// command was given `--invitation`.
    pub(super) async fn around(
        file: Option<&Path>,
        has_invitation: bool,
        config: &ControllerConfig,
    ) -> Result<Option<Self>, Failure> {
        let Some(file) = file.filter(|file| homes::is_in_a_home(file, has_invitation)) else {
            return Ok(None);
        };
        let mut path = absolute(file)?;
        path.pop();
        Self::at(path, config).await
    }

    /// The home in the directory `path`. Returns `None` if TLS is off, if the certificate is not a controller's, or if
    /// the configuration yields no peer address.
    pub(super) async fn at(path: PathBuf, config: &ControllerConfig) -> Result<Option<Self>, Failure> {
        let security = config.tls.open_with_retry().await.map_err(Failure::of)?;
        let Some(store) = security.store() else { return Ok(None) };
        let owner = store.current().leaf().principal.clone();
        let Role::Controller(id) = owner.role else {
            return Ok(None);
        };
        let authority = fingerprint(&store.files().ca_controllers);
        let listening = format!("https://{}", config.listen.peer).parse().ok();
        let Some(peer) = config.advertise.peer.first().cloned().or(listening) else {
            return Ok(None);
        };
        Ok(Some(Self {
            path,
            config: config.clone(),
            security,
            trust_domain: owner.domain.to_string(),
            authority,
            id,
            peer,
        }))
    }

    /// Fails if the controller would found a cluster although the history forbids that, or if its data is older than the
    /// record. It changes nothing.
    pub(super) fn check_record(&self) -> Result<(), Failure> {
        if !self.would_found() {
            return self.refuse_older_data();
        }
        let history = self.read().map_err(|error| {
            let file = self.path.join(HISTORY);
            self.refusal(&format!("{} cannot be read ({error})", file.display()), MOVED_DATA)
        })?;
        let Some(stage) = history.map(|history| history.stage) else {
            return Ok(());
        };
        let Some(bar) = stage.bar() else { return Ok(()) };
        Err(match stage {
            Stage::Preceded => self.refusal(bar, &homes::of_another_user(CONTROLLER)),
            Stage::Reset => self.refusal(bar, AFTER_A_RESET),
            _ => self.refusal(bar, MOVED_DATA),
        })
    }

    /// Older data lacks confirmed changes, and would send the routers' clients back to a former primary. Other members
    /// would notice it, but there may be none, or all may have such data.
    fn refuse_older_data(&self) -> Result<(), Failure> {
        let recorded = self.read().ok().flatten().and_then(|history| history.last_start);
        let Some((found, recorded)) = LastStart::in_data_dir(&self.config.data_dir).zip(recorded) else {
            return Ok(());
        };
        if !found.is_older_than(&recorded) {
            return Ok(());
        }
        let data_dir = self.config.data_dir.display();
        let reason = format!(
            "its last start has the number {}, but this home has seen start {}",
            found.number, recorded.number
        );
        Err(Failure::new(reason)
            .doing(format!(
                "{data_dir} is an older copy of the data of controller {}",
                self.id
            ))
            .hint(self.remedies_for_older_data()))
    }

    /// Fails if the history bars a founding, or if the cluster of a founder's invitation already exists. It asks the
    /// founders, and saves the result in the history. This controller's own address is asked too, because the same
    /// controller may still run under another user.
    pub(super) async fn check_and_record_first_start(&self, console: Console) -> Result<(), Failure> {
        self.forget_another_founding()?;
        self.check_record()?;
        if !self.would_found() {
            return Ok(());
        }
        let dialer = Arc::new(Dialer(self.security.clone()));
        let evidence = match RunningFounder::find(dialer, self.founders()).await {
            Some(running) => Some(running.to_string()),
            None => self.call_to_a_sole_founder().await,
        };
        // The evidence is saved, because a service manager repeats a refused start, also after the last real member has
        // stopped.
        let stage = if evidence.is_some() {
            Stage::Preceded
        } else {
            Stage::Unpacked
        };
        if let Err(warning) = self.save(stage).await {
            console.note(&format!("warning: {warning}"));
        }
        match evidence {
            Some(evidence) => Err(self.already_exists(&evidence)),
            None => Ok(()),
        }
    }

    /// Starts the history anew if it has this trust domain but another CA, and so stems from an earlier `cluster init`.
    /// The list of restores is kept. A history with another trust domain needs no such step, because `read` ignores it.
    fn forget_another_founding(&self) -> std::io::Result<()> {
        let Ok(Some(saved)) = self.read() else { return Ok(()) };
        if saved.authority.is_empty() || saved.authority == self.authority {
            return Ok(());
        }
        let mut history = self.history(Stage::Unpacked);
        history.restores = saved.restores;
        history.write(&self.path)
    }

    pub(super) const fn security(&self) -> &Security {
        &self.security
    }

    /// Whether the invitation of this controller was used up here: it has restored its snapshot, or met a living cluster.
    pub(super) fn has_recorded_restore(&self) -> Result<bool, Failure> {
        let history = History::read(&self.path).map_err(|error| {
            let file = self.path.join(HISTORY);
            Failure::new(format!("{} cannot be read ({error})", file.display()))
                .hint("if this invitation has never restored its snapshot, delete that file")
        })?;
        Ok(history.is_some_and(|history| history.restores.contains(&self.id.get())))
    }

    /// Records that this invitation is used up. The error says what could not be written.
    pub(super) async fn record_restore(&self) -> Result<(), String> {
        let mut history = self.history(Stage::Founded);
        history.restores.push(self.id.get());
        self.save_history(history, "its invitation could restore the snapshot again")
            .await
    }

    /// Fails if a controller that has lost its data must not start, and warns if it may.
    pub(super) async fn check_and_record_later_start(&self) -> Result<(), Failure> {
        self.check_record()?;
        if !starts_blank(&self.config.data_dir) {
            return Ok(());
        }
        let history = self.read().ok().flatten();
        if self.founders().is_empty() {
            // A controller that joins cannot found a cluster, so it may start. A history with its id shows that it has
            // been a member.
            if history.is_some_and(|history| history.controller == self.id.get()) {
                self.warn_of_lost_data();
            }
            return Ok(());
        }
        // The history may lag behind: the cluster grew under an older build, or the file could not be written.
        if let Some(call) = self.call_to_a_sole_founder().await {
            self.save_or_warn(Stage::Founded).await;
            return Err(self.refusal(&format!("its cluster already exists: {call}"), MOVED_DATA));
        }
        if history.is_none_or(|history| history.stage != Stage::Unpacked) {
            tracing::warn!(
                hint = STARTING_OVER,
                "this controller was started before, but has no data"
            );
        }
        Ok(())
    }

    /// Keeps the history up to date while the controller runs. Returns only if a home that has never been in a cluster
    /// finds that its cluster already runs without it. The caller then ends the controller with the returned failure.
    pub(super) async fn keep_record(&self, node: Node, is_removed: impl Fn() -> bool) -> Failure {
        if let Some(running) = until_member_or_preceded(&node).await {
            let history = self.read().ok().flatten();
            if history.is_some_and(|history| history.stage == Stage::Unpacked) {
                self.save_or_warn(Stage::Preceded).await;
                return self.already_exists(&running.to_string());
            }
            if matches!(running, RunningFounder::HasRemovedCaller { .. }) {
                self.save_or_warn(Stage::Removed).await;
            }
            self.warn_of_lost_data();
        }
        let mut lists = node.lists();
        let mut previous = None;
        let mut is_saved = true;
        loop {
            if let Some(stage) = stage_of(&node, is_removed()) {
                // A new stage is saved, with a warning if that fails. Later rounds retry a failed save silently.
                if previous != Some(stage) {
                    previous = Some(stage);
                    is_saved = self.save_or_warn(stage).await;
                    if stage == Stage::Removed {
                        tracing::warn!(hint = self.how_to_join(), "a removed controller serves no routers");
                    }
                } else if !is_saved {
                    is_saved = self.save(stage).await.is_ok();
                }
            }
            _ = tokio::time::timeout(COMPARISON_INTERVAL, lists.changed()).await;
        }
    }

    /// The configured founders, including this controller; empty for a controller that joins.
    fn founders(&self) -> &[InitialMember] {
        match &self.config.bootstrap {
            Bootstrap::Found { members, .. } => members,
            Bootstrap::Join => &[],
        }
    }

    /// Whether this controller is a founder whose data directory belongs to no cluster.
    fn would_found(&self) -> bool {
        !self.founders().is_empty() && starts_blank(&self.config.data_dir)
    }

    /// If this controller is the only founder, listens on the peer port for a few seconds, and describes a call from a
    /// member that has joined later. A sole founder has no other founder that it could ask. A port that is taken is
    /// ignored, because the start then fails anyway.
    async fn call_to_a_sole_founder(&self) -> Option<String> {
        if self.founders().len() != 1 {
            return None;
        }
        let port = TcpListener::bind(self.config.listen.peer).await.ok()?;
        let caller = calling_member(&self.security, port).await?;
        Some(format!("{caller} dials this host"))
    }

    fn already_exists(&self, evidence: &str) -> Failure {
        self.refusal(
            &format!("its cluster already exists: {evidence}"),
            &homes::of_another_user(CONTROLLER),
        )
    }

    fn refusal(&self, reason: &str, likeliest_remedy: &str) -> Failure {
        let data_dir = self.config.data_dir.display();
        let message = format!(
            "controller {} has no data in {data_dir}, and must not found a second cluster",
            self.id
        );
        Failure::new(reason)
            .doing(message)
            .hint(self.remedies(likeliest_remedy))
    }

    fn warn_of_lost_data(&self) {
        let hint = format!(
            "{MOVED_DATA}; if the cluster has no leader, follow `pilothouse help recovery`; otherwise, {}",
            self.how_to_join()
        );
        tracing::warn!(hint, "this controller was a member, and cannot return without its data");
    }

    /// Reads the history; `None` if there is no history, or if it is for another trust domain.
    fn read(&self) -> std::io::Result<Option<History>> {
        Ok(History::read(&self.path)?.filter(|history| history.trust_domain == self.trust_domain))
    }

    fn history(&self, stage: Stage) -> History {
        History {
            trust_domain: self.trust_domain.clone(),
            controller: self.id.get(),
            stage,
            authority: self.authority.clone(),
            restores: Vec::new(),
            last_start: LastStart::in_data_dir(&self.config.data_dir),
        }
    }

    /// Merges a stage into the history. A stage without a bar does not replace a stage with a bar. The error is the text
    /// of a warning.
    async fn save(&self, stage: Stage) -> Result<(), String> {
        self.save_history(self.history(stage), "a start without data could found a second cluster")
            .await
    }

    async fn save_history(&self, history: History, danger: &str) -> Result<(), String> {
        let home = self.path.clone();
        let saved = pilothouse_ops::blocking(move || history.save(&home)).await;
        let file = self.path.join(HISTORY);
        saved.map_err(|error| format!("cannot write {} ({error}), so {danger}", file.display()))
    }

    /// Returns whether the save has succeeded.
    async fn save_or_warn(&self, stage: Stage) -> bool {
        let saved = self.save(stage).await;
        saved.inspect_err(|warning| tracing::warn!("{warning}")).is_ok()
    }
}

/// Bars the founder's invitation of a home whose files are about to be moved aside, if its cluster was formed.
///
/// `owner` is the identity in the home's certificate, if its data belongs to a cluster. A home of version 0.11 needs it,
/// because it has no history yet.
pub(crate) fn record_reset(home: &Path, owner: Option<&Principal>) -> std::io::Result<()> {
    let history = match (History::read(home), owner) {
        (Ok(Some(saved)), _) if saved.stage == Stage::Founded => History {
            stage: Stage::Reset,
            ..saved
        },
        (
            Ok(None),
            Some(Principal {
                domain,
                role: Role::Controller(id),
            }),
        ) => History {
            trust_domain: domain.to_string(),
            controller: id.get(),
            stage: Stage::Reset,
            authority: fingerprint(&home.join("tls").join(CA_CONTROLLERS)),
            restores: Vec::new(),
            last_start: None,
        },
        // Any other record has a hint of its own, or belongs to a cluster that was never formed.
        _ => return Ok(()),
    };
    history.save(home)
}

/// The stage that the controller's state shows; `None` while that state has no members yet.
fn stage_of(node: &Node, is_removed: bool) -> Option<Stage> {
    if is_removed {
        return Some(Stage::Removed);
    }
    node.read(|state| !state.used_ids.is_empty()).then_some(Stage::Founded)
}

fn fingerprint(anchors: &Path) -> String {
    let certificates = describe(&read_certificates(anchors).unwrap_or_default()).unwrap_or_default();
    certificates
        .first()
        .map(|first| first.sha256.clone())
        .unwrap_or_default()
}

/// Waits until the controller has a cluster, and then returns `None`. Returns early with another founder whose response
/// shows that the cluster was formed without this controller's present data directory.
async fn until_member_or_preceded(node: &Node) -> Option<RunningFounder> {
    let mut lists = node.lists();
    while node.me().is_blank() {
        if let Some(Obstacle::AlreadyFormed(running)) = node.founding_obstacle() {
            return Some(running);
        }
        _ = tokio::time::timeout(COMPARISON_INTERVAL, lists.changed()).await;
    }
    None
}
