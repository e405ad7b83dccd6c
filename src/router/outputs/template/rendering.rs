//! Renders a template with the list, and explains its mistakes. Only this module and `variables` use minijinja.

use std::io::Read as _;
use std::sync::Arc;

use minijinja::syntax::SyntaxConfig;
use minijinja::{AutoEscape, Environment, Error, ErrorKind, UndefinedBehavior, Value, escape_formatter};
use parking_lot::Mutex;

use super::names::Resolved;
use super::variables::{self, Notes, RESOLVED};
use crate::config::TemplateSource;
use crate::outputs::ListView;
use pilothouse_domain::text::excerpt;
use pilothouse_ops::host::files::{open_regular, text};

const SOURCE_BYTES_MAX: u64 = 256 * 1024;
const RENDERED_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Most instructions of one rendering: many times what the largest list needs.
const FUEL_MAX: u64 = 2_000_000;
/// Longest part of a template's line that an error repeats.
const LINE_CHARS_MAX: usize = 60;
/// How minijinja prints a null.
const NULL: &str = "None";
/// By a *presence test*, a template shows that it expects an attribute to be missing. These tests follow the
/// attribute, as in `.zone is defined`. They are written without spaces.
const PRESENCE_TESTS: [&str; 5] = ["isdefined", "isnotdefined", "isundefined", "|default", "|d("];
/// These tests follow the attribute's quoted name, as in `"zone" in server`.
const TESTS_OF_NAMES: [&str; 3] = ["in", "notin", ",default="];

/// Why a template cannot be rendered. The text names its file, and its line if there is one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TemplateError(String);

/// Renders a template. It reads the template's file, so it may block. Host names are not resolved.
///
/// # Errors
/// If the file is unreadable, empty or has more than 256 KiB, if the template does not parse, if it uses a variable, an
/// attribute or a service that does not exist, if it prints a null other than `zone`, or if the result has more than 4 MiB.
pub fn render(source: &TemplateSource, list: &ListView) -> Result<String, TemplateError> {
    render_with(source, list, &Resolved::new())
}

/// Whether the template mentions the attribute `resolved`, so that host names have to be looked up for it. It reads the
/// template's file.
pub(super) fn needs_names(source: &TemplateSource) -> bool {
    read(source).is_ok_and(|text| text.contains(RESOLVED))
}

pub(super) fn render_with(source: &TemplateSource, list: &ListView, names: &Resolved) -> Result<String, TemplateError> {
    let text = read(source)?;
    // While the template is rendered, the variables record in `notes` which services and attributes were missing. That
    // can be a mistake even if the rendering succeeds.
    let notes = Arc::default();
    let variables = variables::of(list, names, &notes);
    let rendered = environment(&text, notes.clone()).and_then(|jinja| jinja.render_str(&text, variables));
    let failed_at = rendered.as_ref().err().and_then(Error::line);
    let notes = notes.lock();
    let mistake = if let Some(name) = &notes.service {
        missing_service(name, list, &text, failed_at)
    } else {
        match (rendered, misspelt(&notes, &text)) {
            (Err(error), _) => failed_rendering(&error, source, &text),
            (Ok(_), Some(name)) => missing_attribute(name, &text),
            (Ok(rendered), None) if rendered.len() <= RENDERED_BYTES_MAX => return Ok(rendered),
            (Ok(_), None) => Mistake {
                line: None,
                reason: format!("the result has more than {RENDERED_BYTES_MAX} bytes"),
            },
        }
    };
    let line = mistake.line.map(|line| format!(":{line}")).unwrap_or_default();
    Err(TemplateError(format!("{source}{line}: {}", mistake.reason)))
}

/// What is wrong with a template, and in which line.
struct Mistake {
    line: Option<usize>,
    reason: String,
}

/// `name` is empty if the template has listed the services, and there is none.
fn missing_service(name: &str, list: &ListView, text: &str, failed_at: Option<usize>) -> Mistake {
    if name.is_empty() && list.services.is_empty() {
        return Mistake {
            line: None,
            reason: "the list has no service".to_owned(),
        };
    }
    Mistake {
        line: failed_at.or(first_line_with(text, &["services", name])),
        reason: no_service(name, list),
    }
}

