//! Keeps a controller from starting beside members whose release is too old for it.
//!
//! Only this release's first start on a directory asks the members. An old member that returns later must not keep the
//! others from restarting, so `pilothouse check` reports it instead.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use pilothouse_console::output::failure::Failure;
use pilothouse_console::peer_address;
use pilothouse_controller::Dialer;
use pilothouse_controller::config::ControllerConfig;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::ClusterId;
use pilothouse_domain::release::TooOld;
use pilothouse_raft::Dial;
use pilothouse_raft::errors::OldPeer;
use pilothouse_raft::recovery::state_of;
use pilothouse_rpc::join_token::JoinToken;
use pilothouse_storage::directory::last_release;
use pilothouse_storage::recovery::{Stopped, assignment_of};
use pilothouse_tls::enrolment::invitation::InvitationFile;

/// Fails if [`old_member`] finds one.
pub(super) async fn refuse_old_members(config: &ControllerConfig) -> Result<(), Failure> {
    let refusal = refuse(old_member(config).await?);
    refusal.map_err(|failure| failure.doing("this controller does not start, and its data is unchanged"))
}

/// A running member that is too old. Nobody is asked if this release made the last start, or if the data is in use.
pub(super) async fn old_member(config: &ControllerConfig) -> Result<Option<OldPeer>, Failure> {
    let data_dir = config.data_dir.clone();
    let Some(assignment) = assignment_of(&data_dir) else {
        return Ok(None);
    };
    if last_release::is_this_release(&data_dir) {
        return Ok(None);
    }
    // The start itself explains why a directory cannot be read.
    let Some(addresses) = pilothouse_ops::blocking(move || peer_addresses(&data_dir)).await else {
        return Ok(None);
    };
    old_peer(config, &addresses, Some(assignment.cluster)).await
}

/// Fails if a controller of the cluster that has made the invitation is too old. The certificates must be installed.
pub(super) async fn refuse_old_inviters(file: &InvitationFile, config: &ControllerConfig) -> Result<(), Failure> {
    let token: JoinToken = file.token.parse().map_err(Failure::of)?;
    let addresses = Vec::from_iter(token.controllers.iter().filter_map(peer_address::peer_of_router));
    refuse(old_peer(config, &addresses, None).await?)
}

/// Notes that this release runs on the data, so that its next start asks no member.
pub(super) async fn record_start(data_dir: PathBuf) {
    if let Err(error) = pilothouse_ops::blocking(move || last_release::record(&data_dir)).await {
        tracing::debug!(%error, "cannot record the release; the next start asks the members for their versions");
    }
}

/// The peer addresses of the other members. They are read from a copy, because opening a directory writes to it.
fn peer_addresses(data_dir: &Path) -> Option<Vec<Endpoint>> {
    let own = assignment_of(data_dir)?.id;
    let state = Stopped::at(data_dir).ok()?.read(state_of).ok()?.ok()?;
    let membership = state.membership?.membership;
    let others = membership.members().filter(|member| member.id != own);
    Some(others.flat_map(|member| member.peer.clone()).collect())
}

async fn old_peer(
    config: &ControllerConfig,
    addresses: &[Endpoint],
    cluster: Option<ClusterId>,
) -> Result<Option<OldPeer>, Failure> {
    let security = config.tls.open_with_retry().await.map_err(Failure::of)?;
    let dialer: Arc<dyn Dial> = Arc::new(Dialer(security));
    Ok(OldPeer::find(&dialer, addresses, cluster).await)
}

fn refuse(old: Option<OldPeer>) -> Result<(), Failure> {
    match old {
        Some(old) => Err(Failure::of(old).hint(TooOld::hint())),
        None => Ok(()),
    }
}
