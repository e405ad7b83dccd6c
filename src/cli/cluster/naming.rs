//! Lets the commands that take a controller's id also take its name or its host.
//!
//! The parsed arguments have ids, because other programs construct them. So clap first refuses a command line with a
//! name, and `entry` then calls `accepting_names`. The command line is parsed twice more: first to find the names and
//! the way to the cluster, and then with the ids that the cluster has for those names.

use std::any::TypeId;
use std::collections::BTreeMap;
use std::ffi::OsString;

use clap::{Arg, ArgMatches, Command, FromArgMatches as _};

use super::status;
use crate::shell::flags::Reach;
use crate::shell::output::console::Console;
use crate::shell::output::exit::ExitStatus;
use crate::shell::output::failure::Failure;
use crate::shell::process::runtime::wait_for;
use pilothouse_domain::host_names::{NamedMember, meant_by};
use pilothouse_domain::ids::{ControllerId, InvalidId};
use pilothouse_domain::text::excerpt;
use pilothouse_proto::admin::MemberStatus;

/// The groups of commands that talk to a cluster. `controller join` also takes an id, but it is that of a future
/// member.
const GROUPS: [&str; 2] = ["cluster", "debug"];
const SHOWN_CHARS_MAX: usize = 100;

/// The value of an id argument in the first pass: a name, or `None` if the value is an id.
#[derive(Debug, Clone)]
struct Name(Option<String>);

/// Returns a parser that accepts the names in the command line `words` as ids. It asks the cluster for its members, and
/// prints the id of each name.
pub(crate) fn accepting_names(program: Command, words: &[OsString], console: Console) -> Result<Command, Failure> {
    let finding_names = with_id_arguments(program.clone(), &|argument| argument.value_parser(name_or_id));
    let Ok(matches) = finding_names.clone().try_get_matches_from(words) else {
        // The command line has another mistake. With this parser, the caller reports that mistake, and not the name.
        return Ok(finding_names);
    };
    let matches = innermost(&matches);
    let names = names_in(matches);
    let reach = Reach::from_arg_matches(matches).map_err(Failure::of)?;
    let mut ids = BTreeMap::new();
    wait_for(async {
        let members = status::ask(&reach).await.map_err(not_looked_up)?.members;
        for name in names {
            let id = id_of(&name, &members)?;
            console.note(&format!("{name} is controller {id}"));
            ids.insert(name, id);
        }
        Ok(ExitStatus::Done)
    })?;
    Ok(with_id_arguments(program, &|argument| {
        let ids = ids.clone();
        argument.value_parser(move |text: &str| ids.get(text).map_or_else(|| text.parse(), |id| Ok(*id)))
    }))
}

/// Whether a command line was refused because it has something other than a controller's id.
pub(crate) fn lacks_an_id(error: &clap::Error) -> bool {
    let cause = std::error::Error::source(error).and_then(|cause| cause.downcast_ref());
    matches!(cause, Some(InvalidId::NotAControllerId { .. }))
}

/// Applies `change` to each argument that takes a controller's id, in the direct subcommands of `GROUPS`.
fn with_id_arguments(mut program: Command, change: &dyn Fn(Arg) -> Arg) -> Command {
    for group in GROUPS {
        program = program.mut_subcommand(group, |commands| {
            commands.mut_subcommands(|command| {
                command.mut_args(|argument| {
                    if takes_an_id(&argument) {
                        change(argument)
                    } else {
                        argument
                    }
                })
            })
        });
    }
    program
}

fn takes_an_id(argument: &Arg) -> bool {
    argument.get_value_parser().type_id() == TypeId::of::<ControllerId>()
}

/// A number is always an id, even if a controller has it as its name.
fn name_or_id(text: &str) -> Result<Name, InvalidId> {
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        text.parse::<ControllerId>()?;
        return Ok(Name(None));
    }
    Ok(Name(Some(text.to_owned())))
}

fn innermost(matches: &ArgMatches) -> &ArgMatches {
    matches.subcommand().map_or(matches, |(_, below)| innermost(below))
}

fn names_in(matches: &ArgMatches) -> Vec<String> {
    let mut names = Vec::new();
    for argument in matches.ids() {
        if let Ok(Some(values)) = matches.try_get_many::<Name>(argument.as_str()) {
            names.extend(values.filter_map(|name| name.0.clone()));
        }
    }
    names
}

/// The failure if the cluster cannot be asked for a name. It is wrong usage, because releases without names gave that
/// exit code for any text but an id.
fn not_looked_up(failure: Failure) -> Failure {
    let (reason, hint) = failure.into_texts();
    Failure::usage(reason)
        .doing("a controller is not given by its id, and its name cannot be looked up")
        .hint(hint)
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
