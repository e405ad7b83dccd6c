//! The client of `tests/bench/run`: it sends the same load to etcd and to Pilothouse, and prints its measurements as
//! JSON.
//!
//! It starts and stops no servers, and knows nothing about their processes.

mod admin;
mod bare;
mod call;
mod echo;
mod first;
mod followers;
mod http2;
mod load;
mod messages;
mod own_records;
mod probe;
mod script;
mod session;
mod streams;
mod transport;

use std::error::Error;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use followers::Followers;
use transport::Transport;

const USAGE: &str = "usage:
  bench-client load CALL MEMBERS CLIENTS RECORDS WARM_UP_S SECONDS
  bench-client own-records CALL MEMBER CLIENTS RECORDS AUTHORITY SECONDS
  bench-client first|probe CALL MEMBERS RECORD
  bench-client fan-out KIND MEMBER COUNT PER_CONNECTION ADMIN ID CHANGES
  bench-client storm KIND MEMBERS COUNT AUTHORITY
  bench-client transfer SYSTEM ADMIN MEMBER ID
  bench-client add-learner SYSTEM ADMIN PEER
  bench-client floor ECHO FOLLOWERS ADMIN
SYSTEM is etcd, pilothouse or floor. CALL is SYSTEM-write, -rewrite, -read, -local-read or -status.
KIND is SYSTEM-watch or -session; in a system without sessions, both are watches.
MEMBERS are addresses with commas. AUTHORITY is the folder of `pilothouse pki init`, or `plain`.";

#[tokio::main]
async fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match run(&arguments.iter().map(String::as_str).collect::<Vec<_>>()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(arguments: &[&str]) -> Result<(), Box<dyn Error>> {
    match *arguments {
        ["load", call, members, clients, records, warm_up_s, seconds] => {
            let (call, members) = (call.parse()?, addresses(members)?);
            let (clients, records) = (clients.parse()?, records.parse()?);
            println!(
                "{}",
                load::run(call, &members, clients, records, time(warm_up_s)?, time(seconds)?).await?
            );
        }
        ["first", call, members, record] => {
            first::success(call.parse()?, &addresses(members)?, record.parse()?).await?;
        }
        ["own-records", call, member, clients, records, authority, seconds] => {
            let (call, member, clients) = (call.parse()?, member.parse()?, clients.parse()?);
            let routers = Transport::for_routers(authority, records.parse()?)?;
            println!(
                "{}",
                own_records::run(call, member, clients, routers, time(seconds)?).await?
            );
        }
        ["probe", call, members, record] => {
            println!(
                "{}",
                probe::run(call.parse()?, &addresses(members)?, record.parse()?).await?
            );
        }
        ["fan-out", kind, member, count, per_connection, admin, id, changes] => {
            let routers = Transport::for_routers("plain", count.parse()?)?;
            let all = Followers::connect(kind.parse()?, &[member.parse()?], routers, per_connection.parse()?).await?;
            println!("{}", all.change(admin.parse()?, id.parse()?, changes.parse()?).await?);
        }
        ["storm", kind, members, count, authority] => {
            let routers = Transport::for_routers(authority, count.parse()?)?;
            Followers::connect(kind.parse()?, &addresses(members)?, routers, 1)
                .await?
                .reconnect()
                .await?;
        }
        ["transfer", system, admin, member, id] => {
            admin::transfer(system.parse()?, admin.parse()?, member.parse()?, id.parse()?).await?;
        }
        ["add-learner", system, admin, peer] => {
            admin::add_learner(system.parse()?, admin.parse()?, peer.parse()?).await?;
        }
        ["floor", echo, followers, admin] => {
            let bare = tokio::spawn(bare::serve(followers.parse()?, admin.parse()?));
            tokio::select! {
                ended = echo::serve(echo.parse()?) => ended?,
                ended = bare => ended??,
            }
        }
        _ => return Err(USAGE.into()),
    }
    Ok(())
}

fn addresses(members: &str) -> Result<Vec<SocketAddr>, std::net::AddrParseError> {
    members.split(',').map(str::parse).collect()
}

fn time(seconds: &str) -> Result<Duration, std::num::ParseFloatError> {
    seconds.parse().map(Duration::from_secs_f64)
}
