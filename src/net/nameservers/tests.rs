//! Look-ups against small nameservers on loopback.

use std::net::Ipv4Addr;

use hickory_resolver::proto::op::{Message, MessageType, ResponseCode};
use hickory_resolver::proto::rr::{RData, Record};
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::net::UdpSocket;

use super::*;
use crate::{Handshake, ServerName, connect};
use pilothouse_domain::endpoint::Endpoint;

/// Where the listener of each test is.
const LIVE: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
/// Timeout of a look-up and of a dial.
const WITHIN: Duration = Duration::from_secs(5);
/// The queried names, in order.
type Questions = Arc<Mutex<Vec<String>>>;

/// How a nameserver treats a query.
#[derive(Debug, Clone, Copy)]
enum Behaviour {
    Silent,
    /// Rejects every query, as if this client had no access.
    Refusing,
    /// Knows one IPv4 address of `ctl.test`.
    Knowing,
    /// As `Knowing`, but ignores queries for IPv6 addresses.
    IgnoringIpv6,
}

/// Runs a nameserver at a loopback address until the test ends.
async fn serve(at: [u8; 4], port: u16, behaviour: Behaviour) -> (u16, Questions) {
    let socket = UdpSocket::bind((Ipv4Addr::from(at), port)).await.unwrap();
    let port = socket.local_addr().unwrap().port();
    let queries = Questions::default();
    let log = Arc::clone(&queries);
    tokio::spawn(async move {
        let mut packet = [0; 1500];
        while let Ok((length, client)) = socket.recv_from(&mut packet).await {
            let question = Message::from_vec(&packet[..length]).unwrap();
            log.lock().push(question.queries[0].name.to_string());
            if let Some(answer) = answer(question, behaviour) {
                socket.send_to(&answer.to_vec().unwrap(), client).await.unwrap();
            }
        }
    });
    (port, queries)
}

fn answer(mut message: Message, behaviour: Behaviour) -> Option<Message> {
    let query = message.queries[0].clone();
    let for_ipv4 = query.query_type == RecordType::A;
    message.metadata.message_type = MessageType::Response;
    message.metadata.response_code = match behaviour {
        Behaviour::Silent => return None,
        Behaviour::IgnoringIpv6 if !for_ipv4 => return None,
        Behaviour::Refusing => ResponseCode::Refused,
        _ if query.name.to_string() != "ctl.test." => ResponseCode::NXDomain,
        _ => ResponseCode::NoError,
    };
    if message.metadata.response_code == ResponseCode::NoError && for_ipv4 {
        message.add_answer(Record::from_rdata(query.name, 60, RData::A(Ipv4Addr::LOCALHOST.into())));
    }
    Some(message)
}

/// A resolver with these files, whose nameservers listen on `port`.
fn host(folder: &TempDir, hosts: &str, resolv_conf: &str, port: u16) -> Resolver {
    let path = |name: &str, text: &str| {
        let path = folder.path().join(name);
        std::fs::write(&path, text).unwrap();
        path
    };
    let lookup = HostLookup {
        hosts: path("hosts", hosts),
        resolv_conf: path("resolv.conf", resolv_conf),
        port,
        shortcuts: Arc::default(),
    };
    Resolver::new(Arc::new(lookup), WITHIN)
}

/// Connects to a name on which the test listens, and returns the address that answered.
async fn dial(resolver: &Resolver, name: &str) -> Result<IpAddr, String> {
    let listener = tokio::net::TcpListener::bind((LIVE, 0)).await.unwrap();
    let to: Endpoint = format!("http://{name}:{}", listener.local_addr().unwrap().port())
        .parse()
        .unwrap();
    let peer: Handshake<IpAddr> = Arc::new(|stream| Box::pin(async move { Ok(stream.peer_addr().unwrap().ip()) }));
    connect(resolver, &to, WITHIN, peer)
        .await
        .map_err(|error| error.to_string())
}

#[tokio::test]
async fn queries_the_next_nameserver_if_the_first_is_silent_or_refuses() {
    let folder = TempDir::new().unwrap();
    for first in [Behaviour::Silent, Behaviour::Refusing] {
        let (port, queries) = serve([127, 0, 0, 2], 0, first).await;
        serve([127, 0, 0, 3], port, first).await;
        serve([127, 0, 0, 4], port, Behaviour::Knowing).await;
        // A resolver that waits for one nameserver after the other misses the deadline of the look-up.
        assert!(QUERY_TIMEOUT * 2 > WITHIN);
        let nameservers = "nameserver 127.0.0.2\nnameserver 127.0.0.3\nnameserver 127.0.0.4\n";
        let resolver = host(&folder, "", nameservers, port);
        assert_eq!(dial(&resolver, "ctl.test").await, Ok(LIVE), "{first:?}");
        assert!(!queries.lock().is_empty(), "the first one was not queried");
    }
}

