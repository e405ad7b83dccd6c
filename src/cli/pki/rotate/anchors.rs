//! Gives a controller the CA's anchors again, after it has missed a statement or its files were edited.
//!
//! The CA (`authority`) distributes the anchors in a signed statement, and numbers its statements so that an old one is
//! not accepted again. `files.anchors` is the number of a controller's statement, and `files.trusted` names that
//! controller's anchors.
//!
//! Terms: anchor in `guide/concepts.md`; statement in `tls/files/credentials/mod.rs`.

use strum::VariantArray as _;

use super::Rotation;
use super::host::Host;
use pilothouse_domain::principal::RoleKind;
use pilothouse_proto::admin::InstallCertificatesRequest;
use pilothouse_tls::authority::plural;
use pilothouse_tls::rotation::anchor_names;

use pilothouse_console::output::failure::Failure;

impl Rotation<'_> {
    /// Installs the CA's anchors on the controllers that have others. `renew` must have run for each controller,
    /// because it sets `is_ours`.
    pub(super) async fn align_anchors(&mut self, controllers: &mut [Host]) -> Result<(), Failure> {
        // If another copy of the CA has made later statements, continue with their numbering.
        if !self.asked.dry_run {
            let newest = controllers.iter().map(|host| host.files.anchors).max();
            self.authority.catch_up(newest.unwrap_or(0))?;
        }
        // The replacement of an issuer distributes the anchors itself.
        if self.authority.replacing()?.is_some() {
            return Ok(());
        }
        let wanted = self.authority.anchor_names_of_all_roles()?;
        let is_alone = controllers.len() == 1;
        // Skip controllers of another CA, and older builds, which do not report their anchors.
        let known = controllers
            .iter_mut()
            .filter(|host| host.is_ours && !host.files.trusted.is_empty());
        let (agreeing, differing): (Vec<_>, Vec<_>) = known.partition(|host| host.files.trusted.iter().eq(&wanted));
        let Some(first) = differing.first() else { return Ok(()) };
        // A sole controller that trusts all of the CA's anchors and some more is corrected, although no controller
        // agrees with the CA.
        let has_only_more = is_alone && wanted.iter().all(|name| first.files.trusted.contains(name));
        // If no controller agrees with this CA, it may be an old copy, and the controllers' files may have been
        // replaced by hand since. Its anchors would undo that for the whole cluster, so install nothing.
        if agreeing.is_empty() && !has_only_more {
            self.check_issuers_are_trusted(first)?;
            self.console.note(
                "warning: no controller has the certificates of this CA. If it is an old copy, use the newest. If \
                 the controllers' ca-*.pem files were edited, `--issuer routers` also gives them those of the CA \
                 again",
            );
            return Ok(());
        }
        for host in differing {
            if self.step(format!(
                "giving {} the CA certificates, because its own differ",
                host.name
            )) {
                let mut statement = self.authority.state_anchors()?;
                // The controller needs a statement with a higher number than its own, so sign the anchors again.
                if host.files.anchors >= statement.number() {
                    statement = self.authority.restate(statement.anchors().clone())?;
                }
                let request = InstallCertificatesRequest {
                    anchors: statement.to_bytes(),
                    ..Default::default()
                };
                host.install(request).await?;
            }
        }
        Ok(())
    }

    /// Fails if a controller does not trust one of this CA's current issuers. Then either the controller or this CA
    /// still uses a replaced issuer, whose key may be stolen.
    fn check_issuers_are_trusted(&self, host: &Host) -> Result<(), Failure> {
        for kind in RoleKind::VARIANTS {
            let current = anchor_names(*kind, &self.authority.current(*kind)?);
            if !current.iter().all(|name| host.files.trusted.contains(name)) {
                let message = format!("{} does not trust this CA's issuer of {}", host.name, plural(*kind));
                return Err(Failure::new(message).hint(
                    "after a theft, copy the newest files to each controller; otherwise use the newest copy of the \
                     CA",
                ));
            }
        }
        Ok(())
    }
}
