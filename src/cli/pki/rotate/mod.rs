//! `pki rotate`: renews certificates through the admin port, and replaces issuers.
//!
//! The command saves no progress: each run finds its place from the authority's anchors and from what the controllers
//! use.
//!
//! | module | what it is |
//! |---|---|
//! | `host` | the files of one controller or of the operator, and their renewal |
//! | `own` | the operator's certificate, which is tried before it is used, and the operator's clock |
//! | `anchors` | members that trust other issuers than the authority |
//! | `issuer` | the steps that replace an issuer, and who would be cut off by them |
//! | `stolen` | what to do by hand after a theft |
//!
//! Terms: anchor, authority, issuer in `guide/concepts.md`.

mod anchors;
mod host;
mod issuer;
mod own;
mod stolen;

use std::fs::File;
use std::time::SystemTime;

use strum::VariantArray as _;

use self::host::Host;
use super::arguments::{PkiRotate, RotationRisk};
use pilothouse_console::authority_dir::AuthorityDir;
use pilothouse_console::flags::Output;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::text::{instant, json};
use pilothouse_console::reach::{ANSWER_MAX, bind_to_saved_cluster, endpoints, resolve_destination, within};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::principal::RoleKind;
use pilothouse_rpc::client::AdminClient;
use pilothouse_tls::authority::{CertificateInfo, describe, plural};
use pilothouse_tls::{CredentialStore, Security};

const ISSUER_EXPIRED: &str = "by this host's clock the issuer has expired: follow the steps that `pilothouse pki rotate \
    --issuer ROLES --stolen` prints, for admins, controllers and routers";

struct Rotation<'a> {
    asked: &'a PkiRotate,
    authority: AuthorityDir<'a>,
    console: Console,
    /// The admin ports that the operator has named.
    endpoints: Vec<Endpoint>,
    /// The lifetime in days for new certificates: that of `--days`, or else the one that the authority remembers. With
    /// `None`, each certificate keeps its own lifetime.
    days: Option<u32>,
    /// In a dry run, the operator's credentials with the certificate that was not saved.
    stand_in: Option<CredentialStore>,
    /// What was done, or would be.
    changes: Vec<String>,
}

pub(super) async fn rotate(asked: &PkiRotate, console: Console) -> Result<ExitStatus, Failure> {
    let authority = AuthorityDir(&asked.dir);
    let issuer = authority.issuer(RoleKind::Controller)?;
    if let Some(kind) = asked.issuer.filter(|_| asked.stolen) {
        console.data(&stolen::instructions(asked, kind).await)?;
        return Ok(ExitStatus::Done);
    }
    // The lock on the authority's directory lasts until this function returns.
    let lock = File::open(&asked.dir)?;
    lock.try_lock().map_err(|_| {
        Failure::new(format!("another `pki rotate` is using {}", asked.dir.display())).hint("wait until it has ended")
    })?;
    let days = if asked.days.is_some() {
        asked.days
    } else {
        authority.days()?
    };
    let mut rotation = Rotation {
        asked,
        authority,
        console,
        endpoints: endpoints(&asked.reach)?,
        days,
        stand_in: None,
        changes: Vec::new(),
    };
    if let Err(failure) = rotation.run().await {
        let has_expired = issuer.not_after() <= SystemTime::now();
        return Err(if has_expired {
            failure.hint(ISSUER_EXPIRED)
        } else {
            failure
        });
    }
    console.data(&match (asked.reach.output.output, asked.dry_run) {
        (Output::Json, dry_run) => json(&serde_json::json!({ "changes": rotation.changes, "dry_run": dry_run })),
        (Output::Table, _) if rotation.changes.is_empty() => "nothing is due\n".to_owned(),
        (Output::Table, true) => "dry run: nothing was changed\n".to_owned(),
        (Output::Table, false) => "done\n".to_owned(),
    })?;
    Ok(ExitStatus::Done)
}

