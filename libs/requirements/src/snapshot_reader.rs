//! Reads the text and TOML files of a code snapshot that describe its environment.

use std::collections::{BTreeMap, BTreeSet};

use toml::{Table, Value};

use crate::snapshot::Snapshot;

/// Reads files of a snapshot. An error is a message that names the file.
pub(super) struct SnapshotReader<'a> {
    pub(super) snapshot: &'a mut dyn Snapshot,
    /// The paths whose text was asked for.
    pub(super) requested: BTreeSet<String>,
    /// The members of each uv workspace that was read, by its directory.
    pub(super) workspaces: BTreeMap<String, Vec<WorkspaceMember>>,
}

#[derive(Debug, Clone)]
pub(super) struct WorkspaceMember {
    pub(super) folder: String,
    /// The project's normalized name.
    pub(super) name: Option<String>,
}

impl<'a> SnapshotReader<'a> {
    pub(super) fn new(snapshot: &'a mut dyn Snapshot) -> Self {
        Self { snapshot, requested: BTreeSet::new(), workspaces: BTreeMap::new() }
    }

    pub(super) fn has(&self, path: &str) -> bool {
        self.snapshot.has_file(path)
    }

    /// Returns a file's text, with `\n` for each line end.
    pub(super) fn text(&mut self, path: &str) -> Result<String, String> {
        self.requested.insert(path.to_owned());
        let text = self.snapshot.text(path).map_err(|reason| format!("`{path}`: {reason}"))?;
        // UTF-16 without a byte order mark can be valid UTF-8.
        if text.contains('\0') {
            return Err(format!("`{path}` is not UTF-8; save it in that encoding"));
        }
        Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
    }

    pub(super) fn toml(&mut self, path: &str) -> Result<Table, String> {
        toml::from_str(&self.text(path)?).map_err(|error| format!("`{path}`: {}", error.message()))
    }

    pub(super) fn optional_toml(&mut self, path: &str) -> Result<Option<Table>, String> {
        self.has(path).then(|| self.toml(path)).transpose()
    }
}

/// Returns the value at a path of keys.
pub(super) fn lookup<'t>(table: &'t Table, keys: &[&str]) -> Option<&'t Value> {
    let (first, rest) = keys.split_first()?;
    rest.iter().try_fold(table.get(*first)?, |value, key| value.get(*key))
}

pub(super) fn text_of<'t>(table: &'t Table, key: &str) -> Option<&'t str> {
    table.get(key)?.as_str()
}

/// Iterates over an array, or over a single value in its place.
pub(super) fn items(value: Option<&Value>) -> std::slice::Iter<'_, Value> {
    match value {
        Some(Value::Array(values)) => values.iter(),
        Some(single) => std::slice::from_ref(single).iter(),
        None => [].iter(),
    }
}

pub(super) fn strings(value: Option<&Value>) -> impl Iterator<Item = &str> {
    items(value).filter_map(Value::as_str)
}
