//! Lets the commands that take a controller's id also take its name or its host.

use std::str::FromStr;

use super::status;
use pilothouse_console::flags::Reach;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::failure::Failure;
use pilothouse_domain::host_names::{NamedMember, meant_by};
use pilothouse_domain::ids::{ControllerId, InvalidId};
use pilothouse_domain::text::excerpt;
use pilothouse_proto::admin::MemberStatus;

const SHOWN_CHARS_MAX: usize = 100;

/// A controller as the operator has typed it.
#[derive(Debug, Clone)]
pub enum IdOrName {
    Id(ControllerId),
    /// The name or the host of a member.
    Name(String),
}

impl FromStr for IdOrName {
    type Err = InvalidId;

    /// A number is always an id, even if a controller has it as its name.
    fn from_str(text: &str) -> Result<Self, InvalidId> {
        if text.bytes().all(|byte| byte.is_ascii_digit()) {
            return text.parse().map(Self::Id);
        }
        Ok(Self::Name(text.to_owned()))
    }
}

impl IdOrName {
    /// Returns the id. For a name, it asks the cluster for its members, and prints the id that it has found.
    pub(crate) async fn resolve(&self, reach: &Reach, console: Console) -> Result<ControllerId, Failure> {
        let name = match self {
            Self::Id(id) => return Ok(*id),
            Self::Name(name) => name,
        };
        let cluster = status::ask(reach).await;
        let cluster = cluster.map_err(|failure| failure.doing("cannot look up the name of the controller"))?;
        let id = id_of(name, &cluster.members)?;
        console.note(&format!("{name} is controller {id}"));
        Ok(id)
    }
}

fn id_of(text: &str, members: &[MemberStatus]) -> Result<ControllerId, Failure> {
    let members = Vec::from_iter(members.iter().map(named));
    let shown = excerpt(text, SHOWN_CHARS_MAX);
    match meant_by(text, &members)[..] {
        [member] => ControllerId::new(member.id).ok_or_else(|| Failure::new(format!("{shown} has no id yet"))),
        [] => Err(Failure::usage(format!("no member has the id, name or host {shown:?}"))
            .hint(format!("the members are:{}", listed(&members)))),
        ref several => Err(
            Failure::usage(format!("{shown:?} is the name or the host of several members")).hint(format!(
                "give the id of the controller that you mean:{}",
                listed(several.iter().copied())
            )),
        ),
    }
}

fn named(member: &MemberStatus) -> NamedMember {
    NamedMember {
        id: member.id,
        name: member.name.clone(),
        peers: member.peer.iter().flat_map(|peer| peer.parse()).collect(),
    }
}

fn listed<'a>(members: impl IntoIterator<Item = &'a NamedMember>) -> String {
    let mut text = String::new();
    for member in members {
        let addresses = Vec::from_iter(member.peers.iter().map(|peer| peer.authority())).join(", ");
        text += &format!("\n  {}, named {}, at {addresses}", member.id, member.name);
    }
    text
}
