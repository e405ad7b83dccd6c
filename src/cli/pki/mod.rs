//! `pki …`: the certificate authority of a cluster.
//!
//! An issuer can be replaced in two ways: with `rollover` the operator copies files to the hosts after each step, and
//! `rotate` installs them through the controllers' admin ports.
//!
//! Terms: authority, issuer in `guide/concepts.md`.

pub(crate) mod arguments;
mod cluster;
mod identities;
mod operator;
pub(crate) mod render;
mod rollover;
mod rotate;
mod show;

use std::time::SystemTime;

use self::arguments::{PkiCommand, PkiInit};
use pilothouse_console::authority_dir::AuthorityDir;
use pilothouse_console::lifetimes::issuer_lifetime;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::text::instant;
use pilothouse_console::process::runtime::wait_for;
use pilothouse_domain::text::shell_word;
use pilothouse_tls::authority::ValidityPeriod;

pub(crate) fn dispatch(command: PkiCommand, console: Console) -> Result<ExitStatus, Failure> {
    match command {
        PkiCommand::Init(asked) => init(&asked, console),
        PkiCommand::Issue(asked) => identities::issue(&asked, console),
        PkiCommand::Cluster(asked) => cluster::cluster(&asked, console),
        PkiCommand::Renew(asked) => match (&asked.out, asked.issuer) {
            (Some(out), _) if asked.trust_only => identities::renew_trust(&asked, out, console),
            (Some(out), _) => identities::renew(&asked, out, console),
            (None, Some(kind)) if asked.drop_old => rollover::finish(&asked, kind, console),
            (None, Some(kind)) => rollover::begin(&asked, kind, console),
            (None, None) => Err(Failure::usage("nothing to renew is given").hint("give --in OUT or --issuer ROLES")),
        },
        PkiCommand::Show(asked) => show::show(&asked, console),
        PkiCommand::Operator(asked) => wait_for(operator::write(&asked, console)),
        PkiCommand::Rotate(asked) => wait_for(rotate::rotate(&asked, console)),
    }
}

fn init(asked: &PkiInit, console: Console) -> Result<ExitStatus, Failure> {
    let authority = AuthorityDir(&asked.dir);
    let valid = ValidityPeriod::starting(SystemTime::now(), issuer_lifetime(Some(asked.days)));
    let mut done = String::new();
    // `found` creates the three issuers, and fails if their files exist.
    for issuer in authority.found(&asked.trust_domain, valid)? {
        let path = authority.certificate(issuer.kind());
        done.push_str(&format!(
            "{}  valid until {}\n",
            path.display(),
            instant(issuer.not_after())
        ));
    }
    console.data(&done)?;
    let dir = shell_word(asked.dir.display());
    console.note(&format!(
        "keep {dir} on a separate host and a backup elsewhere; next, for each controller and each admin:\n  \
         pilothouse pki issue --dir {dir} controller 1 --dns HOST --ip ADDRESS --with-router-issuer\n  \
         pilothouse pki issue --dir {dir} admin NAME"
    ));
    Ok(ExitStatus::Done)
}
