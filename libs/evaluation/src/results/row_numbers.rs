//! Uses each row's position as its ID, if the options ask for it.

use super::cell::{Cell, CellKind};
use super::error::{ResultsError, quote_cell};
use super::options::ResultsOptions;
use super::raw::{INDEX_COLUMN, RawColumn, RawTable};
use super::roles::{Role, RoleMapping, columns_named};
use super::summary_rows::{is_strong_label, is_total_label};
use super::table::Table;

/// The value of `id:` that asks for row numbers, and the name of their column.
const ROW_NUMBER: &str = "row-number";

/// Adds the column that `id: row-number` names, unless a file has its own.
pub(super) fn add_row_numbers(
    tables: &mut [RawTable],
    options: &ResultsOptions,
) -> Result<(), ResultsError> {
    let has_column = |raw: &RawTable| columns_named(raw, ROW_NUMBER).next().is_some();
    if options.id.as_deref() != Some(ROW_NUMBER) || tables.iter().any(has_column) {
        return Ok(());
    }
    let refusal = |raw: &RawTable, reason: String| ResultsError::Contents {
        file: raw.file.clone(),
        problem: format!(
            "row numbers do not identify the examples, because {reason}; write an `id` column"
        ),
    };
    let raw = match tables {
        [] => return Ok(()),
        [raw] => raw,
        [first, second, ..] => return Err(refusal(first, format!("{} has rows too", second.file))),
    };

    number_rows(raw);
    let mapping = RoleMapping::of(options, std::slice::from_ref(raw))?;
    let roles = mapping.resolve(raw, &mut Vec::new())?;
    // Repeats would count as independent examples, which makes the intervals too narrow.
    for (name, _) in roles.iter().filter(|(_, role)| matches!(role, Role::Sample | Role::Seed)) {
        let cells = &raw.columns[name];
        if cells.entries().any(|cell| cell.trimmed() != cells.get(0).trimmed()) {
            return Err(refusal(raw, format!("`{name}` says that an example has several rows")));
        }
    }

    if !roles.values().any(|role| matches!(role, Role::Truth | Role::TargetHash)) {
        raw.warnings.push(
            "examples are paired by row number, and without a `y_true` or `target_hash` column \
             nothing checks that every model has them in the same order"
                .to_owned(),
        );
    }
    Ok(())
}

/// Numbers the rows from 1. A last row that alone says `Total` gets no number, which makes it a
/// summary row.
fn number_rows(raw: &mut RawTable) {
    let columns = raw.columns.iter().filter(|(name, _)| *name != INDEX_COLUMN);
    let mut labels = columns.filter_map(|(_, cells)| {
        let row = cells.position(|cell| is_strong_label(cell.trimmed()))?;
        let label = cells.get(row).trimmed();
        (cells.iter().filter(|cell| cell.trimmed() == label).count() == 1).then_some((row, label))
    });

    let mut examples = raw.rows;
    match labels.next() {
        Some((row, label)) if row > 0 && row + 1 == raw.rows && is_total_label(label) => {
            examples = row
        }
        Some((row, label)) => raw.warnings.push(format!(
            "in {}, row {} says {} and counts as an example; remove it if it sums up the others",
            raw.file,
            row + 1,
            quote_cell(label)
        )),
        None => {}
    }

    let mut ids = RawColumn::default();
    (1..=examples).for_each(|number| ids.push(Cell::new(CellKind::Text, &number.to_string())));
    ids.pad_to(raw.rows, CellKind::Null);
    raw.columns.insert(ROW_NUMBER.to_owned(), ids);
}

impl Table {
    /// Fails if the IDs of either table are row numbers, and the rows evidently do not line up.
    pub(crate) fn check_row_order(&self, other: &Self) -> Result<(), String> {
        if self.notes.id_column != ROW_NUMBER && other.notes.id_column != ROW_NUMBER {
            return Ok(());
        }

        // An error row may lack its target.
        let differing = self.shared_examples(other).filter(|(own, others)| {
            self.target(*own).zip(other.target(*others)).is_some_and(|(a, b)| a != b)
        });
        let first_row = differing.map(|(own, _)| self.id(own)).min_by_key(|id| (id.len(), *id));
        let problem = match first_row {
            _ if self.notes.rows != other.notes.rows => {
                format!("they have {} and {} rows", self.notes.rows, other.notes.rows)
            }
            Some(row) => format!("their labels differ, first in row {row}"),
            None => return Ok(()),
        };
        Err(format!(
            "the results cannot be paired by row number, because {problem}; write the same \
             examples in the same order, or an `id` column"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::{Results, parse};

    fn read(texts: &[&str]) -> Result<Table, String> {
        let files = Vec::from_iter(
            ["a.csv", "b.csv"].into_iter().zip(texts.iter().map(|it| it.as_bytes())),
        );
        let options = ResultsOptions { id: Some(ROW_NUMBER.into()), ..ResultsOptions::default() };
        match parse(&files, &options).map_err(|error| error.to_string())? {
            Results::Rows(table) => Ok(table),
            Results::Flat(_) => panic!("expected rows"),
        }
    }

    #[test]
    fn rows_are_numbered_without_a_total_unless_the_file_has_that_column() {
        let table = read(&["text,correct\na,1\na,1\nTotal,2\n"]).expect("rows");
        assert_eq!(table.ids(), ["1", "2"]);
        assert!(table.notes.warnings.concat().contains("nothing checks"));
        assert_eq!(read(&["label,y_pred\ntotal,a\ntotal,a\n"]).expect("rows").len(), 2);
        assert_eq!(read(&["row-number,correct\n7,1\n"]).expect("rows").ids(), ["7"]);
    }

    #[test]
    fn several_files_and_repeated_examples_are_refused() {
        let refusal = |texts: &[&str]| read(texts).expect_err("refused");
        assert!(refusal(&["x,correct\na,1\n", "x,bleu\na,1\n"]).contains("b.csv has rows too"));
        assert!(refusal(&["seed,correct\n1,1\n2,1\n"]).contains("`seed` says"));
        assert!(read(&["seed,correct\n1,1\n1,0\n"]).is_ok());
    }
}
