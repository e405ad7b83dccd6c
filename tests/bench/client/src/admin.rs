//! What an operator requests during a measurement.

use std::io;
use std::net::SocketAddr;

use prost::Message;
use tokio::time::Instant;

use crate::call::{Call, Operation, System};
use crate::http2::Connection;
use crate::messages::{AddMember, ChangeRequest, PutResponse, Readdress, TransferRequest};
use crate::transport::Transport;

const CHANGE: &str = "/pilothouse.admin.v1.Admin/Change";

/// Changes what followers follow: writes record 0, or adds and removes a second address of a member by turns.
/// Returns the time of the request, which follows the handshake.
pub(crate) async fn change(
    system: System,
    transport: &Transport,
    admin: SocketAddr,
    member: SocketAddr,
    id: u64,
    turn: usize,
) -> io::Result<Instant> {
    let (path, request) = if system == System::Pilothouse {
        let addresses =
            ["127.0.0.1", "localhost"].map(|host| format!("{}://{host}:{}", transport.scheme(), member.port()));
        let readdress = Some(Readdress {
            id,
            router: addresses[..2 - turn % 2].to_vec(),
        });
        (CHANGE, ChangeRequest { readdress, add: None }.encode_to_vec())
    } else {
        let operation = Operation::Write;
        let write = Call { system, operation };
        (write.path(), write.request(0))
    };
    let link = transport.open(admin, path).await?;
    let began = Instant::now();
    link.call_once(&request).await.map(|_| began)
}

/// Hands leadership to a member. etcd chooses its own ids, so there the member is asked for it.
pub(crate) async fn transfer(system: System, admin: SocketAddr, member: SocketAddr, id: u64) -> io::Result<()> {
    let (path, to) = if system == System::Etcd {
        let status = call_once(
            member,
            Call {
                system,
                operation: Operation::Status,
            }
            .path(),
            &[],
        )
        .await?;
        // All responses of etcd begin with the same header.
        let header = PutResponse::decode(&status[..])?.header.unwrap_or_default();
        ("/etcdserverpb.Maintenance/MoveLeader", header.member_id)
    } else {
        ("/pilothouse.admin.v1.Admin/Transfer", id)
    };
    call_once(admin, path, &TransferRequest { to }.encode_to_vec())
        .await
        .map(drop)
}

pub(crate) async fn add_learner(system: System, admin: SocketAddr, peer: SocketAddr) -> io::Result<()> {
    let add = AddMember {
        peer: format!("http://{peer}"),
        is_learner: system == System::Etcd,
    };
    let (path, request) = if system == System::Etcd {
        ("/etcdserverpb.Cluster/MemberAdd", add.encode_to_vec())
    } else {
        (
            CHANGE,
            ChangeRequest {
                add: Some(add),
                readdress: None,
            }
            .encode_to_vec(),
        )
    };
    call_once(admin, path, &request).await.map(drop)
}

async fn call_once(server: SocketAddr, path: &str, request: &[u8]) -> io::Result<Vec<u8>> {
    Connection::open(server, path).await?.call_once(request).await
}
