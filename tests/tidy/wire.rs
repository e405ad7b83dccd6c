//! Checks that the protocols are append-only: a number keeps its name and type.
//!
//! `tests/data/wire.txt` lists every field, enum value and method of `proto/`. Never change or delete a line there;
//! append new ones together with the change of the protocol. Only controllers speak the peer and relay protocols, so a
//! line of those may get the prefix `retired` once the previous release no longer uses it.

use std::collections::BTreeSet;

use prost::Message;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorSet};

use super::source::document;

const RETIRED: &str = "retired ";

/// Lists the declarations of a package, as `package.Message number name type`.
struct Lister<'a> {
    package: &'a str,
    lines: Vec<String>,
}

impl Lister<'_> {
    fn message(&mut self, message: &DescriptorProto, owner: &str) {
        let path = format!("{owner}.{}", message.name());
        for field in &message.field {
            let kind = self.kind(field, message, &path);
            self.lines
                .push(format!("{path} {} {} {kind}", field.number(), field.name()));
        }
        message.enum_type.iter().for_each(|one| self.enumeration(one, &path));
        for nested in message.nested_type.iter().filter(|nested| !is_map_entry(nested)) {
            self.message(nested, &path);
        }
    }

    fn enumeration(&mut self, one: &EnumDescriptorProto, owner: &str) {
        for value in &one.value {
            self.lines
                .push(format!("{owner}.{} {} {}", one.name(), value.number(), value.name()));
        }
    }

    /// The type of a field as the protocol states it.
    fn kind(&self, field: &FieldDescriptorProto, message: &DescriptorProto, path: &str) -> String {
        if let Some(entry) = message
            .nested_type
            .iter()
            .find(|one| is_map_entry(one) && field.type_name().ends_with(one.name()))
        {
            let [key, value] = [0, 1].map(|part| self.kind(&entry.field[part], entry, path));
            return format!("map<{key}, {value}>");
        }
        let name = match field.r#type() {
            Type::Message | Type::Enum => self.short(field.type_name(), path),
            scalar => scalar.as_str_name().trim_start_matches("TYPE_").to_lowercase(),
        };
        match field.label() {
            Label::Repeated => format!("repeated {name}"),
            _ if field.proto3_optional() => format!("optional {name}"),
            _ => name,
        }
    }

    /// A type name without the scope that it shares with the place of its use.
    fn short(&self, name: &str, path: &str) -> String {
        let name = name.trim_start_matches('.');
        let without = |scope: &str| name.strip_prefix(scope)?.strip_prefix('.');
        without(path)
            .or_else(|| without(self.package))
            .unwrap_or(name)
            .to_owned()
    }
}

fn is_map_entry(message: &DescriptorProto) -> bool {
    message.options.as_ref().is_some_and(|options| options.map_entry())
}

fn declarations() -> BTreeSet<String> {
    let files = FileDescriptorSet::decode(pilothouse_proto::DESCRIPTORS).unwrap().file;
    let ours = files.iter().filter(|file| file.package().starts_with("pilothouse."));
    ours.flat_map(|file| {
        let mut lister = Lister {
            package: file.package(),
            lines: Vec::new(),
        };
        file.message_type
            .iter()
            .for_each(|message| lister.message(message, file.package()));
        file.enum_type
            .iter()
            .for_each(|one| lister.enumeration(one, file.package()));
        for (service, method) in file
            .service
            .iter()
            .flat_map(|one| one.method.iter().map(move |method| (one, method)))
        {
            let side =
                |name: &str, stream: bool| format!("{}{}", if stream { "stream " } else { "" }, lister.short(name, ""));
            let input = side(method.input_type(), method.client_streaming());
            let output = side(method.output_type(), method.server_streaming());
            let (service, name) = (service.name(), method.name());
            let line = format!("{}.{service} {name}({input}) returns ({output})", file.package());
            lister.lines.push(line);
        }
        lister.lines
    })
    .collect()
}

#[test]
fn the_protocols_are_append_only() {
    let now = declarations();
    let record = document("tests/data/wire.txt");
    let in_use = record.lines().filter(|line| !line.starts_with(RETIRED));
    let listed: BTreeSet<String> = in_use.map(str::to_owned).collect();
    let edited: Vec<&String> = listed.difference(&now).collect();
    let appended: Vec<&String> = now.difference(&listed).collect();
    assert!(
        edited.is_empty(),
        "do not change or delete these, other builds use them: {edited:#?}"
    );
    assert!(
        appended.is_empty(),
        "append these to tests/data/wire.txt: {appended:#?}"
    );
}

#[test]
fn only_lines_between_controllers_retire_and_none_is_used_again() {
    // The message with the number of a field, or the service with the name of a call.
    let key = |line: &str| Vec::from_iter(line.split([' ', '(']).take(2)).join(" ");
    let in_use = BTreeSet::from_iter(declarations().iter().map(|line| key(line)));
    let record = document("tests/data/wire.txt");
    for line in record.lines().filter_map(|line| line.strip_prefix(RETIRED)) {
        assert!(
            line.starts_with("pilothouse.peer.") || line.starts_with("pilothouse.relay."),
            "{line}"
        );
        assert!(!in_use.contains(&key(line)), "{line} is used again");
    }
}
