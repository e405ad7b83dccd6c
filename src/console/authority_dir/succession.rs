//! Replaces an issuer (the CA certificate and key of one role) in the directory of an authority, the cluster's CA. A
//! crash at any step leaves the directory usable.
//!
//! The anchors of a role are the issuers whose certificates the cluster accepts for that role. A replacement is in
//! progress for as long as they include a predecessor of the current issuer. The authority tells the controllers about
//! the anchors in a signed statement, and numbers its statements so that an old one is not accepted again.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use strum::VariantArray as _;

use super::AuthorityDir;
use crate::output::failure::Failure;
use pilothouse_domain::principal::RoleKind;
use pilothouse_tls::authority::{
    CLOCK_SKEW, Issuer, ValidityPeriod, issuer_scope, merge_bundles, plural, read_certificates, split_bundle,
    write_certificates, write_pair,
};
use pilothouse_tls::rotation::{Anchors, Statement, anchor_names, newest_s};

/// The most replaced issuers of routers whose certificates can still be renewed.
const FORMER_ISSUERS_MAX: usize = 8;
/// The most statements that a restored backup of the authority may have missed. The authority continues from the number
/// that a controller reports, so without a limit a lying controller could use up the numbers.
const SKIPPED_NUMBERS_MAX: u64 = 10_000;

/// The anchors of one role, each as PEM.
struct AnchorsByOrigin {
    /// The current issuer of this authority, and those that it has replaced.
    own: Vec<String>,
    /// The issuers that an operator has added to the file.
    added: Vec<String>,
}

