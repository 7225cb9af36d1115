//! Decides what `where: { split }` selects, for the reader of examples and for the search for copies.
//!
//! A row's split is in its column `split`, or else in its table's name, or else in its file's path.

use std::collections::{BTreeMap, BTreeSet};

use runyard_tables::{Splits, TableFormat, split_of_name};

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

/// Returns the tables among `paths` that `filter` leaves out by their names.
pub fn tables_of_other_splits<'a>(
    paths: impl Iterator<Item = &'a str>,
    filter: &BTreeMap<String, String>,
) -> BTreeSet<String> {
    let tables: Vec<&str> = paths.filter(|it| TableFormat::of_path(it).is_some()).collect();
    let (Some(splits), Some(wanted)) = (Splits::of_tables(&tables), wanted_split(filter)) else {
        return BTreeSet::new();
    };
    tables.into_iter().filter(|it| splits.split_of(it) != Some(wanted)).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_of_other_splits_are_not_the_test() {
        let others = |paths: &str, split: &str| {
            let filter = BTreeMap::from([(SPLIT_COLUMN.to_owned(), split.to_owned())]);
            Vec::from_iter(tables_of_other_splits(paths.split(' '), &filter))
        };
        assert_eq!(others("d/test-0.csv d/train-0.csv d/1.jpg", "test"), ["d/train-0.csv"]);
        assert!(others("d/all.csv", "test").is_empty());
        assert!(others("d/test.csv d/dev.csv", "test_hard").is_empty());
    }
}
