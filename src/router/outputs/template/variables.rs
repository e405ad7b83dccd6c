//! The variables of a template. They note each service and attribute that the template asks for in vain, because
//! filters hide such mistakes even in minijinja's strict mode.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use minijinja::value::{Enumerator, Object, Serde};
use minijinja::{Value, context};
use parking_lot::Mutex;
use serde::Serialize;

use super::names::Resolved;
use crate::outputs::view::KIND_PRIMARY;
use crate::outputs::{AddressView, ListView};

/// The attribute of a server that holds its IP addresses, each with the port. A template can read it, but a loop over
/// the server's attributes leaves it out.
pub(super) const RESOLVED: &str = "resolved";
/// A multicast address. The kernel refuses a TCP connection to it at once, whatever port a template adds.
const PLACEHOLDER: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(224, 0, 0, 0), 1);

/// What one rendering has asked for.
#[derive(Debug, Default)]
pub(super) struct Notes {
    /// The first missing service; empty if the template lists the services, and there is none.
    pub(super) service: Option<String>,
    /// The missing attributes of servers and controllers.
    pub(super) attributes: BTreeSet<String>,
    /// The last attribute that was null.
    pub(super) null: Option<String>,
}

#[derive(Debug)]
struct Services {
    all: BTreeMap<String, Value>,
    notes: Arc<Mutex<Notes>>,
}

/// An address or a controller.
#[derive(Debug)]
struct Record {
    fields: Value,
    /// The value of the attribute `resolved`; `None` for a controller, which has no such attribute.
    resolved: Option<Value>,
    notes: Arc<Mutex<Notes>>,
}

pub(super) fn of(list: &ListView, names: &Resolved, notes: &Arc<Mutex<Notes>>) -> Value {
    let mut for_clients = BTreeMap::new();
    let mut all_servers = BTreeMap::new();
    for (name, addresses) in &list.services {
        let records: Value = addresses
            .iter()
            .map(|address| address_record(address, names, notes))
            .collect();
        let offered = if list.kinds[name] == KIND_PRIMARY {
            Value::from(vec![primary_record(addresses, names, notes)])
        } else {
            records.clone()
        };
        for_clients.insert(name.to_string(), offered);
        all_servers.insert(name.to_string(), records);
    }
    let services = |all| {
        Value::from_object(Services {
            all,
            notes: notes.clone(),
        })
    };
    context! {
        cluster => list.cluster.to_string(),
        version => &list.version,
        controllers => list.controllers.iter().map(|controller| record(controller, None, notes)).collect::<Value>(),
        services => services(for_clients),
        all_servers => services(all_servers),
        kinds => Value::from(Serde(&list.kinds)),
    }
}

/// The only server that the clients of a service with a primary may reach.
fn primary_record(addresses: &[AddressView], names: &Resolved, notes: &Arc<Mutex<Notes>>) -> Value {
    let Some(primary) = addresses.iter().find(|address| address.primary) else {
        return placeholder_record(notes);
    };
    // nginx refuses an upstream whose only server is a backup.
    let primary = AddressView {
        backup: false,
        ..primary.clone()
    };
    address_record(&primary, names, notes)
}

/// Stands in for an unknown primary, because nginx refuses an upstream without a server.
fn placeholder_record(notes: &Arc<Mutex<Notes>>) -> Value {
    let fields = serde_json::json!({
        "address": PLACEHOLDER, "host": PLACEHOLDER.ip(), "ip": PLACEHOLDER.ip(), "port": PLACEHOLDER.port(),
        "controller": 0, "name": "placeholder", "zone": null, "drained": false, "backup": false, "primary": false,
    });
    record(&fields, Some(vec![PLACEHOLDER.to_string()].into()), notes)
}

fn address_record(address: &AddressView, names: &Resolved, notes: &Arc<Mutex<Notes>>) -> Value {
    // A name whose look-up has failed gets an empty list. An IP address, or a name that was not looked up, stands for
    // itself.
    let resolved = match names.get(&address.backend.address) {
        Some(found) => found.iter().flatten().map(ToString::to_string).collect(),
        None => vec![address.backend.address.to_string()],
    };
    record(address, Some(resolved.into()), notes)
}

fn record(fields: &impl Serialize, resolved: Option<Value>, notes: &Arc<Mutex<Notes>>) -> Value {
    Value::from_object(Record {
        fields: Value::from(Serde(fields)),
        resolved,
        notes: notes.clone(),
    })
}

impl Object for Services {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let found = key.as_str().and_then(|name| self.all.get(name)).cloned();
        if found.is_none() {
            self.notes.lock().service.get_or_insert_with(|| key.to_string());
        }
        found
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        if self.all.is_empty() {
            self.notes.lock().service.get_or_insert_default();
        }
        Enumerator::Values(self.all.keys().map(Value::from).collect())
    }
}

impl Object for Record {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let field = self.fields.get_item(key).ok().filter(|value| !value.is_undefined());
        let found = field.or_else(|| self.resolved.clone().filter(|_| key.as_str() == Some(RESOLVED)));
        match &found {
            None => {
                self.notes.lock().attributes.insert(key.to_string());
            }
            Some(value) if value.is_none() => self.notes.lock().null = Some(key.to_string()),
            Some(_) => {}
        }
        found
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Values(self.fields.try_iter().into_iter().flatten().collect())
    }
}