fn missing_attribute(name: &str, text: &str) -> Mistake {
    let spellings = [format!("\"{name}\""), format!("'{name}'"), name.to_owned()];
    Mistake {
        line: spellings.iter().find_map(|spelling| first_line_with(text, &[spelling])),
        reason: format!("there is no attribute {:?}", excerpt(name, LINE_CHARS_MAX)),
    }
}

fn failed_rendering(error: &Error, source: &TemplateSource, text: &str) -> Mistake {
    let what = error.detail().map_or_else(|| error.kind().to_string(), str::to_owned);
    // The lines of a built-in template would tell the operator nothing.
    if !matches!(source, TemplateSource::File(_)) {
        return Mistake {
            line: None,
            reason: what,
        };
    }
    let shown = error.line().and_then(|line| text.lines().nth(line.saturating_sub(1)));
    let shown = excerpt(shown.unwrap_or_default().trim(), LINE_CHARS_MAX);
    Mistake {
        line: error.line(),
        reason: format!("{what}, in `{shown}`"),
    }
}

/// The number of the first line that contains all these words.
fn first_line_with(text: &str, words: &[&str]) -> Option<usize> {
    let index = text
        .lines()
        .position(|line| words.iter().all(|word| line.contains(word)))?;
    Some(index + 1)
}

/// A missing attribute that the template does not test for.
fn misspelt<'a>(notes: &'a Notes, text: &str) -> Option<&'a str> {
    let dense = text.replace(char::is_whitespace, "");
    let dense = dense.replace('\'', "\"");
    notes
        .attributes
        .iter()
        .map(String::as_str)
        .find(|name| !has_presence_test(name, &dense))
}

/// Whether the template tests for an attribute before it uses it. `dense` is the template without spaces, and with
/// double quotes only.
fn has_presence_test(name: &str, dense: &str) -> bool {
    let tested = PRESENCE_TESTS
        .iter()
        .flat_map(|test| [format!(".{name}{test}"), format!("\"{name}\"]{test}")]);
    let quoted = TESTS_OF_NAMES.iter().map(|test| format!("\"{name}\"{test}"));
    tested.chain(quoted).any(|form| dense.contains(&form))
}

fn no_service(name: &str, list: &ListView) -> String {
    let names: Vec<_> = list.services.keys().map(ToString::to_string).collect();
    let hint = match names.iter().find(|other| other.starts_with(&format!("{name}-"))) {
        Some(other) => format!("; write services[\"{other}\"]"),
        None if name == "items" => "; write `services | items`".to_owned(),
        None => String::new(),
    };
    let name = excerpt(name, LINE_CHARS_MAX);
    format!("the list has no service {name:?}; it has [{}]{hint}", names.join(", "))
}

fn environment(text: &str, notes: Arc<Mutex<Notes>>) -> Result<Environment<'static>, Error> {
    let mut jinja = Environment::new();
    jinja.set_syntax(SyntaxConfig::builder().keep_trailing_newline(true).build()?);
    jinja.set_undefined_behavior(UndefinedBehavior::Strict);
    jinja.set_auto_escape_callback(|_| AutoEscape::None);
    jinja.set_fuel(Some(FUEL_MAX));
    jinja.add_function("fail", |reason: String| -> Result<Value, Error> {
        Err(Error::new(ErrorKind::InvalidOperation, reason))
    });
    // The formatter rejects a printed null, unless the last null attribute that the template has read is `zone`.
    let spells_null = text.contains(NULL);
    jinja.set_formatter(move |output, state, value| {
        let null = notes.lock().null.clone();
        // `join` and `~` turn a null into the text `None`. That text counts as a null, unless the template itself
        // contains it.
        let is_joined = null.is_some() && !spells_null && value.as_str().is_some_and(|text| text.contains(NULL));
        if (value.is_none() || is_joined) && null.as_deref() != Some("zone") {
            let reason = "it prints a null; `ip` is null for a host name";
            return Err(Error::new(ErrorKind::InvalidOperation, reason));
        }
        escape_formatter(output, state, value)
    });
    Ok(jinja)
}

