//! Reads a table, or a folder of tables, with one row for each example.

pub(crate) mod chat;
pub(crate) mod files;
pub(crate) mod rows;
mod total_row;

use std::collections::{BTreeMap, HashMap};

use runyard_checks::{SPLIT_COLUMN, splits_by_path, wanted_split};
use runyard_pipeline::{ExampleColumns, ExampleId};
use runyard_tables::{CellBuffer, CellKind, Json, quote_cell};

use self::files::SplitColumn;
use self::rows::{RawCell, read_rows};
use self::total_row::TotalRow;
use crate::error::ExamplesError;
use crate::example::{Example, Value};
use crate::reader::{ExampleReader, Visitor};
use crate::typing::{is_missing, number_json, scalar_json};
use crate::{embedded, left_out};

/// What the first pass has found in a column. Only cells of CSV count.
#[derive(Default)]
struct ColumnFacts {
    /// The column's place among the others.
    position: usize,
    /// The first cell that is neither missing, a number nor a boolean. It makes the column text.
    first_text: Option<String>,
    /// Whether the first row has text there that is no number in another form, as `1,200` is.
    may_start_with_unit: bool,
    text_count: u64,
    scalar_count: u64,
}

struct Table<'a> {
    reader: &'a ExampleReader<'a>,
    settings: &'a ExampleColumns,
    facts: BTreeMap<String, ColumnFacts>,
    /// The source of each ID so far.
    ids: HashMap<String, String>,
}

pub(crate) fn read(
    reader: &ExampleReader<'_>,
    settings: &ExampleColumns,
    visit: &mut Visitor<'_>,
) -> Result<Vec<String>, ExamplesError> {
    let mut remaining = settings.clone();
    let files = files::select(reader, &mut remaining)?;
    let settings = &remaining;
    let id_column = if let ExampleId::Column(name) = &settings.id { Some(&**name) } else { None };
    let mut table = Table { reader, settings, facts: BTreeMap::new(), ids: HashMap::new() };

    let path_of = |cells: &[RawCell]| {
        let cell = cells.iter().find(|cell| settings.files.contains_key(&cell.column))?;
        ExampleReader::path_in("", cell.text.trim())
    };
    let (named_split, mut paths) = (settings.filter.get(SPLIT_COLUMN), Vec::new());

    // A CSV column's type depends on all of its cells, so the data is read twice.
    let (mut notes, mut unread, mut unread_bytes, mut read_bytes) = (Vec::new(), Vec::new(), 0, 0);
    for (file, shown) in &files {
        let mut total_row = TotalRow::default();
        let (file_notes, reason) = read_rows((file, shown), id_column, &mut |position, cells| {
            cells.iter().for_each(|cell| table.observe(cell));
            let is_selected = table.is_selected(cells);
            total_row.observe(position, cells, is_selected);
            if named_split.is_some() || is_selected {
                paths.extend(path_of(cells));
            }
            Ok(())
        })?;
        total_row.finish(shown)?;
        notes.extend(file_notes);
        match reason {
            None => read_bytes += fs_err::metadata(&file.path)?.len(),
            Some(reason) if left_out::is_unread_table(&file.name, reason) => {
                unread_bytes += fs_err::metadata(&file.path)?.len();
                unread.push(file.name.as_str());
            }
            Some(_) => {}
        }
    }
    if table.facts.is_empty() {
        return Ok(notes);
    }
    left_out::require_few(
        &reader.examples.from,
        (&unread, "a table that cannot be read"),
        [unread_bytes, read_bytes],
        "remove it, or write it as CSV, JSON Lines or Parquet, plain or with gzip or zstd",
    )?;

    let from = &reader.examples.from;
    let paths: Vec<&str> = paths.iter().map(String::as_str).collect();
    let names = Vec::from_iter(files.iter().map(|(file, _)| file.name.as_str()));
    let by_path = splits_by_path(table.facts.contains_key(SPLIT_COLUMN), &names, &paths);
    if by_path.is_some() && named_split.is_none() {
        return Err(ExamplesError::table_of_splits(from, by_path.as_ref()));
    }
    let wanted = by_path.zip(wanted_split(&settings.filter));
    let mut by_columns = settings.clone();
    if wanted.is_some() {
        by_columns.filter.remove(SPLIT_COLUMN);
    }
    table.settings = &by_columns;

    table.check_columns()?;
    table.refuse_row_of_units()?;
    notes.extend(table.facts.iter().filter_map(|(name, facts)| {
        let text = facts.first_text.as_ref().filter(|_| facts.scalar_count > facts.text_count)?;
        Some(format!("the column `{name}` is read as text, because it has {}", quote_cell(text)))
    }));

    let (mut left_out_count, mut unlabeled_count) = (0_u64, 0_u64);
    let (mut split_column, mut has_examples) = (SplitColumn::default(), false);
    for (file, shown) in &files {
        read_rows((file, shown), id_column, &mut |position, cells| {
            let is_wanted = wanted.as_ref().is_none_or(|(splits, split)| {
                path_of(cells).and_then(|path| splits.split_of(&path)) == Some(*split)
            });
            if !is_wanted || !table.is_selected(cells) {
                left_out_count += 1;
                return Ok(());
            }
            split_column.observe(cells);
            let is_label = |cell: &RawCell| settings.label.as_ref() == Some(&cell.column);
            if cells.iter().any(|cell| cell.is_class_label && cell.text == "-1" && is_label(cell)) {
                unlabeled_count += 1;
                return Ok(());
            }
            has_examples = true;
            let prefix = if files.len() > 1 { format!("{}, ", file.name) } else { String::new() };
            let example = table.example(format!("{prefix}{position}"), cells);
            visit(example.map_err(|ExamplesError { problem, remedy, .. }| {
                ExamplesError::new(format!("`{shown}`, {position}: {problem}"), remedy)
            })?)
        })?;
    }
    // This comes last, so that `init` sees the columns before it applies `--where`.
    if split_column.is_mixed() && settings.label.as_deref() != Some(SPLIT_COLUMN) {
        return Err(ExamplesError::table_of_splits(from, None));
    }
    if unlabeled_count > 0 && !has_examples {
        return Err(ExamplesError::new(
            format!("the test in `{from}` has no labels, because a `ClassLabel` of -1 is none"),
            "name a held-out split that has labels, such as `validation`",
        ));
    }
    if left_out_count > 0 {
        notes.push(format!("`where` leaves out {left_out_count} of the rows"));
    }
    if unlabeled_count > 0 {
        notes.push(format!(
            "left out {unlabeled_count} of the rows: a `ClassLabel` of -1 is no label"
        ));
    }
    Ok(notes)
}

