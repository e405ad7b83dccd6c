//! Deserializes the merged values, and finds the key of a value that does not fit.

use serde::de::DeserializeOwned;
use serde_json::{Error, Value};
use serde_path_to_error::Segment;

use super::dotted;

/// On failure, returns the innermost key and value that do not fit, and the reason. For an unknown key that is its table.
pub(super) fn deserialize<T: DeserializeOwned>(values: &Value) -> Result<T, (String, &Value, Error)> {
    serde_path_to_error::deserialize(values).map_err(|error| {
        let mut path = Vec::from_iter(error.path());
        if error.inner().to_string().starts_with("unknown field") {
            path.pop();
        }
        let mut key = String::new();
        let mut value = values;
        for segment in path {
            (key, value) = match segment {
                Segment::Seq { index } => (format!("{key}[{index}]"), &value[index]),
                Segment::Map { key: name } => (dotted(&key, name), &value[name]),
                Segment::Enum { .. } | Segment::Unknown => break,
            };
        }
        (key, value, error.into_inner())
    })
}
