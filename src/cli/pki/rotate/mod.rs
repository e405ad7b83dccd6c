//! `pki rotate`: renews certificates through the admin port, and replaces issuers.
//!
//! It saves no progress: each run finds its place from the authority's anchors and from what the controllers use.
//!
//! | module | what it is |
//! |---|---|
//! | `host` | the files of one controller or of the operator, and their renewal |
//! | `issuer` | the steps that replace an issuer, and who would be cut off by them |
//! | `stolen` | what to do by hand after a theft |

mod host;
mod issuer;
mod stolen;

use std::fs::File;

use strum::VariantArray as _;

use self::host::Host;
use super::arguments::{PkiRotate, RotationRisk};
use crate::shell::authority_dir::AuthorityDir;
use crate::shell::flags::Output;
use crate::shell::output::console::Console;
use crate::shell::output::exit::ExitStatus;
use crate::shell::output::failure::Failure;
use crate::shell::output::text::json;
use crate::shell::reach::{ANSWER_MAX, open, within};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::principal::RoleKind;
use pilothouse_rpc::client::AdminClient;
use pilothouse_tls::authority::{describe, plural};
use pilothouse_tls::store::unix_now;
use pilothouse_tls::{CredentialStore, Expiry, Security, Validity};

struct Rotation<'a> {
    asked: &'a PkiRotate,
    authority: AuthorityDir<'a>,
    console: Console,
    /// What was done, or would be.
    changes: Vec<String>,
}

pub(super) async fn rotate(asked: &PkiRotate, console: Console) -> Result<ExitStatus, Failure> {
    let authority = AuthorityDir(&asked.dir);
    authority.issuer(RoleKind::Controller)?;
    if let Some(kind) = asked.issuer.filter(|_| asked.stolen) {
        console.data(&stolen::instructions(asked, kind).await)?;
        return Ok(ExitStatus::Done);
    }
    let lock = File::open(&asked.dir)?;
    lock.try_lock().map_err(|_| {
        Failure::new(format!("another `pki rotate` is using {}", asked.dir.display())).hint("wait until it has ended")
    })?;
    let mut rotation = Rotation {
        asked,
        authority,
        console,
        changes: Vec::new(),
    };
    rotation.run().await?;
    console.data(&match (asked.reach.output.output, asked.dry_run) {
        (Output::Json, dry_run) => json(&serde_json::json!({ "changes": rotation.changes, "dry_run": dry_run })),
        (Output::Table, _) if rotation.changes.is_empty() => "nothing is due\n".to_owned(),
        (Output::Table, true) => "dry run: nothing was changed\n".to_owned(),
        (Output::Table, false) => "done\n".to_owned(),
    })?;
    Ok(ExitStatus::Done)
}

impl Rotation<'_> {
    async fn run(&mut self) -> Result<(), Failure> {
        let (endpoints, socket, security) = open(&self.asked.reach)?;
        let Some(store) = security
            .store()
            .filter(|store| store.files().expected == RoleKind::Admin)
        else {
            return Err(Failure::usage("this needs the certificate of an admin").hint("give it with --tls-dir DIR"));
        };
        let mut own = Host::own(store)?;
        let mut problems = Vec::new();
        // Controllers may not trust a new issuer of admins yet.
        if self.authority.predecessors(RoleKind::Admin)?.is_empty() || store.current().leaf().not_after < unix_now() {
            problems.extend(self.renew(&mut own, false).await.err());
        }
        let security = self.security(store);
        let asking = async {
            let client = AdminClient::connect(&endpoints, socket, security.clone()).await;
            Ok(client.map_err(host::explained)?.status().await?)
        };
        let members = within(self.asked.reach.deadline_or(ANSWER_MAX), asking).await?.members;
        let mut controllers = Vec::new();
        for member in &members {
            let advertised = member.admin.iter().filter_map(|at| at.parse::<Endpoint>().ok());
            let is_unclaimed = |at: &&Endpoint| members.iter().all(|one| !one.admin.contains(&at.to_string()));
            let addresses: Vec<_> = advertised
                .chain(endpoints.iter().filter(is_unclaimed).cloned())
                .collect();
            match Host::controller(member, &addresses, &security).await {
                Ok(mut host) => {
                    problems.extend(self.renew(&mut host, false).await.err());
                    controllers.push(host);
                }
                Err(failure) => problems.push(failure),
            }
        }
        if let Some(last) = problems.pop() {
            problems
                .iter()
                .for_each(|one| self.console.note(one.rendered(str::to_owned).trim_end()));
            return Err(last);
        }
        if !controllers.iter().any(|host| host.is_ours) {
            let dir = self.asked.dir.display();
            return Err(
                Failure::new(format!("the authority in {dir} has signed none of the controllers"))
                    .hint("name the cluster's authority with --dir, and not an older copy of it"),
            );
        }
        match self.asked.issuer {
            Some(kind) => self.replace_issuer(kind, &mut controllers, &mut own).await,
            None => RoleKind::VARIANTS.iter().try_for_each(|kind| self.note_issuer(*kind)),
        }
    }

    fn security(&self, store: &CredentialStore) -> Security {
        Security::Tls(match self.accepts(RotationRisk::ExpiredControllers) {
            true => store.ignoring_the_clock(0),
            false => store.clone(),
        })
    }

    fn accepts(&self, risk: RotationRisk) -> bool {
        self.asked.accept_risk.contains(&risk)
    }

    /// Shows a change. Returns whether to make it.
    fn step(&mut self, what: String) -> bool {
        self.console.note(&format!("  {what}"));
        self.changes.push(what);
        !self.asked.dry_run
    }

    /// Warns if an issuer needs the operator.
    fn note_issuer(&self, kind: RoleKind) -> Result<(), Failure> {
        let issuer = describe(&self.authority.current(kind)?).map_err(Failure::of)?;
        let expiry = issuer.first().map_or(Expiry::Far, |issuer| {
            let [not_before, not_after] = [issuer.not_before, issuer.not_after].map(|at| at.unix_timestamp());
            Validity { not_before, not_after }.expiry(unix_now())
        });
        let state = match expiry {
            _ if !self.authority.predecessors(kind)?.is_empty() => "is being replaced".to_owned(),
            Expiry::Far => return Ok(()),
            Expiry::Expired => "has expired".to_owned(),
            within => format!("expires {within}"),
        };
        let roles = plural(kind);
        self.console
            .note(&format!("warning: the issuer of {roles} {state}: add --issuer {roles}"));
        Ok(())
    }
}
