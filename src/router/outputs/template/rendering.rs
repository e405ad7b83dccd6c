//! Renders a template with the list. The only module that uses minijinja.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::sync::{Arc, OnceLock};

use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Enumerator, Object, Serde};
use minijinja::{AutoEscape, Environment, Error, ErrorKind, UndefinedBehavior, Value, context};

use crate::config::TemplateSource;
use crate::outputs::ListView;
use pilothouse_domain::text::excerpt;
use pilothouse_ops::files::open_regular;

const SOURCE_BYTES_MAX: u64 = 256 * 1024;
pub(super) const RENDERED_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Most instructions of one rendering: many times what the largest list needs.
const FUEL_MAX: u64 = 2_000_000;
/// Longest part of a template's line that an error repeats.
const LINE_CHARS_MAX: usize = 60;

/// Why a template cannot be rendered. The text names its file, and its line if there is one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TemplateError(String);

/// The variable `services`. It notices when a template asks for what is not there, even if a filter hides that.
#[derive(Debug)]
struct Services {
    all: BTreeMap<String, Value>,
    missed: OnceLock<String>,
}

impl Object for Services {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let found = key.as_str().and_then(|name| self.all.get(name)).cloned();
        if found.is_none() {
            self.missed.get_or_init(|| key.to_string());
        }
        found
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        if self.all.is_empty() {
            self.missed.get_or_init(String::new);
        }
        Enumerator::Values(self.all.keys().map(Value::from).collect())
    }
}

/// Renders a template. It reads the template's file, so it may block.
///
/// # Errors
/// If the file is unreadable or has more than 256 KiB, if the template does not parse, if it uses a variable or a service
/// that does not exist, or if the result has more than 4 MiB.
pub fn render(source: &TemplateSource, list: &ListView) -> Result<String, TemplateError> {
    let text = read(source).map_err(|error| TemplateError(format!("cannot read {source}: {error}")))?;
    let each = list
        .services
        .iter()
        .map(|(name, all)| (name.to_string(), Value::from(Serde(all))));
    let services = Arc::new(Services {
        all: each.collect(),
        missed: OnceLock::new(),
    });
    let variables = context! {
        cluster => list.cluster.to_string(),
        version => &list.version,
        controllers => Serde(&list.controllers),
        services => Value::from_dyn_object(Arc::clone(&services)),
    };
    let rendered = environment().and_then(|jinja| jinja.render_str(&text, variables));
    let failed_at = rendered.as_ref().err().and_then(Error::line);
    let (line, reason) = match (rendered, services.missed.get()) {
        (_, Some(name)) if services.all.is_empty() && name.is_empty() => (None, "the list has no service".to_owned()),
        (_, Some(name)) => {
            let names: Vec<_> = services.all.keys().map(String::as_str).collect();
            let first_use = text
                .lines()
                .position(|line| line.contains("services") && line.contains(name));
            let reason = format!(
                "the list has no service {:?}; it has [{}]",
                excerpt(name, LINE_CHARS_MAX),
                names.join(", ")
            );
            (failed_at.or(first_use.map(|at| at + 1)), reason)
        }
        (Ok(rendered), None) if rendered.len() <= RENDERED_BYTES_MAX => return Ok(rendered),
        (Ok(_), None) => (None, format!("the result has more than {RENDERED_BYTES_MAX} bytes")),
        (Err(error), None) => {
            let shown = failed_at.and_then(|line| text.lines().nth(line.saturating_sub(1)));
            let shown = excerpt(shown.unwrap_or_default().trim(), LINE_CHARS_MAX);
            let what = error.detail().map_or_else(|| error.kind().to_string(), str::to_owned);
            match source {
                TemplateSource::File(_) => (failed_at, format!("{what}, in `{shown}`")),
                _ => (None, what),
            }
        }
    };
    let line = line.map(|line| format!(":{line}")).unwrap_or_default();
    Err(TemplateError(format!("{source}{line}: {reason}")))
}

fn environment() -> Result<Environment<'static>, Error> {
    let mut jinja = Environment::new();
    jinja.set_syntax(SyntaxConfig::builder().keep_trailing_newline(true).build()?);
    jinja.set_undefined_behavior(UndefinedBehavior::Strict);
    jinja.set_auto_escape_callback(|_| AutoEscape::None);
    jinja.set_fuel(Some(FUEL_MAX));
    jinja.add_function("fail", |reason: String| -> Result<Value, Error> {
        Err(Error::new(ErrorKind::InvalidOperation, reason))
    });
    Ok(jinja)
}

fn read(source: &TemplateSource) -> std::io::Result<String> {
    let path = match source {
        TemplateSource::Nginx => return Ok(include_str!("nginx.j2").to_owned()),
        TemplateSource::Haproxy => return Ok(include_str!("haproxy.j2").to_owned()),
        TemplateSource::Prometheus => return Ok(include_str!("prometheus.j2").to_owned()),
        TemplateSource::Hosts => return Ok(include_str!("hosts.j2").to_owned()),
        TemplateSource::File(path) => path,
    };
    let (mut file, mut text) = (open_regular(path)?.take(SOURCE_BYTES_MAX + 1), String::new());
    file.read_to_string(&mut text)?;
    if file.limit() == 0 {
        return Err(std::io::Error::other(format!(
            "it has more than {SOURCE_BYTES_MAX} bytes"
        )));
    }
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}
