//! The certificate files of one controller or of the operator, and their renewal.
//!
//! Terms: issuer in `guide/concepts.md`; predecessor issuer in `cli/pki/rollover.rs`.

use std::time::{Duration, SystemTime};

use time::OffsetDateTime;

use super::Rotation;
use pilothouse_console::lifetimes::leaf_lifetime;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::text::instant;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::ControllerId;
use pilothouse_domain::principal::{Role, RoleKind};
use pilothouse_domain::renewal::due;
use pilothouse_proto::admin::{InstallCertificatesRequest, InstalledCertificates, MemberStatus};
use pilothouse_rpc::client::{AdminClient, ClientError};
use pilothouse_rpc::convert::certificates;
use pilothouse_rpc::status::NOT_INSTALLED;
use pilothouse_tls::authority::{
    CLOCK_SKEW, CertificateInfo, LeafSpec, Request, ValidityPeriod, describe, leaf_issued_by,
};
use pilothouse_tls::files::store::unix_now;
use pilothouse_tls::{CredentialStore, Security};

/// A controller, or the operator's own host.
pub(super) struct Host {
    pub(super) name: String,
    role: Role,
    way: Way,
    /// What the host reported after the last `install`: its certificate, a certificate request for its key, and the CA
    /// certificates that it trusts.
    pub(super) files: InstalledCertificates,
    /// Whether this CA has signed the host's certificate. It is false until `Rotation::renew` has checked that.
    pub(super) is_ours: bool,
}

/// How the files of a host are reached.
enum Way {
    /// A connection to that very controller, never through another one.
    Direct(Box<AdminClient>),
    /// The operator's own files, on this host.
    Local(CredentialStore),
}

impl Host {
    /// Reads the operator's own files. The empty request to `install` changes nothing.
    pub(super) fn own(store: &CredentialStore) -> Result<Self, Failure> {
        let role = store.current().leaf().principal.role.clone();
        Ok(Self {
            name: role.to_string(),
            role,
            files: certificates::install(store, Default::default()).map_err(Failure::of)?,
            way: Way::Local(store.clone()),
            is_ours: false,
        })
    }

    /// Connects to the controller `member` at one of the admin addresses `at`, and reads what it has installed.
    pub(super) async fn controller(
        member: &MemberStatus,
        at: &[Endpoint],
        security: &Security,
    ) -> Result<Self, Failure> {
        let id = ControllerId::new(member.id).ok_or_else(|| Failure::new("the status has a member without an id"))?;
        // `forwarding` gives a client that connects with its first call. Zero hops mark the calls as not forwarded, and
        // `of` accepts only this controller's certificate.
        let client = AdminClient::forwarding(at, security.clone()).after_hops(0).of(id);
        let mut host = Self {
            name: format!("controller {id}"),
            role: Role::Controller(id),
            way: Way::Direct(client.into()),
            files: InstalledCertificates::default(),
            is_ours: false,
        };
        host.install(Default::default()).await?;
        Ok(host)
    }

    /// Installs what the request contains, and updates `files`. An empty request only updates `files`.
    pub(super) async fn install(&mut self, request: InstallCertificatesRequest) -> Result<(), Failure> {
        let installed = match &mut self.way {
            Way::Local(store) => certificates::install(store, request).map_err(Failure::of),
            Way::Direct(client) => client.install_certificates(request).await.map_err(explained),
        };
        self.files = installed.map_err(|why| why.doing(format!("cannot look after the files of {}", self.name)))?;
        Ok(())
    }
}

/// Adds a hint for the operator to the errors that are common in a rotation.
pub(super) fn explained(error: ClientError) -> Failure {
    match error {
        ClientError::Refused { reason, message, .. } if reason == NOT_INSTALLED => Failure::new(message)
            .hint("fix that and repeat the command, or use `pilothouse pki renew` and copy the files"),
        error @ ClientError::Unreachable { .. } => Failure::from(error).hint(
            "start it, or name its admin port with --endpoint; if its certificate has expired, add --accept-risk \
             expired-controllers",
        ),
        error => error.into(),
    }
}

