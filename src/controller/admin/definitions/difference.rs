//! Lists what a change of a definition, which is a stored service, adds and removes. The lines are for the operator and
//! the audit trail, and contain no secrets.

use sha2::{Digest as _, Sha256};

use super::request::without_query;
use pilothouse_balancer_checks::config::stored_checks::effective;
use pilothouse_balancer_checks::config::{Check, Method};
use pilothouse_domain::services::ServiceName;
use pilothouse_domain::services::definitions::{Definition, Definitions};

/// One server or one key of a definition. Two lines that look the same may differ in what they hide.
#[derive(PartialEq)]
struct Line {
    shown: String,
    /// The whole URL, whose query `shown` hides; empty for other lines. It is compared, but not printed.
    hidden: String,
}

impl Line {
    const fn plain(shown: String) -> Self {
        Self {
            shown,
            hidden: String::new(),
        }
    }

    fn url(key: &str, url: &str) -> Self {
        Self {
            shown: format!("check.{key} = {}", without_query(url)),
            hidden: url.to_owned(),
        }
    }
}

/// Returns a `-` line for each server or key that a change removes, and a `+` line for each that it adds. `of_file` is
/// the service's check in this controller's configuration file. The checks in effect are compared, so a first stored
/// check shows what it drops of `of_file`.
pub(super) fn of_service(
    name: &ServiceName,
    before: &Definition,
    after: &Definition,
    of_file: Option<&Check>,
) -> Vec<String> {
    let before = lines(before, effective(name, before, of_file));
    let after = lines(after, effective(name, after, of_file));
    compare(&before, &after)
}

pub(super) fn of_drains(before: &Definitions, after: &Definitions) -> Vec<String> {
    compare(&drain_lines(before), &drain_lines(after))
}

fn drain_lines(definitions: &Definitions) -> Vec<Line> {
    definitions
        .drained
        .keys()
        .map(|at| Line::plain(format!("drain {at}")))
        .collect()
}

fn compare(before: &[Line], after: &[Line]) -> Vec<String> {
    let removed = before
        .iter()
        .filter(|line| !after.contains(line))
        .map(|line| format!("- {}", line.shown));
    let added = after
        .iter()
        .filter(|line| !before.contains(line))
        .map(|line| format!("+ {}", line.shown));
    removed.chain(added).collect()
}

/// Describes a definition as lines. Keys that have their default value are left out.
fn lines(definition: &Definition, check: Option<Check>) -> Vec<Line> {
    let mut lines: Vec<_> = definition
        .addresses
        .iter()
        .map(|at| Line::plain(format!("server {at}")))
        .collect();
    if definition.primary {
        lines.push(Line::plain("primary".to_owned()));
    }
    lines.extend(definition.backups.iter().map(|at| Line::plain(format!("backup {at}"))));
    if definition.failback {
        lines.push(Line::plain("failback".to_owned()));
    }
    let Some(Check {
        method,
        primary: _,
        interval,
        timeout,
        liveness_url,
        server_name,
        resets,
    }) = check
    else {
        return lines;
    };
    let mut keys = Vec::new();
    match method {
        Method::Tcp(url) => keys.push(format!("url = {url}")),
        Method::Command(_) => keys.push("command".to_owned()),
        Method::Http { url, tls } => {
            lines.push(Line::url("url", &url));
            if let Some(tls) = tls {
                for der in &tls.stored_ca {
                    keys.push(format!("ca = sha256:{:x}", Sha256::digest(der)));
                }
                if tls.stored_ca.is_empty() {
                    match tls.ca {
                        Some(file) => keys.push(format!("ca = {}", file.display())),
                        None => keys.push("insecure = true".to_owned()),
                    }
                }
                keys.extend(tls.identity.map(|(file, _)| format!("cert = {}", file.display())));
            }
        }
    }
    lines.extend(liveness_url.map(|url| Line::url("liveness_url", &url)));
    keys.extend(server_name.map(|name| format!("server_name = {name}")));
    for (key, seconds) in [("interval_s", interval.as_secs()), ("timeout_s", timeout.as_secs())] {
        if seconds != 1 {
            keys.push(format!("{key} = {seconds}"));
        }
    }
    if resets {
        keys.push("on_failure = reset".to_owned());
    }
    lines.extend(keys.into_iter().map(|key| Line::plain(format!("check.{key}"))));
    lines
}
