//! Parses the hosts file and `resolv.conf` as glibc does. The functions take the text of the files.

use std::net::{IpAddr, Ipv4Addr};

/// Most nameservers that are used, as in glibc.
const NAMESERVERS_MAX: usize = 3;
/// Most search domains that are used, because each costs a query. Kubernetes allows as many.
const SEARCH_MAX: usize = 32;
/// Largest `ndots`, as in glibc.
const NDOTS_MAX: usize = 15;

/// The nameservers of a host, and how it completes short names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ResolvConf {
    pub(super) nameservers: Vec<IpAddr>,
    search: Vec<String>,
    /// A name with fewer dots than this is tried with the search domains first.
    ndots: usize,
    pub(super) only_tcp: bool,
}

impl ResolvConf {
    /// Parses a `resolv.conf`. Without a nameserver it uses this host, as glibc does. It ignores `timeout` and
    /// `attempts`, because all nameservers are queried until the deadline of the look-up, and skips link-local
    /// addresses with a zone.
    pub(super) fn parse(text: &str) -> Self {
        let mut parsed = Self {
            nameservers: Vec::new(),
            search: Vec::new(),
            ndots: 1,
            only_tcp: false,
        };
        for line in text.lines() {
            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") => parsed
                    .nameservers
                    .extend(words.next().and_then(|ip| ip.parse::<IpAddr>().ok())),
                Some("search" | "domain") => {
                    let domains = words
                        .map(|domain| domain.trim_matches('.'))
                        .filter(|domain| !domain.is_empty());
                    parsed.search = domains.take(SEARCH_MAX).map(str::to_owned).collect();
                }
                Some("options") => {
                    parsed.only_tcp |= words.clone().any(|option| option == "use-vc");
                    let ndots = words
                        .filter_map(|option| option.strip_prefix("ndots:")?.parse().ok())
                        .next_back();
                    parsed.ndots = ndots.unwrap_or(parsed.ndots).min(NDOTS_MAX);
                }
                _ => {}
            }
        }
        parsed.nameservers.truncate(NAMESERVERS_MAX);
        if parsed.nameservers.is_empty() {
            parsed.nameservers.push(Ipv4Addr::LOCALHOST.into());
        }
        parsed
    }

    /// Adds the search domain that glibc uses if there is none: the domain in the name of the host.
    pub(super) fn on_host(mut self, host_name: &str) -> Self {
        let domain = host_name.trim().split_once('.').filter(|_| self.search.is_empty());
        self.search.extend(domain.map(|(_, domain)| domain.to_owned()));
        self
    }

    /// The fully qualified names that `name` may stand for, in the order in which they are queried.
    pub(super) fn absolute(&self, name: &str) -> Vec<String> {
        if name.ends_with('.') {
            return vec![name.to_owned()];
        }
        let as_given = format!("{name}.");
        let mut names: Vec<_> = self.search.iter().map(|domain| format!("{name}.{domain}.")).collect();
        let has_dots = name.bytes().filter(|byte| *byte == b'.').count() >= self.ndots;
        names.insert(if has_dots { 0 } else { names.len() }, as_given);
        names
    }
}

/// The addresses that the text of a hosts file gives a name.
pub(super) fn in_hosts_file(text: &str, name: &str) -> Vec<IpAddr> {
    let name = name.trim_end_matches('.');
    let address = |line: &str| {
        let mut words = line.split('#').next()?.split_whitespace();
        let address = words.next()?.parse::<IpAddr>().ok()?;
        words
            .any(|alias| alias.trim_end_matches('.').eq_ignore_ascii_case(name))
            .then_some(address)
    };
    text.lines().filter_map(address).collect()
}

/// Whether a name always means this host (RFC 6761, section 6.3).
pub(super) fn is_localhost(name: &str) -> bool {
    let name = name.trim_end_matches('.');
    name.rsplit('.')
        .next()
        .is_some_and(|last| last.eq_ignore_ascii_case("localhost"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const KUBERNETES: &str = "# made by kubelet\nnameserver 10.96.0.10\nnameserver fe80::1%eth0\nnameserver 10.0.0.2\n\
        search default.svc.cluster.local svc.cluster.local.\noptions timeout:1 ndots:5\n";

    #[test]
    fn reads_nameservers_search_domains_and_ndots() {
        let parsed = ResolvConf::parse(KUBERNETES);
        assert_eq!(
            parsed.nameservers,
            ["10.96.0.10", "10.0.0.2"].map(|ip| ip.parse::<IpAddr>().unwrap())
        );
        assert_eq!(
            parsed.absolute("ctl.test"),
            [
                "ctl.test.default.svc.cluster.local.",
                "ctl.test.svc.cluster.local.",
                "ctl.test."
            ]
        );
    }

    #[test]
    fn does_not_append_search_domains_to_a_name_with_a_trailing_dot() {
        assert_eq!(ResolvConf::parse(KUBERNETES).absolute("ctl.test."), ["ctl.test."]);
    }

    #[test]
    fn tries_a_name_with_enough_dots_before_the_search_domains() {
        let parsed = ResolvConf::parse("domain example.org");
        assert_eq!(parsed.absolute("ctl.test"), ["ctl.test.", "ctl.test.example.org."]);
        assert_eq!(parsed.absolute("ctl"), ["ctl.example.org.", "ctl."]);
    }

    #[test]
    fn reads_use_vc_and_falls_back_to_the_domain_of_the_host() {
        let parsed = ResolvConf::parse("options rotate use-vc").on_host("edge.example.org\n");
        assert!(parsed.only_tcp && !ResolvConf::parse(KUBERNETES).only_tcp);
        assert_eq!(parsed.absolute("ctl"), ["ctl.example.org.", "ctl."]);
        assert_eq!(
            ResolvConf::parse("search a").on_host("h.b").absolute("c"),
            ["c.a.", "c."]
        );
    }

    #[test]
    fn uses_this_host_without_a_configured_nameserver() {
        assert_eq!(ResolvConf::parse("").nameservers, [IpAddr::from([127, 0, 0, 1])]);
    }

    #[test]
    fn finds_every_address_of_a_name_in_the_hosts_file() {
        let text = "127.0.0.1 localhost\n2001:db8::dead  Ctl.test c # old\n10.9.0.1\tctl.test\n#10.9.0.2 ctl.test\nx ctl.test\n";
        let expected: [IpAddr; 2] = ["2001:db8::dead", "10.9.0.1"].map(|ip| ip.parse().unwrap());
        assert_eq!(in_hosts_file(text, "ctl.TEST."), expected);
        assert_eq!(in_hosts_file(text, "old"), [] as [IpAddr; 0]);
    }

    #[test]
    fn recognises_localhost_and_its_subdomains() {
        assert!(["localhost", "LocalHost.", "a.localhost"].into_iter().all(is_localhost));
        assert!(
            ["localhost.test", "mylocalhost", ""]
                .into_iter()
                .all(|name| !is_localhost(name))
        );
    }
}
