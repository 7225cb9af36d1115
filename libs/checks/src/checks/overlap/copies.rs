//! Finds a test's copies in training data without any settings, and tells them from matches by chance.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher as _};

use runyard_tables::{
    Cell, CellKind, Column, Position, ReadOptions, RowSink, Stop, TableFile, fold_name,
};
use serde::{Deserialize, Serialize};

use super::comparable::write_exact;

/// The fewest copies beyond chance that count, and their least share of the test. Fewer than 1% move an
/// accuracy by less than a point.
const EXCESS_MIN: usize = 5;
const EXCESS_PERCENT_MIN: usize = 1;
/// Added to the test's duplicates, because a small test may have none by luck.
const UNSEEN_DUPLICATES: usize = 4;

/// How many of a test's rows or files are also in the training data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Copies {
    pub copied: usize,
    pub total: usize,
    /// How many would match if both sides were independent samples of the same data.
    pub by_chance: usize,
    /// The index of the first training file that has one.
    pub first_file: usize,
}

impl Copies {
    /// Compares the keys of `test` with those of `training`, each of which has its file's index.
    /// Returns `None` if no key matches.
    pub fn count<K: Hash + Eq>(test: &[K], training: &[(K, usize)]) -> Option<Self> {
        let in_test = occurrences(test.iter());
        let (_, first_file) = training.iter().find(|(key, _)| in_test.contains_key(key))?;
        let in_training = occurrences(training.iter().map(|(key, _)| key));
        let copied = test.iter().filter(|key| in_training.contains_key(key)).count();

        // A test row matches one of as many other rows about as often as one of the test's own. More rows
        // raise that at most in proportion, and only to the rate at which they match each other.
        let [own, of_training] = [&in_test, &in_training]
            .map(|counts| counts.values().filter(|count| **count > 1).sum::<usize>());
        let scaled = (own + UNSEEN_DUPLICATES) * training.len() / test.len();
        let by_chance = scaled.min(of_training * test.len() / training.len()).max(own);
        Some(Self { copied, total: test.len(), by_chance, first_file: *first_file })
    }

    /// Returns whether there are far more copies than chance explains.
    pub fn exceed_chance(&self) -> bool {
        let excess_min = EXCESS_MIN.max(self.total * EXCESS_PERCENT_MIN / 100);
        self.copied >= 2 * self.by_chance + excess_min
    }
}

fn occurrences<K: Hash + Eq>(keys: impl Iterator<Item = K>) -> HashMap<K, usize> {
    let mut counts = HashMap::new();
    keys.for_each(|key| *counts.entry(key).or_default() += 1);
    counts
}

/// What is known of a test's columns.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct TestColumns {
    /// The column of IDs, which is not compared. Neither is an index, or a column named `id`.
    pub id: Option<String>,
    /// The values that a row must have to be part of the test.
    pub filter: BTreeMap<String, String>,
}

/// The outcome of [`find_copied_rows`]. Files are given by their indexes.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedRows {
    /// The most copies that exceed chance.
    pub copies: Option<Copies>,
    pub unreadable_files: Vec<usize>,
}

