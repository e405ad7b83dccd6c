//! The part of a process's own chain that peers depend on: whether they would accept it, and when it ends.
//!
//! `Credentials::load` uses it. The chain is followed up to an anchor in `ca-controllers.pem`. Routers and admins do
//! not have the anchors of their own role, so less is checked for them.
//!
//! Terms: anchor in `guide/concepts.md`.

use rustls::pki_types::CertificateDer;

use super::{CredentialFiles, CredentialsError, certificates};
use crate::certificate::{allows_clients, has_signed, unix_time, validity};
use crate::trust::verify::{INTERMEDIATES_MAX, TrustAnchors};
use crate::validity::Validity;
use pilothouse_domain::principal::RoleKind;

pub(super) struct OwnChain<'a> {
    /// The certificates of the file, leaf first.
    all: &'a [CertificateDer<'static>],
    /// The leaf and the intermediates that lead to a trust anchor. The file may have other certificates too.
    used: Vec<&'a CertificateDer<'static>>,
    /// The trust anchors that signed the last certificate of `used`. There can be several, because a root can be issued
    /// again for the same key. It is empty if the chain leads to none of the anchors.
    roots: Vec<&'a CertificateDer<'static>>,
}

impl<'a> OwnChain<'a> {
    /// Follows the signatures from the leaf, with which `chain` begins, until one of the `anchors` has signed or the
    /// chain has no further issuer.
    pub(super) fn new(chain: &'a [CertificateDer<'static>], anchors: &'a [CertificateDer<'static>]) -> Self {
        let mut last = &chain[0];
        let mut used = vec![last];
        loop {
            let roots: Vec<_> = anchors.iter().filter(|anchor| has_signed(anchor, last)).collect();
            let longest_lived_issuer = chain
                .iter()
                .take(1 + INTERMEDIATES_MAX)
                .filter(|candidate| !used.contains(candidate) && has_signed(candidate, last))
                .max_by_key(|issuer| validity(issuer).map(|valid| valid.not_after));
            match longest_lived_issuer {
                Some(issuer) if roots.is_empty() => {
                    used.push(issuer);
                    last = issuer;
                }
                _ => {
                    return Self {
                        all: chain,
                        used,
                        roots,
                    };
                }
            }
        }
    }

    /// The validity of the certificate of the chain that expires first.
    fn validity(&self) -> Option<Validity> {
        let validities = self.used.iter().filter_map(|der| validity(der));
        validities.min_by_key(|valid| valid.not_after)
    }

    /// Checks that controllers with the same trust anchors would accept the chain. Otherwise only their logs would say
    /// why it cannot join. Ignores expiry: the chain is verified for the moment just before it expires. For a router
    /// or an admin, only the extended key usage is checked.
    pub(super) fn check_accepted_by_peers(
        &self,
        anchors: &TrustAnchors,
        files: &CredentialFiles,
    ) -> Result<(), CredentialsError> {
        let rejected = |reason| CredentialsError::Content {
            path: files.certificate.clone(),
            reason,
        };
        for (position, certificate) in self.used.iter().enumerate() {
            let is_leaf = position == 0;
            // A self-signed certificate in the file is a trust anchor for the peers, which do not check its usages.
            let is_checked = is_leaf || !has_signed(certificate, certificate);
            if is_checked && !allows_clients(certificate) {
                let whose = if is_leaf { "its" } else { "an intermediate's" };
                return Err(rejected(format!(
                    "would be rejected by every controller: {whose} extended key usage lacks clientAuth"
                )));
            }
        }
        if files.expected != RoleKind::Controller {
            return Ok(());
        }
        let last_s = self.validity().map_or(0, |valid| valid.not_after - 1);
        let verified = anchors.controller(&self.all[0], &self.all[1..], unix_time(last_s));
        verified.map(drop).map_err(|why| {
            let anchors = files.ca_controllers.display();
            rejected(format!(
                "would be rejected by every other controller that trusts {anchors}: {why}"
            ))
        })
    }

    /// The validity of each file, by its name in metrics and events.
    pub(super) fn validities(
        &self,
        files: &CredentialFiles,
    ) -> Result<Vec<(&'static str, Validity)>, CredentialsError> {
        let mut validities = Vec::from_iter(self.validity().map(|valid| ("certificate", valid)));
        let others = [
            ("ca-controllers", Some(&files.ca_controllers)),
            ("ca-routers", files.ca_routers.as_ref()),
            ("ca-admins", files.ca_admins.as_ref()),
            ("router-issuer", files.router_issuer.as_ref().map(|(path, _)| path)),
        ];
        for (name, path) in others {
            let Some(path) = path else { continue };
            let mut anchors = certificates(path)?;
            // If the own chain depends on certain anchors, a longer-lived other anchor must not hide their expiry.
            if *path == files.ca_controllers && !self.roots.is_empty() {
                anchors.retain(|anchor| self.roots.contains(&anchor));
            }
            let longest = anchors
                .iter()
                .filter_map(|anchor| validity(anchor))
                .max_by_key(|valid| valid.not_after);
            if let Some(longest) = longest {
                validities.push((name, longest));
            }
        }
        Ok(validities)
    }
}
