//! `cluster init` and `cluster invite`: create the files that controllers start with.
//!
//! Such a file is an invitation. It holds the controller's address, certificates and keys. The keys in the invitations
//! of `init` are unencrypted, because no cluster runs yet. `invite` seals (encrypts) the keys with a random secret, the
//! opener, and gives that secret to the cluster. The cluster releases it to the first host that uses the invitation.
//!
//! The authority is the operator's CA directory. It has an issuer, which is a CA certificate with its key, for each
//! role: controllers, routers and admins.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write as _};
use std::net::Ipv4Addr;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use time::OffsetDateTime;

use super::arguments::{ClusterInit, ClusterInvite};
use crate::cluster::render::why_no_vote;
use crate::cluster::status;
use crate::routers::token::unwritten;
use pilothouse_console::authority_dir::{AuthorityDir, IssuedCertificate, make_private, refuse_existing};
use pilothouse_console::files::new_config::absolute;
use pilothouse_console::files::private_file::PrivateFile;
use pilothouse_console::flags::Output;
use pilothouse_console::host::homes;
use pilothouse_console::lifetimes::{ISSUER_DAYS, check_clock, issuer_lifetime};
use pilothouse_console::output::confirm::confirm;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::text::{self, instant};
use pilothouse_console::peer_address::{self, Port};
use pilothouse_console::reach::{REBUILD, request, resolve_destination};
use pilothouse_console::settings::operator_home;
use pilothouse_domain::controller_list::CONTROLLERS_MAX;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::host_names::name_with_id;
use pilothouse_domain::invitation::shares_ports;
use pilothouse_domain::principal::{Principal, Role, RoleKind, TrustDomain};
use pilothouse_domain::text::shell_word;
use pilothouse_domain::timing::millis;
use pilothouse_proto::admin::{CreateTokenRequest, InspectRequest, Invite, MemberStatus};
use pilothouse_rpc::join_token::JoinToken;
use pilothouse_tls::authority::{LeafSpec, ValidityPeriod, leaf_issued_by};
use pilothouse_tls::enrolment::invitation::{InvitationFile, Keys};
use pilothouse_tls::files::store::unix_now;

const ON_ONE_MACHINE: &str = "on one machine, run `pilothouse cluster init 127.0.0.1 127.0.0.2 127.0.0.3`";

pub(crate) fn init(asked: &ClusterInit, console: Console) -> Result<ExitStatus, Failure> {
    let names: BTreeSet<_> = asked.hosts.iter().map(peer_address::name).collect();
    if names.len() < asked.hosts.len() || names.len() > CONTROLLERS_MAX {
        return Err(Failure::usage(format!("name each host once, and at most {CONTROLLERS_MAX}")).hint(ON_ONE_MACHINE));
    }
    let hosts_sharing = |host: &Endpoint| asked.hosts.iter().filter(|other| shares_ports(host, other)).count();
    if let Some(colliding) = asked.hosts.iter().find(|host| hosts_sharing(host) > 1) {
        return Err(
            Failure::usage(format!("{colliding} shares ports with another controller"))
                .hint(format!("each needs four in a row; {ON_ONE_MACHINE}")),
        );
    }
    let home = absolute(&asked.home)?;
    // The operator's own files: the CA, the operator's certificate, and the settings for later commands.
    let own = ["ca", "tls", homes::CLIENT].map(|name| home.join(name));
    let [ca, _, client] = &own;
    let files: Vec<_> = asked
        .hosts
        .iter()
        .map(|peer| asked.out.join(peer_address::name(peer) + ".invitation"))
        .collect();
    refuse_existing(&own, &remedy_for_existing(&home, client))?;
    refuse_existing(&files, "move it away, or choose another directory with --out")?;
    make_private(&home).map_err(|failure| failure.hint("choose a writable directory with --home"))?;
    make_private(&asked.out).map_err(|failure| failure.hint("choose a writable directory with --out"))?;
    // The lock on the directory lasts until this function returns.
    let lock = File::open(&home)?;
    lock.try_lock()
        .map_err(|_| Failure::new("another `cluster init` is running"))?;
    // After a failure, what was created is deleted, so that the command can be repeated.
    let mut created = Vec::new();
    let end = write_cluster_files(asked, &own, &files, &mut created).inspect_err(|_| {
        for path in &created {
            _ = fs::remove_file(path).or_else(|_| fs::remove_dir_all(path));
        }
    })?;
    for file in &files {
        console.data(&format!("{}\n", file.display()))?;
    }
    console.note(&how_to_start(&asked.hosts, &files));
    console.note(&format!(
        "the CA is in {}: back it up, and keep it off the controllers",
        ca.display()
    ));
    let renewal = if asked.days < ISSUER_DAYS {
        "run `pilothouse pki rotate` daily from cron"
    } else {
        "in their last year, replace the issuers: `pilothouse help certificates`"
    };
    console.note(&format!("the certificates end at {}; {renewal}", instant(end)));
    if names.len().is_multiple_of(2) {
        console.note("warning: an even number of voters tolerates no more failures than one fewer");
    }
    if home != homes::operator() {
        console.note(&format!(
            "for your commands, run: export PILOTHOUSE_CONFIG={}",
            client.display()
        ));
    }
    Ok(ExitStatus::Done)
}