/// Compares the rows of `files`, each a path and its content. The first `test_count` are the test's.
///
/// Two tables are compared in the columns that they share, if those are more than half of the test's.
/// A table that only shares a key with the test, such as one of features, has no copies of it.
pub fn find_copied_rows(
    files: &[(String, Vec<u8>)],
    test_count: usize,
    settings: &TestColumns,
) -> CopiedRows {
    let no_filter = BTreeMap::new();
    let read = |index: usize, compared: &BTreeSet<String>| {
        let filter = if index < test_count { &settings.filter } else { &no_filter };
        let mut sink = RowHasher { compared, filter, row: Row::default(), table: Table::default() };
        let (path, bytes) = &files[index];
        runyard_tables::read(path, TableFile::Memory(bytes), ReadOptions::DATA, &mut sink).ok()?;
        Some(sink.table)
    };

    let mut found = CopiedRows::default();
    let ids = ["id", settings.id.as_deref().unwrap_or_default(), ""].map(fold_name);
    let (mut tests, mut training) = (BTreeMap::<_, Vec<usize>>::new(), Vec::new());
    for index in 0..files.len() {
        let Some(table) = read(index, &BTreeSet::new()) else {
            found.unreadable_files.push(index);
            continue;
        };
        let names = table.columns.into_iter().map(|column| column.name);
        let names: BTreeSet<String> = names.filter(|name| !ids.contains(name)).collect();
        if index < test_count {
            tests.entry(names).or_default().push(index);
        } else {
            training.push((index, names));
        }
    }

    for (mut names, test_files) in tests {
        // A copy in the training data has another value there, such as `train` for `split`.
        names.retain(|name| settings.filter.keys().all(|column| fold_name(column) != *name));
        let mut by_shared_names = BTreeMap::<_, Vec<usize>>::new();
        for (index, other_names) in &training {
            let shared = &names & other_names;
            if 2 * shared.len() > names.len() {
                by_shared_names.entry(shared).or_default().push(*index);
            }
        }

        for (shared, training_files) in by_shared_names {
            let rows = |index: usize| read(index, &shared).unwrap_or_default().rows.into_iter();
            let test: Vec<u64> = test_files.iter().flat_map(|index| rows(*index)).collect();
            let trained_on: Vec<(u64, usize)> = (training_files.into_iter())
                .flat_map(|index| rows(index).map(move |row| (row, index)))
                .collect();
            let copies = Copies::count(&test, &trained_on).filter(Copies::exceed_chance);
            found.copies = found.copies.into_iter().chain(copies).max_by_key(|it| it.copied);
        }
    }
    found
}

/// Hashes the `compared` columns of each row that passes `filter`.
struct RowHasher<'a> {
    compared: &'a BTreeSet<String>,
    filter: &'a BTreeMap<String, String>,
    row: Row,
    table: Table,
}

#[derive(Default)]
struct Table {
    columns: Vec<TableColumn>,
    /// The hashes of the rows that have a value.
    rows: Vec<u64>,
}

struct TableColumn {
    /// The folded name, which is empty for an index.
    name: String,
    /// The value that the filter asks for.
    required: Option<String>,
}

#[derive(Default)]
struct Row {
    /// The sum of the cells' hashes, so that the order of the columns makes no difference.
    hash: u64,
    passed_filters: usize,
    /// Holds one value at a time.
    buffer: String,
}

impl RowSink for RowHasher<'_> {
    fn add_column(&mut self, column: Column<'_>) -> Result<bool, Stop> {
        let is_index = column.is_index || column.is_unnamed();
        let name = if is_index { String::new() } else { fold_name(column.name) };
        let required = self.filter.get(column.name).map(|text| {
            let mut value = String::new();
            write_exact(Cell::new(CellKind::Quoted, text), None, &mut value);
            value
        });

        let is_wanted = required.is_some() || self.compared.contains(&name);
        self.table.columns.push(TableColumn { name, required });
        Ok(is_wanted)
    }

    fn start_row(&mut self, _position: Position) -> Result<(), Stop> {
        (self.row.hash, self.row.passed_filters) = (0, 0);
        Ok(())
    }

    fn cell(&mut self, column: usize, cell: Cell<'_>) -> Result<(), Stop> {
        let Some(column) = self.table.columns.get(column) else { return Ok(()) };
        let row = &mut self.row;
        row.buffer.clear();
        let has_value = write_exact(cell, None, &mut row.buffer);

        if let Some(required) = &column.required {
            row.passed_filters += usize::from(*required == row.buffer);
        } else if has_value && self.compared.contains(&column.name) {
            let mut hasher = DefaultHasher::new();
            (&column.name, &row.buffer).hash(&mut hasher);
            row.hash = row.hash.wrapping_add(hasher.finish());
        }
        Ok(())
    }

    fn end_row(&mut self) -> Result<(), Stop> {
        if self.row.hash != 0 && self.row.passed_filters == self.filter.len() {
            self.table.rows.push(self.row.hash);
        }
        Ok(())
    }
}
