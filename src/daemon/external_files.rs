//! Opens the files with which a daemon reaches other servers, for `check`. The daemon itself reads them only when it
//! sends something, and the first alert is a bad time to find a mistake.

use std::path::Path;

use pilothouse_ops::Findings;
use pilothouse_ops::alerts::check_authorization;
use pilothouse_ops::config::AlertsConfig;
use pilothouse_tls::connections::webhook_tls::check_ca;

pub(crate) async fn of_alerts(findings: &mut Findings, alerts: &[AlertsConfig]) {
    // All receivers share these settings, but only those with TLS have a CA.
    if let Some(path) = alerts.iter().find_map(|receiver| receiver.ca.as_deref()) {
        ca(findings, "alerts.ca", path);
    }
    if let Some(path) = alerts
        .iter()
        .find_map(|receiver| receiver.authorization_file.as_deref())
    {
        let read = check_authorization(path.to_owned()).await;
        findings.add("alerts.authorization_file", read.map(|()| usable(path)));
    }
}

pub(crate) fn ca(findings: &mut Findings, key: &str, path: &Path) {
    let read = check_ca(path).map_err(|why| why.to_string());
    findings.add(key, read.map(|()| usable(path)));
}

fn usable(path: &Path) -> String {
    format!("{} can be used", path.display())
}
