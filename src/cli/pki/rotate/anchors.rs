//! Gives a member the authority's anchors again, after it has missed a statement or its files were edited.

use std::collections::BTreeSet;

use strum::VariantArray as _;

use super::Rotation;
use super::host::Host;
use pilothouse_domain::principal::RoleKind;
use pilothouse_proto::admin::InstallCertificatesRequest;
use pilothouse_tls::rotation::anchor_names;

use crate::shell::output::failure::Failure;

impl Rotation<'_> {
    pub(super) async fn align_anchors(&mut self, controllers: &mut [Host]) -> Result<(), Failure> {
        // A replacement distributes its own.
        if self.authority.replacing()?.is_some() {
            return Ok(());
        }
        let mut wanted = BTreeSet::new();
        for kind in RoleKind::VARIANTS {
            wanted.extend(anchor_names(*kind, self.authority.anchors(*kind)?.as_bytes()));
        }
        let is_alone = controllers.len() == 1;
        let known = controllers
            .iter_mut()
            .filter(|host| host.is_ours && !host.files.trusted.is_empty());
        let (agreeing, differing): (Vec<_>, Vec<_>) = known.partition(|host| host.files.trusted.iter().eq(&wanted));
        let Some(first) = differing.first() else { return Ok(()) };
        let has_only_more = is_alone && wanted.iter().all(|name| first.files.trusted.contains(name));
        // After a change by hand, an old copy of the authority would lead the whole cluster back.
        if agreeing.is_empty() && !has_only_more {
            self.console.note(
                "warning: no controller has the anchors of this authority. If it is an old copy, use the newest. If the \
                 controllers' ca-*.pem files were edited, `--issuer routers` also gives them those of the authority again",
            );
            return Ok(());
        }
        for host in differing {
            if self.step(format!(
                "giving {} the anchors of the authority, because its own differ",
                host.name
            )) {
                let mut statement = self.authority.state_anchors()?;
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
        if !self.asked.dry_run {
            self.ask_for_a_backup();
        }
        Ok(())
    }

    pub(super) fn ask_for_a_backup(&self) {
        self.console.note(&format!(
            "back up {} again: older copies of it no longer work",
            self.asked.dir.display()
        ));
    }
}
