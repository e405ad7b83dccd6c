//! Merges the layers of a daemon's configuration: defaults < TOML file < `PILOTHOUSE_…` variables < flags. It records
//! the origin of each value for error messages.
//!
//! It is generic over the configuration types and gets their keys from serde, so there is no second schema. The
//! daemons' `validate` checks the values. The merged values are JSON, because TOML has no null for unset keys.

mod environment;
mod error;
mod keyed;
pub mod lenient;
mod nearest;
mod origins;
mod short_forms;
mod tidy;
pub mod value;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use toml_edit::de::from_document;
use toml_edit::{Document, Item};

use self::keyed::Misfit;
use pilothouse_ops::host::files::{open_regular, text};

pub use environment::{parse_value, variables};
pub use error::LoadError;
pub use origins::{Origin, Origins};
pub use tidy::{PathBase, without_enrolled_http};

/// The key with which a file includes one other file. The values of the including file take precedence.
const INCLUDE: &str = "include";
pub const FILE_BYTES_MAX: u64 = 1024 * 1024;
/// The largest total length of the full keys in a file or a value, as in `members[0].name`. A file with 64 founding
/// members needs 6 KiB. Each key repeats those around it, so this also limits the nesting.
const ALL_KEYS_BYTES_MAX: usize = 32 * 1024;
/// Most parts in the key of a variable or flag. Known keys have up to three.
const KEY_PARTS_MAX: usize = 16;

/// A raw configuration, as it is written in a file. Serializing it yields all keys.
pub trait RawConfig: Serialize + DeserializeOwned {
    const PATH_BASE: PathBase = PathBase::WorkingDirectory;

    fn defaults() -> Self;

    /// The defaults below this configuration file.
    fn defaults_below(_file: &Path) -> Self {
        Self::defaults()
    }

