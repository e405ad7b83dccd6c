//! Deserializes the merged values. Unlike the deserializers of serde_json and toml_edit, it returns the key of a value
//! that does not fit. It supports what configuration types consist of: structs, maps, lists, options and plain values.

use std::cell::OnceCell;

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, Deserializer, IntoDeserializer, Visitor};
use serde_json::{Error, Value};

use super::dotted;

/// On failure, returns the innermost key and value that do not fit, and the reason.
pub(super) fn deserialize<T: DeserializeOwned>(values: &Value) -> Result<T, (String, &Value, Error)> {
    let misfit = OnceCell::new();
    T::deserialize(KeyedValue {
        key: String::new(),
        value: values,
        misfit: &misfit,
    })
    .map_err(|why| {
        let (key, value) = misfit.into_inner().unwrap_or_else(|| (String::new(), values));
        (key, value, why)
    })
}

struct KeyedValue<'de, 'a> {
    /// With tables and indexes, as in `members[0].name`.
    key: String,
    value: &'de Value,
    misfit: &'a OnceCell<(String, &'de Value)>,
}

impl<'de> IntoDeserializer<'de, Error> for KeyedValue<'de, '_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for KeyedValue<'de, '_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let Self { key, value, misfit } = self;
        let inner = |key: String, value: &'de Value| KeyedValue { key, value, misfit };
        let result: Result<V::Value, Error> = match value {
            Value::Array(list) => {
                let elements = list
                    .iter()
                    .enumerate()
                    .map(|(place, value)| inner(format!("{key}[{place}]"), value));
                visitor.visit_seq(SeqDeserializer::new(elements))
            }
            Value::Object(table) => {
                let fields = table
                    .iter()
                    .map(|(name, value)| (name.as_str(), inner(dotted(&key, name), value)));
                visitor.visit_map(MapDeserializer::new(fields))
            }
            plain => plain.deserialize_any(visitor),
        };
        // A table or list fails after the value in it, which is the one to keep.
        result.inspect_err(|_| drop(misfit.set((key, value))))
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.value.is_null() {
            visitor.visit_none()
        } else {
            visitor.visit_some(self)
        }
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct
        newtype_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}
