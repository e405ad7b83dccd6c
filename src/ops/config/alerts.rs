//! The `[alerts]` table in the configuration of controllers and routers.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::Problems;
use crate::events::Severity;
use pilothouse_domain::endpoint::{Endpoint, Scheme};

/// Most additional labels in the configuration.
const LABELS_MAX: usize = 16;
/// Most Alertmanagers. Each has its own queue, so that one that hangs delays no other.
const URLS_MAX: usize = 8;
/// Labels that every alert has.
const OWN_LABELS: [&str; 5] = ["alertname", "severity", "subject", "instance", "cluster"];
const PATH: &str = "/api/v2/alerts";

/// The table as written. Unknown keys are errors.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AlertsFile {
    /// An Alertmanager, as `https://HOST:PORT` or `https://HOST:PORT/PREFIX`. Without it no alerts are sent.
    pub url: Option<String>,
    /// Further Alertmanagers. Each of them receives all alerts.
    pub more_urls: Vec<String>,
    /// PEM bundle of CAs that verify the Alertmanager. Required for `https://`.
    pub ca: Option<PathBuf>,
    /// A file with the value of the `Authorization` header.
    pub authorization_file: Option<PathBuf>,
    /// Lowest severity that causes an alert: `info`, `warning` (the default) or `error`.
    pub severity: Option<String>,
    /// Labels added to each alert, for routing and grouping.
    pub labels: BTreeMap<String, String>,
}

/// The validated `[alerts]` table, for one of its Alertmanagers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlertsConfig {
    /// Host and port of the Alertmanager.
    pub to: Endpoint,
    /// Path prefix of its API: empty, or beginning with a slash.
    pub prefix: String,
    pub ca: Option<PathBuf>,
    pub authorization_file: Option<PathBuf>,
    pub severity: Severity,
    pub labels: BTreeMap<String, String>,
}

impl AlertsConfig {
    /// The default settings for an Alertmanager.
    pub fn to(to: Endpoint) -> Self {
        Self {
            to,
            prefix: String::new(),
            ca: None,
            authorization_file: None,
            severity: Severity::Warning,
            labels: BTreeMap::new(),
        }
    }

    /// The URL to which alerts are posted.
    pub fn url(&self) -> String {
        format!("{}{}", self.to, self.path())
    }

    pub fn path(&self) -> String {
        format!("{}{PATH}", self.prefix)
    }
}

impl AlertsFile {
    /// Validates the table. Returns the settings for each Alertmanager.
    pub fn resolve(self, problems: &mut Problems) -> Vec<AlertsConfig> {
        let severity = severity(self.severity.as_deref(), problems);
        check_labels(&self.labels, problems);
        let Some(url) = self.url.as_ref().filter(|url| !url.is_empty()) else {
            if self.ca.is_some()
                || self.authorization_file.is_some()
                || !self.labels.is_empty()
                || !self.more_urls.is_empty()
            {
                problems.add(
                    "alerts.url",
                    "is missing",
                    "name an Alertmanager, as in url = \"http://127.0.0.1:9093\"",
                );
            }
            return Vec::new();
        };
        if self.more_urls.len() >= URLS_MAX {
            problems.add(
                "alerts.more_urls",
                format!("makes more than {URLS_MAX} Alertmanagers"),
                "use fewer",
            );
        }
        [url]
            .into_iter()
            .chain(&self.more_urls)
            .filter_map(|url| self.resolve_one(url, severity, problems))
            .collect()
    }

    fn resolve_one(&self, url: &str, severity: Severity, problems: &mut Problems) -> Option<AlertsConfig> {
        let (to, prefix) = split_url(url, problems)?;
        if to.scheme() == Scheme::Tls && self.ca.is_none() {
            problems.add(
                "alerts.ca",
                "is missing, and alerts.url is https://",
                "name a file with trusted CAs, such as /etc/ssl/certs/ca-certificates.crt",
            );
        }
        if to.scheme() == Scheme::Plain && self.authorization_file.is_some() && !is_loopback(&to) {
            problems.add(
                "alerts.authorization_file",
                "would travel in plain text to another host",
                "write https:// in alerts.url",
            );
        }
        Some(AlertsConfig {
            to,
            prefix,
            ca: self.ca.clone(),
            authorization_file: self.authorization_file.clone(),
            severity,
            labels: self.labels.clone(),
        })
    }
}

fn severity(written: Option<&str>, problems: &mut Problems) -> Severity {
    let written = written.unwrap_or(Severity::Warning.as_str());
    Severity::from_name(written).unwrap_or_else(|| {
        problems.add(
            "alerts.severity",
            format!("is {written:?}"),
            "choose \"info\", \"warning\" or \"error\"",
        );
        Severity::Warning
    })
}

fn check_labels(written: &BTreeMap<String, String>, problems: &mut Problems) {
    if written.len() > LABELS_MAX {
        problems.add(
            "alerts.labels",
            format!("has {}, the limit is {LABELS_MAX}", written.len()),
            "use fewer",
        );
    }
    for name in written.keys() {
        let key = format!("alerts.labels.{name}");
        if OWN_LABELS.contains(&name.as_str()) {
            problems.add(key, "is a label that every alert already has", "choose another name");
        } else if !is_label(name) {
            problems.add(
                key,
                "is not a valid label name",
                "use letters, digits and underscores, and no digit first",
            );
        }
    }
}