impl Rotation<'_> {
    /// Renews the certificates that are due, first the operator's and then those of the members. Then it corrects the
    /// members' anchors, and with `--issuer` replaces that issuer.
    async fn run(&mut self) -> Result<(), Failure> {
        let (endpoints, socket, security) = resolve_destination(&self.asked.reach)?;
        let Some(store) = security
            .store()
            .filter(|store| store.files().expected == RoleKind::Admin)
        else {
            return Err(Failure::usage("this needs the certificate of an admin").hint("give it with --tls-dir DIR"));
        };
        self.check_clock(store).await?;
        self.remember_days()?;
        let mut own = Host::own(store)?;
        // With `false`, `renew` leaves a certificate that is not due, even if a replaced issuer has signed it. A
        // failure to renew the operator's certificate is no problem if the issuer of admins is being replaced, because
        // that renews it once the controllers trust the new issuer.
        let unrenewed = self.renew(&mut own, false).await.err();
        let mut problems = Vec::from_iter(unrenewed.filter(|_| self.asked.issuer != Some(RoleKind::Admin)));
        let security = self.security(self.stand_in.as_ref().unwrap_or(store));
        let asking = async {
            let client = AdminClient::connect(&endpoints, socket, security.clone()).await;
            let mut client = bind_to_saved_cluster(client.map_err(host::explained)?, &self.asked.reach).await;
            Ok(client.status().await?)
        };
        let status = within(self.asked.reach.deadline_or(ANSWER_MAX), asking).await;
        // If the renewal above has failed too, that failure is reported as the probable cause.
        let members = status.map_err(|why| problems.pop().unwrap_or(why))?.members;
        let mut controllers = Vec::new();
        for member in &members {
            // A member is tried at its own admin addresses, and then at the operator's endpoints that no member
            // advertises.
            let advertised = member.admin.iter().filter_map(|at| at.parse::<Endpoint>().ok());
            let is_unclaimed = |at: &&Endpoint| members.iter().all(|member| !member.admin.contains(&at.to_string()));
            let addresses: Vec<_> = advertised
                .chain(endpoints.iter().filter(is_unclaimed).cloned())
                .collect();
            match Host::controller(member, &addresses, &security).await {
                Ok(mut host) => {
                    // `host.files.anchors` is the number of the authority's statement of anchors that the host has.
                    self.authority
                        .check_not_outdated(host.files.anchors, &host.files.trusted)?;
                    problems.extend(self.renew(&mut host, false).await.err());
                    controllers.push(host);
                }
                Err(failure) => problems.push(failure),
            }
        }
        if let Some(last) = problems.pop() {
            for problem in &problems {
                self.console.note(problem.rendered(str::to_owned).trim_end());
            }
            return Err(last);
        }
        // `renew` has set `is_ours` for each controller whose certificate this authority has signed.
        if !controllers.iter().any(|host| host.is_ours) {
            let dir = self.asked.dir.display();
            return Err(
                Failure::new(format!("the CA in {dir} has signed none of the controllers")).hint(
                    "name the cluster's CA with --dir, and not an older copy of it; if you have several \
                         clusters, choose one with --config",
                ),
            );
        }
        self.align_anchors(&mut controllers).await?;
        match self.asked.issuer {
            Some(kind) => self.replace_issuer(kind, &mut controllers, &mut own).await,
            None => self.check_issuers(),
        }
    }

    /// Saves the value of `--days` in the authority's directory, for later runs.
    fn remember_days(&self) -> Result<(), Failure> {
        if let Some(days) = self.asked.days.filter(|_| !self.asked.dry_run)
            && self.authority.days().ok().flatten() != Some(days)
        {
            self.authority.remember_days(days)?;
            self.ask_for_a_backup("do not know this lifetime");
        }
        Ok(())
    }

    fn ask_for_a_backup(&self, older_copies: &str) {
        let dir = self.asked.dir.display();
        self.console
            .note(&format!("back up {dir} again: older copies of it {older_copies}"));
    }

    /// The TLS settings for these credentials. With `--accept-risk expired-controllers`, they accept a controller whose
    /// certificate has expired.
    fn security(&self, store: &CredentialStore) -> Security {
        if self.accepts(RotationRisk::ExpiredControllers) {
            Security::Tls(store.ignoring_the_clock(0))
        } else {
            Security::Tls(store.clone())
        }
    }

    fn accepts(&self, risk: RotationRisk) -> bool {
        self.asked.accept_risk.contains(&risk)
    }

    /// Prints a change, and records it in `changes`. Returns whether to make it, which is false in a dry run.
    fn step(&mut self, what: String) -> bool {
        self.console.note(&format!("  {what}"));
        self.changes.push(what);
        !self.asked.dry_run
    }

    /// Warns if the replacement of an issuer is unfinished. Fails in the last tenth of an issuer's life, so that cron
    /// reports it.
    fn check_issuers(&self) -> Result<(), Failure> {
        if let Some(roles) = self.authority.replacing()?.map(plural) {
            self.console.note(&format!(
                "warning: the issuer of {roles} is being replaced: add --issuer {roles}"
            ));
        }
        let mut ending = Vec::new();
        for kind in RoleKind::VARIANTS {
            let issuers = describe(&self.authority.current(*kind)?).map_err(Failure::of)?;
            if let Some(issuer) = issuers.first()
                && is_in_last_tenth(issuer)
            {
                ending.push(format!(
                    "the issuer of {} ends at {}",
                    plural(*kind),
                    instant(issuer.not_after)
                ));
            }
        }
        if ending.is_empty() {
            return Ok(());
        }
        Err(Failure::new(ending.join("; "))
            .hint("no certificate outlasts its issuer: replace each with --issuer ROLES"))
    }
}

fn is_in_last_tenth(certificate: &CertificateInfo) -> bool {
    let lifetime = certificate.not_after - certificate.not_before;
    certificate.not_after - lifetime / 10 <= SystemTime::now()
}
