//! Expands the short forms that files, variables and flags may use: a URL instead of a check's table, a text instead of
//! a list of addresses, and a bare port as a forwarder's `listen`.

use serde_json::{Value, json};

/// Rewrites the short forms in one layer, which is the values of one file, variable or flag. A text that looks like a
/// table or a list stays as it is, because `load` parses the text of a variable or a flag in another way if it does not
/// fit its key.
pub(super) fn expand(layer: &mut Value) {
    expand_checks(layer);
    expand_services(layer);
    expand_forwarders(layer);
}

fn expand_checks(layer: &mut Value) {
    for check in values_in_table(layer, "checks") {
        if let Some(url) = check
            .as_str()
            .filter(|text| !(text.starts_with('{') && text.contains('=')))
        {
            *check = json!({ "url": url });
        }
    }
}

fn expand_services(layer: &mut Value) {
    for service in values_in_table(layer, "services") {
        let texts: Option<Vec<&str>> = match &*service {
            Value::String(text) if !text.trim_end().ends_with(']') => Some(vec![text]),
            Value::Array(list) => list.iter().map(Value::as_str).collect(),
            _ => None,
        };
        if let Some(texts) = texts {
            *service = texts.into_iter().flat_map(|text| text.split(',')).collect();
        }
    }
}

fn expand_forwarders(layer: &mut Value) {
    let forwarders = layer.pointer_mut("/output/forward").and_then(Value::as_array_mut);
    for listen in forwarders
        .into_iter()
        .flatten()
        .filter_map(|forwarder| forwarder.get_mut("listen"))
    {
        if listen.is_number() {
            *listen = listen.to_string().into();
        }
    }
}

/// Moves the keys of `[tls]` from a file's top level into that table, and returns their names. Scripts for 0.10 append
/// them without `tls.`, because its generated files ended in that table. A key that is in both places stays an error.
pub(super) fn move_into_tls(file: &mut Value, defaults: &Value) -> Vec<String> {
    let mut moved = Vec::new();
    for (key, _) in defaults["tls"].as_object().into_iter().flatten() {
        let is_unset = file["tls"].is_null() || file["tls"].as_object().is_some_and(|tls| !tls.contains_key(key));
        if is_unset
            && defaults.get(key).is_none()
            && let Some(value) = file.as_object_mut().and_then(|top| top.remove(key))
        {
            file["tls"][key] = value;
            moved.push(key.clone());
        }
    }
    moved
}

fn values_in_table<'a>(layer: &'a mut Value, name: &str) -> impl Iterator<Item = &'a mut Value> {
    layer
        .get_mut(name)
        .and_then(Value::as_object_mut)
        .into_iter()
        .flat_map(|table| table.values_mut())
}