fn is_label(name: &str) -> bool {
    let begins_well = name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_');
    begins_well && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// Splits a URL into the endpoint and the path prefix.
fn split_url(url: &str, problems: &mut Problems) -> Option<(Endpoint, String)> {
    let host_start = url.find("://").map_or(0, |at| at + 3);
    let host_end = url[host_start..].find('/').map_or(url.len(), |at| host_start + at);
    let prefix = url[host_end..].trim_end_matches('/');
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "/-._~".contains(c);
    if let Some(odd) = prefix.chars().find(|c| !is_allowed(*c)) {
        problems.add(
            "alerts.url",
            format!("has {odd:?} in its path"),
            "write it as https://HOST:PORT/PREFIX",
        );
        return None;
    }
    match url[..host_end].parse() {
        Ok(to) => Some((to, prefix.to_owned())),
        Err(why) => {
            problems.add(
                "alerts.url",
                // The message shows neither the path nor a password, because either may be a secret.
                format!("{:?} {why}", url[..host_end].rsplit('@').next().unwrap_or_default()),
                "as in url = \"http://127.0.0.1:9093\"",
            );
            None
        }
    }
}

fn is_loopback(to: &Endpoint) -> bool {
    let host = to.host().trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolved(change: impl FnOnce(&mut AlertsFile)) -> Result<Option<AlertsConfig>, String> {
        let mut file = AlertsFile {
            url: Some("http://127.0.0.1:9093".into()),
            ..AlertsFile::default()
        };
        change(&mut file);
        let mut problems = Problems::default();
        let config = file.resolve(&mut problems).pop();
        if problems.is_empty() {
            Ok(config)
        } else {
            Err(problems.into_invalid().to_string())
        }
    }

    fn refused(change: impl FnOnce(&mut AlertsFile), because: &str) {
        let why = resolved(change).unwrap_err();
        assert!(why.contains(because) && why.lines().count() == 2, "{because}: {why}");
    }

    #[test]
    fn alerts_are_off_without_a_url() {
        assert_eq!(resolved(|file| *file = AlertsFile::default()), Ok(None));
        assert_eq!(resolved(|file| file.url = Some(String::new())), Ok(None));
        refused(
            |file| {
                *file = AlertsFile {
                    ca: Some("ca.pem".into()),
                    ..AlertsFile::default()
                }
            },
            "alerts.url",
        );
    }

    #[test]
    fn the_url_may_have_a_path_prefix() {
        let url = |url: &str| resolved(|file| file.url = Some(url.into())).unwrap().unwrap().url();
        assert_eq!(url("http://127.0.0.1:9093"), "http://127.0.0.1:9093/api/v2/alerts");
        assert_eq!(url("http://127.0.0.1:9093/"), "http://127.0.0.1:9093/api/v2/alerts");
        assert_eq!(
            url("http://am.example:80/a/b/"),
            "http://am.example:80/a/b/api/v2/alerts"
        );
        refused(|file| file.url = Some("am.example:80".into()), "https://");
        refused(|file| file.url = Some("http://am.example".into()), "port");
        refused(|file| file.url = Some("http://am.example:80/a?b".into()), "'?'");
    }

    #[test]
    fn https_needs_a_ca_and_secrets_need_https() {
        refused(|file| file.url = Some("https://am.example:9093".into()), "alerts.ca");
        let secret = |url: &'static str| {
            move |file: &mut AlertsFile| {
                file.url = Some(url.into());
                file.authorization_file = Some("/etc/secret".into());
            }
        };
        refused(secret("http://am.example:9093"), "plain text");
        for here in ["http://127.0.0.1:9093", "http://[::1]:9093", "http://localhost:9093"] {
            assert!(resolved(secret(here)).is_ok(), "{here}");
        }
    }

    #[test]
    fn severities_and_labels_are_checked() {
        assert_eq!(
            resolved(|file| file.severity = Some("error".into()))
                .unwrap()
                .unwrap()
                .severity,
            Severity::Error
        );
        refused(|file| file.severity = Some("bad".into()), "alerts.severity");
        let label = |name: &str| {
            let name = name.to_owned();
            move |file: &mut AlertsFile| _ = file.labels.insert(name, "x".into())
        };
        assert!(resolved(label("team_2")).is_ok());
        refused(label("severity"), "already has");
        refused(label("2team"), "not a valid label name");
        refused(label("te-am"), "not a valid label name");
        let many = (0..=LABELS_MAX)
            .map(|number| (format!("label_{number}"), "x".to_owned()))
            .collect();
        refused(|file| file.labels = many, "the limit is 16");
        assert!(serde_json::from_str::<AlertsFile>(r#"{"uri": "x"}"#).is_err());
    }

    #[test]
    fn further_alertmanagers_are_checked_and_limited() {
        refused(
            |file| file.more_urls = vec!["https://am.example:9093".into()],
            "alerts.ca",
        );
        refused(
            |file| file.more_urls = vec!["http://am.example:9093".into(); URLS_MAX],
            "more than 8",
        );
    }
}
