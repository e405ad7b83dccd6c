//! Arguments of `router enroll`, `router prepare` and `controller join`, which run before the first start of a daemon.

use std::fmt;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::str::FromStr;

use clap::Args;

use super::settings::RouterPurpose;
use pilothouse_console::flags::OutputFlag;
use pilothouse_console::host::homes;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::{ControllerId, ControllerName, RouterId};
use pilothouse_domain::principal::TrustDomain;

/// Default timeout in seconds of each enrolment step. It allows for several controllers that hang one after the other.
pub(crate) const STEP_SECONDS: NonZeroU32 = NonZeroU32::new(60).expect("it is not 0");

/// A secret that `Debug` does not reveal.
#[derive(Clone)]
pub struct SecretText(pub String);

impl fmt::Debug for SecretText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(not shown)")
    }
}

impl From<String> for SecretText {
    fn from(text: String) -> Self {
        Self(text)
    }
}

/// `router enroll`
#[derive(Debug, Args)]
pub struct RouterEnroll {
    /// Join token, or - to read it from standard input, because process listings show arguments
    #[arg(
        long,
        required_unless_present = "token_file",
        conflicts_with = "token_file",
        allow_hyphen_values = true
    )]
    pub token: Option<SecretText>,
    /// File with the join token
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Id of this router, if the token is for several [default: the name of this host, with the prefix of the token]
    #[arg(long)]
    pub id: Option<RouterId>,
    /// Directory of the router, as for `router run`
    #[arg(long, value_name = "DIR", conflicts_with_all = ["data_dir", "tls_dir", "config_out"])]
    pub home: Option<PathBuf>,
    /// Existing configuration of the router, which names its directories
    #[arg(long, value_name = "FILE", conflicts_with_all = ["home", "data_dir", "tls_dir", "config_out"])]
    pub config: Option<PathBuf>,
    /// Data directory of the router, where it saves its lists [default: that of `router run --token-file`]
    #[arg(long, value_name = "DIR", default_value_os_t = homes::of(homes::ROUTER).join("data"), hide_default_value = true)]
    pub data_dir: PathBuf,
    /// Output directory of the key and certificates [default: tls, next to the data directory]
    #[arg(long, value_name = "DIR")]
    pub tls_dir: Option<PathBuf>,
    /// Output file for the configuration; it is never overwritten [default: router.toml, next to the tls directory]
    #[arg(long, value_name = "FILE")]
    pub config_out: Option<PathBuf>,
    /// Replace the key and the certificate of an enrolled router, also while it runs; its configuration stays
    ///
    /// An expired certificate is replaced without this flag, for the same key.
    #[arg(long, conflicts_with = "if_needed")]
    pub again: bool,
    /// Exit with 0 if the router has a certificate already; only if that has expired, try the token for 5 s
    ///
    /// For init containers and scripts that run at every start: a router must be able to start while all controllers
    /// are unreachable.
    #[arg(long, conflicts_with = "output")]
    pub if_needed: bool,
    /// What the router is for.
    #[command(flatten)]
    pub purpose: RouterPurpose,
    /// Listen address of the HTTP API, with health and metrics [default: a socket in the data directory]
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub http: Option<String>,
    /// Write any other key into the configuration, as in output.json_file=/run/list.json (repeatable)
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = super::settings::key_value)]
    pub set: Vec<(String, serde_json::Value)>,
    /// The seeds of `router run`, which are dialed beside the token's addresses.
    #[arg(skip)]
    pub seeds: Vec<Endpoint>,
    /// Time limit of each of the two steps: getting the certificate, and fetching the list
    #[arg(long, value_name = "SECONDS", default_value_t = STEP_SECONDS)]
    pub timeout: NonZeroU32,
    /// Output format.
    #[command(flatten)]
    pub output: OutputFlag,
}

/// `controller join`
#[derive(Debug, Args)]
pub struct ControllerJoin {
    /// Id that was never used; `pilothouse cluster status` shows the next free one
    #[arg(long)]
    pub id: ControllerId,
    /// Name, unique in the cluster
    #[arg(long)]
    pub name: ControllerName,
    /// Trust domain of the cluster's identities, as in spiffe://TRUST-DOMAIN/controller/4
    #[arg(long, value_name = "TRUST-DOMAIN")]
    pub trust_domain: TrustDomain,
    /// Data directory
    #[arg(long, value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Output directory of the key and certificates
    #[arg(long, value_name = "DIR")]
    pub tls_dir: PathBuf,
    /// Address for other controllers
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub peer: Option<String>,
    /// Address for routers
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub router: Option<String>,
    /// Address for operators
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub admin: Option<String>,
    /// Address for health probes and metrics
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub http: Option<String>,
    /// Output file for the configuration; it is never overwritten [default: controller.toml, next to the tls directory]
    #[arg(long, value_name = "FILE")]
    pub config_out: Option<PathBuf>,
}

/// Numeric ids of a user and a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Owner {
    /// Id of the user.
    pub uid: u32,
    /// Id of the group.
    pub gid: u32,
}

impl FromStr for Owner {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let numbers = text
            .split_once(':')
            .and_then(|(uid, gid)| Some((uid.parse().ok()?, gid.parse().ok()?)));
        let (uid, gid) = numbers.ok_or("write it as UID:GID, as in 65532:65532")?;
        Ok(Self { uid, gid })
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.uid, self.gid)
    }
}

/// `router prepare`
#[derive(Debug, Args)]
pub struct RouterPrepare {
    /// Owner of the directories, as numeric ids
    #[arg(long, value_name = "UID:GID")]
    pub owner: Owner,
    /// Directories to create
    #[arg(value_name = "DIR", required = true)]
    pub directories: Vec<PathBuf>,
}
