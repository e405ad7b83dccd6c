//! Reloads the certificate, key and trust anchors of a process when their files change, and reports certificates that
//! were replaced, cannot be loaded or expire soon. Controllers and routers both run it.
//!
//! A file that cannot be loaded and a near expiry are conditions: `raise` reports their start, and `resolve` their end.
//! `resolve` does nothing if the condition is not active, so it can be called after each comparison of the files.
//!
//! Terms: condition in `guide/concepts.md`.

use std::collections::BTreeMap;

use tokio_util::sync::CancellationToken;

use crate::connections::security::Security;
use crate::files::credentials::Credentials;
use crate::files::store::Reload;
use crate::validity::{Expiry, Validity};
use pilothouse_ops::events::{Event, Events, Kind, Subject};

pilothouse_ops::metrics! {
    /// The start and the end of each certificate file. They have no values until [`follow`] runs.
    pub struct CertificateMetrics {
        not_after: Gauge[certificate] = "pilothouse_certificate_not_after_timestamp_seconds",
            "When a certificate file stops being of use";
        not_before: Gauge[certificate] = "pilothouse_certificate_not_before_timestamp_seconds",
            "When the certificate of the chain that expires first became valid";
    }
}

impl CertificateMetrics {
    fn set(&self, validities: &[(&'static str, Validity)]) {
        for (certificate, validity) in validities {
            self.not_after.of([certificate]).set(validity.not_after);
            self.not_before.of([certificate]).set(validity.not_before);
        }
    }
}

/// Reloads the credentials until `stop`, and raises events about them. Returns at once over plain text.
pub async fn follow(security: Security, events: Events, metrics: CertificateMetrics, stop: CancellationToken) {
    let Some(store) = security.store() else { return };
    let mut reported = ReportedExpiry::default();
    reported.update(&store.current(), store.clock_s(), &events, &metrics);
    store
        .follow(stop, |reload| match reload {
            Reload::Replaced(credentials) => {
                let principal = credentials.leaf().principal.to_string();
                events.raise(Event::CertificateReplaced { principal });
                events.resolve(Kind::CertificateUnusable, &Subject::Itself);
                reported.update(&credentials, store.clock_s(), &events, &metrics);
            }
            // This is also the result once an operator has put the earlier files back in place of unusable files.
            Reload::Unchanged(credentials) => {
                events.resolve(Kind::CertificateUnusable, &Subject::Itself);
                reported.update(&credentials, store.clock_s(), &events, &metrics);
            }
            Reload::Failed(why) => {
                let message = format!("{why}; the earlier ones stay in use");
                events.raise(Event::CertificateUnusable { message });
            }
        })
        .await;
}

/// For each certificate file, by a name such as `ca-routers`, how close to its expiry it was at the last update.
#[derive(Debug, Default)]
struct ReportedExpiry(BTreeMap<&'static str, Expiry>);

impl ReportedExpiry {
    /// Sets the metrics, and raises an event for each file that has reached another step towards its expiry.
    fn update(&mut self, credentials: &Credentials, now_s: i64, events: &Events, metrics: &CertificateMetrics) {
        metrics.set(credentials.validities());
        for (certificate, validity) in credentials.validities() {
            let expiry = validity.expiry(now_s);
            let reported = self.0.insert(certificate, expiry);
            if expiry == Expiry::Far {
                events.resolve(
                    Kind::CertificateExpires,
                    &Subject::Certificate((*certificate).to_owned()),
                );
            } else if reported != Some(expiry) {
                events.raise(Event::CertificateExpires {
                    certificate,
                    within: expiry.to_string(),
                    over: expiry == Expiry::Expired,
                });
            }
        }
    }
}
