//! Output of `pki show`. The JSON field names are stable.

use std::net::IpAddr;

use serde::Serialize;
use time::OffsetDateTime;

use pilothouse_console::output::console::{Style, Tone};
use pilothouse_console::output::table::Table;
pub(crate) use pilothouse_console::output::text::instant;
use pilothouse_tls::authority::CertificateInfo;

/// Certificates that expire within this many days are highlighted.
const SOON_DAYS: i64 = 14;

/// Certificates, as `pki show -o json` prints them.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Certificates {
    /// Sorted by file.
    pub certificates: Vec<CertificateView>,
}

#[derive(Debug, Clone, Serialize)]
pub(crate) struct CertificateView {
    pub file: String,
    /// SPIFFE id; `null` for an issuer or a certificate without a Pilothouse identity.
    pub identity: Option<String>,
    /// Whether it may sign other certificates.
    pub ca: bool,
    /// Common name of the issuer.
    pub issuer: String,
    /// Start of its validity, as in `2026-11-25T12:00:00Z`.
    pub from: String,
    /// End of its validity, as in `2026-11-25T12:00:00Z`.
    pub until: String,
    /// Whole days until it expires; negative if it has expired.
    pub days_left: i64,
    /// SHA-256 of the certificate in hexadecimal.
    pub sha256: String,
    pub dns: Vec<String>,
    pub ips: Vec<IpAddr>,
}

impl CertificateView {
    /// Converts the description of a certificate; `now` determines the remaining days.
    pub(crate) fn of(file: String, described: CertificateInfo, now: OffsetDateTime) -> Self {
        Self {
            file,
            identity: described.principal.map(|principal| principal.to_string()),
            ca: described.is_ca,
            issuer: described.issuer,
            from: instant(described.not_before),
            until: instant(described.not_after),
            days_left: (described.not_after - now).whole_seconds().div_euclid(86_400),
            sha256: described.sha256,
            dns: described.dns,
            ips: described.ips,
        }
    }

    fn tone(&self) -> Tone {
        match self.days_left {
            ..0 => Tone::Bad,
            0..SOON_DAYS => Tone::Doubtful,
            _ => Tone::Plain,
        }
    }
}

pub(crate) fn show(certificates: &Certificates, style: Style) -> String {
    let mut table = Table::new(&[
        "FILE",
        "IDENTITY",
        "CA",
        "ISSUER",
        "FROM",
        "UNTIL",
        "DAYS LEFT",
        "SHA256",
    ]);
    for shown in &certificates.certificates {
        let left = if shown.days_left < 0 {
            format!("{} (expired)", shown.days_left)
        } else {
            shown.days_left.to_string()
        };
        let cells = vec![
            shown.file.clone(),
            shown.identity.clone().unwrap_or_else(|| "-".into()),
            if shown.ca { "yes" } else { "no" }.into(),
            shown.issuer.clone(),
            shown.from.clone(),
            shown.until.clone(),
            left,
            shown.sha256.clone(),
        ];
        table.row(shown.tone(), cells);
    }
    table.render(style)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden::golden;
    use pilothouse_console::output::text::json;

    fn certificates() -> Certificates {
        let at = |seconds: i64| OffsetDateTime::from_unix_timestamp(1_790_000_000 + seconds).unwrap();
        let issuer = CertificateInfo {
            principal: None,
            is_ca: true,
            issuer: "Pilothouse controllers of example.org".into(),
            not_before: at(0),
            not_after: at(3650 * 86_400),
            sha256: "0a".repeat(32),
            dns: Vec::new(),
            ips: Vec::new(),
        };
        let leaf = CertificateInfo {
            principal: Some("spiffe://example.org/controller/1".parse().unwrap()),
            is_ca: false,
            not_after: at(86_400),
            dns: vec!["c1.example.org".into()],
            ips: vec!["127.0.0.1".parse().unwrap()],
            ..issuer.clone()
        };
        let ended = CertificateInfo {
            not_after: at(-1),
            ..leaf.clone()
        };
        let shown = [
            ("ca-controllers.pem", issuer),
            ("certificate.pem", leaf),
            ("old.pem", ended),
        ];
        Certificates {
            certificates: shown
                .map(|(file, what)| CertificateView::of(file.into(), what, at(0)))
                .to_vec(),
        }
    }

    #[test]
    fn formats_certificates_for_people() {
        golden("pki.txt", &show(&certificates(), Style::PLAIN));
    }

    #[test]
    fn formats_certificates_as_json() {
        golden("pki.json", &json(&certificates()));
    }
}
