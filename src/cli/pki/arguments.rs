//! Arguments of `pki …`.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use strum::VariantArray as _;

use pilothouse_console::flags::{OutputFlag, Reach};
use pilothouse_console::lifetimes::{ISSUER_DAYS, days};
use pilothouse_domain::ids::AdminId;
use pilothouse_domain::principal::{RoleKind, TrustDomain};
use pilothouse_tls::authority::plural;

/// Default number of controllers and of routers in `pki cluster`: one controller may fail.
const CLUSTER_OF: u64 = 3;
/// Largest number of each. `pki cluster` is meant for trials, which are smaller.
const CLUSTER_OF_MAX: u64 = 64;

/// `pki …`
#[derive(Debug, Subcommand)]
pub enum PkiCommand {
    /// Create a certificate authority (CA) with one issuer each for controllers, routers and admins
    ///
    /// The security of the cluster depends on the keys in DIR: keep DIR on a separate host, and a backup elsewhere.
    Init(PkiInit),
    /// Create a key and a certificate for a controller, a router or an admin
    Issue(PkiIssue),
    /// Create a CA and all certificates of a small cluster
    ///
    /// For containers and trials. Controllers are named `controller-1` to `controller-N`, also in DNS, and can enroll
    /// further routers. Routers are named `router-1` to `router-N`, and renew their own certificates. All other
    /// certificates last as long as the CA, which is ten years.
    ///
    /// It can run at every start. It keeps all keys, adds missing certificates, and renews those that have expired or
    /// should last longer. It refuses to create a CA if OUT already has certificates.
    Cluster(PkiCluster),
    /// Renew a certificate, or replace an issuer in three steps
    ///
    /// To replace an issuer without downtime: 1. `--issuer ROLES` creates a new issuer and trusts both. 2. Once every
    /// host trusts both, renew each certificate of that role with `--in OUT`. 3. `--issuer ROLES --drop-old`.
    Renew(PkiRenew),
    /// Show the identity, issuer and expiry of certificates; keys are never shown
    ///
    /// With `-o json`: `certificates` with `file`, `identity` (or null), `ca`, `issuer`, `from`, `until`, `days_left`,
    /// `sha256`, `dns`, `ips`.
    Show(PkiShow),
    /// Renew the certificates of all controllers and your own when they are due, or replace an issuer
    ///
    /// Run it on the host of the CA, also from cron. It copies no file and restarts nothing, and can be repeated
    /// after any interruption. With `-o json`: `changes`, `dry_run`. See `pilothouse help certificates`.
    Rotate(Box<PkiRotate>),
    /// Write the directory of an operator: a certificate, and the settings that reach the cluster
    ///
    /// With --out, it is for a second operator, who copies it to ~/.config/pilothouse. Without, it rebuilds your own beside a
    /// backup of the CA; name the admin ports with --endpoint then.
    Operator(Box<PkiOperator>),
}

/// `pki operator`
#[derive(Debug, Args)]
pub struct PkiOperator {
    /// Name in the certificate and in the audit trail
    pub name: AdminId,
    /// Directory of the CA [default: `ca` beside your configuration file, or else the CA of `cluster init`]
    #[arg(long, value_name = "DIR", default_value_os_t = pilothouse_console::host::homes::authority(), hide_default_value = true)]
    pub dir: PathBuf,
    /// Output directory [default: the one that contains DIR]
    #[arg(long, value_name = "OUT")]
    pub out: Option<PathBuf>,
    /// Lifetime of the certificate [default: with --out 90, else that of the controllers]
    #[arg(long, value_name = "DAYS", value_parser = days())]
    pub days: Option<u32>,
    /// How to reach the cluster.
    #[command(flatten)]
    pub reach: Reach,
}

/// `pki rotate`
#[derive(Debug, Args)]
pub struct PkiRotate {
    /// Directory of the CA [default: `ca` beside your configuration file, or else the CA of `cluster init`]
    #[arg(long, value_name = "DIR", default_value_os_t = pilothouse_console::host::homes::authority(), hide_default_value = true)]
    pub dir: PathBuf,
    /// Also replace the issuer of controllers, routers or admins, or complete its replacement
    #[arg(long, value_name = "ROLES", value_parser = role_of_plural)]
    pub issuer: Option<RoleKind>,
    /// The key of that issuer was stolen: print what to install on which host, and change nothing
    #[arg(long, requires = "issuer")]
    pub stolen: bool,
    /// Give the controllers and you this lifetime, now and at every later rotation; 3650 lasts as long as the issuers
    #[arg(long, value_name = "DAYS", value_parser = days(), conflicts_with = "stolen")]
    pub days: Option<u32>,
    /// Show what would be done, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Continue although this may happen (repeatable)
    #[arg(long, value_name = "RISK", value_delimiter = ',')]
    pub accept_risk: Vec<RotationRisk>,
    /// How to reach the cluster.
    #[command(flatten)]
    pub reach: Reach,
}

/// What `pki rotate` avoids by default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum RotationRisk {
    /// Routers that depend on the old issuer are cut off
    StrandRouters,
    /// Other operators lose their access
    LockOutAdmins,
    /// A controller is trusted although its certificate has expired
    ExpiredControllers,
}

