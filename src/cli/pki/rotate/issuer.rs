//! Replaces an issuer.
//!
//! ```text
//! create ──> all trust both ──> move the certificates ──> is anyone cut off? ──> all trust the new one ──> save that
//! ```
//!
//! Each step skips what is already done. The CA forgets the old issuer last, so a repeated command continues where the
//! last one stopped.
//!
//! The CA (`authority`) distributes the anchors in signed, numbered statements. The old issuer of controllers also
//! signs the new one. With that cross-certificate, a host with older anchors still verifies the controllers.
//!
//! Terms: anchor, strand in `guide/concepts.md`; predecessor issuer in `cli/pki/rollover.rs`; cross-certificate in
//! `tls/authority/issuer.rs`; statement in `tls/files/credentials/mod.rs`.

use std::time::Duration;

use strum::VariantArray as _;
use tokio::time::Instant;

use super::Rotation;
use super::host::Host;
use crate::pki::arguments::RotationRisk;
use crate::routers::render_fleet::some_routers;
use crate::routers::selection::RouterSelection;
use pilothouse_console::lifetimes::issuer_lifetime;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::progress::Progress;
use pilothouse_console::output::text::listed;
use pilothouse_console::output::view::View;
use pilothouse_console::reach::{REPEAT_EVERY, request};
use pilothouse_domain::certificates::grace::CertificateStanding;
use pilothouse_domain::principal::RoleKind;
use pilothouse_domain::text::counted;
use pilothouse_proto::admin::{
    InspectRequest, InstallCertificatesRequest, RouterCertificate, RouterGroup, RouterStatus,
};
use pilothouse_rpc::fleet::EXAMPLES;
use pilothouse_tls::authority::{Request, plural, split_bundle};
use pilothouse_tls::rotation::{Statement, newest_s};
use pilothouse_tls::trust::verify::INTERMEDIATES_MAX;

/// Default wait for connected routers. A large fleet spreads its requests over minutes.
const ROUTERS_FOLLOW_WITHIN: Duration = Duration::from_secs(300);
/// Most routers that a message names.
const NAMED_MAX: usize = 20;

