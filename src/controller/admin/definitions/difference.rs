//! What a change of a definition adds and removes, for the operator and the audit trail. Pure, and without secrets.

use sha2::{Digest as _, Sha256};

use super::request::without_query;
use crate::config::checks::{Check, Method};
use crate::config::stored_checks::effective;
use pilothouse_domain::services::ServiceName;
use pilothouse_domain::services::definitions::{Definition, Definitions};

/// One server or key. Two lines that look the same may differ in what they hide.
#[derive(PartialEq)]
struct Line {
    shown: String,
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

/// Compares the checks in effect, so that a first definition shows what it drops of `of_file`.
pub(super) fn of_service(
    name: &ServiceName,
    before: &Definition,
    after: &Definition,
    of_file: Option<&Check>,
) -> Vec<String> {
    let [before, after] = [before, after].map(|definition| lines(definition, effective(name, definition, of_file)));
    compare(&before, &after)
}

pub(super) fn of_drains(before: &Definitions, after: &Definitions) -> Vec<String> {
    let [before, after] =
        [before, after].map(|all| Vec::from_iter(all.drained.keys().map(|at| Line::plain(format!("drain {at}")))));
    compare(&before, &after)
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

/// Leaves out the keys that have their defaults.
fn lines(definition: &Definition, check: Option<Check>) -> Vec<Line> {
    let mut lines: Vec<_> = definition
        .addresses
        .iter()
        .map(|at| Line::plain(format!("server {at}")))
        .collect();
    lines.extend(definition.primary.then(|| Line::plain("primary".to_owned())));
    lines.extend(definition.backups.iter().map(|at| Line::plain(format!("backup {at}"))));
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
                keys.extend(
                    tls.stored_ca
                        .iter()
                        .map(|der| format!("ca = sha256:{:x}", Sha256::digest(der))),
                );
                keys.extend((tls.ca.is_none() && tls.stored_ca.is_empty()).then(|| "insecure = true".to_owned()));
                keys.extend(
                    tls.ca
                        .filter(|_| tls.stored_ca.is_empty())
                        .map(|file| format!("ca = {}", file.display())),
                );
                keys.extend(tls.identity.map(|(file, _)| format!("cert = {}", file.display())));
            }
        }
    }
    lines.extend(liveness_url.map(|url| Line::url("liveness_url", &url)));
    keys.extend(server_name.map(|name| format!("server_name = {name}")));
    for (key, seconds) in [("interval_s", interval.as_secs()), ("timeout_s", timeout.as_secs())] {
        keys.extend((seconds != 1).then(|| format!("{key} = {seconds}")));
    }
    keys.extend(resets.then(|| "on_failure = reset".to_owned()));
    lines.extend(keys.into_iter().map(|key| Line::plain(format!("check.{key}"))));
    lines
}
