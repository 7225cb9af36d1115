//! Compares the class names that the `datasets` library saves beside its tables. The tables hold only
//! the classes' numbers, so they look the same when the names have been swapped.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufReader, Read};
use std::path::Path;

use serde_json::Value;

use crate::files::DataFile;
use crate::wording::{quoted, quoted_list};

const INFO_FILE: &str = "dataset_info.json";
const INFO_BYTES_MAX: u64 = 16 << 20;

/// Describes each column whose numbers stand for other classes than in the reference.
pub(super) fn renamed_classes(
    sides: [&[DataFile]; 2],
    is_compared: impl Fn(&str) -> bool,
    label: &str,
) -> BTreeSet<String> {
    let [old, new] = sides.map(|files| {
        let tables = files.iter().filter(|file| file.name.ends_with(".arrow"));
        let directories =
            tables.filter_map(|file| Some((Path::new(&file.name).parent()?, file.path.parent()?)));
        directories.collect::<BTreeMap<_, _>>()
    });

    let mut findings = BTreeSet::new();
    for (name, new_directory) in new {
        let Some(old_directory) = old.get(name) else { continue };
        let old_columns = class_names(old_directory).unwrap_or_default();
        for (column, new_names) in class_names(new_directory).unwrap_or_default() {
            let old_names = old_columns.get(&column).filter(|_| is_compared(&column));
            // New classes at the end leave the meaning of the others as it was.
            if let Some(old_names) = old_names.filter(|names| !new_names.starts_with(names)) {
                findings.insert(format!(
                    "the classes of column {} are {}, but were {} in {label}; keep their order, or \
                     `ignore` the column",
                    quoted(&column),
                    quoted_list(&new_names, 5),
                    quoted_list(old_names, 5)
                ));
            }
        }
    }
    findings
}

/// Returns the names of each `ClassLabel` column, if `directory` has a valid description.
fn class_names(directory: &Path) -> Option<BTreeMap<String, Vec<String>>> {
    let file = File::open(directory.join(INFO_FILE)).ok()?.take(INFO_BYTES_MAX);
    let info: Value = serde_json::from_reader(BufReader::new(file)).ok()?;
    let columns = info.get("features")?.as_object()?.iter().filter_map(|(column, feature)| {
        Some((column.clone(), serde_json::from_value(feature.get("names")?.clone()).ok()?))
    });
    Some(columns.collect())
}
