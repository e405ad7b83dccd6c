//! What to do after the theft of an issuer's key. The thief can sign whatever this host can, so the new anchors cannot
//! travel through the cluster.

use crate::cluster::status;
use crate::pki::arguments::PkiRotate;
use pilothouse_domain::principal::RoleKind;
use pilothouse_tls::authority::plural;

/// Names the controllers if the cluster responds.
pub(super) async fn instructions(asked: &PkiRotate, kind: RoleKind) -> String {
    let members = status::ask(&asked.reach)
        .await
        .map(|status| status.members)
        .unwrap_or_default();
    let hosts: String = members
        .iter()
        .map(|member| format!("     controller {} at {}\n", member.id, member.admin.join(", ")))
        .collect();
    let (renew, roles) = (
        format!("pilothouse pki renew --dir {}", asked.dir.display()),
        plural(kind),
    );
    let (renewed, files, rest) = match kind {
        RoleKind::Controller => (
            "each controller",
            "ca-controllers.pem, key.pem and certificate.pem",
            "5. Replace ca-controllers.pem on every router and for every operator by that of the authority. A host\n   \
             that you miss keeps working, and still trusts the thief.\n\
             6. Restart the routers. Reset one that holds a false list with `pilothouse router trust`.",
        ),
        RoleKind::Router => (
            "each controller, and each router without a token",
            "ca-routers.pem, router-issuer.pem and router-issuer-key.pem",
            "5. Copy the renewed files to their routers. For each enrolled router, create a token with --id, and run\n   \
             `pilothouse router enroll --again` on its host. No router moves by itself: the thief's would too.",
        ),
        RoleKind::Admin => (
            "each admin and viewer",
            "ca-admins.pem",
            "5. Hand the renewed files to the operators. Read `pilothouse events --audit`, and revoke unknown tokens.",
        ),
    };
    format!(
        "Nothing was changed. On this host, where OUT is a directory of `pki issue`:\n\
         1. {renew} --issuer {roles}\n\
         2. {renew} --in OUT    # for {renewed}\n\
         3. {renew} --issuer {roles} --drop-old\n   \
         {renew} --in OUT --trust-only    # for each controller\n\
         Ignore what those commands say about copying: no host may trust both issuers. Only now:\n\
         4. Install {files} on each controller, and restart it to end the thief's connections.\n\
         {hosts}{rest}\n"
    )
}
