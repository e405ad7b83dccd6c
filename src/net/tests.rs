//! Dials over real sockets on loopback, with scripted look-ups.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep_until, timeout};

use super::resolver::{ADDRESSES_MAX, LOOKUPS_MAX};
use super::*;
use pilothouse_domain::endpoint::Endpoint;

const WITHIN: Duration = Duration::from_secs(2);
/// A deadline that outlasts any test, and the longest wait of a test.
const NEVER: Duration = Duration::from_secs(3_600);
const SOON: Duration = Duration::from_secs(30);
/// Deadline of a look-up. It is longer than the time after which one counts as late.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// An address without a listener, which refuses connections.
const DEAD: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 9));

/// Addresses, each with the delay in ms before it arrives, and the result of the look-up; `None` never ends.
type Script = (Vec<(u64, IpAddr)>, Option<Result<(), String>>);

#[derive(Debug, Default)]
struct ScriptedLookup {
    scripts: Mutex<HashMap<String, Script>>,
    asked: Mutex<Vec<String>>,
}

impl ScriptedLookup {
    fn script(&self, name: &str, addresses: &[(u64, IpAddr)], end: Option<Result<(), String>>) {
        self.scripts.lock().insert(name.into(), (addresses.to_vec(), end));
    }

    fn asked(&self) -> usize {
        self.asked.lock().len()
    }
}

impl Lookup for ScriptedLookup {
    fn resolve(&self, name: String, found: AddressSink) -> BoxFuture<'static, Result<(), String>> {
        let (addresses, end) = self.scripts.lock().get(&name).cloned().unwrap_or_default();
        self.asked.lock().push(name);
        Box::pin(async move {
            for (after_ms, address) in addresses {
                sleep_until(Instant::now() + Duration::from_millis(after_ms)).await;
                found.add(&[address]);
            }
            match end {
                Some(end) => end,
                None => std::future::pending().await,
            }
        })
    }
}

fn resolver() -> (Resolver, Arc<ScriptedLookup>) {
    resolver_with(LOOKUP_TIMEOUT)
}

fn resolver_with(lookup_timeout: Duration) -> (Resolver, Arc<ScriptedLookup>) {
    let scripted = Arc::new(ScriptedLookup::default());
    (Resolver::new(scripted.clone(), lookup_timeout), scripted)
}