/// Lists columns for a message. Of many, it keeps the first and the last, where labels usually are.
pub fn column_list(names: &[&str]) -> String {
    const END_COLUMNS: usize = 15;

    if names.len() <= 2 * END_COLUMNS {
        return names.join(", ");
    }
    [&names[..END_COLUMNS], &["…"], &names[names.len() - END_COLUMNS..]].concat().join(", ")
}

impl Table<'_> {
    fn observe(&mut self, cell: &RawCell) {
        let is_first_row = !self.facts.contains_key(&cell.column);
        let new = ColumnFacts { position: self.facts.len(), ..ColumnFacts::default() };
        let facts = self.facts.entry(cell.column.clone()).or_insert(new);
        if !cell.is_untyped() || is_missing(&cell.text) {
            return;
        }
        if scalar_json(&cell.text).is_some() {
            facts.scalar_count += 1;
        } else {
            facts.text_count += 1;
            facts.may_start_with_unit |=
                is_first_row && !cell.text.trim().starts_with(char::is_numeric);
            facts.first_text.get_or_insert_with(|| cell.text.clone());
        }
    }

    /// Returns whether a row has the values of `where`. Numbers and booleans are compared by value.
    fn is_selected(&self, cells: &[RawCell]) -> bool {
        let canonical = |text: &str| {
            let json = scalar_json(text).unwrap_or_else(|| text.trim().to_owned());
            json.strip_suffix(".0").map(str::to_owned).unwrap_or(json)
        };
        self.settings.filter.iter().all(|(column, value)| {
            cells
                .iter()
                .any(|cell| cell.column == *column && canonical(&cell.text) == canonical(value))
        })
    }

    /// Such a row would be an example, and turn all numbers below it into text.
    fn refuse_row_of_units(&self) -> Result<(), ExamplesError> {
        let mut units = self.facts.iter().filter_map(|(name, it)| {
            let is_unit = it.may_start_with_unit && it.text_count == 1 && it.scalar_count > 1;
            let text = it.first_text.as_ref().filter(|_| is_unit)?;
            Some(format!("{} in `{name}`", quote_cell(text)))
        });
        let (Some(one), Some(other)) = (units.next(), units.next()) else { return Ok(()) };
        let from = &self.reader.examples.from;
        Err(ExamplesError::new(
            format!("`{from}` starts with {one} and {other}, where all later rows have numbers"),
            "remove that row if it holds units; if it is an example, move it below another row",
        ))
    }

    fn check_columns(&self) -> Result<(), ExamplesError> {
        let ExampleColumns { id, label, cluster, files, filter } = self.settings;
        let from = &self.reader.examples.from;
        let columns = || {
            let mut names: Vec<&str> = self.facts.keys().map(String::as_str).collect();
            names.sort_by_key(|name| self.facts[*name].position);
            format!(
                "its first line gives the columns {} (a table without a header needs `init --read-by-script`)",
                column_list(&names)
            )
        };
        if let (None, Some(metric)) = (label, self.reader.metric_with_labels()) {
            let remedy = format!("name the label's column of `{from}`; {}", columns());
            return Err(ExamplesError::new(format!("`{metric}` needs labels"), remedy));
        }

        let is_absent = |name: &&String| {
            let chat = name.strip_suffix(chat::LAST_MESSAGE);
            !self.facts.contains_key(*name) && chat.is_none_or(|it| !self.facts.contains_key(it))
        };
        let (id_column, hashed) = match id {
            ExampleId::Column(name) => (Some(name), &[][..]),
            ExampleId::Hash(names) => (None, &names[..]),
        };
        let mut named =
            label.iter().chain(id_column).chain(cluster).chain(files.keys()).chain(filter.keys());
        let (name, remedy) = match (named.find(is_absent), hashed.iter().find(is_absent)) {
            (Some(name), _) => (name, columns()),
            (None, Some(name)) => (
                name,
                "restore it, or change the list in `examples.id`, which gives every example a new ID. \
                 To rename or remove columns freely, first release `id: COLUMN`, with a column that \
                 identifies each row"
                    .into(),
            ),
            (None, None) => return Ok(()),
        };
        Err(ExamplesError::new(format!("`{from}` has no column `{name}`"), remedy))
    }

    fn example(&mut self, source: String, cells: &[RawCell]) -> Result<Example, ExamplesError> {
        let split = chat::split_label(cells, self.settings.label.as_deref())?;
        let cells: &[RawCell] = &split;
        let mut values = Vec::with_capacity(cells.len());
        for cell in cells {
            values.push((cell.column.clone(), self.value(cell)?));
        }

        let text_of = |column: &str| {
            let index = cells.iter().position(|cell| cell.column == column)?;
            match &values[index].1 {
                Value::Missing => None,
                Value::File(_) if !self.settings.files.contains_key(column) => None,
                // With sorted keys, a label or an ID does not depend on their order.
                Value::Json(text) if cells[index].kind == CellKind::Nested => {
                    Some(Json::parse(text)?.cell(&mut CellBuffer::default()).text.to_owned())
                }
                Value::Json(text) if !cells[index].is_untyped() => Some(text.clone()),
                Value::Text(text) => Some(text.trim().to_owned()),
                Value::File(_) | Value::Json(_) => Some(cells[index].text.trim().to_owned()),
            }
        };
        let require = |column: &str| {
            text_of(column).filter(|text| !text.is_empty()).ok_or_else(|| {
                let remedy = "give it a text or a number, or remove the row";
                ExamplesError::new(format!("it has no `{column}`"), remedy)
            })
        };

        let label_text = match (&self.settings.label, self.reader.metric_with_labels()) {
            (Some(column), Some(_)) => Some(require(column)?),
            (Some(column), None) if !self.settings.files.contains_key(column) => text_of(column),
            _ => None,
        };
        self.settings.cluster.as_deref().map(require).transpose()?;
        let id = match &self.settings.id {
            ExampleId::Column(column) => Some(require(column)?),
            ExampleId::Hash(_) => None,
        };
        if let Some(id) = &id
            && let Some(first) = self.ids.insert(id.clone(), source.clone())
        {
            let problem = format!("{first} has the ID {} too", quote_cell(id));
            return Err(ExamplesError::new(
                problem,
                "remove one, or take the IDs from another column",
            ));
        }
        Ok(Example { id, source, values, label_text })
    }

    fn value(&self, cell: &RawCell) -> Result<Value, ExamplesError> {
        let RawCell { column, text, .. } = cell;
        let value = match cell.kind {
            CellKind::Null => Value::Missing,
            CellKind::Bool => Value::Json(text.clone()),
            CellKind::Number => {
                number_json(text).map_or(Value::Missing, |it| Value::Json(it.into()))
            }
            CellKind::Nested => embedded::nested(self.reader, text)?,
            CellKind::Text if cell.is_binary => embedded::binary(self.reader, text)?,
            CellKind::Text => Value::Text(text.clone()),
            CellKind::Unquoted | CellKind::Quoted => self.untyped_value(cell),
        };
        match (value, self.settings.files.get(column)) {
            (Value::Text(name), Some(folder)) => self.named_file(folder, name.trim()),
            (Value::Json(_), Some(folder)) => self.named_file(folder, text.trim()),
            (value, _) => Ok(value),
        }
    }

    fn untyped_value(&self, RawCell { column, text, .. }: &RawCell) -> Value {
        let ExampleColumns { id, label, .. } = self.settings;
        let is_text = self.facts.get(column).is_some_and(|facts| facts.first_text.is_some());
        // Among words, `NA` and `None` can be a class or an ID.
        let is_name =
            label.as_ref() == Some(column) || matches!(id, ExampleId::Column(it) if it == column);
        match (is_text, is_missing(text)) {
            (true, _) if is_name && !text.trim().is_empty() => Value::Text(text.trim().to_owned()),
            (_, true) => Value::Missing,
            (true, false) => Value::Text(text.clone()),
            (false, false) => scalar_json(text).map_or(Value::Missing, Value::Json),
        }
    }

    fn named_file(&self, folder: &str, name: &str) -> Result<Value, ExamplesError> {
        let path = ExampleReader::path_in(folder, name).ok_or_else(|| {
            ExamplesError::new(
                format!("{} is outside the pipeline's directory", quote_cell(name)),
                "use relative paths; a symlink can bring the folder there",
            )
        })?;
        if !self.reader.find(&path).is_some_and(|found| found.is_file()) {
            return Err(ExamplesError::new(
                format!("the file `{path}` does not exist"),
                "add it, or remove the row; a stage gets what git ignores only as an input",
            ));
        }
        Ok(Value::File(path))
    }
}
