//! `pki rotate --stolen`: prints what to do after the theft of an issuer's key, the CA key that signs the certificates
//! of one role. The thief can sign whatever this host can, so the new anchors (the CA certificates that hosts trust)
//! cannot travel through the cluster. The operator copies them by hand.

use std::collections::BTreeSet;
use std::path::Path;

use crate::cluster::status;
use crate::pki::arguments::PkiRotate;
use pilothouse_console::authority_dir::AuthorityDir;
use pilothouse_console::reach::resolve_destination;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::principal::RoleKind;
use pilothouse_domain::text::shell_word;
use pilothouse_proto::admin::MemberStatus;
use pilothouse_tls::authority::plural;
use pilothouse_tls::rotation::newest_s;

/// The steps for the operator. They name each controller if the cluster responds.
pub(super) async fn instructions(asked: &PkiRotate, kind: RoleKind) -> String {
    let members = status::ask(&asked.reach)
        .await
        .map(|status| status.members)
        .unwrap_or_default();
    let dir = shell_word(asked.dir.display());
    let roles = plural(kind);
    // The name of the output directory contains the time at which the stolen issuer became valid. So it differs after
    // each theft, and the files from an earlier theft cannot bring a stolen issuer back.
    let round = newest_s(&AuthorityDir(&asked.dir).current(kind).unwrap_or_default());
    let out = format!("new-{roles}-{round}");
    let mut hosts: Vec<_> = members
        .iter()
        .map(|member| (member.id.to_string(), name_flags(member)))
        .collect();
    if hosts.is_empty() {
        hosts.push(("ID".to_owned(), "--ip ADDRESS".to_owned()));
    }
    let mut issued = String::new();
    for (id, names) in hosts {
        issued += &format!(
            "   pilothouse pki issue --dir {dir} controller {id} {names} --with-router-issuer --out {out}/{id}\n"
        );
    }
    let store = resolve_destination(&asked.reach)
        .ok()
        .and_then(|(_, _, security)| security.store().cloned());
    let own = store.as_ref().and_then(|store| store.files().certificate.parent());
    let own = shell_word(own.unwrap_or(Path::new("YOUR-TLS-DIR")).display());
    let rest = match kind {
        RoleKind::Controller => {
            "Replace ca-controllers.pem on every router and for every operator by that of the CA. A host\n   \
             that you miss keeps working, and still trusts the thief. Restart the routers. Reset one that holds a\n   \
             false list with `pilothouse router trust`."
        }
        RoleKind::Router => {
            "Create a token with --id for each router, and run `pilothouse router enroll --again --token-file FILE`\n   \
             on its host, with its --home or --config if it has one. No router moves by itself: the thief's would too."
        }
        RoleKind::Admin => {
            "Run `pilothouse pki operator NAME --out DIR` for each other admin, and `pilothouse pki issue viewer NAME\n   \
             --out DIR` for each viewer. Read `pilothouse events --audit`, and revoke unknown tokens."
        }
    };
    let renew = format!("   pilothouse pki renew --dir {dir}");
    format!(
        "Nothing was changed. No host may trust both issuers, so copy nothing before step 3, whatever a command says.\n\
         1. Replace the issuer and your certificate, on this host:\n\
         {renew} --issuer {roles}\n\
         {renew} --in {own}\n\
         {renew} --issuer {roles} --drop-old\n\
         {renew} --in {own} --trust-only\n\
         2. Issue new files for each controller that you keep:\n\
         {issued}\
         3. Copy the files in {out}/ID over those in that controller's tls directory, and restart it to end the thief's\n   \
         connections.\n\
         4. {rest}\n\
         5. Run `pilothouse pki rotate --dir {dir}`, which checks what the controllers trust. Back up {dir} again.\n"
    )
}

/// The names of a member's host, and those of loopback, as `cluster init` gives them.
fn name_flags(member: &MemberStatus) -> String {
    let mut flags = BTreeSet::from(["--dns localhost".to_owned(), "--ip 127.0.0.1".to_owned()]);
    for at in member.peer.iter().filter_map(|at| at.parse::<Endpoint>().ok()) {
        flags.insert(match at.address() {
            Some(ip) => format!("--ip {ip}"),
            None => format!("--dns {}", at.host()),
        });
    }
    Vec::from_iter(flags).join(" ")
}