impl Rotation<'_> {
    /// Replaces the issuer of the role `kind`, or continues its replacement. `own` is the operator's host.
    pub(super) async fn replace_issuer(
        &mut self,
        kind: RoleKind,
        controllers: &mut [Host],
        own: &mut Host,
    ) -> Result<(), Failure> {
        let roles = plural(kind);
        let is_begun = self.is_begun(kind)?;
        if kind == RoleKind::Controller {
            self.check_chain(is_begun).await?;
            self.check_sole_voter().await?;
        }
        // `step` prints the change, and returns false in a dry run.
        if !is_begun && self.step(format!("creating a new issuer of {roles}")) {
            self.authority.begin_replacement(kind, issuer_lifetime(None))?;
        }
        if self.asked.dry_run {
            self.step(format!("having all controllers trust it, and moving the {roles} to it"));
            self.check_dependents(kind, is_begun, controllers, own).await?;
            self.step(format!("dropping the old issuer of {roles}"));
            return Ok(());
        }
        self.distribute(&self.authority.state_anchors()?, controllers, own, "trust both issuers")
            .await?;
        // Move the certificates to the new issuer. Routers renew theirs at the controllers, which need the new issuer
        // for that.
        match kind {
            RoleKind::Admin => self.renew(own, true).await?,
            RoleKind::Router => {
                for host in &mut *controllers {
                    self.hand_out_issuer(host).await?;
                }
            }
            RoleKind::Controller => {
                for host in &mut *controllers {
                    self.renew(host, true).await?;
                }
            }
        }
        self.check_dependents(kind, true, controllers, own).await?;
        // The CA saves this statement only after the controllers have it. Until then, a repeated command finds the
        // replacement still in progress.
        let last = self.authority.without_predecessors(kind)?;
        self.distribute(&last, controllers, own, "drop the old issuer").await?;
        if kind == RoleKind::Controller {
            self.report_anchors(last.number()).await?;
        }
        self.authority.save(&last)?;
        // The CA has a record of each operator of the new issuer, so the next replacement can name them all.
        if kind == RoleKind::Admin {
            self.authority.mark_operators_known()?;
        }
        self.ask_for_a_backup("no longer work");
        Ok(())
    }

    /// Whether the replacement of this issuer has begun. Fails while another issuer is being replaced.
    fn is_begun(&self, kind: RoleKind) -> Result<bool, Failure> {
        for other in RoleKind::VARIANTS.iter().filter(|other| **other != kind) {
            if !self.authority.predecessors(*other)?.is_empty() {
                return Err(
                    Failure::new(format!("the issuer of {} is still being replaced", plural(*other)))
                        .hint(format!("complete that first, with --issuer {}", plural(*other))),
                );
            }
        }
        Ok(!self.authority.predecessors(kind)?.is_empty())
    }

    /// Fails if the cluster has shrunk to one voter, and routers may have missed that. Such a router needs the
    /// signature of a former voter, which ends with its issuer.
    async fn check_sole_voter(&self) -> Result<(), Failure> {
        let asking = request(&self.asked.reach, async |mut client| {
            client.inspect(InspectRequest::default()).await
        });
        if !asking.await.is_ok_and(|controller| controller.has_shrunk) {
            return Ok(());
        }
        let away = self
            .wait_for_routers(|_| false, |router| router.controllers.is_empty())
            .await?;
        self.refuse_to_strand(
            &away,
            "may have missed that only one voter is left, and would then refuse its lists",
            "start those that are off, or promote a second voter",
        )
    }

    /// Checks that routers with their present anchors will verify the new issuer of controllers. The chain of
    /// cross-certificates reaches back at most `INTERMEDIATES_MAX` issuers. If it has that length, the next replacement
    /// drops the oldest issuer from it.
    async fn check_chain(&self, is_begun: bool) -> Result<(), Failure> {
        match self.authority.issuer(RoleKind::Controller)?.predecessors_reached() {
            0 if is_begun => Err(Failure::new("the old issuer of controllers has not signed the new one")
                .hint("complete this replacement by hand: `pilothouse help certificates`")),
            INTERMEDIATES_MAX if !is_begun => {
                let number = self.authority.statement().map_or(0, |last| last.number());
                // A replacement takes two statements. So a router whose statement has at least the number `reached`
                // trusts an issuer that the next chain still reaches. A router that reports no number counts as behind.
                let reached = number.saturating_sub(2 * (INTERMEDIATES_MAX as u64 - 1));
                let behind = self
                    .wait_for_routers(|_| false, |router| statement_number(router) < Some(reached))
                    .await?;
                self.refuse_to_strand(
                    &behind,
                    "may trust only an issuer that the next chain no longer reaches",
                    "start those that are off; copy ca-controllers.pem to the others, which the cluster cannot see",
                )
            }
            _ => Ok(()),
        }
    }

    /// Installs a statement on the controllers that have an older one, and on the operator's host. `effect` describes
    /// the change in the output.
    async fn distribute(
        &mut self,
        statement: &Statement,
        controllers: &mut [Host],
        own: &mut Host,
        effect: &str,
    ) -> Result<(), Failure> {
        let request = InstallCertificatesRequest {
            anchors: statement.to_bytes(),
            ..Default::default()
        };
        for host in controllers
            .iter_mut()
            .filter(|host| host.files.anchors < statement.number())
        {
            self.step(format!("having {} {effect}", host.name));
            host.install(request.clone()).await?;
        }
        // A failure only warns, because the operator's old anchors still work through the cross-certificate.
        if let Err(failure) = own.install(request).await {
            self.console.note(&format!("warning: {}", failure.into_texts().0));
        }
        Ok(())
    }

    /// Gives the new issuer of routers to a controller that proves that it has the old one. The proof is a certificate
    /// request made with the old issuer's key. A controller without that proof is skipped.
    async fn hand_out_issuer(&mut self, host: &mut Host) -> Result<(), Failure> {
        let old = split_bundle(&self.authority.predecessors(RoleKind::Router)?).map_err(Failure::of)?;
        let proof = Request::from_der(&host.files.router_issuer_request);
        if !proof.is_ok_and(|proof| old.iter().any(|old| proof.has_key_of(old))) {
            return Ok(());
        }
        let new = self.authority.issuer(RoleKind::Router)?;
        self.step(format!("giving {} the new issuer of routers", host.name));
        host.install(InstallCertificatesRequest {
            router_issuer: new.certificate_pem(),
            router_issuer_key: new.key_pem().pem().to_owned(),
            ..Default::default()
        })
        .await
    }

    /// Fails if anyone would be cut off by the end of the old issuer.
    async fn check_dependents(
        &self,
        kind: RoleKind,
        is_begun: bool,
        controllers: &[Host],
        own: &Host,
    ) -> Result<(), Failure> {
        let current = self.authority.current(kind)?;
        match kind {
            // `check_chain` has checked that routers can verify the new issuer through the cross-certificates.
            RoleKind::Controller => Ok(()),
            RoleKind::Admin if is_begun => self.check_admins(&self.authority.predecessors(kind)?, own),
            RoleKind::Admin => self.check_admins(&current, own),
            RoleKind::Router => {
                let new_issuer_s = is_begun.then(|| newest_s(&current));
                self.check_routers(new_issuer_s, controllers).await
            }
        }
    }

    /// Waits for the routers that move to the new issuer, and fails if others still need the old issuer. `new_issuer_s`
    /// is when the new issuer became valid; `None` if a dry run has not created it.
    async fn check_routers(&self, new_issuer_s: Option<u64>, controllers: &[Host]) -> Result<(), Failure> {
        // Routers can renew their certificates only if a controller has an issuer of routers.
        let can_renew = controllers
            .iter()
            .any(|host| !host.files.router_issuer_request.is_empty());
        let moves = |router: &RouterStatus| can_renew && is_following(router);
        let is_left = |router: &RouterStatus| {
            let depends = router
                .certificate
                .as_ref()
                .is_none_or(|certificate| needs_old(certificate, new_issuer_s));
            let renews_later = can_renew && is_away_with_grace(router);
            let would_move = self.asked.dry_run && moves(router);
            depends && !renews_later && !would_move
        };
        let left = self
            .wait_for_routers(|router| moves(router) && !self.asked.dry_run, is_left)
            .await?;
        let remedy = "wait until they renew, repair disks that cannot save a certificate, or give them new files and \
                      restart them; forget those that are gone";
        self.refuse_to_strand(&left, "may still need the old issuer", remedy)
    }

    /// Fails if other operators may still have a certificate from the issuers in `old` (PEM), unless that risk is
    /// accepted.
    fn check_admins(&self, old: &str, own: &Host) -> Result<(), Failure> {
        let mut others = self.authority.operators_of(old);
        others.retain(|other| *other != own.name);
        if !self.authority.knows_its_operators() {
            others.push("any operator that a backup of the CA, or a version before 0.7, has not noted".to_owned());
        }
        if others.is_empty() || self.accepts(RotationRisk::LockOutAdmins) {
            return Ok(());
        }
        Err(Failure::new(format!(
            "the old issuer stays, because these still need it: {}",
            listed(&others)
        ))
        .hint(
            "give each admin new files from `pilothouse pki operator NAME --out DIR`, and each viewer from `pilothouse \
             pki issue viewer NAME --out DIR`; then repeat this command; if only banned or unknown ones are left, add \
             --accept-risk lock-out-admins",
        ))
    }

    /// Fails with their names if `routers` is not empty. With `--accept-risk strand-routers`, it only warns.
    fn refuse_to_strand(&self, routers: &[RouterStatus], why: &str, remedy: &str) -> Result<(), Failure> {
        if routers.is_empty() {
            return Ok(());
        }
        let problem = format!("{} {why}: {}", counted(routers.len(), "router"), named(routers));
        if self.accepts(RotationRisk::StrandRouters) {
            self.console.note(&format!("warning: {problem}"));
            return Ok(());
        }
        Err(Failure::new(problem).hint(format!(
            "nothing is cut off yet: {remedy}; then repeat this command, with --accept-risk strand-routers for those that \
             it still names"
        )))
    }

    /// Waits for connected routers to take the statement with this `number`, and names the routers that still lack it.
    async fn report_anchors(&self, number: u64) -> Result<(), Failure> {
        let behind = self
            .wait_for_routers(is_following, |router| statement_number(router) < Some(number))
            .await?;
        let is_away = |router: &RouterStatus| statement_number(router).is_some() && router.controllers.is_empty();
        let (away, others): (Vec<_>, Vec<_>) = behind.into_iter().partition(is_away);
        if !away.is_empty() {
            self.console.note(&format!(
                "these routers take the new CA certificates when they return: {}",
                named(&away)
            ));
        }
        if !others.is_empty() {
            self.console.note(&format!(
                "warning: these routers have not taken the new CA certificates, and verify controllers through the \
                 old issuer until you copy ca-controllers.pem to them: {}",
                named(&others)
            ));
        }
        Ok(())
    }

    /// Returns the routers that are not banned and for which `meets` is true. Until a deadline, it asks again while
    /// `is_awaited` is true for one of them, or while no majority has confirmed the answer. It fails if the answer is
    /// still unconfirmed at the deadline.
    async fn wait_for_routers(
        &self,
        is_awaited: impl Fn(&RouterStatus) -> bool,
        meets: impl Fn(&RouterStatus) -> bool,
    ) -> Result<Vec<RouterStatus>, Failure> {
        let reach = &self.asked.reach;
        let progress = Progress::begin(self.console, "asking for the routers …");
        let deadline = Instant::now() + reach.deadline_or(ROUTERS_FOLLOW_WITHIN);
        loop {
            let mut routers = Vec::new();
            let keep = |router: RouterStatus| routers.extend((!router.banned && meets(&router)).then_some(router));
            let mut found = RouterSelection::default().scan(reach, keep).await?;
            found.routers = routers;
            let is_current = View::of(&found).current;
            let ids = found
                .routers
                .iter()
                .filter(|router| is_awaited(router))
                .map(|router| router.id.clone());
            let awaited = RouterGroup {
                count: ids.clone().count() as u64,
                examples: ids.take(EXAMPLES).collect(),
                ..RouterGroup::default()
            };
            let is_late = Instant::now() >= deadline;
            if is_current && (awaited.count == 0 || is_late) {
                return Ok(found.routers);
            }
            if is_late {
                return Err(Failure::new("no leader responds").hint("run `pilothouse check`, then repeat this"));
            }
            progress.waiting(format!("waiting for {}", some_routers(&awaited)));
            tokio::time::sleep(REPEAT_EVERY).await;
        }
    }
}

