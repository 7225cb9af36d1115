//! Decides what `where: { split }` selects, for the reader of examples and for the search for copies.
//!
//! A row's split is in its column `split`, or else in its table's name, or else in its file's path.

use std::collections::BTreeMap;

use runyard_tables::{FileKind, Splits, split_of_name};

/// The key of `where` that also selects files by their names, as in `test-00000-of-00002.parquet`.
pub const SPLIT_COLUMN: &str = "split";

/// Returns the split that `filter` selects by names. A value such as `test_hard` or `testA` has none,
/// because it must not select `test_easy.csv` or `testB.csv`.
pub fn wanted_split(filter: &BTreeMap<String, String>) -> Option<&'static str> {
    let value = filter.get(SPLIT_COLUMN).filter(|it| it.chars().all(char::is_alphabetic))?;
    split_of_name(&value.to_lowercase())
}

/// Returns the splits of the `paths` that the rows name, unless a column or the names of the `tables` decide.
pub fn splits_by_path<'a>(
    has_column: bool,
    tables: &[&str],
    paths: &[&'a str],
) -> Option<Splits<'a>> {
    let is_split_known = has_column || tables.iter().all(|name| split_of_name(name).is_some());
    Splits::of_files(paths).filter(|it| !is_split_known && !it.may_be_classes(paths))
}

/// Returns whether the file at `path` from the test's folder is named after `split`. `splits` are those of
/// that folder's tables.
pub fn is_named_after(path: &str, split: Option<&str>, splits: Option<&Splits<'_>>) -> bool {
    let found = match splits {
        Some(splits) if FileKind::of_path(path).may_be_table() => splits.split_of(path),
        _ => path.rsplit('/').find_map(split_of_name),
    };
    found.is_some() && found == split
}
