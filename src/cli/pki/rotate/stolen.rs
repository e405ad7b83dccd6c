//! What to do after the theft of an issuer's key. The thief can sign whatever this host can, so the new anchors cannot
//! travel through the cluster.

use std::path::Path;

use crate::cluster::status;
use crate::pki::arguments::PkiRotate;
use crate::shell::reach::open;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::principal::RoleKind;
use pilothouse_proto::admin::MemberStatus;
use pilothouse_tls::authority::plural;

/// Names the controllers if the cluster responds.
pub(super) async fn instructions(asked: &PkiRotate, kind: RoleKind) -> String {
    let members = status::ask(&asked.reach)
        .await
        .map(|status| status.members)
        .unwrap_or_default();
    let (dir, roles) = (asked.dir.display(), plural(kind));
    let issue = |member: &MemberStatus| {
        let peer: Option<Endpoint> = member.peer.first().and_then(|at| at.parse().ok());
        let name = peer.map(|at| match at.address() {
            Some(ip) => format!(" --ip {ip}"),
            None => format!(" --dns {}", at.host()),
        });
        let (id, name) = (member.id, name.unwrap_or_default());
        format!("   pilothouse pki issue --dir {dir} controller {id}{name} --with-router-issuer --out new-{id}\n")
    };
    let mut issued: String = members.iter().map(issue).collect();
    if issued.is_empty() {
        issued = format!(
            "   pilothouse pki issue --dir {dir} controller ID --ip ADDRESS --with-router-issuer --out new-ID\n"
        );
    }
    let store = open(&asked.reach)
        .ok()
        .and_then(|(_, _, security)| security.store().cloned());
    let own = store.as_ref().and_then(|store| store.files().certificate.parent());
    let own = own.unwrap_or(Path::new("YOUR-TLS-DIR")).display();
    let rest = match kind {
        RoleKind::Controller => {
            "Replace ca-controllers.pem on every router and for every operator by that of the authority. A host\n   \
             that you miss keeps working, and still trusts the thief. Restart the routers. Reset one that holds a\n   \
             false list with `pilothouse router trust`."
        }
        RoleKind::Router => {
            "Create a token with --id for each router, and run `pilothouse router enroll --again --token-file FILE`\n   \
             on its host, with --data-dir if that is not the usual one. No router moves by itself: the thief's would too."
        }
        RoleKind::Admin => {
            "Run `pilothouse pki operator NAME --out DIR` for each other operator. Read `pilothouse events --audit`,\n   \
             and revoke unknown tokens."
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
         3. Copy the files in new-ID over those in that controller's tls directory, and restart it to end the thief's\n   \
         connections.\n\
         4. {rest}\n\
         5. Back up {dir} again.\n"
    )
}
