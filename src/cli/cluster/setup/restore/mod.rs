//! `cluster restore`: writes the invitation with which one host restores a snapshot, and points the operator's settings
//! to that host. `daemon/controller/restoring` does the restore itself.
//!
//! The settings are the operator's `client.toml`, which says how commands reach the cluster.
//!
//! Terms: invitation in `guide/concepts.md`.

mod carried;
mod settings;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::join_all;

use self::carried::Carried;
use self::settings::{FORMER, Settings};
use super::arguments::ClusterRestore;
use super::invite::invitation;
use pilothouse_console::authority_dir::AuthorityDir;
use pilothouse_console::files::private_file::PrivateFile;
use pilothouse_console::files::secret_files::read_invitation;
use pilothouse_console::files::set_aside;
use pilothouse_console::output::confirm::confirm;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::peer_address::{self, Port};
use pilothouse_console::restoring::answers::{self, ANSWER_TIMEOUT, LivingController};
use pilothouse_console::restoring::losses;
use pilothouse_console::restoring::snapshots::{cluster_of, source, summary};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::principal::RoleKind;
use pilothouse_domain::recovery::id_for_restore;
use pilothouse_domain::state::ClusterState;
use pilothouse_domain::text::shell_word;
use pilothouse_proto::admin::InspectRequest;
use pilothouse_raft::recovery::state_in;
use pilothouse_rpc::client::{AdminClient, ClientError};
use pilothouse_tls::Security;
use pilothouse_tls::enrolment::invitation::Restore;

const INVITATION_LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);
/// More addresses could make the invitation longer than a host reads.
const LATER_PEERS_MAX: usize = 128;

pub(crate) async fn restore(asked: &ClusterRestore, console: Console) -> Result<ExitStatus, Failure> {
    let (snapshot, state) = state_in(source(&asked.snapshot)).map_err(|error| {
        Failure::of(error)
            .hint("nothing was changed; `pilothouse snapshot verify FILE...` shows which of your snapshots are intact")
    })?;
    let cluster = cluster_of(&state)?;
    let id = id_for_restore(&state, rand::random()).ok_or_else(|| {
        Failure::new("the snapshot's cluster has used the highest ids")
            .hint("choose an unused id yourself, and restore as `pilothouse help by-hand` describes")
    })?;
    let authority = AuthorityDir(&asked.dir);
    // An unusable CA or `--out` fails here, before any question. `PrivateFile::create` makes only a temporary file.
    authority.issuer(RoleKind::Controller)?;
    let out = invitation_path(asked)?;
    let new_file = PrivateFile::create(out.clone())
        .map_err(|failure| failure.hint("nothing was changed; give --out a file in a folder that you can write to"))?;
    let mut settings = Settings::open(asked)?;
    console.note(&format!("{}: {}", asked.snapshot.display(), summary(&snapshot, &state)));

    let carried = Carried::find(asked, &state, &settings)?;
    let answers = ask_all(&state, &settings, &asked.host).await;
    answers::judge(&answers, cluster, asked.despite_answers, console)?;
    settings.confirm_another_cluster(cluster, asked.yes, console)?;
    warn_and_confirm(asked, &state, &carried, console)?;

    let mut file = invitation(&authority, &id.to_string(), &asked.host, INVITATION_LIFETIME)?;
    // Controllers that joined after the snapshot may be in the settings. The restoring host gets their addresses, so
    // that it can find out whether they still run.
    let later_peers = settings.endpoints.iter().filter_map(peer_beside);
    file.restore = Some(Restore {
        snapshot_sha256: snapshot.sha256().to_vec(),
        later_peers: later_peers.take(LATER_PEERS_MAX).collect(),
        epoch: carried.epoch.get(),
        bans: carried.stored_bans(),
    });
    let written = keep_former(&out, console).and_then(|()| new_file.write_new(&format!("{file}\n")));
    written.map_err(|why| Failure::from(why).doing(format!("cannot write {}", out.display())))?;
    let pointed = settings.point_to(&peer_address::url(&asked.host, Port::Admin), cluster, console);
    pointed.map_err(|failure| {
        _ = fs::remove_file(&out);
        failure.doing(format!("cannot change {}", settings.path.display()))
    })?;
    carried.note(asked, console);
    console.data(&format!("{}\n", out.display()))?;
    console.note(&format!(
        "this secret invitation for controller {id} lasts a day, and restores only this snapshot\n{}",
        remaining_steps(asked, &out)
    ));
    Ok(ExitStatus::Done)
}

/// Where the invitation is written. The host's former invitation often still has this name, and may be replaced. Any
/// other file must not be touched.
fn invitation_path(asked: &ClusterRestore) -> Result<PathBuf, Failure> {
    let usual = PathBuf::from(peer_address::name(&asked.host) + ".invitation");
    let path = asked.out.clone().unwrap_or(usual);
    let is_former = path.is_file() && read_invitation(&path).is_ok_and(|file| file.peer == asked.host.to_string());
    if path.symlink_metadata().is_ok() && !is_former {
        let message = format!("{} already exists, and is no invitation for this host", path.display());
        return Err(Failure::new(message).hint("nothing was changed; choose another file with --out"));
    }
    Ok(path)
}

