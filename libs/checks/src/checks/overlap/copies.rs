//! Finds a test's copies in training data without any settings, and tells them from matches by chance.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::path::{Path, PathBuf};

use icu_normalizer::ComposingNormalizer;
use runyard_tables::{
    Cell, CellKind, Column, Position, ReadOptions, RowSink, Stop, TableError, TableFile, fold_name,
    split_of_name,
};
use runyard_text::resolve_path;
use serde::{Deserialize, Serialize};

use super::comparable::write_exact;
use crate::splits::{SPLIT_COLUMN, splits_by_path, wanted_split};

/// The fewest copies beyond chance that count, and their least share of the test. Fewer than 1% move an
/// accuracy by less than a point.
const EXCESS_MIN: usize = 5;
const EXCESS_PERCENT_MIN: usize = 1;
/// Added to the test's duplicates, because a small test may have none by luck.
const UNSEEN_DUPLICATES: usize = 4;
/// How many of the first training keys show how often keys repeat.
const SAMPLE_KEYS: usize = 1_000_000;
/// How many rows show a table's columns. JSON may add one in any row.
const COLUMN_ROWS: usize = 10_000;

/// How many of a test's rows or files are also in the training data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Copies {
    pub copied: usize,
    pub total: usize,
    /// How many would match if both sides were independent samples of the same data.
    pub by_chance: usize,
    /// The first training file that has one.
    pub location: String,
}

impl Copies {
    /// Returns whether there are far more copies than chance explains.
    pub fn exceed_chance(&self) -> bool {
        let excess_min = EXCESS_MIN.max(self.total * EXCESS_PERCENT_MIN / 100);
        self.copied >= 2 * self.by_chance + excess_min
    }
}

/// Counts the copies of a test's keys among any number of training keys, in bounded memory.
#[derive(Debug)]
pub struct CopyCounter<K> {
    /// How often the test has each key that has not matched yet.
    uncopied: HashMap<K, usize>,
    /// So far, `by_chance` is the number of the test's own duplicates.
    copies: Copies,
    added: usize,
    /// How often each of the first training keys is among them, and whether it repeats anywhere.
    sample: HashMap<K, (usize, bool)>,
}

impl<K: Hash + Eq> CopyCounter<K> {
    pub fn new(test: impl IntoIterator<Item = K>) -> Self {
        let mut uncopied = HashMap::<K, usize>::new();
        test.into_iter().for_each(|key| *uncopied.entry(key).or_default() += 1);
        let by_chance = uncopied.values().filter(|count| **count > 1).sum();
        let total = uncopied.values().sum();
        let copies = Copies { copied: 0, total, by_chance, location: String::new() };
        Self { uncopied, copies, added: 0, sample: HashMap::new() }
    }

    /// Adds a key of the training file at `location`.
    pub fn add(&mut self, key: K, location: &str) {
        if let Some(count) = self.uncopied.remove(&key) {
            if self.copies.copied == 0 {
                self.copies.location = location.to_owned();
            }
            self.copies.copied += count;
        }

        self.added += 1;
        if self.added <= SAMPLE_KEYS {
            let entry = self.sample.entry(key).or_default();
            *entry = (entry.0 + 1, entry.0 > 0);
        } else if let Some((_, repeats)) = self.sample.get_mut(&key) {
            *repeats = true;
        }
    }

    /// Returns `None` if no key has matched.
    pub fn finish(self) -> Option<Copies> {
        let Copies { copied, total, by_chance: own, .. } = self.copies;
        if copied == 0 {
            return None;
        }

        // A test row matches one of as many other rows about as often as one of the test's own. More rows
        // raise that at most in proportion, and only to the rate at which they match each other.
        let repeated: usize = self.sample.values().filter(|it| it.1).map(|it| it.0).sum();
        let scaled = (own + UNSEEN_DUPLICATES) * self.added / total;
        let by_chance = scaled.min(repeated * total / self.added.min(SAMPLE_KEYS)).max(own);
        Some(Copies { by_chance, ..self.copies })
    }
}

/// What is known of a test's columns.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct TestColumns {
    /// The column of IDs, which is compared only if it names files. An index or a column `id` never is.
    pub id: Option<String>,
    /// The values that a row must have to be part of the test.
    pub filter: BTreeMap<String, String>,
    /// The columns that name files, each with the folder at which its paths start.
    #[serde(default)]
    pub files: BTreeMap<String, String>,
}