    /// Some flags add to a list of the lower layers. For such a flag, this returns a function that tells whether the
    /// flag's element `upper` takes the place of the element `lower`. All other flags replace the whole value.
    fn replaces(_flag: &str) -> Option<fn(upper: &Value, lower: &Value) -> bool> {
        None
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct FlagValue {
    /// The key that it sets, as in `log.level`.
    pub key: String,
    /// Name of the flag with its hyphens.
    pub flag: String,
    pub value: Value,
}

impl FlagValue {
    pub fn new(key: &str, flag: &str, value: impl Into<Value>) -> Self {
        Self {
            key: key.into(),
            flag: flag.into(),
            value: value.into(),
        }
    }
}

/// The layers above the defaults, the lowest first.
#[derive(Debug, Clone, Default)]
pub struct Layers {
    pub file: Option<PathBuf>,
    /// `PILOTHOUSE_…` variables with their values.
    pub environment: Vec<(String, String)>,
    pub flags: Vec<FlagValue>,
}

/// The effective value of one configuration key, with its origin.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Setting {
    /// Key with its tables, as in `log.level`.
    pub key: String,
    /// The value; null if it is not set and has no default.
    pub value: Value,
    pub origin: Origin,
}

#[derive(Debug, Clone)]
pub struct MergedConfig<T> {
    /// The merged values, not yet validated.
    pub written: T,
    /// All keys in alphabetical order.
    pub settings: Vec<Setting>,
    pub origins: Origins,
}

/// Reads and merges all layers.
pub fn load<T: RawConfig>(layers: &Layers) -> Result<MergedConfig<T>, LoadError> {
    let mut merged = json!(layers.file.as_deref().map_or_else(T::defaults, T::defaults_below));
    let known_keys = flatten("", &merged);
    let mut origins = Origins::default();
    if let Some(path) = &layers.file {
        merge_file::<T>(path, &mut merged, &mut origins)?;
    }
    let mut overrides = overrides(layers);
    // The text of a variable or a flag can have several readings: `7` may be a number or a string, for example. If a
    // value does not fit its key, the next round tries its next reading. The loop ends when all values fit, or when
    // that value has no reading left.
    loop {
        let mut merged = merged.clone();
        let mut origins = origins.clone();
        for one in &overrides {
            one.apply::<T>(&mut merged, &mut origins);
        }
        tidy::urls(&mut merged);
        let Misfit { key, value, error } = match keyed::deserialize(&merged) {
            Ok(written) => return Ok(with_settings(written, &merged, origins)),
            Err(misfit) => misfit,
        };
        if let Some(culprit) = overrides.iter_mut().rfind(|one| origins::contains(&one.key, &key))
            && let Some(next_reading) = culprit.other_readings.pop()
        {
            culprit.value = next_reading;
            continue;
        }
        return Err(error::explain(&key, value, &error.to_string(), &origins, &known_keys));
    }
}

/// Lays the values of a file over `merged`, after those of the file that it includes.
fn merge_file<T: RawConfig>(path: &Path, merged: &mut Value, origins: &mut Origins) -> Result<(), LoadError> {
    let document = read(path)?;
    let included = document
        .get(INCLUDE)
        .and_then(Item::as_str)
        .map(|name| path.with_file_name(name));
    if let Some(included) = &included {
        // Only a regular file can be included, because a pipe would block a reload.
        open_regular(included).map_err(|source| LoadError::Include {
            path: included.clone(),
            source,
        })?;
        overlay(merged, values_of::<T>(included, read(included)?, origins)?);
        // The included file must not include another.
        if merged.get(INCLUDE).is_some() {
            return Err(LoadError::UnknownKey {
                key: INCLUDE.to_owned(),
                origin: origins.of(INCLUDE),
                nearest: None,
                allowed: Vec::new(),
            });
        }
    }
    let mut values = values_of::<T>(path, document, origins)?;
    if included.is_some()
        && let Some(table) = values.as_object_mut()
    {
        table.remove(INCLUDE);
    }
    overlay(merged, values);
    Ok(())
}

/// Converts the file at `path` to values in their long forms, and records the line of each key in `origins`.
fn values_of<T: RawConfig>(path: &Path, document: Document<String>, origins: &mut Origins) -> Result<Value, LoadError> {
    origins
        .add_file(path, &document)
        .ok_or_else(|| LoadError::TooManyKeys { path: path.into() })?;
    // The conversion can fail although the file was parsed, because serde_json reserves some keys for itself.
    let mut values = from_document(document).map_err(|why| LoadError::NotToml {
        path: path.into(),
        why: why.to_string(),
    })?;
    for key in short_forms::move_into_tls(&mut values, &json!(T::defaults())) {
        origins.rename(&key, dotted("tls", &key));
    }
    short_forms::expand(&mut values);
    tidy::paths(&mut values, path, T::PATH_BASE);
    Ok(values)
}

/// The flag that is recorded as the origin of the paths that a router takes from its home directory, because the
/// configured ones lead to no files. `moved_home` adds those values, so the operator need not have typed this flag.
pub(crate) const HOME_FALLBACK: &str = "--home";

/// Describes each value of a file that has no effect, because a higher layer replaces it.
pub fn hidden_keys<T: RawConfig>(effective: &MergedConfig<T>) -> Vec<String> {
    let each_file_alone = effective.origins.files().iter().map(|file| {
        load::<T>(&Layers {
            file: Some(file.clone()),
            ..Layers::default()
        })
    });
    let defaults = flatten("", &json!(T::defaults()));
    let mut hidden = BTreeSet::new();
    for Setting { key, value, origin } in each_file_alone.flatten().flat_map(|alone| alone.settings) {
        // A short form, such as a URL for a check, sets a key that has neither a line of its own nor a default.
        let is_written = origin != Origin::Default || defaults.iter().all(|(known, _)| *known != key);
        if !is_written {
            continue;
        }
        let Some(used) = effective.settings.iter().find(|used| used.key == key) else {
            continue;
        };
        let is_kept = match value.as_array().zip(used.value.as_array()) {
            Some((written, used)) => written.iter().all(|element| used.contains(element)),
            None => value == used.value,
        };
        if is_kept {
            continue;
        } else if matches!(used.origin, Origin::File(..)) && used.origin != origin {
            hidden.insert(format!("{key} of the included file is hidden by {}", used.origin));
        } else if matches!(&used.origin, Origin::Flag(flag) if flag == HOME_FALLBACK) {
            hidden.insert(format!(
                "{key} of the file is not in effect; `pilothouse router check` says why"
            ));
        } else if let Some(by) = effective.origins.overriding(&key) {
            hidden.insert(format!("{key} of the file is hidden by the {by}"));
        }
    }
    Vec::from_iter(hidden)
}

/// A variable or a flag.
struct Override {
    key: String,
    origin: Origin,
    value: Value,
    /// The values to try, from the last to the first, if `value` does not fit the key.
    other_readings: Vec<Value>,
}

impl Override {
    /// Lays this value over `merged`, and records its origin.
    fn apply<T: RawConfig>(&self, merged: &mut Value, origins: &mut Origins) {
        let Self { key, origin, value, .. } = self;
        if let Origin::Flag(flag) = origin
            && let Some(replaces) = T::replaces(flag)
            && let Some(Value::Array(lower)) = merged.pointer_mut(&format!("/{}", key.replace('.', "/")))
            && !lower.is_empty()
        {
            let upper = value.as_array().map(Vec::as_slice).unwrap_or_default();
            for place in add_to_list(lower, upper, replaces) {
                // `add` records only the key, so the null is a placeholder.
                origins.add(&json!({ format!("{key}[{place}]"): null }), origin);
            }
            return;
        }
        // The key `a.b` becomes the tables `{a: {b: value}}`.
        let mut values = value.clone();
        for part in key.rsplitn(KEY_PARTS_MAX, '.') {
            values = json!({ part: values });
        }
        short_forms::expand(&mut values);
        origins.add(&values, origin);
        overlay(merged, values);
    }
}

/// The variables and then the flags, so that a flag takes precedence.
fn overrides(layers: &Layers) -> Vec<Override> {
    let mut overrides = Vec::new();
    for (variable, text) in &layers.environment {
        let Some(key) = environment::key(variable) else {
            continue;
        };
        overrides.push(Override {
            key,
            origin: Origin::Environment(variable.clone()),
            value: parse_value(text),
            other_readings: vec![lenient::parse(text)],
        });
    }
    for flag in &layers.flags {
        let other_readings = match flag.value.as_str() {
            Some(text) => vec![lenient::parse(text), parse_value(text)],
            None => Vec::new(),
        };
        overrides.push(Override {
            key: flag.key.clone(),
            origin: Origin::Flag(flag.flag.clone()),
            value: flag.value.clone(),
            other_readings,
        });
    }
    overrides
}

fn with_settings<T>(written: T, merged: &Value, origins: Origins) -> MergedConfig<T> {
    let mut settings = Vec::new();
    for (key, value) in flatten("", merged) {
        let origin = origins.exact(&key);
        settings.push(Setting { key, value, origin });
    }
    MergedConfig {
        written,
        settings,
        origins,
    }
}

fn read(path: &Path) -> Result<Document<String>, LoadError> {
    let unreadable = |source| LoadError::Unreadable {
        path: path.into(),
        source,
    };
    // The limit applies while reading, because pipes and devices do not state their size.
    let mut file = File::open(path).map_err(unreadable)?.take(FILE_BYTES_MAX + 1);
    let mut bytes = Vec::new();
    let read = file.read_to_end(&mut bytes);
    if file.limit() == 0 {
        return Err(LoadError::TooLarge { path: path.into() });
    }
    read.map_err(unreadable)?;
    let text = text::decode(&bytes).map_err(unreadable)?;
    let first_error = match Document::parse(text.clone()) {
        Ok(document) => return Ok(document),
        Err(error) => error,
    };
    // The only fault may be that a script has appended a second key `http`.
    Document::parse(without_enrolled_http(&text)).map_err(|_| LoadError::NotToml {
        path: path.into(),
        why: first_error.to_string(),
    })
}

/// Merges tables. Any other value replaces that of the lower layer.
fn overlay(lower: &mut Value, upper: Value) {
    match (lower, upper) {
        (Value::Object(lower), Value::Object(upper)) => {
            for (key, value) in upper {
                overlay(lower.entry(key).or_insert(Value::Null), value);
            }
        }
        (lower, upper) => *lower = upper,
    }
}

/// Adds the elements of `upper` to the list `lower`, and returns their indexes there. An element takes the place of one
/// that it replaces, so that the other elements keep their indexes and origins.
fn add_to_list(lower: &mut Vec<Value>, upper: &[Value], replaces: fn(&Value, &Value) -> bool) -> Vec<usize> {
    let original_length = lower.len();
    let mut places = Vec::new();
    for element in upper {
        let replaced = (0..original_length).find(|place| !places.contains(place) && replaces(element, &lower[*place]));
        places.push(replaced.unwrap_or(lower.len()));
        match replaced {
            Some(place) => lower[place] = element.clone(),
            None => lower.push(element.clone()),
        }
    }
    places
}

/// Lists the keys in `table` with their values. The elements of lists have no keys of their own.
fn flatten(table: &str, value: &Value) -> Vec<(String, Value)> {
    match value {
        Value::Object(fields) => fields
            .iter()
            .flat_map(|(name, value)| flatten(&dotted(table, name), value))
            .collect(),
        _ => vec![(table.to_owned(), value.clone())],
    }
}

fn dotted(table: &str, name: &str) -> String {
    if table.is_empty() {
        name.to_owned()
    } else {
        format!("{table}.{name}")
    }
}

/// Formats a TOML string. TOML supports all escapes of JSON.
pub fn quoted(text: impl AsRef<str>) -> String {
    Value::from(text.as_ref()).to_string()
}

#[cfg(test)]
mod tests;
