//! Deserializes the merged values, and finds the key of a value that does not fit.

use serde::de::DeserializeOwned;
use serde_json::{Error, Value};
use serde_path_to_error::Segment;

use super::dotted;

/// The innermost value that does not fit its key. If a key is unknown, this is the table around that key.
pub(super) struct Misfit<'a> {
    pub(super) key: String,
    pub(super) value: &'a Value,
    pub(super) error: Error,
}

pub(super) fn deserialize<T: DeserializeOwned>(values: &Value) -> Result<T, Misfit<'_>> {
    serde_path_to_error::deserialize(values).map_err(|error| {
        let mut path = Vec::from_iter(error.path());
        if error.inner().to_string().starts_with("unknown field") {
            path.pop();
        }
        let mut key = String::new();
        let mut value = values;
        for segment in path {
            match segment {
                Segment::Seq { index } => {
                    key = format!("{key}[{index}]");
                    value = &value[index];
                }
                Segment::Map { key: name } => {
                    key = dotted(&key, name);
                    value = &value[name];
                }
                Segment::Enum { .. } | Segment::Unknown => break,
            }
        }
        Misfit {
            key,
            value,
            error: error.into_inner(),
        }
    })
}
