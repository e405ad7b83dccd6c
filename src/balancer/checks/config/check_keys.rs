//! Converts between a check as it is written and as the cluster stores it. No pattern here has `..`, so a new key does
//! not compile until both directions have it.

use std::path::PathBuf;

use super::{CheckFile, DEFAULT_S, spelled_out};
use pilothouse_domain::services::definitions::StoredCheck;

/// Why the cluster cannot store a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum UnstorableCheck {
    #[error("the cluster stores no command and no client certificate")]
    NeedsHost,
    #[error("the check has no url")]
    NoUrl,
    #[error("on_failure has an unknown value")]
    UnknownOnFailure,
}

impl CheckFile {
    /// Converts the check to its stored form. `certificates` are those in the file that `ca` names, in DER.
    pub fn into_stored(self, certificates: Vec<Vec<u8>>) -> Result<StoredCheck, UnstorableCheck> {
        let Self {
            url,
            command: None,
            ca: _,
            cert: None,
            key: None,
            insecure,
            // `primary` is stored with the service, not with its check.
            primary: _,
            interval_s,
            timeout_s,
            liveness_url,
            server_name,
            on_failure,
        } = self
        else {
            return Err(UnstorableCheck::NeedsHost);
        };
        Ok(StoredCheck {
            url: spelled_out(&url.ok_or(UnstorableCheck::NoUrl)?),
            liveness_url,
            server_name,
            ca: certificates,
            insecure,
            interval_s: interval_s.unwrap_or(DEFAULT_S),
            timeout_s: timeout_s.unwrap_or(DEFAULT_S),
            resets: match on_failure.as_deref() {
                None | Some("drain") => false,
                Some("reset") => true,
                Some(_) => return Err(UnstorableCheck::UnknownOnFailure),
            },
        })
    }

    /// Converts a stored check to its written form, without the keys that have their defaults. If the check has
    /// certificates, `ca_name` becomes the value of `ca`.
    pub fn from_stored(stored: StoredCheck, ca_name: PathBuf) -> Self {
        let StoredCheck {
            url,
            liveness_url,
            server_name,
            ca,
            insecure,
            interval_s,
            timeout_s,
            resets,
        } = stored;
        Self {
            url: Some(url),
            command: None,
            ca: (!ca.is_empty()).then_some(ca_name),
            cert: None,
            key: None,
            insecure,
            primary: false,
            interval_s: (interval_s != DEFAULT_S).then_some(interval_s),
            timeout_s: (timeout_s != DEFAULT_S).then_some(timeout_s),
            liveness_url,
            server_name,
            on_failure: resets.then(|| "reset".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_survives_both_directions() {
        let stored = StoredCheck {
            url: "https://{address}/readyz".to_owned(),
            liveness_url: Some("https://{address}/livez".to_owned()),
            server_name: Some("api".to_owned()),
            ca: vec![vec![1]],
            insecure: true,
            interval_s: 2,
            timeout_s: 3,
            resets: true,
        };
        let written = CheckFile::from_stored(stored.clone(), "ca.crt".into());
        assert_eq!(written.ca, Some("ca.crt".into()));
        assert_eq!(written.into_stored(stored.ca.clone()), Ok(stored));
    }
}
