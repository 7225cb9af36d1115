//! Reads the text and TOML files of a code snapshot that describe its environment.

use std::path::Path;

use runyard_pipeline::{PathPatterns, PatternDialect};

use toml::{Table, Value};

use super::requirement_lines::resolve_path;
use crate::stage_files;

/// Maximum total size in bytes of the files that are read for one stage.
const BYTES_MAX: u64 = 16 << 20;

/// Reads files of a snapshot, up to a total size. An error is a message that names the file.
pub(super) struct SnapshotReader<'a> {
    pub(super) root: &'a Path,
    bytes_left: u64,
}

impl<'a> SnapshotReader<'a> {
    pub(super) fn new(snapshot_dir: &'a Path) -> Self {
        Self { root: snapshot_dir, bytes_left: BYTES_MAX }
    }

    pub(super) fn has(&self, path: &str) -> bool {
        self.root.join(path).exists()
    }

    pub(super) fn text(&mut self, path: &str) -> Result<String, String> {
        let bytes = stage_files::read(self.root, path, self.bytes_left)
            .map_err(|reason| format!("`{path}`: {reason}"))?;
        self.bytes_left -= bytes.len() as u64;
        decode(&bytes).ok_or_else(|| format!("`{path}` is not UTF-8; save it in that encoding"))
    }

    pub(super) fn toml(&mut self, path: &str) -> Result<Table, String> {
        toml::from_str(&self.text(path)?).map_err(|error| format!("`{path}`: {}", error.message()))
    }

    pub(super) fn optional_toml(&mut self, path: &str) -> Result<Option<Table>, String> {
        self.has(path).then(|| self.toml(path)).transpose()
    }

    /// Returns the directories that a glob such as `libs/*` matches below `base`.
    pub(super) fn matching_folders(&self, base: &str, glob: &str) -> Vec<String> {
        let mut matched = vec![base.to_owned()];
        for part in glob.split('/').filter(|part| !matches!(*part, "" | ".")) {
            let pattern = PathPatterns::lenient(PatternDialect::Plain, &[part]);
            let children = |folder: &String| -> Vec<String> {
                let entries =
                    std::fs::read_dir(self.root.join(folder)).into_iter().flatten().flatten();
                let folders =
                    entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
                let names = folders.filter_map(|entry| entry.file_name().into_string().ok());
                names
                    .filter(|name| pattern.matches(name))
                    .filter_map(|name| resolve_path(folder, &name).ok())
                    .collect()
            };
            matched = matched.iter().flat_map(children).collect();
        }

        matched.sort();
        matched
    }
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, which PowerShell writes for `pip freeze >`.
/// Normalizes the line ends.
fn decode(bytes: &[u8]) -> Option<String> {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let units = bytes.chunks(2).map(|pair| Some(unit(pair.try_into().ok()?)));
        String::from_utf16(&units.collect::<Option<Vec<_>>>()?).ok()
    };
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes)?,
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => std::str::from_utf8(rest).ok()?.to_owned(),
    };
    (!text.contains('\0')).then(|| text.replace("\r\n", "\n").replace('\r', "\n"))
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
