//! Arguments of `cluster init`, `cluster invite` and `cluster restore`.

use std::net::{Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use pilothouse_console::flags::Reach;
use pilothouse_console::flags::duration;
use pilothouse_console::host::homes;
use pilothouse_console::lifetimes::{ISSUER_DAYS, days};
use pilothouse_console::restoring::notes::parse_owner;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::AdminId;
use pilothouse_domain::principal::{Role, TrustDomain};

const PEER_PORT: u16 = 7001;

/// `cluster init`
#[derive(Debug, Args)]
pub struct ClusterInit {
    /// Address or name of each controller. Its four ports begin at PORT, by default 7001
    #[arg(value_name = "HOST[:PORT]", required = true, value_parser = host)]
    pub hosts: Vec<Endpoint>,
    /// Directory for the CA, your certificate and your settings [default: ~/.config/pilothouse]
    #[arg(long, value_name = "DIR", default_value_os_t = homes::operator(), hide_default_value = true)]
    pub home: PathBuf,
    /// Directory for the files of the hosts
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub out: PathBuf,
    /// Your name in the certificate and in the audit trail
    #[arg(long, value_name = "NAME", default_value = "admin")]
    pub admin: AdminId,
    /// Trust domain of all identities; give each cluster its own [default: a random one]
    #[arg(long, value_name = "TRUST-DOMAIN")]
    pub trust_domain: Option<TrustDomain>,
    /// Time within which each host must have started once, as in 12h or 30d
    #[arg(long, value_name = "TIME", default_value = "7d", value_parser = duration)]
    pub ttl: Duration,
    /// Lifetime of the controllers' certificates and of yours; a shorter one needs `pki rotate` from cron
    #[arg(long, value_name = "DAYS", default_value_t = ISSUER_DAYS, value_parser = days())]
    pub days: u32,
}

/// `cluster invite`
#[derive(Debug, Args)]
pub struct ClusterInvite {
    /// Address or name of the new controller. Its four ports begin at PORT, by default 7001
    #[arg(value_name = "HOST[:PORT]", value_parser = host)]
    pub host: Endpoint,
    /// Leave it a learner
    #[arg(long)]
    pub learner: bool,
    /// Do not ask if the host may be unable to reach a controller that has only a loopback address
    #[arg(long, short = 'y')]
    pub yes: bool,
    /// Write the invitation to this new file instead of stdout; an existing file is never replaced
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
    /// Lifetime of the invitation, from 1m to 30d
    #[arg(long, value_name = "TIME", default_value = "1d", value_parser = duration)]
    pub ttl: Duration,
    /// Directory of the CA [default: `ca` beside your configuration file, or else the CA of `cluster init`]
    #[arg(long, value_name = "DIR", default_value_os_t = homes::authority(), hide_default_value = true)]
    pub dir: PathBuf,
    /// How to reach the cluster.
    #[command(flatten)]
    pub reach: Reach,
}

/// `cluster restore`
#[derive(Debug, Args)]
pub struct ClusterRestore {
    /// Snapshot file, as written by `pilothouse snapshot save`; `-` is the standard input
    #[arg(value_name = "SNAPSHOT")]
    pub(crate) snapshot: PathBuf,
    /// Address or name of the host that restores it. Its four ports begin at PORT, by default 7001
    #[arg(value_name = "HOST[:PORT]", value_parser = host)]
    pub(crate) host: Endpoint,
    /// Write the invitation to this file [default: HOST.invitation]
    #[arg(long, value_name = "FILE")]
    pub(crate) out: Option<PathBuf>,
    /// Do not ask after a warning, such as that a service has no stored health check
    #[arg(long, short = 'y')]
    pub(crate) yes: bool,
    /// Continue although controllers of the snapshot's cluster still answer; what only they have is lost
    #[arg(long)]
    pub(crate) despite_answers: bool,
    /// Ban this router or operator too, from the restored cluster's first request on (repeatable)
    #[arg(long, value_name = "router/ID|admin/NAME", value_parser = parse_owner)]
    pub(crate) ban: Vec<Role>,
    /// Leave out a ban that this machine has made since the snapshot (repeatable)
    #[arg(long, value_name = "router/ID|admin/NAME", value_parser = parse_owner)]
    pub(crate) unban: Vec<Role>,
    /// Your settings, which the command points to the host [default: client.toml beside the CA]
    #[arg(long, value_name = "FILE", env = "PILOTHOUSE_CONFIG")]
    pub(crate) config: Option<PathBuf>,
    /// Directory of the CA [default: `ca` beside your configuration file, or else the CA of `cluster init`]
    #[arg(long, value_name = "DIR", default_value_os_t = homes::authority(), hide_default_value = true)]
    pub(crate) dir: PathBuf,
    /// Your name in a new certificate, if you have only a backup of the CA left
    #[arg(long, value_name = "NAME", default_value = "admin")]
    pub(crate) admin: AdminId,
}

/// Parses `HOST[:PORT]` into a controller's peer address, at which other controllers reach it.
fn host(text: &str) -> Result<Endpoint, String> {
    let text = text.trim().trim_start_matches("https://");
    let authority = match text.trim_matches(['[', ']']).parse::<Ipv6Addr>() {
        Ok(address) => SocketAddr::from((address, PEER_PORT)).to_string(),
        Err(_) if text.contains(':') => text.to_owned(),
        Err(_) => format!("{text}:{PEER_PORT}"),
    };
    let peer: Endpoint = format!("https://{authority}")
        .parse()
        .map_err(|why| format!("it {why}"))?;
    if peer.port().checked_add(3).is_none() {
        return Err("a controller also needs the next three ports".to_owned());
    }
    if peer.address().is_some_and(|address| address.is_unspecified()) {
        return Err("others cannot dial that".to_owned());
    }
    Ok(peer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_gets_the_usual_port() {
        let hosts = [
            "10.0.0.1",
            "c.example:7011",
            "fd00::1",
            "[fd00::1]",
            "[fd00::1]:81",
            "https://c:1",
        ];
        assert_eq!(
            hosts.map(|text| host(text).unwrap().authority()).join(" "),
            "10.0.0.1:7001 c.example:7011 [fd00::1]:7001 [fd00::1]:7001 [fd00::1]:81 c:1"
        );
        assert!(["c:65533", "0.0.0.0", "a b", ""].iter().all(|text| host(text).is_err()));
    }
}
