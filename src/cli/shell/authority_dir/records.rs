//! What an authority remembers besides its issuers: the lifetime of its cluster's certificates, and its operators.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use super::{AuthorityDir, make_private};
use crate::shell::lifetimes::{DAYS_MAX, leaf_lifetime};
use crate::shell::output::failure::Failure;
use pilothouse_domain::principal::{Role, RoleKind};
use pilothouse_tls::authority::{ValidityPeriod, leaf_issued_by, read_certificates, write_certificates};
use pilothouse_tls::config::file_names::CERTIFICATE;

const DAYS: &str = "lifetime-days";
const OPERATORS: &str = "operators";
/// In that folder: every certificate of the issuer of admins is noted. Versions up to 0.6 noted only some. It names
/// its folder, because a backup misses the operators that were added later. Version 0.7 left it empty.
const COMPLETE: &str = "complete";

impl AuthorityDir<'_> {
    /// The lifetime of the controllers and of this authority's operator. Without one, each certificate keeps its own.
    pub(crate) fn days(&self) -> Result<Option<u32>, Failure> {
        let path = self.0.join(DAYS);
        if !path.exists() {
            return Ok(None);
        }
        match read_certificates(&path).map_err(Failure::of)?.trim().parse() {
            Ok(days @ 1..=DAYS_MAX) => Ok(Some(days)),
            _ => Err(Failure::new(format!("{} has no number of days", path.display()))
                .hint("write it again with `pilothouse pki rotate --days DAYS`")),
        }
    }

    pub(crate) fn remember_days(&self, days: u32) -> Result<(), Failure> {
        write_certificates(&self.0.join(DAYS), &format!("{days}\n")).map_err(Failure::of)
    }

    /// The period of a new certificate for the directory `out`. An operator's lasts long only beside the authority, which
    /// could renew it anyway.
    pub(crate) fn validity(
        &self,
        kind: RoleKind,
        asked: Option<u32>,
        out: Option<&Path>,
    ) -> Result<ValidityPeriod, Failure> {
        let days = match kind {
            _ if asked.is_some() => asked,
            RoleKind::Controller => self.days()?,
            RoleKind::Admin if out.is_some_and(|out| self.is_beside(out)) => self.days()?,
            RoleKind::Admin | RoleKind::Router => None,
        };
        Ok(ValidityPeriod::starting(SystemTime::now(), leaf_lifetime(days, kind)))
    }

    /// Whether these are the certificates of this authority's own operator.
    pub(crate) fn is_beside(&self, tls: &Path) -> bool {
        let parent = |path: &Path| Some(path.canonicalize().ok()?.parent()?.to_owned());
        tls.ends_with("tls") && parent(tls) == parent(self.0)
    }

    /// Keeps the newest certificate of an operator, so that a replacement of their issuer can name them.
    pub(crate) fn note_operator(&self, owner: &Role, chain: &str) {
        let directory = self.0.join(OPERATORS);
        // An authority on a read-only medium still issues certificates.
        if owner.kind() == RoleKind::Admin && make_private(&directory).is_ok() {
            let name = owner.to_string().replace([' ', '/'], "-");
            _ = write_certificates(&directory.join(name + ".pem"), chain);
        }
    }

    /// The operators whose noted certificate is from one of these issuers, and has not expired.
    pub(crate) fn operators_of(&self, issuers: &str) -> Vec<String> {
        let paths = |name| {
            let entries = fs::read_dir(self.0.join(name)).into_iter().flatten();
            entries.flatten().map(|entry| entry.path())
        };
        // Version 0.5 kept some in `issued`.
        let all = paths(OPERATORS).chain(paths("issued").map(|folder| folder.join(CERTIFICATE)));
        let held = all.filter_map(|path| leaf_issued_by(&read_certificates(&path).ok()?, issuers).ok());
        let valid = held.filter(|one| one.not_after > SystemTime::now());
        let mut names: Vec<_> = valid.filter_map(|one| Some(one.principal?.role.to_string())).collect();
        names.sort();
        names.dedup();
        names
    }

    pub(crate) fn knows_its_operators(&self) -> bool {
        let mark = fs::read_to_string(self.0.join(OPERATORS).join(COMPLETE));
        mark.is_ok_and(|mark| mark.is_empty() || Some(mark) == self.operators_instance())
    }

    pub(crate) fn mark_operators_known(&self) -> Result<(), Failure> {
        make_private(&self.0.join(OPERATORS))?;
        let mark = self.operators_instance().unwrap_or_default();
        write_certificates(&self.0.join(OPERATORS).join(COMPLETE), &mark).map_err(Failure::of)
    }

    pub(crate) fn mark_operators_unknown(&self) {
        // The mark may be missing. An authority on a read-only medium replaces no issuer.
        _ = fs::remove_file(self.0.join(OPERATORS).join(COMPLETE));
    }

    /// Tells the folder of operators from its copies.
    fn operators_instance(&self) -> Option<String> {
        let folder = fs::metadata(self.0.join(OPERATORS)).ok()?;
        let created = folder.created().unwrap_or(UNIX_EPOCH).duration_since(UNIX_EPOCH).ok()?;
        Some(format!("{} {}\n", folder.ino(), created.as_nanos()))
    }
}
