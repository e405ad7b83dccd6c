//! Ports for processes that must restart at the same address.
//!
//! Port 0 does not work for them: while a process is down, the system could give its port to an outgoing connection.
//! These ports are below the range for outgoing connections.

use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicU16, Ordering};

use tokio::net::TcpSocket;

/// The first port.
const FIRST: u16 = 16_000;
/// The number of ports, all below 32,768.
const COUNT: u16 = 16_000;

/// A free port of the loopback interface that no other caller in this process gets.
pub fn free_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    // Test binaries that run at the same time start at different ports.
    let begin = u16::try_from(std::process::id() * 61 % u32::from(COUNT)).unwrap();
    for _ in 0..COUNT {
        let offset = begin.wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed)) % COUNT;
        // It does not listen: the child of another test may inherit it for a moment, and would keep the port.
        let probe = TcpSocket::new_v4().unwrap();
        probe.set_reuseaddr(true).unwrap();
        if probe.bind((Ipv4Addr::LOCALHOST, FIRST + offset).into()).is_ok() {
            return FIRST + offset;
        }
    }
    panic!("no free port from {FIRST} on");
}