/// Listens on a loopback address and returns the port.
async fn listen(at: [u8; 4], port: u16) -> (TcpListener, u16) {
    let listener = TcpListener::bind((Ipv4Addr::from(at), port)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    (listener, port)
}

fn ip(last: u8) -> IpAddr {
    IpAddr::from([127, 0, 0, last])
}

fn endpoint(host: &str, port: u16) -> Endpoint {
    format!("http://{host}:{port}").parse().unwrap()
}

/// Returns the address of the peer. The peer at `silent` never completes, the one at `wrong` is another process.
fn handshake(silent: Option<IpAddr>, wrong: Option<IpAddr>) -> Handshake<IpAddr> {
    Arc::new(move |stream: TcpStream| {
        Box::pin(async move {
            let peer = stream.peer_addr().unwrap().ip();
            if Some(peer) == silent {
                std::future::pending::<()>().await;
            }
            if Some(peer) == wrong {
                Err((Stage::Tls, "controller 2 answers there".into()))
            } else {
                Ok(peer)
            }
        })
    })
}

async fn dial(resolver: &Resolver, to: &Endpoint, shake: Handshake<IpAddr>) -> Result<IpAddr, DialError> {
    connect(resolver, to, WITHIN, shake).await
}

#[tokio::test]
async fn a_silent_or_wrong_address_does_not_block_the_right_one() {
    let (resolver, scripted) = resolver();
    let (_first, port) = listen([127, 0, 0, 1], 0).await;
    let (_second, _) = listen([127, 0, 0, 2], port).await;
    scripted.script("ctl.test", &[(0, DEAD), (0, ip(1)), (0, ip(2))], Some(Ok(())));
    let to = endpoint("ctl.test", port);
    let dialed = timeout(SOON, connect(&resolver, &to, NEVER, handshake(Some(ip(1)), None))).await;
    assert_eq!(dialed.expect("it waited for the silent address"), Ok(ip(2)));
    assert_eq!(dial(&resolver, &to, handshake(None, Some(ip(1)))).await, Ok(ip(2)));
}

#[tokio::test]
async fn uses_one_address_family_while_the_other_is_not_answered() {
    let (resolver, scripted) = resolver();
    let (_listener, port) = listen([127, 0, 0, 1], 0).await;
    scripted.script("ctl.test", &[(0, ip(1))], None);
    assert_eq!(
        dial(&resolver, &endpoint("ctl.test", port), handshake(None, None)).await,
        Ok(ip(1))
    );
}

#[tokio::test]
async fn tries_an_address_that_arrives_after_others_failed() {
    let (resolver, scripted) = resolver();
    let (_listener, port) = listen([127, 0, 0, 1], 0).await;
    scripted.script("ctl.test", &[(0, DEAD), (100, ip(1))], Some(Ok(())));
    assert_eq!(
        dial(&resolver, &endpoint("ctl.test", port), handshake(None, None)).await,
        Ok(ip(1))
    );
}

#[tokio::test]
async fn uses_the_last_good_address_when_nameservers_fail_or_are_silent() {
    let (resolver, scripted) = resolver_with(NEVER);
    let (_listener, port) = listen([127, 0, 0, 1], 0).await;
    let to = endpoint("ctl.test", port);
    scripted.script("ctl.test", &[(0, ip(1))], Some(Ok(())));
    assert_eq!(dial(&resolver, &to, handshake(None, None)).await, Ok(ip(1)));
    scripted.script("ctl.test", &[], Some(Err("refused".into())));
    assert_eq!(dial(&resolver, &to, handshake(None, None)).await, Ok(ip(1)));
    scripted.script("ctl.test", &[], None);
    let dialed = timeout(SOON, dial(&resolver, &to, handshake(None, None))).await;
    assert_eq!(dialed.expect("it waited for the nameservers"), Ok(ip(1)));
}

#[tokio::test]
async fn uses_the_last_good_address_after_an_hour_without_nameservers() {
    let (resolver, scripted) = resolver();
    let (_listener, port) = listen([127, 0, 0, 1], 0).await;
    let to = endpoint("ctl.test", port);
    scripted.script("ctl.test", &[(0, ip(1))], Some(Ok(())));
    assert_eq!(dial(&resolver, &to, handshake(None, None)).await, Ok(ip(1)));
    scripted.script("ctl.test", &[], Some(Err("unreachable".into())));
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(3_600)).await;
    tokio::time::resume();
    assert_eq!(dial(&resolver, &to, handshake(None, None)).await, Ok(ip(1)));
}

#[tokio::test]
async fn remembers_the_new_address_of_a_name_that_moved() {
    let (resolver, scripted) = resolver();
    let (_first, port) = listen([127, 0, 0, 1], 0).await;
    let (_second, _) = listen([127, 0, 0, 2], port).await;
    let to = endpoint("ctl.test", port);
    for moved_to in [ip(1), ip(2)] {
        scripted.script("ctl.test", &[(0, moved_to)], Some(Ok(())));
        assert_eq!(dial(&resolver, &to, handshake(None, None)).await, Ok(moved_to));
        assert_eq!(resolver.last_good("ctl.test"), [moved_to]);
    }
    // A new address that does not answer replaces nothing.
    scripted.script("ctl.test", &[(0, DEAD)], Some(Ok(())));
    assert_eq!(dial(&resolver, &to, handshake(None, None)).await, Ok(ip(2)));
    assert_eq!(resolver.last_good("ctl.test"), [ip(2)]);
    resolver.forget("ctl.test.");
    assert_eq!(resolver.last_good("ctl.test"), [] as [IpAddr; 0]);
}

