//! The `[traces]` table of a controller's configuration.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use pilothouse_domain::endpoint::{Endpoint, Scheme};
use pilothouse_ops::config::Problems;

/// The table as written.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TracesFile {
    /// An OpenTelemetry collector (OTLP over HTTP). Without it nothing is traced.
    pub url: Option<String>,
    /// PEM bundle of CAs that verify the collector. Required for `https://`.
    pub ca: Option<PathBuf>,
    /// Share of the starts of routers that are traced, from 1 to 100.
    pub percent: Option<u8>,
}

/// The validated configuration of traces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TracesConfig {
    pub to: Endpoint,
    pub ca: Option<PathBuf>,
    pub percent: u8,
}

impl TracesFile {
    pub(super) fn resolve(self, problems: &mut Problems) -> Option<TracesConfig> {
        let url = self.url?;
        let percent = self.percent.unwrap_or(100);
        // The variables of OpenTelemetry name a collector with or without this path.
        let base = url.trim_end_matches('/').trim_end_matches("/v1/traces");
        let to: Endpoint = match base.parse() {
            Ok(endpoint) => endpoint,
            Err(why) => {
                problems.add(
                    "traces.url",
                    format!("{url:?} {why}"),
                    "as in \"http://127.0.0.1:4318\"",
                );
                return None;
            }
        };
        if to.scheme() == Scheme::Tls && self.ca.is_none() {
            problems.add(
                "traces.ca",
                "is missing, and traces.url is https://",
                "name a file with trusted CAs",
            );
        }
        if !(1..=100).contains(&percent) {
            problems.add("traces.percent", format!("is {percent}"), "choose from 1 to 100");
        }
        Some(TracesConfig {
            to,
            ca: self.ca,
            percent,
        })
    }
}