/// The number of the statement of trust anchors that a router has; `None` if it does not report one.
fn statement_number(router: &RouterStatus) -> Option<u64> {
    router.certificate.as_ref()?.anchors
}

/// Whether a router is connected, and renews its certificate and its anchors by itself.
fn is_following(router: &RouterStatus) -> bool {
    !router.controllers.is_empty() && statement_number(router).is_some()
}

/// Whether a router is disconnected, and may renew a lapsed certificate when it returns.
fn is_away_with_grace(router: &RouterStatus) -> bool {
    let has_grace = |certificate: &RouterCertificate| certificate.returns_until_s > certificate.not_after_s;
    router.controllers.is_empty() && router.certificate.as_ref().is_some_and(has_grace)
}

/// Whether a router's certificate still works, but is from another issuer than the new one. An issuer is identified by
/// the time at which it became valid, and `new_s` is `None` if the new issuer does not exist yet. An `issuer_s` of 0
/// means that the certificate's issuer is not an anchor.
fn needs_old(known: &RouterCertificate, new_s: Option<u64>) -> bool {
    let is_lost = matches!(
        known.state.parse(),
        Ok(CertificateStanding::Untrusted | CertificateStanding::Expired)
    );
    !is_lost && known.issuer_s != 0 && Some(known.issuer_s) != new_s
}

fn named(routers: &[RouterStatus]) -> String {
    let ids: Vec<_> = routers.iter().take(NAMED_MAX).map(|router| &router.id).collect();
    listed(&ids) + if routers.len() > NAMED_MAX { ", …" } else { "" }
}
