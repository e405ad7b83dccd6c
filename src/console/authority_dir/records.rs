//! What the directory of a CA (the authority) remembers besides its issuing keys: the lifetime of its cluster's
//! certificates, and the operators to which it has issued certificates. `pki rotate` needs the operators to say who
//! would lose access when it replaces the issuer of admins.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use super::{AuthorityDir, make_private};
use crate::lifetimes::{DAYS_MAX, leaf_lifetime};
use crate::output::failure::Failure;
use pilothouse_domain::principal::{Role, RoleKind};
use pilothouse_tls::authority::{ValidityPeriod, leaf_issued_by, read_certificates, write_certificates};
use pilothouse_tls::connections::config::file_names::CERTIFICATE;

/// The file with the number of days for which the cluster's certificates are valid.
const DAYS: &str = "lifetime-days";
/// The folder with the newest certificate of each operator.
const OPERATORS: &str = "operators";
/// A file in the folder of the operators. It says that every certificate of the issuer of admins is noted there;
/// versions up to 0.6 noted only some.
///
/// The file holds the identity of its folder, so it does not count in a backup, which misses the operators that were
/// added later. Version 0.7 left the file empty.
const COMPLETE: &str = "complete";

impl AuthorityDir<'_> {
    /// The lifetime in days of the certificates of the controllers and of this authority's operator. With `None`, a
    /// renewal keeps the lifetime that a certificate had.
    pub fn days(&self) -> Result<Option<u32>, Failure> {
        let path = self.0.join(DAYS);
        if !path.exists() {
            return Ok(None);
        }
        // `read_certificates` and `write_certificates` do not parse the text, so they serve for this file too.
        match read_certificates(&path).map_err(Failure::of)?.trim().parse() {
            Ok(days @ 1..=DAYS_MAX) => Ok(Some(days)),
            _ => Err(Failure::new(format!("{} has no number of days", path.display()))
                .hint("write it again with `pilothouse pki rotate --days DAYS`")),
        }
    }

    pub fn remember_days(&self, days: u32) -> Result<(), Failure> {
        write_certificates(&self.0.join(DAYS), &format!("{days}\n")).map_err(Failure::of)
    }

    /// The validity of a new certificate that goes into the directory `out`. It lasts `asked` days if that is given,
    /// and else the cluster's lifetime or the default of its role. A router's certificate does not get the cluster's
    /// lifetime. An operator's gets it only if it lies beside the authority, which could renew it anyway.
    pub fn validity(&self, kind: RoleKind, asked: Option<u32>, out: Option<&Path>) -> Result<ValidityPeriod, Failure> {
        if asked.is_some() {
            return Ok(ValidityPeriod::starting(SystemTime::now(), leaf_lifetime(asked, kind)));
        }
        let days = match kind {
            RoleKind::Controller => self.days()?,
            RoleKind::Admin if out.is_some_and(|out| self.is_beside(out)) => self.days()?,
            RoleKind::Admin | RoleKind::Router => None,
        };
        Ok(ValidityPeriod::starting(SystemTime::now(), leaf_lifetime(days, kind)))
    }

    /// Whether `tls` is the directory with the certificate of this authority's own operator, which is named `tls` and
    /// lies beside the authority. That directory need not exist yet.
    pub fn is_beside(&self, tls: &Path) -> bool {
        tls.ends_with("tls") && real_parent(tls) == real_parent(self.0)
    }

    /// Keeps the newest certificate of an operator, so that a replacement of their issuer can name them. It does
    /// nothing for an owner with another role.
    pub fn note_operator(&self, owner: &Role, chain: &str) {
        let directory = self.0.join(OPERATORS);
        // An authority on a read-only medium still issues certificates.
        if owner.kind() == RoleKind::Admin && make_private(&directory).is_ok() {
            let name = owner.to_string().replace([' ', '/'], "-");
            _ = write_certificates(&directory.join(name + ".pem"), chain);
        }
    }

    /// The operators whose noted certificate is from one of these issuers, and has not expired.
    pub fn operators_of(&self, issuers: &str) -> Vec<String> {
        let mut files = entries_of(&self.0.join(OPERATORS));
        // Version 0.5 kept some certificates in `issued`.
        for folder in entries_of(&self.0.join("issued")) {
            files.push(folder.join(CERTIFICATE));
        }
        let mut names = Vec::new();
        for file in files {
            if let Ok(chain) = read_certificates(&file)
                && let Ok(leaf) = leaf_issued_by(&chain, issuers)
                && leaf.not_after > SystemTime::now()
                && let Some(principal) = leaf.principal
            {
                names.push(principal.role.to_string());
            }
        }
        names.sort();
        names.dedup();
        names
    }

    /// Whether the folder of the operators is marked as complete.
    pub fn knows_its_operators(&self) -> bool {
        let mark = fs::read_to_string(self.0.join(OPERATORS).join(COMPLETE));
        mark.is_ok_and(|mark| mark.is_empty() || Some(mark) == self.identity_of_operators_folder())
    }

    pub fn mark_operators_known(&self) -> Result<(), Failure> {
        make_private(&self.0.join(OPERATORS))?;
        let mark = self.identity_of_operators_folder().unwrap_or_default();
        write_certificates(&self.0.join(OPERATORS).join(COMPLETE), &mark).map_err(Failure::of)
    }

    pub fn mark_operators_unknown(&self) {
        // The mark may be missing. An authority on a read-only medium replaces no issuer.
        _ = fs::remove_file(self.0.join(OPERATORS).join(COMPLETE));
    }

    /// The inode and the time of creation of the operators' folder. They differ in every copy of it.
    fn identity_of_operators_folder(&self) -> Option<String> {
        let folder = fs::metadata(self.0.join(OPERATORS)).ok()?;
        let created = folder.created().unwrap_or(UNIX_EPOCH).duration_since(UNIX_EPOCH).ok()?;
        Some(format!("{} {}\n", folder.ino(), created.as_nanos()))
    }
}

/// The paths in a directory. There are none if it cannot be read.
fn entries_of(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten();
    entries.flatten().map(|entry| entry.path()).collect()
}

/// The directory that holds `path`, or would hold it, without symbolic links.
fn real_parent(path: &Path) -> Option<PathBuf> {
    match path.canonicalize() {
        Ok(real) => real.parent().map(Path::to_owned),
        Err(_) => std::path::absolute(path).ok()?.parent()?.canonicalize().ok(),
    }
}
