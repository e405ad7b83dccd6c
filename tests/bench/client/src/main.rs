//! The client of `tests/bench/run`: it sends the same load to etcd and to Pilothouse, and prints its measurements as
//! JSON.
//!
//! It starts and stops no servers, and knows nothing about their processes.

mod admin;
mod bare;
mod call;
mod consumer;
mod echo;
mod first;
mod fleet;
mod followers;
mod http2;
mod leases;
mod load;
mod messages;
mod own_records;
mod probe;
mod registry;
mod script;
mod send;
mod session;
mod streams;
mod transport;

use std::error::Error;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use followers::Followers;
use transport::Authority;

const USAGE: &str = "usage:
  bench-client load CALL MEMBERS CLIENTS RECORDS WARM_UP_S SECONDS
  bench-client own-records CALL MEMBERS CLIENTS RECORDS AUTHORITY SECONDS
  bench-client first CALL MEMBERS RECORD AUTHORITY
  bench-client probe CALL MEMBERS RECORD
  bench-client fan-out KIND MEMBER COUNT PER_CONNECTION AUTHORITY ADMIN ID CHANGES
  bench-client verdicts MEMBER COUNT AUTHORITY ADDRESSES CHANGES
  bench-client leases MEMBER COUNT AUTHORITY INTERVAL_S
  bench-client storm KIND MEMBERS COUNT AUTHORITY
  bench-client fleet MEMBERS RECORD COUNT AUTHORITY
  bench-client registry SYSTEM prepare MEMBER
  bench-client registry SYSTEM latency MEMBER CONSUMERS RECORD COUNT
  bench-client registry SYSTEM load MEMBER CONSUMERS RECORD COUNT WRITERS
  bench-client registry SYSTEM list MEMBER COUNT PAGE
  bench-client send ADDRESS PATH FILE
  bench-client readdress ADMIN MEMBER ID TURN AUTHORITY
  bench-client transfer SYSTEM ADMIN MEMBER ID
  bench-client add-learner SYSTEM ADMIN PEER
  bench-client floor ECHO FOLLOWERS ADMIN
SYSTEM is etcd, pilothouse or floor. CALL is SYSTEM-write, -rewrite, -read, -local-read or -status.
KIND is SYSTEM-watch or -session; in a system without sessions, both are watches.
MEMBERS are addresses with commas. CONSUMERS has the address of a member for each consumer, and may be empty.
AUTHORITY is the folder of `pilothouse pki init` with an identity in admin/, or `plain`.";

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
            let (clients, records) = (clients.parse()?, 0..records.parse()?);
            let measured = load::run(call, &members, clients, records, time(warm_up_s)?, time(seconds)?).await?;
            println!("{measured}");
        }
        ["first", call, members, record, authority] => {
            first::success(
                call.parse()?,
                &addresses(members)?,
                record.parse()?,
                &authority.parse()?,
            )
            .await?;
        }
        ["own-records", call, members, clients, records, authority, seconds] => {
            let (call, members, clients) = (call.parse()?, addresses(members)?, clients.parse()?);
            let routers = authority.parse::<Authority>()?.routers(0..records.parse()?)?;
            let measured = own_records::run(call, &members, clients, routers, time(seconds)?).await?;
            println!("{measured}");
        }
        ["probe", call, members, record] => {
            let measured = probe::run(call.parse()?, &addresses(members)?, record.parse()?).await?;
            println!("{measured}");
        }
        ["fan-out", kind, member, count, sharing, authority, admin, id, changes] => {
            let (authority, admin) = (authority.parse::<Authority>()?, admin.parse()?);
            let routers = authority.routers(0..count.parse()?)?;
            let all = Followers::connect(kind.parse()?, &[member.parse()?], routers, sharing.parse()?).await?;
            let measured = all.change(authority.admin(), admin, id.parse()?, changes.parse()?);
            println!("{}", measured.await?);
        }
        ["verdicts", member, count, authority, forwarded, changes] => {
            let routers = authority.parse::<Authority>()?.routers(0..count.parse()?)?;
            Followers::verdicts(member.parse()?, routers, addresses(forwarded)?, changes.parse()?).await?;
        }
        ["leases", member, count, authority, interval_s] => {
            let clients = authority.parse::<Authority>()?.routers(0..count.parse()?)?;
            leases::run(member.parse()?, clients, time(interval_s)?).await?;
        }
        ["storm", kind, members, count, authority] => {
            let routers = authority.parse::<Authority>()?.routers(0..count.parse()?)?;
            Followers::reconnect(kind.parse()?, &addresses(members)?, routers).await?;
        }
        ["fleet", seeds, record, count, authority] => {
            let (first, count): (u64, u64) = (record.parse()?, count.parse()?);
            let routers = authority.parse::<Authority>()?.routers(first..first + count)?;
            fleet::run(&addresses(seeds)?, first as usize, routers).await?;
        }
        ["registry", system, ref command @ ..] => println!("{}", registry::run(system.parse()?, command).await?),
        ["send", address, path, file] => {
            println!("{}", send::run(address.parse()?, path, &std::fs::read(file)?).await?)
        }
        ["readdress", admin, member, id, turn, authority] => {
            let (system, transport) = (call::System::Pilothouse, authority.parse::<Authority>()?.admin());
            let (admin, member) = (admin.parse()?, member.parse()?);
            let began = admin::change(system, &transport, admin, member, id.parse()?, turn.parse()?).await?;
            println!("{}", script::unix_s(began));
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
    members.split_terminator(',').map(str::parse).collect()
}

fn time(seconds: &str) -> Result<Duration, std::num::ParseFloatError> {
    seconds.parse().map(Duration::from_secs_f64)
}