#[tokio::test]
async fn a_look_up_ends_at_its_deadline_and_the_error_names_the_stage() {
    let (resolver, scripted) = resolver();
    scripted.script("ctl.test", &[], None);
    let began = Instant::now();
    let to = endpoint("ctl.test", 1);
    let dialling = timeout(LOOKUP_TIMEOUT * 3, dial(&resolver, &to, handshake(None, None)));
    let error = dialling.await.expect("a look-up has a deadline").unwrap_err();
    assert_eq!(
        error.to_string(),
        "cannot resolve ctl.test: no nameserver answered within 2s"
    );
    assert_eq!(error.stage(), Stage::Resolve);
    assert!(began.elapsed() >= LOOKUP_TIMEOUT);
}

#[tokio::test]
async fn concurrent_look_ups_of_one_name_are_joined() {
    let (resolver, scripted) = resolver();
    scripted.script("ctl.test", &[], None);
    let to = endpoint("ctl.test", 1);
    let dials = (0..50).map(|_| dial(&resolver, &to, handshake(None, None)));
    assert!(futures::future::join_all(dials).await.iter().all(Result::is_err));
    assert_eq!(scripted.asked(), 1);
}

#[tokio::test]
async fn limits_concurrent_look_ups() {
    let (resolver, scripted) = resolver();
    let to = |number| endpoint(&format!("ctl-{number}.test"), 1);
    for number in 0..2 * LOOKUPS_MAX {
        scripted.script(&format!("ctl-{number}.test"), &[], None);
    }
    let dials = (0..2 * LOOKUPS_MAX).map(|number| {
        let (resolver, to) = (&resolver, to(number));
        async move { dial(resolver, &to, handshake(None, None)).await }
    });
    let dials = timeout(LOOKUP_TIMEOUT / 2, futures::future::join_all(dials)).await;
    assert!(dials.is_err(), "the look-ups go on");
    assert_eq!(scripted.asked(), LOOKUPS_MAX);
}

#[tokio::test]
async fn queries_absolute_names_unchanged_and_never_localhost() {
    let (resolver, scripted) = resolver();
    let (_listener, port) = listen([127, 0, 0, 1], 0).await;
    scripted.script("ctl.test.", &[(0, ip(1))], Some(Ok(())));
    assert_eq!(
        dial(&resolver, &endpoint("ctl.test.", port), handshake(None, None)).await,
        Ok(ip(1))
    );
    assert_eq!(
        dial(&resolver, &endpoint("localhost", port), handshake(None, None)).await,
        Ok(ip(1))
    );
    assert_eq!(*scripted.asked.lock(), ["ctl.test."]);
}

#[tokio::test]
async fn limits_the_addresses_of_a_name() {
    let (resolver, scripted) = resolver();
    let (_listener, port) = listen([127, 0, 0, 1], 0).await;
    let dead: Vec<_> = (10..30).map(|last| (0, ip(last))).collect();
    scripted.script("ctl.test", &dead, Some(Ok(())));
    let DialError::Unreached {
        failures,
        unresolved: None,
    } = dial(&resolver, &endpoint("ctl.test", port), handshake(None, None))
        .await
        .unwrap_err()
    else {
        panic!("it was resolved")
    };
    assert_eq!(failures.len(), ADDRESSES_MAX);
}

#[test]
fn runtime_shutdown_does_not_wait_for_look_ups() {
    let (resolver, scripted) = resolver_with(NEVER);
    scripted.script("ctl.test", &[], None);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let dialing = async { dial(&resolver, &endpoint("ctl.test", 1), handshake(None, None)).await };
    runtime
        .block_on(async { timeout(Duration::from_millis(50), dialing).await })
        .unwrap_err();
    let (end, ended) = std::sync::mpsc::sync_channel(1);
    std::thread::spawn(move || {
        drop(runtime);
        end.send(())
    });
    ended.recv_timeout(SOON).unwrap();
}
