//! The rule that no JSON log line has a key twice. A parser would keep only one of them, and might lose the severity.

use proc_macro2::{TokenStream, TokenTree};

use super::rules::Finding;
use super::source::Source;

/// The keys that the JSON formatter writes beside the fields of an event, and beside those of a span.
const EVENT_KEYS: &[&str] = &["timestamp", "level", "message", "target", "span", "spans"];
const SPAN_KEYS: &[&str] = &["name"];
const EVENT_MACROS: &[&str] = &["trace", "debug", "info", "warn", "error", "event"];

pub(crate) fn log_fields(source: &Source) -> Vec<Finding> {
    let mut findings = Vec::new();
    if source.path.starts_with("src/") && source.text.contains("tracing") {
        search(source.text.parse().unwrap(), &mut findings);
    }
    findings
}

/// Works on tokens, so that it also finds the calls inside other macros, such as `select!`.
fn search(tokens: TokenStream, findings: &mut Vec<Finding>) {
    let tokens: Vec<_> = tokens.into_iter().collect();
    for (index, token) in tokens.iter().enumerate() {
        let TokenTree::Group(group) = token else { continue };
        if let [.., TokenTree::Ident(name), bang] = &tokens[..index]
            && is_mark(bang, '!')
            && let Some(key) = repeated_key(&name.to_string(), group.stream())
        {
            let problem = format!("this log line has the key `{key}` twice: rename the field");
            findings.push((name.span().start().line, problem));
        }
        search(group.stream(), findings);
    }
}

fn repeated_key(macro_name: &str, arguments: TokenStream) -> Option<String> {
    let is_span = macro_name.ends_with("span");
    if !is_span && !EVENT_MACROS.contains(&macro_name) {
        return None;
    }
    let own_keys = if is_span { SPAN_KEYS } else { EVENT_KEYS };
    let mut fields = Vec::new();
    let arguments: Vec<_> = arguments.into_iter().collect();
    for argument in arguments.split(|token| is_mark(token, ',')) {
        let is_text = matches!(argument, [TokenTree::Literal(_)]);
        // What follows the text of an event are the values of its placeholders.
        if is_text && !is_span {
            break;
        }
        let field = field_name(argument);
        if own_keys.contains(&field.as_str()) || fields.contains(&field) {
            return Some(field);
        }
        if !is_text {
            fields.push(field);
        }
    }
    None
}

/// The name in `name`, `%name`, `?name`, `name = value` or `"name" = value`. An option such as `target: …` keeps its
/// colon, and so matches no key.
fn field_name(argument: &[TokenTree]) -> String {
    let tokens = argument.iter().take_while(|token| !is_mark(token, '='));
    let name: String = tokens.map(ToString::to_string).collect();
    name.trim_matches(['%', '?', '"']).to_owned()
}

fn is_mark(token: &TokenTree, mark: char) -> bool {
    matches!(token, TokenTree::Punct(found) if found.as_char() == mark)
}
