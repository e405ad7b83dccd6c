//! The steps that every kind of invitation needs on its host: writing the certificates, and testing the ports.

use std::fs;
use std::path::{Path, PathBuf};

use tokio::net::TcpListener;

use super::accept::INVITE_AGAIN;
use pilothouse_console::authority_dir::make_private;
use pilothouse_console::output::failure::Failure;
use pilothouse_controller::config::ControllerConfig;
use pilothouse_tls::authority::{PrivateKey, write_certificates, write_pair};
use pilothouse_tls::connections::config::file_names as names;
use pilothouse_tls::enrolment::invitation::{InvitationFile, Keys};

/// Writes the invitation's certificates and `keys` into the directory `tls`. Fails if `keys` is `None`, which means
/// that they could not be decrypted or decoded.
pub(crate) fn install(file: &InvitationFile, keys: Option<Keys>, tls: &Path) -> Result<(), Failure> {
    let keys = keys.ok_or_else(|| Failure::new("its keys cannot be opened").hint(INVITE_AGAIN))?;
    make_private(tls)?;
    for (name, anchors) in [
        (names::CA_CONTROLLERS, &file.ca_controllers),
        (names::CA_ROUTERS, &file.ca_routers),
        (names::CA_ADMINS, &file.ca_admins),
    ] {
        write_certificates(&tls.join(name), anchors).map_err(Failure::of)?;
    }
    write_pair(
        &tls.join(names::ROUTER_ISSUER_KEY),
        &PrivateKey::from_pem(keys.router_issuer),
        &tls.join(names::ROUTER_ISSUER),
        &file.router_issuer,
    )
    .map_err(Failure::of)?;
    write_pair(
        &tls.join(names::KEY),
        &PrivateKey::from_pem(keys.own),
        &tls.join(names::CERTIFICATE),
        &file.certificate,
    )
    .map_err(Failure::of)?;
    Ok(())
}

/// The certificates and keys of an invitation whose keys are not encrypted: that of a founder, or of a restore. They
/// are installed before the start is checked, because other controllers respond only to a controller with a
/// certificate. Dropping this value without `keep` removes them again, if `begin` has created their directory.
pub(crate) struct TrialInstallation {
    /// The directory to remove on drop; `None` if it existed before, or after `keep`.
    new_directory: Option<PathBuf>,
}

impl TrialInstallation {
    pub(crate) fn begin(file: &InvitationFile, home: &Path) -> Result<Self, Failure> {
        let tls = home.join("tls");
        let trial = Self {
            new_directory: (!tls.exists()).then(|| tls.clone()),
        };
        // `None` stands for no decryption secret.
        install(file, file.keys(None), &tls)?;
        Ok(trial)
    }

    pub(crate) fn keep(mut self) {
        self.new_directory = None;
    }
}

impl Drop for TrialInstallation {
    fn drop(&mut self) {
        if let Some(directory) = &self.new_directory {
            _ = fs::remove_dir_all(directory);
        }
    }
}

/// Tests that all ports are free, and keeps the peer port.
pub(crate) async fn bind_all(config: &ControllerConfig) -> Result<TcpListener, Failure> {
    let listen = config.listen;
    let peer_port = bind(listen.peer).await?;
    for other in [listen.router, listen.admin, listen.http] {
        bind(other).await?;
    }
    Ok(peer_port)
}

async fn bind(address: std::net::SocketAddr) -> Result<TcpListener, Failure> {
    let bound = TcpListener::bind(address).await;
    bound.map_err(|why| Failure::from(why).doing(format!("cannot listen on {address}")))
}
