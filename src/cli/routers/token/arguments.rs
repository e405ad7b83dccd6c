//! Arguments of `token …`.

use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use pilothouse_console::flags::Reach;
use pilothouse_console::flags::duration;
use pilothouse_domain::endpoint::{Endpoint, Scheme};
use pilothouse_domain::ids::{RouterId, TokenId};
use pilothouse_domain::principal::RoleKind;

/// `token …`
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a join token, which is valid for one certificate, or with --prefix for several
    ///
    /// Only the token goes to stdout, so that it can be piped. It cannot be shown again: the cluster stores a hash.
    /// With `-o json`: `token`, `token_id`, `role`, `id`, `expires_ms` (milliseconds since 1970, or null).
    Create(TokenCreate),
    /// List the tokens that have not expired, without their secrets
    List(Reach),
    /// Delete a token; certificates that were issued for it stay valid
    Revoke {
        /// Id of the token, as `token list` shows it
        id: TokenId,
        /// How to reach the cluster.
        #[command(flatten)]
        reach: Reach,
    },
}

/// `token create`
#[derive(Debug, Args)]
pub struct TokenCreate {
    /// Role in the certificate: router
    #[arg(long, value_name = "ROLE", default_value = "router")]
    pub role: RoleKind,
    /// Id of the router
    #[arg(long, value_name = "ID", required_unless_present_any = ["prefix", "from"], conflicts_with_all = ["prefix", "uses", "from"])]
    pub id: Option<RouterId>,
    /// Instead of --id: for new routers whose ids begin with this
    #[arg(long, value_name = "TEXT", requires = "uses")]
    pub prefix: Option<RouterId>,
    /// Number of routers that may use a token with --prefix; with --ttl never, that may exist at a time
    #[arg(long, value_name = "NUMBER")]
    pub uses: Option<NonZeroU32>,
    /// Lifetime of the token, from 1m to 30d, as in 90s, 15m, 12h, 7d; with --prefix also never [default: 1h]
    #[arg(long, value_name = "TIME", value_parser = lifetime)]
    pub ttl: Option<Lifetime>,
    /// With --ttl never: forget each of the token's routers after this time without a session, as in 6h
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub forget_after: Option<Duration>,
    /// After a recovery, make the prefix token in this file valid again, even a revoked one; other flags replace its rules
    #[arg(long, value_name = "FILE", conflicts_with_all = ["seeds", "out"])]
    pub from: Option<PathBuf>,
    /// Router address under a name that will outlast the present controllers; it becomes a seed (repeatable)
    #[arg(long = "seed", value_name = "https://NAME:PORT", value_parser = seed)]
    pub seeds: Vec<Endpoint>,
    /// Write the token to this file, which only you can read, instead of stdout; it replaces only an earlier token
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
    /// For Compose: keep the token in --out while it works, create one that never ends if possible, and never fail
    #[arg(long, hide = true, requires_all = ["prefix", "out"], conflicts_with_all = ["ttl", "from"])]
    pub standing: bool,
    /// How to reach the cluster.
    #[command(flatten)]
    pub reach: Reach,
}

/// The value of `--ttl`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lifetime {
    Limited(Duration),
    Unlimited,
}

fn lifetime(text: &str) -> Result<Lifetime, String> {
    match text {
        "never" => Ok(Lifetime::Unlimited),
        _ => duration(text).map(Lifetime::Limited),
    }
}

fn seed(text: &str) -> Result<Endpoint, &'static str> {
    let seed = pilothouse_console::flags::endpoint(text)
        .ok()
        .filter(|seed: &Endpoint| seed.scheme() == Scheme::Tls);
    seed.ok_or("write it as in https://controllers.example.org:7002")
}