/// The hint if the operator's home already has a CA, a certificate or settings.
fn remedy_for_existing(home: &Path, client: &Path) -> String {
    if client.exists() {
        format!(
            "it belongs to a cluster: for another one, choose another directory with --home; to start over after a \
             mistake, move {} away, delete the invitations, and run `pilothouse controller reset` on each host that has \
             started (`pilothouse help recovery`)",
            home.display()
        )
    } else {
        format!("if it is of a cluster that runs, {REBUILD}; else move ca and tls away, or use --home")
    }
}

/// Tells the operator how to start the controllers. Controllers on one machine need a directory each.
fn how_to_start(hosts: &[Endpoint], files: &[PathBuf]) -> String {
    if !hosts
        .iter()
        .all(|peer| peer_address::listen(peer, Port::Peer).ip().is_loopback())
    {
        return "each file is the key of a controller: copy it to its host, and delete it here; then run there\n  \
                pilothouse controller run --invitation FILE"
            .to_owned();
    }
    let mut text = "each file is the key of a controller; start them on this machine with".to_owned();
    for file in files {
        let home = shell_word(file.with_extension("home").display());
        let log = shell_word(file.with_extension("log").display());
        text += &format!(
            "\n  pilothouse controller run --invitation {} --home {home} 2>{log} &",
            shell_word(file.display())
        );
    }
    text
}

/// Writes the CA, the operator's certificate and settings, and the invitations. `own` has the paths of the first three,
/// and `files` has a path for each host. Notes in `created` what it has created. Returns when the certificates end.
fn write_cluster_files(
    asked: &ClusterInit,
    own: &[PathBuf; 3],
    files: &[PathBuf],
    created: &mut Vec<PathBuf>,
) -> Result<OffsetDateTime, Failure> {
    let [ca, tls, client] = own;
    for directory in [ca, tls] {
        fs::DirBuilder::new().create(directory)?;
        created.push(directory.clone());
        fs::set_permissions(directory, Permissions::from_mode(0o700))?;
    }
    let domain = match &asked.trust_domain {
        Some(domain) => domain.clone(),
        None => TrustDomain::new(format!("{:08x}.pilothouse.internal", rand::random::<u32>())).map_err(Failure::of)?,
    };
    let authority = AuthorityDir(ca);
    let issuers_last = issuer_lifetime(Some(asked.days.max(ISSUER_DAYS)));
    authority.found(&domain, ValidityPeriod::starting(SystemTime::now(), issuers_last))?;
    authority.remember_days(asked.days)?;
    let (_, signed) = authority.add_operator(&asked.admin, tls, None)?;
    let end = leaf_issued_by(&signed.chain, &authority.current(RoleKind::Admin)?)
        .map_err(Failure::of)?
        .not_after;
    for ((id, peer), path) in (1_u64..).zip(&asked.hosts).zip(files) {
        let mut file = invitation(&authority, &id.to_string(), peer, asked.ttl)?;
        file.founders = asked.hosts.iter().map(Endpoint::to_string).collect();
        write_invitation(&file, path, created)
            .map_err(|why| Failure::from(why).doing(format!("cannot write {}", path.display())))?;
    }
    let endpoints = asked.hosts.iter().map(|peer| peer_address::url(peer, Port::Admin));
    operator_home::write_settings(client, endpoints, tls)?;
    Ok(end)
}

fn write_invitation(invitation: &InvitationFile, path: &Path, created: &mut Vec<PathBuf>) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    created.push(path.to_owned());
    writeln!(file, "{invitation}")?;
    file.sync_all()
}