fn read(source: &TemplateSource) -> Result<String, TemplateError> {
    let path = match source {
        TemplateSource::Nginx => return Ok(include_str!("nginx.j2").to_owned()),
        TemplateSource::Haproxy => return Ok(include_str!("haproxy.j2").to_owned()),
        TemplateSource::Prometheus => return Ok(include_str!("prometheus.j2").to_owned()),
        TemplateSource::Hosts => return Ok(include_str!("hosts.j2").to_owned()),
        TemplateSource::File(path) => path,
    };
    let mut bytes = Vec::new();
    let read = open_regular(path).and_then(|file| file.take(SOURCE_BYTES_MAX + 1).read_to_end(&mut bytes));
    let length = read.map_err(|error| TemplateError(format!("cannot read {source}: {error}")))?;
    if length as u64 > SOURCE_BYTES_MAX {
        return Err(TemplateError(format!(
            "cannot read {source}: it has more than {SOURCE_BYTES_MAX} bytes"
        )));
    }
    let text = text::decode(&bytes).map_err(|error| TemplateError(format!("cannot read {source}: {error}")))?;
    if text.trim().is_empty() {
        return Err(TemplateError(format!("{source}:1: the template is empty")));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_balancer_forwarder::verdicts::Selection;
    use pilothouse_domain::controller_list::Backend;
    use pilothouse_domain::ids::ControllerId;

    /// A service with two servers, of which the second is on a drained host. It is plain for `None`, and an empty text
    /// stands for an unknown primary.
    fn database(primary: Option<&str>) -> ListView {
        let backend = |address: &str, drained| {
            let mut backend = Backend::new(
                address.parse().unwrap(),
                ControllerId::new(1).unwrap(),
                "c".parse().unwrap(),
            );
            backend.drained = drained;
            backend
        };
        let servers = [backend("10.0.0.1:1", false), backend("10.0.0.2:1", true)];
        let catalog = servers
            .map(|server| ("db".parse().unwrap(), server))
            .into_iter()
            .collect();
        let mut held = crate::fixtures::generation(5, &[1]).held;
        held.list = Arc::unwrap_or_clone(held.list).keeping(catalog).into();
        let primaries = primary.map(|address| ("db".parse().unwrap(), address.parse().ok()));
        let selection = Selection {
            held,
            primaries: primaries.into_iter().collect(),
        };
        ListView::of(&selection, None)
    }

    #[test]
    fn built_in_templates_offer_only_the_primary() {
        let servers = ["10.0.0.1", "10.0.0.2"];
        for (primary, offered) in [
            (None, [true, true]),
            (Some("10.0.0.2:1"), [false, true]),
            (Some(""), [false, false]),
        ] {
            for source in [TemplateSource::Nginx, TemplateSource::Haproxy] {
                let text = render(&source, &database(primary)).unwrap();
                assert_eq!(servers.map(|ip| text.contains(ip)), offered, "{text}");
            }
            // A hosts file leaves the fallbacks of a plain service out.
            let hosts = render(&TemplateSource::Hosts, &database(primary)).unwrap();
            let preferred = [offered[0], offered[1] && primary.is_some()];
            assert_eq!(servers.map(|ip| hosts.contains(ip)), preferred, "{hosts}");
            let targets = render(&TemplateSource::Prometheus, &database(primary)).unwrap();
            assert!(servers.iter().all(|ip| targets.contains(ip)), "{targets}");
        }
    }

    #[test]
    fn a_template_of_the_user_gets_only_the_primary_unless_it_asks_for_all_servers() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "{% for one in services.db %}{{ one.address }} {{ one.backup | tojson }} {{ one.primary | tojson }};{% endfor %} \
                    {{ all_servers.db | length }}";
        std::fs::write(file.path(), text).unwrap();
        for (primary, expected) in [
            (None, "10.0.0.1:1 false false;10.0.0.2:1 true false; 2"),
            (Some("10.0.0.2:1"), "10.0.0.2:1 false true; 2"),
            (Some(""), "224.0.0.0:1 false false; 2"),
        ] {
            let source = TemplateSource::File(file.path().into());
            assert_eq!(render(&source, &database(primary)).unwrap(), expected);
        }
    }

    #[test]
    fn haproxy_takes_no_saved_state_for_a_primary() {
        for primary in [None, Some("10.0.0.2:1"), Some("")] {
            let text = render(&TemplateSource::Haproxy, &database(primary)).unwrap();
            assert_eq!(
                text.contains("load-server-state-from-file none"),
                primary.is_some(),
                "{text}"
            );
        }
    }
}