/// Renames the file at this path, if there is one, so that the new invitation does not replace it.
fn keep_former(invitation: &Path, console: Console) -> std::io::Result<()> {
    if invitation.exists() {
        let former = set_aside::unused_name(invitation, FORMER);
        fs::rename(invitation, &former)?;
        console.note(&format!(
            "the host's former invitation is now {}; delete that file, because it holds a key",
            former.display()
        ));
    }
    Ok(())
}

/// Asks each controller that may still run. It uses the admin ports, because an operator's machine may reach no others.
async fn ask_all(state: &ClusterState, settings: &Settings, new_peer: &Endpoint) -> Vec<LivingController> {
    let members = state.membership.iter().flat_map(|applied| applied.membership.members());
    let mut endpoints = BTreeSet::from_iter(members.flat_map(|member| member.admin.clone()));
    endpoints.extend(settings.endpoints.iter().cloned());
    endpoints.extend(peer_address::url(new_peer, Port::Admin).parse::<Endpoint>());
    let questions = endpoints.iter().map(|endpoint| ask(endpoint, &settings.security));
    join_all(questions).await.into_iter().flatten().collect()
}

/// Asks one controller for its cluster. It is `None` if no controller responds there, or if it has no cluster.
async fn ask(endpoint: &Endpoint, security: &Security) -> Option<LivingController> {
    let inspecting = async {
        let mut client = AdminClient::connect(std::slice::from_ref(endpoint), None, security.clone()).await?;
        client.inspect(InspectRequest::default()).await
    };
    match tokio::time::timeout(ANSWER_TIMEOUT, inspecting).await.ok()? {
        Ok(controller) => Some(LivingController {
            sign: format!("controller {} answers at {endpoint}", controller.id),
            // A controller without data has no cluster, and nothing to lose.
            cluster: Some(controller.cluster.parse().ok()?),
        }),
        Err(ClientError::Refused { .. }) => Some(LivingController {
            sign: format!("a controller at {endpoint} refuses your request"),
            cluster: None,
        }),
        Err(_) => None,
    }
}

/// The peer address that belongs to an admin address, if the controller's ports lie in a row, as those of an invited
/// controller do.
fn peer_beside(admin: &Endpoint) -> Option<String> {
    let authority = admin.authority();
    let (host, _) = authority.rsplit_once(':')?;
    let port = admin.port().checked_sub(Port::Admin as u16)?;
    Some(format!("https://{host}:{port}"))
}

fn warn_and_confirm(
    asked: &ClusterRestore,
    state: &ClusterState,
    carried: &Carried,
    console: Console,
) -> Result<(), Failure> {
    console.note(&losses::lost_changes(state));
    carried.show(console);
    let unchecked = losses::without_stored_check(state);
    if !unchecked.is_empty() {
        console.note(&losses::missing_checks(state, &unchecked));
    }
    let is_outdated = routers_have_newer_anchors(state, &AuthorityDir(&asked.dir));
    if is_outdated {
        console.note(&format!(
            "warning: {} is older than the CA that the snapshot's routers trust, so they may refuse the restored \
             controller; use the newest backup of the CA",
            asked.dir.display()
        ));
    }
    if asked.yes || (unchecked.is_empty() && !is_outdated && carried.warnings.is_empty()) {
        return Ok(());
    }
    confirm(console)
}

/// Whether a router in the snapshot trusts newer CA certificates than the operator's CA directory has. The CA numbers
/// each set of trusted certificates (anchors) in a signed statement, and `upkeep` has the number of the router's
/// statement.
fn routers_have_newer_anchors(state: &ClusterState, authority: &AuthorityDir<'_>) -> bool {
    let own = authority.statement().map_or(0, |statement| statement.number());
    let mut routers = state.routers.iter();
    routers.any(|router| router.notes.upkeep.anchors() > Some(own))
}

fn remaining_steps(asked: &ClusterRestore, out: &Path) -> String {
    let invitation = file_name(out);
    let snapshot = if asked.snapshot.is_file() {
        file_name(&asked.snapshot)
    } else {
        "SNAPSHOT".to_owned()
    };
    let despite = if asked.despite_answers {
        " --despite-answers"
    } else {
        ""
    };
    format!(
        "next steps, which `pilothouse help recovery` explains:\n  \
         1. copy {invitation} and {snapshot} to {host}\n  \
         2. if that host has had a controller, stop it, and run there: pilothouse controller reset\n  \
         3. run there: pilothouse controller run --invitation {invitation} --snapshot {snapshot}{despite}\n  \
         4. repeat the changes that were lost\n  \
         5. add two more hosts with `pilothouse cluster invite HOST --out FILE`; most routers follow only then\n  \
         6. if all three hosts are new, point the DNS name in the routers' seeds to one of them, or add one to `seeds` in \
         each router.toml",
        host = asked.host.host()
    )
}

fn file_name(path: &Path) -> String {
    shell_word(path.file_name().map_or(path, Path::new).display())
}
