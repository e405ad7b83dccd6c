//! Reports certificates that were replaced, cannot be loaded or expire soon. Controllers and routers both run it.

use std::collections::BTreeMap;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tokio_util::sync::CancellationToken;

use crate::connections::security::Security;
use crate::files::credentials::Credentials;
use crate::files::store::Reload;
use crate::validity::{Expiry, Validity};
use pilothouse_ops::events::{Event, Events, Kind, Subject};

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CertificateLabel {
    certificate: &'static str,
}

/// The start and the end of each certificate file.
#[derive(Debug, Clone, Default)]
pub struct CertificateMetrics {
    not_after: Family<CertificateLabel, Gauge>,
    not_before: Family<CertificateLabel, Gauge>,
}

impl CertificateMetrics {
    /// Registers the metric. It has no values until [`follow`] runs.
    #[must_use]
    pub fn new(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        registry.register(
            "pilothouse_certificate_not_after_timestamp_seconds",
            "When a certificate file stops being of use",
            metrics.not_after.clone(),
        );
        registry.register(
            "pilothouse_certificate_not_before_timestamp_seconds",
            "When the certificate that ends then became valid",
            metrics.not_before.clone(),
        );
        metrics
    }

    fn set(&self, validities: &[(&'static str, Validity)]) {
        for (certificate, validity) in validities {
            let label = CertificateLabel { certificate };
            self.not_after.get_or_create(&label).set(validity.not_after);
            self.not_before.get_or_create(&label).set(validity.not_before);
        }
    }
}

/// Follows the reloads of the credentials until `stop`. Returns at once over plain text.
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
            // This also covers a restore of the earlier files.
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

/// The step last reported for each certificate.
#[derive(Debug, Default)]
struct ReportedExpiry(BTreeMap<&'static str, Expiry>);

impl ReportedExpiry {
    fn update(&mut self, credentials: &Credentials, now_s: i64, events: &Events, metrics: &CertificateMetrics) {
        metrics.set(credentials.validities());
        for (certificate, validity) in credentials.validities() {
            let now = validity.expiry(now_s);
            let before = self.0.insert(certificate, now);
            if now == Expiry::Far {
                events.resolve(
                    Kind::CertificateExpires,
                    &Subject::Certificate((*certificate).to_owned()),
                );
            } else if before != Some(now) {
                let (within, over) = (now.to_string(), now == Expiry::Expired);
                events.raise(Event::CertificateExpires {
                    certificate,
                    within,
                    over,
                });
            }
        }
    }
}
