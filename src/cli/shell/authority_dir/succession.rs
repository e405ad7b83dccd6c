//! The replacement of an issuer in the directory of an authority. A crash at any step leaves it usable.
//!
//! A replacement is in progress for as long as the anchors of a role have a predecessor of its issuer.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use strum::VariantArray as _;

use super::AuthorityDir;
use crate::shell::output::failure::Failure;
use pilothouse_domain::principal::RoleKind;
use pilothouse_tls::authority::{
    CLOCK_SKEW, Issuer, ValidityPeriod, issuer_scope, merge_bundles, plural, read_certificates, replace_issuer,
    split_bundle, write_certificates,
};
use pilothouse_tls::rotation::{Anchors, Statement, anchor_names, newest_s};

/// Most replaced issuers of routers that stay good for renewals.
const FORMER_ISSUERS_MAX: usize = 8;
/// Most statements that a backup may have missed. A lying controller must not use the numbers up.
const SKIPPED_NUMBERS_MAX: u64 = 10_000;

impl AuthorityDir<'_> {
    fn crosses(&self) -> PathBuf {
        self.0.join("issuer-controllers-cross.pem")
    }

    pub(super) fn with_crosses(&self, issuer: Issuer) -> Result<Issuer, Failure> {
        if issuer.kind() != RoleKind::Controller || !self.crosses().exists() {
            return Ok(issuer);
        }
        let crosses = read_certificates(&self.crosses()).map_err(Failure::of)?;
        issuer.with_cross_certificates(&crosses).map_err(Failure::of)
    }

    /// The certificate of a role's issuer, as PEM. It needs no key.
    pub(crate) fn current(&self, kind: RoleKind) -> Result<String, Failure> {
        let text = read_certificates(&self.certificate(kind)).map_err(Failure::of)?;
        merge_bundles(&[&text]).map_err(Failure::of)
    }

    /// The anchors of a role in two parts: this authority's own issuers, and those that an operator has added.
    fn own_and_added(&self, kind: RoleKind) -> Result<(Vec<String>, Vec<String>), Failure> {
        let all = split_bundle(&self.anchors(kind)?).map_err(Failure::of)?;
        let scope = issuer_scope(&self.current(kind)?).map_err(Failure::of)?;
        Ok(all
            .into_iter()
            .partition(|one| issuer_scope(one).as_ref() == Ok(&scope)))
    }

    /// The issuers of a role that are still trusted although they were replaced, as PEM.
    pub(crate) fn predecessors(&self, kind: RoleKind) -> Result<String, Failure> {
        let (current, (own, _)) = (self.current(kind)?, self.own_and_added(kind)?);
        // A later one is left from an interrupted beginning, and has signed nothing.
        Ok(own
            .into_iter()
            .filter(|one| *one != current && newest_s(one) <= newest_s(&current))
            .collect())
    }

    /// Creates the next issuer of a role, and trusts both. The old key is needed only for the cross-certificate.
    pub(crate) fn begin_replacement(&self, kind: RoleKind, lifetime: Duration) -> Result<Issuer, Failure> {
        let old = self.current(kind)?;
        let (domain, held) = issuer_scope(&old).map_err(Failure::of)?;
        if held != kind {
            return Err(
                Failure::new(format!("issuer-{}.pem is the issuer of {}", plural(kind), plural(held)))
                    .hint("restore the files of this directory as `pilothouse pki init` created them"),
            );
        }
        let (own, added) = self.own_and_added(kind)?;
        // Its start tells an issuer from its predecessors.
        let earliest = UNIX_EPOCH + CLOCK_SKEW + Duration::from_secs(newest_s(&(own.concat() + &old)) + 1);
        let valid = ValidityPeriod::starting(SystemTime::now().max(earliest), lifetime);
        let new = Issuer::create(&domain, kind, valid).map_err(Failure::of)?;
        self.write_anchors(kind, &[added.concat(), old, new.certificate_pem()].concat())?;
        if let (RoleKind::Controller, Ok(old)) = (kind, self.issuer(kind)) {
            write_certificates(&self.crosses(), &old.cross_sign(&new).map_err(Failure::of)?).map_err(Failure::of)?;
        }
        replace_issuer(&self.key(kind), &self.certificate(kind), &new).map_err(Failure::of)?;
        Ok(new)
    }

    /// Replaces the anchors of a role. The statement stays, for its number.
    pub(crate) fn write_anchors(&self, kind: RoleKind, pem: &str) -> Result<(), Failure> {
        write_certificates(&self.bundle(kind), &(pem.to_owned() + &self.appendix(kind))).map_err(Failure::of)
    }

    /// What follows the anchors of a role in their file.
    pub(super) fn appendix(&self, kind: RoleKind) -> String {
        let statement = self.statement().filter(|_| kind == RoleKind::Controller);
        statement.as_ref().map(Statement::to_pem).unwrap_or_default()
    }

    /// The last statement of anchors, which the files may have left behind since.
    pub(crate) fn statement(&self) -> Option<Statement> {
        Statement::in_file(read_certificates(&self.bundle(RoleKind::Controller)).ok()?.as_bytes())
    }

    /// The statement of the anchors in the files. Signs and saves a new one if they have changed.
    pub(crate) fn state_anchors(&self) -> Result<Statement, Failure> {
        let last = self.statement();
        let mut anchors = last.as_ref().map(|last| last.anchors().clone()).unwrap_or_default();
        anchors.controllers = self.anchors(RoleKind::Controller)?;
        (anchors.routers, anchors.admins) = (self.anchors(RoleKind::Router)?, self.anchors(RoleKind::Admin)?);
        if let Some(last) = last.filter(|last| *last.anchors() == anchors) {
            return Ok(last);
        }
        self.restate(anchors)
    }

    /// Signs and saves these anchors under the next number.
    pub(crate) fn restate(&self, anchors: Anchors) -> Result<Statement, Failure> {
        let next = self.sign_next(anchors)?;
        self.save(&next)?;
        Ok(next)
    }

    /// The role whose issuer is being replaced.
    pub(crate) fn replacing(&self) -> Result<Option<RoleKind>, Failure> {
        for kind in RoleKind::VARIANTS {
            if !self.predecessors(*kind)?.is_empty() {
                return Ok(Some(*kind));
            }
        }
        Ok(None)
    }

    /// The anchors of all roles, named as controllers report theirs.
    pub(crate) fn trusted(&self) -> Result<BTreeSet<String>, Failure> {
        let mut names = BTreeSet::new();
        for kind in RoleKind::VARIANTS {
            names.extend(anchor_names(*kind, self.anchors(*kind)?.as_bytes()));
        }
        Ok(names)
    }

    /// The highest number that this directory has given a statement.
    fn last_number(&self) -> Result<u64, Failure> {
        // The statement that ends a replacement is saved last.
        let unsaved = u64::from(self.replacing()?.is_some());
        Ok(self.statement().map_or(0, |last| last.number()) + unsaved)
    }

    /// Continues from the number of a statement that another copy of this authority has made for the same issuers.
    pub(crate) fn catch_up(&self, in_use: u64) -> Result<(), Failure> {
        if in_use > self.last_number()? {
            let mut anchors = self.state_anchors()?.anchors().clone();
            anchors.number = in_use - 1;
            self.restate(anchors)?;
        }
        Ok(())
    }

    /// Fails if a controller has a later statement than this directory, and trusts other issuers.
    pub(crate) fn check_not_outdated(&self, in_use: u64, trusted: &[String]) -> Result<(), Failure> {
        let unknown = in_use.saturating_sub(self.last_number()?);
        if unknown == 0 || unknown <= SKIPPED_NUMBERS_MAX && self.trusted()?.iter().eq(trusted) {
            return Ok(());
        }
        Err(Failure::new(format!(
            "{} is outdated: a controller has newer CA certificates than this directory",
            self.0.display()
        ))
        .hint("use the newest copy; if that is lost, see `pilothouse help certificates`"))
    }

    /// The statement that ends the replacement of an issuer. It is not saved, so the replacement is still in progress.
    pub(crate) fn without_predecessors(&self, kind: RoleKind) -> Result<Statement, Failure> {
        let mut anchors = self.state_anchors()?.anchors().clone();
        let remaining = self.own_and_added(kind)?.1.concat() + &self.current(kind)?;
        match kind {
            RoleKind::Controller => anchors.controllers = remaining,
            RoleKind::Admin => anchors.admins = remaining,
            RoleKind::Router => {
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

    /// Writes a statement and its anchors. The number comes first, so that it is never used twice.
    pub(crate) fn save(&self, statement: &Statement) -> Result<(), Failure> {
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