impl Rotation<'_> {
    /// Renews a host's certificate if it is due, or with `must_move` if a predecessor has signed it. Key and names stay
    /// the same. It also sets `host.is_ours`, even if nothing is due.
    pub(super) async fn renew(&mut self, host: &mut Host, must_move: bool) -> Result<(), Failure> {
        let kind = host.role.kind();
        let chain = &host.files.certificate;
        let issuer = self.authority.issuer(kind)?;
        let ours = issuer.certificate_pem() + &self.authority.predecessors(kind)?;
        let Ok(held) = leaf_issued_by(chain, &ours) else {
            self.console.note(&format!(
                "another CA has signed {}, so its certificate stays",
                host.name
            ));
            return Ok(());
        };
        host.is_ours = true;
        let wanted = self.wanted_lifetime(host, &held);
        let lifetime = wanted.unwrap_or(lifetime_to_keep(kind, &held, &ours)?);
        let is_left_behind = must_move && leaf_issued_by(chain, &issuer.certificate_pem()).is_err();
        if !is_left_behind && !is_due(&held, issuer.not_after(), wanted) {
            return Ok(());
        }
        // The request must have the key of the certificate, and the certificate must name this host. Otherwise a
        // controller could show another controller's certificate, and get that identity certified for its own key.
        let request = Request::from_der(&host.files.request)
            .ok()
            .filter(|request| request.has_key_of(chain));
        let (Some(request), Some(principal)) = (request, held.principal.filter(|one| one.role == host.role)) else {
            return Err(
                Failure::new(format!("{} has no request for its own certificate", host.name))
                    .hint("look at its key and its log"),
            );
        };
        let leaf = LeafSpec {
            principal,
            dns: held.dns,
            ips: held.ips,
            valid: ValidityPeriod::starting(SystemTime::now(), lifetime),
        };
        let certificate = issuer.sign(&request, &leaf).map_err(Failure::of)?;
        // Try the operator's new certificate on the controllers first, so that it cannot lock the operator out. A dry
        // run does not save that certificate, and continues with it in memory.
        if let Way::Local(store) = &host.way {
            let tried = self.try_own(store, &certificate).await?;
            self.stand_in = self.asked.dry_run.then_some(tried);
        }
        // `step` prints the change, and returns false in a dry run.
        if self.step(format!(
            "renewing {}, whose certificate ends at {}",
            host.name,
            instant(held.not_after)
        )) {
            host.install(InstallCertificatesRequest {
                certificate: certificate.clone(),
                ..Default::default()
            })
            .await?;
            self.authority.note_operator(&host.role, &certificate);
        }
        Ok(())
    }

    /// The lifetime that the CA prescribes for this host, if any. A second operator keeps a short lifetime, unless
    /// `--days` asks for another.
    fn wanted_lifetime(&self, host: &Host, held: &CertificateInfo) -> Option<Duration> {
        let kind = host.role.kind();
        let applies = match &host.way {
            Way::Direct(_) => true,
            Way::Local(store) => {
                // The first operator's certificate is in the directory `tls` beside the CA's directory.
                let is_beside = store
                    .files()
                    .certificate
                    .parent()
                    .is_some_and(|tls| self.authority.is_beside(tls));
                let is_long = lifetime_of(held) > leaf_lifetime(None, kind);
                is_beside || is_long || self.asked.days.is_some()
            }
        };
        self.days
            .filter(|_| applies)
            .map(|days| leaf_lifetime(Some(days), kind))
            // A backup of the authority may remember a lifetime that was raised since.
            .filter(|wanted| self.asked.days.is_some() || *wanted >= lifetime_of(held))
    }
}

/// The lifetime for a renewal if the CA prescribes none: that of the `held` certificate. If that certificate ends
/// together with one of the `issuers`, it was cut short, so the result is at least the role's default.
fn lifetime_to_keep(kind: RoleKind, held: &CertificateInfo, issuers: &str) -> Result<Duration, Failure> {
    let issuers = describe(issuers).map_err(Failure::of)?;
    let was_cut = issuers.iter().any(|issuer| issuer.not_after == held.not_after);
    Ok(if was_cut {
        leaf_lifetime(None, kind).max(lifetime_of(held))
    } else {
        lifetime_of(held)
    })
}

/// The lifetime of a certificate, without the `CLOCK_SKEW` by which its start was backdated.
fn lifetime_of(held: &CertificateInfo) -> Duration {
    (held.not_after - held.not_before)
        .unsigned_abs()
        .saturating_sub(CLOCK_SKEW)
}

/// Whether a certificate needs a renewal. It does if it is not valid yet, or has a longer lifetime than the `wanted`
/// one. If it ends before its issuer, it also does once 40 % of its lifetime have passed, or if that lifetime is
/// shorter than wanted.
fn is_due(held: &CertificateInfo, issuer_end: OffsetDateTime, wanted: Option<Duration>) -> bool {
    let from_s = held.not_before.unix_timestamp();
    let until_s = held.not_after.unix_timestamp();
    let is_old = due(from_s, until_s, 0) <= unix_now();
    let is_short = wanted.is_some_and(|wanted| lifetime_of(held) < wanted);
    let is_long = wanted.is_some_and(|wanted| lifetime_of(held) > wanted);
    let can_last_longer = held.not_after < issuer_end;
    ((is_old || is_short) && can_last_longer) || is_long || from_s > unix_now()
}
