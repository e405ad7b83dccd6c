//! A nameserver. `host-N.test` is host N, and `seed.test` is a member that the operator keeps current.

use std::cell::Cell;
use std::fs;
use std::rc::Rc;

use tokio::net::UdpSocket;
use tokio::task::spawn_local;

use crate::clock::pause;
use crate::host::Host;
use crate::plan::Names;

const HEADER_BYTES: usize = 12;
const TYPE_A: u8 = 1;

pub(crate) struct Nameserver {
    pub(crate) names: Names,
    pub(crate) seed: Cell<Host>,
    /// Whether answers are late, empty, or name another host.
    pub(crate) wrong: Cell<bool>,
}

impl Nameserver {
    pub(crate) async fn start(&'static self) {
        let dead = (self.names == Names::DeadNameserverFirst).then_some(Host::DEAD);
        let lines = dead
            .into_iter()
            .chain([Host::NAMESERVER])
            .map(|host| format!("nameserver {}\n", host.ip()));
        fs::create_dir("etc").unwrap();
        fs::write("etc/resolv.conf", lines.collect::<String>()).unwrap();
        let socket = Rc::new(UdpSocket::bind(Host::NAMESERVER.port(53)).await.unwrap());
        spawn_local(async move {
            let mut query = [0; 512];
            while let Ok((_, client)) = socket.recv_from(&mut query).await {
                let (socket, answer) = (socket.clone(), self.answer(&query));
                let late_ms = if self.wrong.get() && rand::random() {
                    rand::random_range(0..6_000)
                } else {
                    0
                };
                spawn_local(async move {
                    pause(late_ms).await;
                    socket.send_to(&answer, client).await
                });
            }
        });
    }

    /// RFC 1035, section 4.1.
    fn answer(&self, query: &[u8]) -> Vec<u8> {
        let question = &query[HEADER_BYTES..];
        let name_bytes = question.iter().position(|byte| *byte == 0).unwrap() + 1;
        let label = String::from_utf8_lossy(&question[1..=question[0].into()]);
        let host = label
            .strip_prefix("host-")
            .map_or(self.seed.get(), |number| Host(number.parse().unwrap()));
        let hosts = match self.names {
            _ if question[name_bytes + 1] != TYPE_A => vec![],
            _ if self.wrong.get() => (1..=3).filter(|_| rand::random_bool(0.4)).map(Host).collect(),
            Names::DeadAddressFirst => vec![Host::DEAD, host],
            _ => vec![host],
        };
        let header = [query[0], query[1], 0x81, 0x80, 0, 1, 0, hosts.len() as u8, 0, 0, 0, 0];
        let mut answer = [&header, &question[..name_bytes + 4]].concat();
        for host in hosts {
            answer.extend([0xc0, HEADER_BYTES as u8, 0, TYPE_A, 0, 1, 0, 0, 0, 0, 0, 4]);
            answer.extend(host.ip().octets());
        }
        answer
    }
}