pub(crate) async fn invite(asked: &ClusterInvite, console: Console) -> Result<ExitStatus, Failure> {
    refuse_existing(
        asked.out.as_slice(),
        "nothing was created; use the invitation in that file, or give --out another name",
    )?;
    // This creates only a temporary file, so that an unusable `--out` fails before a token exists.
    let out = asked.out.clone().map(PrivateFile::create).transpose()?;
    let authority = AuthorityDir(&asked.dir);
    check_authority(asked).await?;
    // If this fails, the request for the invitation gives the better reason.
    let members = status::ask(&asked.reach).await.unwrap_or_default().members;
    confirm_if_out_of_reach(asked, members.clone(), console)?;
    let opener: [u8; 32] = rand::random();
    let creation = CreateTokenRequest {
        role: RoleKind::Controller.to_string(),
        id: peer_address::name(&asked.host),
        ttl_ms: millis(asked.ttl),
        invite: Some(Invite {
            peer: asked.host.to_string(),
            opener: opener.into(),
            learner: asked.learner,
        }),
        ..CreateTokenRequest::default()
    };
    let made = request(&asked.reach, async |mut client| client.create_token(creation).await).await?;
    let token: JoinToken = made
        .token
        .parse()
        .map_err(|why| Failure::new(format!("the token {why}")))?;
    // In a controller's token, the field `router` holds the id that the cluster has given to the new controller.
    let mut file = invitation(&authority, token.router.as_str(), &asked.host, asked.ttl)?;
    file.token = made.token;
    file.seal(&opener);
    if let Ok(id) = token.router.as_str().parse() {
        file.name = other_name(&asked.host, id, &members, console).unwrap_or_default();
    }
    let report = json!({
        "controller": token.router.as_str().parse::<u64>().ok(),
        "token_id": made.token_id,
        "expires_ms": made.expires_ms,
    });
    deliver(&file, report, out, asked.reach.output.output, console).map_err(|why| unwritten(why, &made.token_id))?;
    console.note(&format!(
        "this secret invitation for controller {} works once; `pilothouse token revoke {}` ends it\n\
         on {}, run: pilothouse controller run --invitation FILE",
        token.router,
        made.token_id,
        asked.host.host()
    ));
    remember_endpoint(asked, console);
    if let Ok(id) = token.router.as_str().parse()
        && !asked.learner
    {
        note_its_role(id, asked, console).await;
    }
    Ok(ExitStatus::Done)
}

/// Checks that the CA is the cluster's, and is not outdated. It runs before the cluster gives an id away, so that a
/// useless invitation gets no token.
async fn check_authority(asked: &ClusterInvite) -> Result<(), Failure> {
    let authority = AuthorityDir(&asked.dir);
    let issuer = authority.issuer(RoleKind::Controller)?;
    let (_, _, security) = resolve_destination(&asked.reach)?;
    if security
        .store()
        .is_none_or(|own| own.current().domain() != issuer.trust_domain())
    {
        return Err(Failure::new(format!(
            "your certificate is not from the CA in {}",
            asked.dir.display()
        ))
        .hint(
            "name the cluster's client.toml with --config; or name its CA with --dir, and an admin's certificate \
             with --tls-dir",
        ));
    }
    let asking = request(&asked.reach, async |mut client| {
        client.inspect(InspectRequest::default()).await
    });
    let controller = asking.await?;
    // The new certificate is dated by this machine's clock, so that clock is compared with the controller's.
    check_clock([controller.clock_s])?;
    authority.check_not_outdated(controller.anchors, &controller.trusted)
}

/// Another name for the new controller, if a member already has the usual one. A controller that has moved keeps the
/// name of its first address, and two members cannot share a name.
fn other_name(peer: &Endpoint, id: u64, members: &[MemberStatus], console: Console) -> Option<String> {
    let usual = peer_address::name(peer);
    let holder = members.iter().find(|member| member.name == usual)?;
    let name = name_with_id(peer, id);
    console.note(&format!(
        "note: controller {} at {} has the name {usual}, so the new controller is named {name}",
        holder.id,
        holder.peer.join(", ")
    ));
    Some(name)
}