impl AuthorityDir<'_> {
    /// The file in which a former issuer of controllers vouches for the current one.
    fn cross_certificates_file(&self) -> PathBuf {
        self.0.join("issuer-controllers-cross.pem")
    }

    /// Adds the cross-certificates to the issuer of controllers, if there are any.
    pub(super) fn with_crosses(&self, issuer: Issuer) -> Result<Issuer, Failure> {
        if issuer.kind() != RoleKind::Controller || !self.cross_certificates_file().exists() {
            return Ok(issuer);
        }
        let crosses = read_certificates(&self.cross_certificates_file()).map_err(Failure::of)?;
        issuer.with_cross_certificates(&crosses).map_err(Failure::of)
    }

    /// The certificate of a role's issuer, as PEM. It needs no key.
    pub fn current(&self, kind: RoleKind) -> Result<String, Failure> {
        let text = read_certificates(&self.certificate(kind)).map_err(Failure::of)?;
        merge_bundles(&[&text]).map_err(Failure::of)
    }

    fn anchors_by_origin(&self, kind: RoleKind) -> Result<AnchorsByOrigin, Failure> {
        let all = split_bundle(&self.anchors(kind)?).map_err(Failure::of)?;
        // An anchor counts as this authority's own if it has the trust domain and the role of the current issuer.
        let scope = issuer_scope(&self.current(kind)?).map_err(Failure::of)?;
        let (own, added) = all
            .into_iter()
            .partition(|anchor| issuer_scope(anchor).as_ref() == Ok(&scope));
        Ok(AnchorsByOrigin { own, added })
    }

    /// The issuers of a role that are still trusted although they were replaced, as PEM.
    pub fn predecessors(&self, kind: RoleKind) -> Result<String, Failure> {
        let current = self.current(kind)?;
        let own = self.anchors_by_origin(kind)?.own;
        // An issuer that is newer than the current one is left from an interrupted replacement, and has signed nothing.
        Ok(own
            .into_iter()
            .filter(|anchor| *anchor != current && newest_s(anchor) <= newest_s(&current))
            .collect())
    }

    /// Creates the next issuer of a role, and trusts both. The old key is needed only for the cross-certificate.
    pub fn begin_replacement(&self, kind: RoleKind, lifetime: Duration) -> Result<Issuer, Failure> {
        let old = self.current(kind)?;
        let (domain, kind_in_file) = issuer_scope(&old).map_err(Failure::of)?;
        if kind_in_file != kind {
            return Err(Failure::new(format!(
                "issuer-{}.pem is the issuer of {}",
                plural(kind),
                plural(kind_in_file)
            ))
            .hint("restore the files of this directory as `pilothouse pki init` created them"));
        }
        let AnchorsByOrigin { own, added } = self.anchors_by_origin(kind)?;
        // The new issuer must begin after all its predecessors, because only that tells it from them.
        let latest_start_s = newest_s(&(own.concat() + &old));
        let earliest = UNIX_EPOCH + CLOCK_SKEW + Duration::from_secs(latest_start_s + 1);
        let valid = ValidityPeriod::starting(SystemTime::now().max(earliest), lifetime);
        let new = Issuer::create(&domain, kind, valid).map_err(Failure::of)?;
        self.write_anchors(kind, &[added.concat(), old, new.certificate_pem()].concat())?;
        if kind == RoleKind::Controller
            && let Ok(old_issuer) = self.issuer(kind)
        {
            let cross_certificate = old_issuer.cross_sign(&new).map_err(Failure::of)?;
            write_certificates(&self.cross_certificates_file(), &cross_certificate).map_err(Failure::of)?;
        }
        write_pair(
            &self.key(kind),
            &new.key_pem(),
            &self.certificate(kind),
            &new.certificate_pem(),
        )
        .map_err(Failure::of)?;
        Ok(new)
    }

    /// Replaces the anchors of a role in their file. The last statement stays there, because the next one needs its
    /// number.
    pub fn write_anchors(&self, kind: RoleKind, pem: &str) -> Result<(), Failure> {
        write_certificates(&self.bundle(kind), &(pem.to_owned() + &self.appendix(kind))).map_err(Failure::of)
    }

    /// The text that follows the anchors of a role in their file. Only the controllers' file has one: the last
    /// statement.
    pub(super) fn appendix(&self, kind: RoleKind) -> String {
        let statement = self.statement().filter(|_| kind == RoleKind::Controller);
        statement.as_ref().map(Statement::to_pem).unwrap_or_default()
    }

    /// The last statement that was saved. The anchors in the files may have changed since.
    pub fn statement(&self) -> Option<Statement> {
        Statement::in_file(&read_certificates(&self.bundle(RoleKind::Controller)).ok()?)
    }

    /// A statement of the anchors that are in the files now. If the last statement has other anchors, this signs and
    /// saves a new one.
    pub fn state_anchors(&self) -> Result<Statement, Failure> {
        let last = self.statement();
        let mut anchors = last.as_ref().map(|last| last.anchors().clone()).unwrap_or_default();
        anchors.controllers = self.anchors(RoleKind::Controller)?;
        anchors.routers = self.anchors(RoleKind::Router)?;
        anchors.admins = self.anchors(RoleKind::Admin)?;
        if let Some(last) = last.filter(|last| *last.anchors() == anchors) {
            return Ok(last);
        }
        self.restate(anchors)
    }

    /// Signs and saves these anchors under the next number.
    pub fn restate(&self, anchors: Anchors) -> Result<Statement, Failure> {
        let next = self.sign_next(anchors)?;
        self.save(&next)?;
        Ok(next)
    }

    /// The role whose issuer is being replaced.
    pub fn replacing(&self) -> Result<Option<RoleKind>, Failure> {
        for kind in RoleKind::VARIANTS {
            if !self.predecessors(*kind)?.is_empty() {
                return Ok(Some(*kind));
            }
        }
        Ok(None)
    }

    /// The anchors of all roles, named as controllers report theirs.
    pub fn anchor_names_of_all_roles(&self) -> Result<BTreeSet<String>, Failure> {
        let mut names = BTreeSet::new();
        for kind in RoleKind::VARIANTS {
            names.extend(anchor_names(*kind, &self.anchors(*kind)?));
        }
        Ok(names)
    }

    /// The highest number that this directory may have given a statement.
    fn last_number(&self) -> Result<u64, Failure> {
        // The statement that ends a replacement is saved last, so controllers may already have it.
        let unsaved = u64::from(self.replacing()?.is_some());
        Ok(self.statement().map_or(0, |last| last.number()) + unsaved)
    }

    /// Continues from `in_use`, the number of a statement that another copy of this authority has made for the same
    /// issuers.
    pub fn catch_up(&self, in_use: u64) -> Result<(), Failure> {
        if in_use > self.last_number()? {
            let mut anchors = self.state_anchors()?.anchors().clone();
            // `restate` adds 1, so the saved statement gets the number `in_use`.
            anchors.number = in_use - 1;
            self.restate(anchors)?;
        }
        Ok(())
    }

    /// Fails if a controller has a later statement than this directory, and either trusts other issuers or is more than
    /// `SKIPPED_NUMBERS_MAX` statements ahead. `in_use` is the number of the controller's statement, and `trusted`
    /// names its anchors.
    pub fn check_not_outdated(&self, in_use: u64, trusted: &[String]) -> Result<(), Failure> {
        let missed = in_use.saturating_sub(self.last_number()?);
        if missed == 0 || (missed <= SKIPPED_NUMBERS_MAX && self.anchor_names_of_all_roles()?.iter().eq(trusted)) {
            return Ok(());
        }
        Err(Failure::new(format!(
            "{} is outdated: a controller has newer CA certificates than this directory",
            self.0.display()
        ))
        .hint("use the newest copy; if that is lost, see `pilothouse help certificates`"))
    }

    /// The anchors of a role that outlast a replacement: the current issuer, and those that an operator has added.
    pub fn lasting_anchors(&self, kind: RoleKind) -> Result<String, Failure> {
        Ok(self.anchors_by_origin(kind)?.added.concat() + &self.current(kind)?)
    }

    /// The statement that ends the replacement of an issuer. It is not saved, so the replacement is still in progress.
    pub fn without_predecessors(&self, kind: RoleKind) -> Result<Statement, Failure> {
        let mut anchors = self.state_anchors()?.anchors().clone();
        let remaining = self.lasting_anchors(kind)?;
        match kind {
            RoleKind::Controller => anchors.controllers = remaining,
            RoleKind::Admin => anchors.admins = remaining,
            RoleKind::Router => {
                // A certificate from a former issuer of routers is still accepted for its own renewal.
                let former = merge_bundles(&[&self.predecessors(kind)?, &anchors.former_routers]);
                let former = former.and_then(|all| split_bundle(&all)).map_err(Failure::of)?;
                anchors.former_routers = former.into_iter().take(FORMER_ISSUERS_MAX).collect();
                anchors.routers = remaining;
            }
        }
        self.sign_next(anchors)
    }

    fn sign_next(&self, mut anchors: Anchors) -> Result<Statement, Failure> {
        anchors.number = anchors.number.saturating_add(1);
        Statement::sign(anchors, &self.issuer(RoleKind::Controller)?).map_err(Failure::of)
    }

    /// Writes a statement and its anchors. The file with the statement is written first, so that a crash cannot make
    /// this directory use its number twice.
    pub fn save(&self, statement: &Statement) -> Result<(), Failure> {
        let anchors = statement.anchors();
        let controllers = anchors.controllers.clone() + &statement.to_pem();
        write_certificates(&self.bundle(RoleKind::Controller), &controllers).map_err(Failure::of)?;
        for (kind, stated) in [(RoleKind::Router, &anchors.routers), (RoleKind::Admin, &anchors.admins)] {
            if self.anchors(kind)? != *stated {
                self.write_anchors(kind, stated)?;
            }
        }
        Ok(())
    }
}
