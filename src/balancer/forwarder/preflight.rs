//! Tries the forwarders of a changed configuration before any running forwarder gives up its port.

use std::io::ErrorKind;

use super::config::Forward;
use super::port::covers;
use super::sockets;
use pilothouse_domain::controller_list::{Catalog, ControllerList};

/// Returns a warning for each `working` forwarder that `next` removes. `running` are the forwarders of the current
/// configuration, and `working` are those among them that report no error.
///
/// # Errors
/// If `next` removes a working forwarder and also adds one that cannot work, which is how a typo looks. If it removes
/// none, an added forwarder may wait for its service or its port.
pub(super) fn check(
    running: &[Forward],
    working: &[Forward],
    next: &[Forward],
    list: &ControllerList,
) -> Result<Vec<String>, String> {
    let removed = Vec::from_iter(working.iter().filter(|old| !contains(next, old)));
    let Some(lost) = removed.first() else {
        return Ok(Vec::new());
    };
    for added in next.iter().filter(|new| !contains(running, new)) {
        if let Some(reason) = obstacle(added, &removed, list) {
            return Err(format!(
                "the working forwarder {} would end, and {} cannot work: {reason}; correct it, or remove the old \
                 forwarder in a reload of its own",
                lost.name(),
                added.name()
            ));
        }
    }
    Ok(removed
        .iter()
        .map(|old| format!("the forwarder {} is removed", old.name()))
        .collect())
}

fn contains(forwarders: &[Forward], wanted: &Forward) -> bool {
    forwarders
        .iter()
        .any(|other| other.service == wanted.service && other.listen == wanted.listen)
}

/// Why an added forwarder cannot work, once the `removed` ones have given up their ports.
fn obstacle(added: &Forward, removed: &[&Forward], list: &ControllerList) -> Option<String> {
    let catalog = Catalog::of(list);
    let Some(backends) = catalog.get(&added.service) else {
        return Some(format!("the list has no such service, only {}", catalog.names()));
    };
    let port = added.listen.port();
    for server in backends
        .iter()
        .map(|backend| backend.address.endpoint())
        .filter(|server| server.port() == port)
    {
        // A server on this host gets the port if it has the forwarder's address, or if it has not started yet.
        let own = server
            .address()
            .filter(|ip| sockets::is_own(*ip))
            .map(|ip| (ip, port).into());
        if let Some(at) = own.filter(|at| covers(added.listen, *at) || !sockets::is_in_use(*at)) {
            return Some(format!("its port is left to the server on this host, at {at}"));
        }
    }
    // The socket is bound only as a test, and is closed at once.
    let error = sockets::bind(added.listen).err()?;
    if error.kind() == ErrorKind::AddrInUse {
        // A busy port is no obstacle if the added forwarder inherits the listener, or if the removed forwarders account
        // for all listeners at that port.
        let is_inherited = removed.iter().any(|old| old.listen == added.listen);
        let freed = removed.iter().filter(|old| old.listen.port() == port).count();
        let is_freed = freed > 0 && sockets::listeners_at(port) <= freed;
        if is_inherited || is_freed {
            return None;
        }
    }
    Some(format!("cannot listen: {error}"))
}