/// Warns and asks if a member has only loopback addresses, which another host cannot reach. This is no refusal, because
/// the invited host may be this machine.
fn confirm_if_out_of_reach(
    asked: &ClusterInvite,
    mut members: Vec<MemberStatus>,
    console: Console,
) -> Result<(), Failure> {
    if peer_address::is_loopback(&asked.host) {
        return Ok(());
    }
    members.retain(|member| {
        member
            .peer
            .iter()
            .flat_map(|peer| peer.parse())
            .all(|peer| peer_address::is_loopback(&peer))
    });
    for member in &members {
        console.note(&format!(
            "warning: controller {id} has only the loopback address {}, which {} cannot reach from another machine\n\
             hint: change `listen`, `advertise` and `initial_members` in its controller.toml, restart it, and run \
             `pilothouse cluster set-address {id}` as `pilothouse help controllers` describes; only an invitation that \
             you create after that has the new addresses",
            member.peer.join(", "),
            asked.host.host(),
            id = member.id,
        ));
    }
    if members.is_empty() || asked.yes {
        Ok(())
    } else {
        confirm(console)
    }
}

/// Writes the invitation to its file or to stdout. A file never gets the JSON `report`, which no controller could read.
fn deliver(
    invitation: &InvitationFile,
    mut report: Value,
    out: Option<PrivateFile>,
    output: Output,
    console: Console,
) -> io::Result<()> {
    if let Some(out) = out {
        out.write_new(&format!("{invitation}\n"))?;
        return match output {
            Output::Table => Ok(()),
            Output::Json => console.data(&text::json(&report)),
        };
    }
    report["invitation"] = invitation.to_string().into();
    console.secret(&match output {
        Output::Table => format!("{invitation}\n"),
        Output::Json => text::json(&report),
    })
}

/// Says so if the new controller will stay a learner. The invitation is already written, so a failure only costs this
/// note.
async fn note_its_role(id: u64, asked: &ClusterInvite, console: Console) {
    let Ok(cluster) = status::ask(&asked.reach).await else {
        return;
    };
    // If another invited learner already waits for its promotion, the two are promoted together.
    let is_second = cluster.members.iter().any(|member| member.awaits_promotion);
    if !is_second && let Some(reason) = why_no_vote(id, &cluster) {
        console.note(&format!("note: {reason}"));
    }
}

/// Adds the new controller to the endpoints in the operator's settings, if the CA is beside them and the command was
/// given no endpoints.
fn remember_endpoint(asked: &ClusterInvite, console: Console) {
    let Some(settings) = asked.reach.config.clone().or_else(homes::client) else {
        return;
    };
    if !asked.reach.endpoints.is_empty() || !settings.with_file_name("ca").is_dir() {
        return;
    }
    let endpoint = peer_address::url(&asked.host, Port::Admin);
    if let Err(why) = operator_home::add_endpoint(&settings, &endpoint) {
        console.note(&format!(
            "warning: add {endpoint} to the endpoints in {} ({why})",
            settings.display()
        ));
    }
}

/// Issues a certificate with a new key. It is valid for the host of `at`, and for `localhost` and 127.0.0.1.
fn issue(authority: &AuthorityDir<'_>, role: Role, at: &Endpoint) -> Result<IssuedCertificate, Failure> {
    let issuer = authority.issuer(role.kind())?;
    let name = at.address().is_none().then(|| at.host());
    let leaf = LeafSpec {
        dns: name.into_iter().chain(["localhost"]).map(str::to_owned).collect(),
        ips: at.address().into_iter().chain([Ipv4Addr::LOCALHOST.into()]).collect(),
        valid: authority.validity(role.kind(), None, None)?,
        principal: Principal {
            domain: issuer.trust_domain().clone(),
            role,
        },
    };
    IssuedCertificate::with_new_key(&issuer, &leaf)
}

/// Creates an invitation whose keys are not sealed yet.
pub(super) fn invitation(
    authority: &AuthorityDir<'_>,
    id: &str,
    peer: &Endpoint,
    ttl: Duration,
) -> Result<InvitationFile, Failure> {
    let role = Role::new(RoleKind::Controller, id).map_err(Failure::new)?;
    let own = issue(authority, role, peer)?;
    let router_issuer = authority.issuer(RoleKind::Router)?;
    let mut keys = Keys::default();
    keys.own = own.key.iter().map(|key| key.pem()).collect();
    keys.router_issuer = router_issuer.key_pem().pem().to_owned();
    let mut file = InvitationFile::default();
    file.put_keys(&keys);
    file.peer = peer.to_string();
    file.expires_s = unix_now().cast_unsigned().saturating_add(ttl.as_secs());
    file.certificate = own.chain;
    file.router_issuer = router_issuer.certificate_pem();
    file.ca_controllers = authority.ca_file_text(RoleKind::Controller)?;
    file.ca_routers = authority.ca_file_text(RoleKind::Router)?;
    file.ca_admins = authority.ca_file_text(RoleKind::Admin)?;
    Ok(file)
}