/// `pki init`
#[derive(Debug, Args)]
pub struct PkiInit {
    /// Directory for the issuers; it is created, and only its owner can read it
    #[arg(long, value_name = "DIR")]
    pub dir: PathBuf,
    /// Trust domain of the identities, as in spiffe://TRUST-DOMAIN/controller/1
    #[arg(long, value_name = "TRUST-DOMAIN")]
    pub trust_domain: TrustDomain,
    /// Lifetime of the issuers
    #[arg(long, value_name = "DAYS", default_value_t = ISSUER_DAYS, value_parser = days())]
    pub days: u32,
}

/// `pki issue`
#[derive(Debug, Args)]
pub struct PkiIssue {
    /// Directory of the CA [default: `ca` beside your configuration file, or else the CA of `cluster init`]
    #[arg(long, value_name = "DIR", default_value_os_t = pilothouse_console::host::homes::authority(), hide_default_value = true)]
    pub dir: PathBuf,
    /// Role in the certificate: a viewer reads what an admin reads, and changes nothing
    #[arg(value_name = "ROLE", value_parser = ["controller", "router", "admin", "viewer"])]
    pub role: String,
    /// Id in the certificate: a number for a controller, otherwise a name
    pub id: String,
    /// Output directory [default: DIR/issued/ROLE-ID]
    #[arg(long, value_name = "OUT")]
    pub out: Option<PathBuf>,
    /// Host name that HTTP clients of the controller connect to (repeatable)
    #[arg(long, value_name = "NAME")]
    pub dns: Vec<String>,
    /// IP address that HTTP clients of the controller connect to (repeatable)
    #[arg(long, value_name = "ADDRESS")]
    pub ip: Vec<IpAddr>,
    /// Lifetime of the certificate [default: for a controller that of its cluster, or 365; 90 for a router or an admin]
    #[arg(long, value_name = "DAYS", value_parser = days())]
    pub days: Option<u32>,
    /// Certificate request to sign, instead of creating a key
    #[arg(long, value_name = "FILE")]
    pub csr: Option<PathBuf>,
    /// Also write the issuer of routers to OUT, so that the controller can enroll routers
    #[arg(long)]
    pub with_router_issuer: bool,
}

/// `pki cluster`
#[derive(Debug, Args)]
pub struct PkiCluster {
    /// Directory of the issuers; it is created if it is missing
    #[arg(long, value_name = "DIR")]
    pub dir: PathBuf,
    /// Trust domain of the identities, as in spiffe://TRUST-DOMAIN/controller/1
    #[arg(long, value_name = "TRUST-DOMAIN")]
    pub trust_domain: TrustDomain,
    /// Output directory of the certificates: OUT/controller-1, OUT/router-1, OUT/admin, OUT/viewer
    #[arg(long, value_name = "OUT")]
    pub out: PathBuf,
    /// Number of controllers
    #[arg(long, value_name = "COUNT", default_value_t = CLUSTER_OF, value_parser = count())]
    pub controllers: u64,
    /// Number of routers
    #[arg(long, value_name = "COUNT", default_value_t = CLUSTER_OF, value_parser = count())]
    pub routers: u64,
    /// For Compose: the volume in which 0.12 kept all keys; an identity that OUT lacks is copied from there
    #[arg(long, value_name = "DIR", hide = true)]
    pub shared_volume: Option<PathBuf>,
    /// For Compose: a volume of the project name of 0.12; no CA is created if it has data
    #[arg(long, value_name = "DIR", hide = true)]
    pub former_project: Option<PathBuf>,
}

/// `pki renew`
#[derive(Debug, Args)]
pub struct PkiRenew {
    /// Directory of the CA [default: `ca` beside your configuration file, or else the CA of `cluster init`]
    #[arg(long, value_name = "DIR", default_value_os_t = pilothouse_console::host::homes::authority(), hide_default_value = true)]
    pub dir: PathBuf,
    /// Output directory of `pki issue`: it gets a new key and certificate for the same identity, and current ca-*.pem
    /// files
    #[arg(long = "in", value_name = "OUT", conflicts_with = "issuer")]
    pub out: Option<PathBuf>,
    /// Create a new issuer of controllers, routers or admins, and trust both the old and the new one
    #[arg(long, value_name = "ROLES", value_parser = role_of_plural)]
    pub issuer: Option<RoleKind>,
    /// End a rollover: stop trusting the replaced issuer; CAs that you have added stay
    #[arg(long, requires = "issuer", conflicts_with_all = ["days", "out", "csr"])]
    pub drop_old: bool,
    /// Renew the ca-*.pem files only
    #[arg(long, requires = "out", conflicts_with_all = ["days", "csr", "issuer"])]
    pub trust_only: bool,
    /// Certificate request to sign, instead of creating a key
    #[arg(long, value_name = "FILE", requires = "out", conflicts_with = "issuer")]
    pub csr: Option<PathBuf>,
    /// Lifetime of the certificate or issuer [default: as for `pki issue` and `pki init`]
    #[arg(long, value_name = "DAYS", value_parser = days())]
    pub days: Option<u32>,
}

/// `pki show`
#[derive(Debug, Args)]
pub struct PkiShow {
    /// A certificate file, or a directory of such files
    pub path: PathBuf,
    /// Output format.
    #[command(flatten)]
    pub output: OutputFlag,
}

fn count() -> clap::builder::RangedU64ValueParser<u64> {
    clap::value_parser!(u64).range(1..=CLUSTER_OF_MAX)
}

fn role_of_plural(text: &str) -> Result<RoleKind, &'static str> {
    RoleKind::VARIANTS
        .iter()
        .copied()
        .find(|kind| plural(*kind) == text)
        .ok_or("give controllers, routers or admins")
}
