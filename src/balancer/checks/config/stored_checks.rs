//! Health checks that the cluster stores in the Raft log, as opposed to those in a controller's configuration file.
//! Each controller validates them again, because an attacker may control the leader.
//!
//! Terms: definition in `controller/admin/definitions/mod.rs`.

use std::path::PathBuf;

use super::{Check, CheckFile, Method, resolve, spelled_out};
use pilothouse_domain::services::ServiceName;
use pilothouse_domain::services::definitions::{Definition, StoredCheck};
use pilothouse_ops::config::Problems;

/// Most bytes in the URLs and certificates of one check. All definitions share one log entry.
pub const STORED_CHECK_BYTES_MAX: usize = 16 * 1024;

/// The check in effect for a defined service: the stored one, or else `of_file`, which is the check in this
/// controller's file. Returns `None` if there is neither, or if the stored check is invalid.
pub fn effective(name: &ServiceName, definition: &Definition, of_file: Option<&Check>) -> Option<Check> {
    let mut check = match &definition.check {
        Some(stored) => validate(name, stored).ok()?,
        None => of_file?.clone(),
    };
    check.primary |= definition.primary;
    Some(check)
}

/// Validates a stored check like one from a file. An error has the reason and the remedy.
pub fn validate(name: &ServiceName, stored: &StoredCheck) -> Result<Check, String> {
    let urls: Vec<_> = stored.liveness_url.iter().chain([&stored.url]).collect();
    let bytes: usize = urls
        .iter()
        .map(|url| url.len())
        .chain(stored.ca.iter().map(Vec::len))
        .sum();
    if bytes > STORED_CHECK_BYTES_MAX {
        return Err(format!(
            "the check has {bytes} bytes, the limit is {STORED_CHECK_BYTES_MAX}: give only the CA of the servers"
        ));
    }
    // The empty path stands in for `ca`, and is not opened. The stored certificates are put in below.
    let file = CheckFile::from_stored(stored.clone(), PathBuf::new());
    let mut problems = Problems::default();
    let resolved = resolve([(name.to_string(), file)].into(), &mut problems).remove(name);
    if let Some(problem) = problems.into_invalid().problems.first() {
        return Err(format!("{} {}: {}", problem.key, problem.reason, problem.remedy));
    }
    let resolved = resolved.filter(|_| urls.iter().all(|url| asks_own_host(&spelled_out(url))));
    let mut check = resolved.ok_or("the host of a stored check's URL must be {host} or {address}")?;
    if let Method::Http { tls: Some(tls), .. } = &mut check.method {
        tls.stored_ca.clone_from(&stored.ca);
    }
    match check.flaw() {
        Some(flaw) => Err(format!("the check is mistyped: {flaw}")),
        None => Ok(check),
    }
}

/// Whether the URL leads to the host of the checked server. A stored check must not make controllers call other hosts.
fn asks_own_host(url: &str) -> bool {
    let authority = url.split(['/', '?']).nth(2).unwrap_or_default();
    let (host, port) = authority.split_once(':').unwrap_or((authority, "{port}"));
    ["{host}", "{address}"].contains(&host) && (port == "{port}" || port.parse::<u16>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_asks_for_a_primary_if_the_definition_or_the_file_in_effect_does() {
        let name = "db".parse().unwrap();
        let stored = StoredCheck {
            url: "tcp://{address}".to_owned(),
            interval_s: 1,
            timeout_s: 1,
            ..StoredCheck::default()
        };
        for (in_definition, is_hidden, in_file, expected) in [
            (false, false, false, false),
            (false, false, true, true),
            (false, true, true, false),
            (true, false, false, true),
            (true, true, false, true),
        ] {
            let mut of_file = validate(&name, &stored).unwrap();
            of_file.primary = in_file;
            let definition = Definition {
                primary: in_definition,
                check: is_hidden.then(|| stored.clone()),
                ..Definition::default()
            };
            let check = effective(&name, &definition, Some(&of_file)).unwrap();
            assert_eq!(check.primary, expected, "{definition:?} {in_file}");
        }
    }

    #[test]
    fn a_stored_check_asks_only_the_host_of_its_address() {
        let long = format!("http://{{host}}/{}", "a".repeat(STORED_CHECK_BYTES_MAX));
        for (url, is_valid) in [
            ("http://{address}?a=b", true),
            ("http://{host}:8008/primary", true),
            ("http://other/{host}", false),
            ("http://{host}.example/", false),
            ("http://{host}:1@other/", false),
            ("http://{host}/,primary=true", false),
            (&long, false),
        ] {
            let stored = StoredCheck {
                url: url.to_owned(),
                interval_s: 1,
                timeout_s: 1,
                ..StoredCheck::default()
            };
            assert_eq!(validate(&"db".parse().unwrap(), &stored).is_ok(), is_valid, "{url}");
        }
    }
}
