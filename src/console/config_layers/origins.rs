//! The source of each value: the default, a line of the file, a variable or a flag.

use std::fmt;
use std::path::{Path, PathBuf};

use serde::{Serialize, Serializer};
use serde_json::Value;
use toml_edit::{Document, Item};

use super::{ALL_KEYS_BYTES_MAX, dotted, flatten};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    Default,
    /// Path of the file, as it was given, and the line number from 1.
    File(PathBuf, usize),
    Environment(String),
    /// Name of a command-line flag with its hyphens.
    Flag(String),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File(path, line) => write!(f, "{}:{line}", path.display()),
            Self::Environment(variable) => write!(f, "environment {variable}"),
            Self::Flag(flag) => write!(f, "flag {flag}"),
        }
    }
}

impl Serialize for Origin {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// All keys that are set, with their sources: lower layers first, and tables and lists before what is in them.
#[derive(Debug, Clone, Default)]
pub struct Origins {
    keys: Vec<(String, Origin)>,
    files: Vec<PathBuf>,
}

impl Origins {
    /// Records the line of each key in a file. Returns `None` if the keys exceed [`ALL_KEYS_BYTES_MAX`].
    pub(super) fn add_file(&mut self, path: &Path, document: &Document<String>) -> Option<()> {
        let line_ends: Vec<_> = document.raw().match_indices('\n').map(|(end, _)| end).collect();
        for (key, offset) in positions(document.as_item())? {
            let line = 1 + line_ends.partition_point(|end| *end < offset);
            self.keys.push((key, Origin::File(path.into(), line)));
        }
        self.files.push(path.into());
        Some(())
    }

    /// The files that were read, the lowest layer first.
    pub fn files(&self) -> &[PathBuf] {
        &self.files
    }

    /// Records that all keys in `values` come from `origin`.
    pub(super) fn add(&mut self, values: &Value, origin: &Origin) {
        self.keys
            .extend(flatten("", values).into_iter().map(|(key, _)| (key, origin.clone())));
    }

    /// Renames a key of the last file.
    pub(super) fn rename(&mut self, old: &str, new: String) {
        if let Some(place) = self.keys.iter().rposition(|(key, _)| key == old) {
            let (_, origin) = self.keys.remove(place);
            self.keys.push((new, origin));
        }
    }

    /// Finds the source of exactly this key.
    pub(super) fn exact(&self, key: &str) -> Origin {
        let found = self.keys.iter().rfind(|(set, _)| set == key);
        found.map_or(Origin::Default, |(_, origin)| origin.clone())
    }

    /// The flag or variable that sets this key, or a part of it. It is `None` if the last source is a file, or the
    /// default.
    pub(crate) fn overriding(&self, key: &str) -> Option<&Origin> {
        let (_, origin) = self.keys.iter().rfind(|(set, _)| contains(key, set))?;
        matches!(origin, Origin::Flag(_) | Origin::Environment(_)).then_some(origin)
    }

    /// Finds the source of `key`, which may contain an index, as in `members[2].name`. If the key itself has none, this
    /// is the source of its table, or of a key in it.
    pub fn of(&self, key: &str) -> Origin {
        let around = self.keys.iter().rfind(|(set, _)| contains(set, key));
        let found = around.or_else(|| self.keys.iter().find(|(set, _)| contains(key, set)));
        found.map_or(Origin::Default, |(_, origin)| origin.clone())
    }
}

/// Whether `key` is `outer` itself, or lies in the table or the list `outer`.
pub(super) fn contains(outer: &str, key: &str) -> bool {
    key.strip_prefix(outer)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
}

/// Lists all keys with their offsets in the text. List elements have an index, as in `members[0].name`. Returns `None`
/// if the keys exceed [`ALL_KEYS_BYTES_MAX`].
pub(super) fn positions(item: &Item) -> Option<Vec<(String, usize)>> {
    let mut found = Vec::new();
    let mut bytes_left = ALL_KEYS_BYTES_MAX;
    collect_positions("", item, 0, &mut bytes_left, &mut found)?;
    Some(found)
}

fn collect_positions(
    key: &str,
    item: &Item,
    depth: usize,
    bytes_left: &mut usize,
    found: &mut Vec<(String, usize)>,
) -> Option<()> {
    // The depth counts too, because tables with empty names nest without making the key longer.
    *bytes_left = bytes_left.checked_sub(key.len().max(2 * depth))?;
    found.extend(item.span().map(|span| (key.to_owned(), span.start)));
    for (name, inner) in item.as_table_like().into_iter().flat_map(|table| table.iter()) {
        collect_positions(&dotted(key, name), inner, depth + 1, bytes_left, found)?;
    }
    for (place, inner) in (0_usize..).map_while(|place| item.get(place)).enumerate() {
        collect_positions(&format!("{key}[{place}]"), inner, depth + 1, bytes_left, found)?;
    }
    Some(())
}
