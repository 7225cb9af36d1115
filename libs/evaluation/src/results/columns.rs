//! Decides from their contents which columns are metrics, and which rows are error rows: those
//! for which the model gave no answer.

use super::cell::{Cell, CellKind};
use super::cell_reader::CellReader;
use super::decimals::is_plain_number;
use super::roles::Role;
use super::rows::{Column, RowRef, Rows};

const CLASS_PREFIX: &str = "proba_";

/// The use of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ColumnUsage {
    /// The column has a fixed role, such as the ID, the ground truth or the weight.
    Role,
    /// A metric. With `has_text`, some cells are strings, so examples can also be grouped by it.
    Metric {
        has_text: bool,
    },
    /// A class's probability.
    Probability,
    Text,
    Ignored(&'static str),
}

/// Returns the class of a column named `proba_CLASS`.
pub(super) fn probability_class(name: &str) -> Option<&str> {
    let (prefix, class) = name.split_at_checked(CLASS_PREFIX.len())?;
    prefix.eq_ignore_ascii_case(CLASS_PREFIX).then_some(class)
}

/// What a cell holds.
#[derive(Clone, Copy)]
enum CellContent {
    Blank,
    Number,
    NotANumber,
    /// A word for a missing value, such as `n/a`.
    Placeholder,
    Other,
}

impl CellContent {
    fn of(cell: Cell<'_>) -> Self {
        if is_plain_number(cell) {
            return Self::Number;
        }
        match cell.lenient_number() {
            _ if cell.is_blank() => Self::Blank,
            Some(value) if !value.is_nan() => Self::Number,
            Some(_) if cell.trimmed().eq_ignore_ascii_case("nan") => Self::NotANumber,
            Some(_) => Self::Placeholder,
            None => Self::Other,
        }
    }
}

/// Counts the kinds of cells in a column. Text in error rows does not count.
#[derive(Default)]
pub(super) struct CellCounts {
    numbers: usize,
    /// The cells that are neither numbers nor a word for a missing value.
    non_numbers: usize,
    first_non_number: Option<RowRef>,
    /// The cells with a word such as `n/a`.
    placeholders: usize,
    first_placeholder: Option<RowRef>,
    has_content: bool,
    /// Whether a number is stored as a string.
    has_strings: bool,
    has_nested: bool,
}

impl CellCounts {
    pub(super) fn of(rows: &Rows, column: &Column) -> Self {
        if column.entries().all(is_plain_number) {
            let numbers = column.by_file.values().map(|(_, cells)| cells.len()).sum();
            return Self { numbers, has_content: numbers > 0, ..Self::default() };
        }

        let mut counts = Self::default();
        let mut reader = CellReader::new(column, |cell| (CellContent::of(cell), cell.kind));
        for row_ref in column.rows() {
            let Some((content, kind)) = reader.read(row_ref) else { continue };
            match content {
                CellContent::Blank => continue,
                CellContent::Number => {
                    counts.numbers += 1;
                    counts.has_strings |= kind == CellKind::Text;
                }
                _ if rows.is_error(row_ref) => {}
                CellContent::NotANumber => {}
                CellContent::Placeholder => {
                    counts.placeholders += 1;
                    counts.first_placeholder.get_or_insert(row_ref);
                }
                CellContent::Other => {
                    counts.non_numbers += 1;
                    counts.first_non_number.get_or_insert(row_ref);
                }
            }
            counts.has_content = true;
            counts.has_nested |= kind == CellKind::Nested;
        }
        counts
    }

    /// Returns whether most of the values are numbers.
    pub(super) fn is_numeric(&self) -> bool {
        self.non_numbers == 0 || self.numbers > self.non_numbers
    }

    /// Describes the cells of a numeric column that are not numbers, if there are any.
    pub(super) fn non_number_warning(&self, rows: &Rows, column: &Column) -> Option<String> {
        let first =
            rows.quote_with_location(column, self.first_non_number.or(self.first_placeholder)?);
        let name = &column.name;
        Some(match self.non_numbers + self.placeholders {
            1 => format!("`{name}`: {first} is not a number, and counts as missing"),
            count => format!(
                "`{name}`: {count} cells are not numbers, and count as missing; one is {first}"
            ),
        })
    }

    /// Explains why a column is not numeric.
    pub(super) fn non_numeric_reason(&self, rows: &Rows, column: &Column) -> Option<String> {
        let first = rows.quote_with_location(column, self.first_non_number?);
        Some(format!("`{}` is read as text: {first} is not a number", column.name))
    }
}

