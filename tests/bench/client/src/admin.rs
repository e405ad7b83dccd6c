//! What an operator requests during a measurement.

use std::io;
use std::net::SocketAddr;

use prost::Message;

use crate::call::{Call, Operation, System};
use crate::http2::call_once;
use crate::messages::{AddMember, ChangeRequest, PutResponse, Readdress, TransferRequest};

const CHANGE: &str = "/pilothouse.admin.v1.Admin/Change";

/// Changes what followers follow: writes record 0, or adds and removes a second address of a member by turns.
pub(crate) async fn change(
    system: System,
    admin: SocketAddr,
    member: SocketAddr,
    id: u64,
    turn: usize,
) -> io::Result<()> {
    if system != System::Pilothouse {
        let write = Call {
            system,
            operation: Operation::Write,
        };
        return call_once(admin, write.path(), &write.request(0)).await.map(drop);
    }
    let addresses = [
        format!("http://{member}"),
        format!("http://localhost:{}", member.port()),
    ];
    let readdress = Some(Readdress {
        id,
        router: addresses[..2 - turn % 2].to_vec(),
    });
    call_once(admin, CHANGE, &ChangeRequest { readdress, add: None }.encode_to_vec())
        .await
        .map(drop)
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