impl TestColumns {
    /// Visits the rows of `tables` that the filter selects, up to a damaged one in each.
    fn for_each_selected(
        &self,
        tables: &[(String, TableFile<'static>)],
        compared: &Names,
        visit: &mut dyn FnMut(&Row),
    ) {
        let (wanted, mut has_column) = (wanted_split(&self.filter), false);
        let mut paths: Vec<String> = Vec::new();
        if wanted.is_some() && !self.files.is_empty() {
            let unfiltered = Self { files: self.files.clone(), ..Self::default() };
            for (path, file) in tables {
                let mut on_row = |row: &Row| paths.extend(row.first_path());
                let mut sink = RowHasher::new(compared, &unfiltered, &mut on_row);
                let _ = sink.read(path, file);
                has_column |= sink.columns.iter().any(|column| column.is_split);
            }
        }

        let paths: Vec<&str> = paths.iter().map(String::as_str).collect();
        let names = Vec::from_iter(tables.iter().filter_map(|(path, _)| path.rsplit('/').next()));
        let by_path = splits_by_path(has_column, &names, &paths);
        let mut on_row = |row: &Row| {
            let is_wanted = by_path.as_ref().is_none_or(|splits| {
                row.first_path().and_then(|path| splits.split_of(&path)) == wanted
            });
            if is_wanted {
                visit(row);
            }
        };
        for (path, file) in tables {
            let _ = RowHasher::new(compared, self, &mut on_row).read(path, file);
        }
    }
}

/// The folded names of columns.
type Names = BTreeSet<String>;

/// Compares the rows of a test with those of training tables, which it sees one at a time.
///
/// Two tables are compared in the columns that they share, if those are more than half of the test's.
/// A table that only shares a key with the test, such as one of features, has no copies of it.
#[derive(Debug, Default)]
pub struct RowSearch {
    settings: TestColumns,
    /// The test's paths and tables, by their columns.
    tests: BTreeMap<Names, Vec<(String, TableFile<'static>)>>,
    /// The locations of the folders that hold those tables.
    folders: BTreeSet<PathBuf>,
    /// By the test's columns and the shared ones.
    counters: BTreeMap<(Names, Names), CopyCounter<u64>>,
}

impl RowSearch {
    pub fn new(settings: TestColumns) -> Self {
        Self { settings, ..Self::default() }
    }

    /// Adds a table of the test, before any of the training. Fails if its first rows are unreadable.
    pub fn add_test(
        &mut self,
        location: &str,
        path: &str,
        file: TableFile<'static>,
    ) -> Result<(), TableError> {
        self.folders.insert(Path::new(location).with_file_name(""));
        let mut names = self.column_names(path, &file, &Names::new())?;
        // A copy in the training data has another value there, such as `train` for `split`.
        names.retain(|name| self.settings.filter.keys().all(|column| fold(column) != *name));
        self.tests.entry(names).or_default().push((path.to_owned(), file));
        Ok(())
    }

    /// Returns the files that the test's selected rows name, by their paths from the working directory.
    pub fn named_files(&self) -> BTreeSet<String> {
        let mut paths = BTreeSet::new();
        for tables in self.tests.values() {
            self.settings.for_each_selected(tables, &Names::new(), &mut |row: &Row| {
                for (folder, name) in &row.files {
                    paths.extend(resolve_path(folder, name).inside_root());
                }
            });
        }
        paths
    }

    /// Adds a table of the training. If it fails to read a row, those before it still count.
    pub fn add(
        &mut self,
        location: &str,
        path: &str,
        file: &TableFile<'_>,
    ) -> Result<(), TableError> {
        // Equal paths need not be equal files: `train/` and `test/` may both number theirs from `0.png`.
        let is_beside = self.folders.contains(&Path::new(location).with_file_name(""));
        let own =
            self.settings.files.iter().filter(|it| !is_beside || split_of_name(it.1).is_some());
        let mut skipped: Names = own.map(|(column, _)| fold(column)).collect();
        skipped.extend((!is_beside).then(|| fold("file_name")));
        for (names, tables) in &self.tests {
            let shared = &(names - &skipped) & &self.column_names(path, file, names)?;
            if 2 * shared.len() <= names.len() {
                continue;
            }

            let key = (names.clone(), shared.clone());
            let counter = self.counters.entry(key).or_insert_with(|| {
                let mut test: Vec<u64> = Vec::new();
                let mut on_row = |row: &Row| test.extend(row.key());
                self.settings.for_each_selected(tables, &shared, &mut on_row);
                CopyCounter::new(test)
            });
            let mut on_row = |row: &Row| {
                if let Some(key) = row.key() {
                    counter.add(key, location);
                }
            };
            RowHasher::new(&shared, &TestColumns::default(), &mut on_row).read(path, file)?;
        }
        Ok(())
    }

    /// Returns the most copies that exceed chance, and forgets the training's tables.
    pub fn take_copies(&mut self) -> Option<Copies> {
        let found =
            std::mem::take(&mut self.counters).into_values().filter_map(CopyCounter::finish);
        found.filter(Copies::exceed_chance).max_by_key(|it| it.copied)
    }

    /// Takes a line with most of the `expected` names for the header.
    fn column_names(
        &self,
        path: &str,
        file: &TableFile<'_>,
        expected: &Names,
    ) -> Result<Names, TableError> {
        let (unfiltered, mut on_row) = (TestColumns::default(), |_: &Row| ());
        let mut sink = RowHasher::new(expected, &unfiltered, &mut on_row);
        sink.rows_left = COLUMN_ROWS;
        sink.read(path, file)?;

        let id = self.settings.id.as_deref().filter(|it| !self.settings.files.contains_key(*it));
        let ids = ["id", id.unwrap_or_default(), ""].map(fold);
        Ok(sink.columns.into_iter().map(|it| it.name).filter(|name| !ids.contains(name)).collect())
    }
}

fn fold(name: &str) -> String {
    fold_name(&ComposingNormalizer::new_nfc().normalize(name))
}

/// Hashes the `compared` columns of each row that has the values of the filter.
struct RowHasher<'a> {
    compared: &'a Names,
    settings: &'a TestColumns,
    on_row: &'a mut dyn FnMut(&Row),
    rows_left: usize,
    columns: Vec<TableColumn>,
    row: Row,
}

impl<'a> RowHasher<'a> {
    fn new(
        compared: &'a Names,
        settings: &'a TestColumns,
        on_row: &'a mut dyn FnMut(&Row),
    ) -> Self {
        let (columns, row) = Default::default();
        Self { compared, settings, on_row, rows_left: usize::MAX, columns, row }
    }

    fn read(&mut self, path: &str, file: &TableFile<'_>) -> Result<(), TableError> {
        let result = runyard_tables::read(path, file.clone(), ReadOptions::DATA, self);
        if self.rows_left == 0 { Ok(()) } else { result.map(drop) }
    }
}

struct TableColumn {
    /// The folded name, which is empty for an index.
    name: String,
    /// The value that the filter asks for.
    required: Option<String>,
    /// Where its paths start, if it names files.
    folder: Option<String>,
    is_split: bool,
}

#[derive(Default)]
struct Row {
    /// The sum of the cells' hashes, so that the order of the columns makes no difference.
    hash: u64,
    passed_filters: usize,
    /// Holds one value at a time.
    buffer: String,
    /// The folder and the name of each file that it names.
    files: Vec<(String, String)>,
}

impl Row {
    /// Returns `None` if no compared column has a value.
    fn key(&self) -> Option<u64> {
        (self.hash != 0).then_some(self.hash)
    }

    fn first_path(&self) -> Option<String> {
        resolve_path("", &self.files.first()?.1).inside_root()
    }
}

impl RowSink for RowHasher<'_> {
    fn add_column(&mut self, column: Column<'_>) -> Result<bool, Stop> {
        let is_index = column.is_index || column.is_unnamed();
        let name = if is_index { String::new() } else { fold(column.name) };
        let required = self.settings.filter.get(column.name.trim()).map(|text| {
            let mut value = String::new();
            write_exact(Cell::new(CellKind::Quoted, text), None, &mut value);
            value
        });

        let folder = self.settings.files.get(column.name.trim()).cloned();
        let is_split = column.name.trim() == SPLIT_COLUMN;
        let is_wanted = required.is_some() || folder.is_some() || self.compared.contains(&name);
        self.columns.push(TableColumn { name, required, folder, is_split });
        Ok(is_wanted)
    }

    fn is_header(&self, line: &str) -> bool {
        let names = line.split([',', ';', '\t', '|']).map(|it| fold(it.trim().trim_matches('"')));
        2 * names.filter(|name| self.compared.contains(name)).count() > self.compared.len()
    }

    fn start_row(&mut self, _position: Position) -> Result<(), Stop> {
        (self.row.hash, self.row.passed_filters) = (0, 0);
        self.row.files.clear();
        Ok(())
    }

    fn cell(&mut self, column: usize, cell: Cell<'_>) -> Result<(), Stop> {
        let Some(column) = self.columns.get(column) else { return Ok(()) };
        let row = &mut self.row;
        row.buffer.clear();
        let has_value = write_exact(cell, None, &mut row.buffer);
        if has_value && let Some(folder) = &column.folder {
            // A table from Windows has backslashes.
            row.files.push((folder.clone(), cell.text.trim().replace('\\', "/")));
        }

        if let Some(required) = &column.required {
            row.passed_filters += usize::from(*required == row.buffer);
        } else if has_value && self.compared.contains(&column.name) {
            let mut hasher = DefaultHasher::new();
            let value = ComposingNormalizer::new_nfc().normalize(&row.buffer);
            (&column.name, value).hash(&mut hasher);
            row.hash = row.hash.wrapping_add(hasher.finish());
        }
        Ok(())
    }

    fn end_row(&mut self) -> Result<(), Stop> {
        // A table without such a column is selected by its name or its paths.
        let filter_count = self.columns.iter().filter(|it| it.required.is_some()).count();
        if self.row.passed_filters == filter_count {
            (self.on_row)(&self.row);
        }
        self.rows_left = self.rows_left.checked_sub(1).ok_or(Stop)?;
        Ok(())
    }
}