pub(super) fn classify_column(
    rows: &Rows,
    column: &Column,
    warnings: &mut Vec<String>,
) -> ColumnUsage {
    if column.role.is_some() {
        return ColumnUsage::Role;
    }

    let counts = CellCounts::of(rows, column);
    let is_numeric = counts.is_numeric() && !column.is_metadata;
    let is_probability = probability_class(&column.name).is_some();
    let only_in_errors =
        || column.cells().all(|(row_ref, cell)| cell.is_blank() || rows.is_error(row_ref));

    if is_numeric && is_probability {
        warnings.extend(counts.non_number_warning(rows, column));
        ColumnUsage::Probability
    } else if !counts.has_content {
        ColumnUsage::Ignored("empty")
    } else if is_numeric && (counts.numbers > 0 || !only_in_errors()) {
        warnings.extend(counts.non_number_warning(rows, column));
        ColumnUsage::Metric { has_text: counts.has_strings || counts.non_numbers > 0 }
    } else if counts.has_nested {
        ColumnUsage::Ignored("contains lists or objects")
    } else {
        let first = counts.first_non_number.and_then(|row_ref| column.get(row_ref));
        if !column.is_metadata && (is_probability || first.is_some_and(looks_like_a_number)) {
            let remedy = "; write plain numbers with a decimal point";
            warnings.extend(counts.non_numeric_reason(rows, column).map(|text| text + remedy));
        }
        ColumnUsage::Text
    }
}

/// Recognizes `1,5`, `93%` and `tensor(0.5)`.
fn looks_like_a_number(cell: Cell<'_>) -> bool {
    let text = cell.trimmed();
    let digits = text.trim_end_matches('%').trim_end().replace(',', "");
    text.starts_with("tensor(") || text.starts_with("np.float") || digits.parse::<f64>().is_ok()
}

/// Flags the error rows. Unless `columns:` names it (`is_mapped`), an `error` column of residuals
/// becomes an ordinary column, in which only text marks an error row.
pub(super) fn mark_error_rows(rows: &mut Rows, is_mapped: bool, warnings: &mut Vec<String>) {
    let Some(index) = rows.columns.iter().position(|column| column.role == Some(Role::Error))
    else {
        return;
    };

    let column = &rows.columns[index];
    let is_non_binary = |value: f64| value.is_finite() && value != 0.0 && value != 1.0;
    let non_binary_cell = column.find(|cell| cell.lenient_number().is_some_and(is_non_binary));
    let non_binary_cell = if is_mapped {
        None
    } else {
        non_binary_cell.map(|row_ref| rows.quote_with_location(column, row_ref))
    };
    let has_residuals = non_binary_cell.is_some() && holds_residuals(rows, column);

    let name = &column.name;
    let has_one = || column.entries().any(|cell| cell.lenient_number() == Some(1.0));
    if !is_mapped && non_binary_cell.is_none() && has_one() && holds_residuals(rows, column) {
        warnings.push(format!(
            "`{name}` is 1 exactly where the prediction is wrong, and marks those rows as without \
             an answer; if it is a metric, rename it"
        ));
    }
    warnings.extend(non_binary_cell.map(|cell| {
        if has_residuals {
            format!(
                "`{name}` holds measurements ({cell}), so its numbers mark no error rows; if they \
                 should, set `columns: {{ error: {name} }}`"
            )
        } else {
            format!(
                "`{name}` holds numbers ({cell}), and each that is not 0 marks a row without an \
                 answer; if it is a metric, rename it"
            )
        }
    }));

    let mut marks_error = CellReader::new(column, |cell| {
        let is_residual = has_residuals && cell.lenient_number().is_some();
        cell.marks_error() && !is_residual
    });
    for row_ref in column.rows() {
        rows.files[row_ref.file as usize].is_error_row[row_ref.row as usize] =
            marks_error.read(row_ref) == Some(true);
    }
    if has_residuals {
        rows.columns[index].role = None;
    }
}

/// Returns whether the numbers cannot be status codes: some are fractions, or all are the distance
/// between the prediction and the ground truth.
fn holds_residuals(rows: &Rows, column: &Column) -> bool {
    let numbers =
        column.cells().filter_map(|(row_ref, cell)| Some((row_ref, cell.lenient_number()?)));
    let mut numbers = numbers.filter(|(_, value)| value.is_finite());
    let (truth, prediction) =
        (rows.column_with_role(Role::Truth), rows.column_with_role(Role::Prediction));
    let distance = |row_ref| {
        Some(
            (prediction?.get(row_ref)?.lenient_number()?
                - truth?.get(row_ref)?.lenient_number()?)
            .abs(),
        )
    };
    numbers.clone().any(|(_, value)| value.fract() != 0.0)
        || numbers.all(|(row_ref, value)| distance(row_ref) == Some(value.abs()))
}