#[tokio::test]
async fn tries_search_domains_even_if_ipv6_queries_are_ignored() {
    let folder = TempDir::new().unwrap();
    let (port, queries) = serve([127, 0, 0, 2], 0, Behaviour::IgnoringIpv6).await;
    let resolv_conf = "nameserver 127.0.0.2\nsearch default.svc.cluster.local svc.cluster.local\noptions ndots:5\n";
    let resolver = host(&folder, "", resolv_conf, port);
    assert_eq!(dial(&resolver, "ctl.test").await, Ok(LIVE));
    assert!(
        queries.lock().contains(&"ctl.test.svc.cluster.local.".to_owned()),
        "{queries:?}"
    );
    queries.lock().clear();
    assert_eq!(dial(&resolver, "ctl.test.").await, Ok(LIVE));
    assert!(queries.lock().iter().all(|name| name == "ctl.test."), "{queries:?}");
}

#[tokio::test]
async fn a_name_in_the_hosts_file_needs_no_nameserver() {
    let folder = TempDir::new().unwrap();
    // No route leads to the first address.
    let resolver = host(
        &folder,
        "2001:db8::dead ctl.test\n127.0.0.1 ctl.test\n",
        "nameserver 127.0.0.2\n",
        9,
    );
    assert_eq!(dial(&resolver, "ctl.test").await, Ok(LIVE));
}

#[tokio::test]
async fn distinguishes_an_unknown_name_from_a_refusal() {
    let folder = TempDir::new().unwrap();
    for (behaviour, reason) in [
        (Behaviour::Knowing, "know no address"),
        (Behaviour::Refusing, "nameserver 127.0.0.2"),
    ] {
        let (port, _) = serve([127, 0, 0, 2], 0, behaviour).await;
        let resolver = host(&folder, "", "nameserver 127.0.0.2\n", port);
        let error = dial(&resolver, "other.test").await.unwrap_err();
        assert!(
            error.starts_with("cannot resolve other.test: ") && error.contains(reason),
            "{error}"
        );
    }
}

#[tokio::test]
async fn a_second_look_up_skips_the_search_domains() {
    let folder = TempDir::new().unwrap();
    let (port, queries) = serve([127, 0, 0, 2], 0, Behaviour::Knowing).await;
    let resolver = host(
        &folder,
        "",
        "nameserver 127.0.0.2\nsearch a.local b.local\noptions ndots:5\n",
        port,
    );
    resolver.check("ctl.test").await.unwrap();
    assert!(queries.lock().drain(..).any(|name| name == "ctl.test.b.local."));
    resolver.check("ctl.test").await.unwrap();
    assert!(queries.lock().iter().all(|name| name == "ctl.test."), "{queries:?}");
}

#[tokio::test]
async fn only_an_answer_takes_the_addresses_of_a_family_away() {
    let folder = TempDir::new().unwrap();
    let earlier = IpAddr::V6(std::net::Ipv6Addr::LOCALHOST);
    for (behaviour, expected) in [
        (Behaviour::IgnoringIpv6, &[earlier, LIVE][..]),
        (Behaviour::Knowing, &[LIVE]),
    ] {
        let (port, _) = serve([127, 0, 0, 2], 0, behaviour).await;
        let resolver = host(&folder, "", "nameserver 127.0.0.2\n", port);
        resolver.restore([("ctl.test".to_owned(), vec![earlier])].into());
        let mut look_up = resolver.resolve("ctl.test");
        let name = ServerName::new(&resolver, "ctl.test".to_owned());
        name.remember(&look_up.wait_for(|progress| progress.outcome.is_some()).await.unwrap());
        assert_eq!(name.known(), expected);
    }
}

#[tokio::test]
async fn a_refusal_is_no_denial_of_a_name() {
    let folder = TempDir::new().unwrap();
    for (behaviour, is_denied) in [(Behaviour::Knowing, true), (Behaviour::Refusing, false)] {
        let (port, _) = serve([127, 0, 0, 2], 0, behaviour).await;
        let name = ServerName::new(
            &host(&folder, "", "nameserver 127.0.0.2\n", port),
            "other.test".to_owned(),
        );
        name.addresses().await.unwrap_err();
        assert_eq!(name.unresolved().unwrap().denied_since.is_some(), is_denied);
    }
}

#[test]
fn a_change_of_a_large_hosts_file_takes_effect() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let shortcuts = Shortcuts::default();
    for address in ["127.0.0.1", "127.0.0.10"] {
        std::fs::write(&file, "0.0.0.0 blocked.test\n".repeat(4_000) + address + " ctl.test").unwrap();
        assert_eq!(shortcuts.listed(file.path(), "ctl.test")[0].to_string(), address);
    }
}
