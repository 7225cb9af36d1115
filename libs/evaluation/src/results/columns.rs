//! Decides from their contents which columns are metrics, and which rows are error rows.

use super::cell::{Cell, CellKind};
use super::roles::Role;
use super::rows::{Column, RowRef, Rows};

const CLASS_PREFIX: &str = "proba_";

/// The use of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Usage {
    /// Its role says.
    Role,
    /// A metric. With `has_text`, some cells are strings, so it is listed as a slice too.
    Metric {
        has_text: bool,
    },
    /// A class's probability.
    Probability,
    Text,
    Ignored(&'static str),
}

/// Returns the class of a column named `proba_CLASS`.
pub(super) fn class_of(name: &str) -> Option<&str> {
    let (prefix, class) = name.split_at_checked(CLASS_PREFIX.len())?;
    prefix.eq_ignore_ascii_case(CLASS_PREFIX).then_some(class)
}

/// Counts the kinds of cells in a column. Text in error rows does not count.
#[derive(Default)]
pub(super) struct Survey {
    numbers: usize,
    /// The cells that are neither numbers nor a spelling of a missing value.
    others: usize,
    first_other: Option<RowRef>,
    /// The cells with a word such as `n/a`.
    placeholders: usize,
    first_placeholder: Option<RowRef>,
    has_content: bool,
    has_strings: bool,
    has_nested: bool,
}

impl Survey {
    pub(super) fn of(rows: &Rows, column: &Column) -> Self {
        let mut survey = Self::default();
        for (at, cell) in column.cells().filter(|(_, cell)| !cell.is_blank()) {
            survey.has_content = true;
            survey.has_nested |= cell.kind == CellKind::Nested;
            match cell.value() {
                Some(value) if !value.is_nan() => {
                    survey.numbers += 1;
                    survey.has_strings |= cell.kind == CellKind::Text;
                }
                _ if rows.is_error(at) => {}
                Some(_) if cell.trimmed().eq_ignore_ascii_case("nan") => {}
                Some(_) => {
                    survey.placeholders += 1;
                    survey.first_placeholder.get_or_insert(at);
                }
                None => {
                    survey.others += 1;
                    survey.first_other.get_or_insert(at);
                }
            }
        }
        survey
    }

    /// Returns whether most of the values are numbers.
    pub(super) fn is_numeric(&self) -> bool {
        self.others == 0 || self.numbers > self.others
    }

    /// Describes the cells of a numeric column that are not numbers, if there are any.
    pub(super) fn warning(&self, rows: &Rows, column: &Column) -> Option<String> {
        let first = rows.quote(column, self.first_other.or(self.first_placeholder)?);
        let name = &column.name;
        Some(match self.others + self.placeholders {
            1 => format!("`{name}`: {first} is not a number, and counts as missing"),
            count => format!(
                "`{name}`: {count} cells are not numbers, and count as missing; one is {first}"
            ),
        })
    }

    /// Explains why a column is not numeric.
    pub(super) fn objection(&self, rows: &Rows, column: &Column) -> Option<String> {
        let first = rows.quote(column, self.first_other?);
        Some(format!("`{}` is read as text: {first} is not a number", column.name))
    }
}

pub(super) fn usage(rows: &Rows, column: &Column, warnings: &mut Vec<String>) -> Usage {
    if column.role.is_some() {
        return Usage::Role;
    }
    let survey = Survey::of(rows, column);
    let is_numeric = survey.is_numeric() && !column.is_descriptive;
    let is_probability = class_of(&column.name).is_some();
    let only_in_errors = || column.cells().all(|(at, cell)| cell.is_blank() || rows.is_error(at));
    if is_numeric && is_probability {
        warnings.extend(survey.warning(rows, column));
        Usage::Probability
    } else if !survey.has_content {
        Usage::Ignored("empty")
    } else if is_numeric && (survey.numbers > 0 || !only_in_errors()) {
        warnings.extend(survey.warning(rows, column));
        Usage::Metric { has_text: survey.has_strings || survey.others > 0 }
    } else if survey.has_nested {
        Usage::Ignored("contains lists or objects")
    } else {
        let first = survey.first_other.and_then(|at| column.get(at));
        if !column.is_descriptive && (is_probability || first.is_some_and(looks_like_a_number)) {
            let remedy = "; write plain numbers with a decimal point";
            warnings.extend(survey.objection(rows, column).map(|text| text + remedy));
        }
        Usage::Text
    }
}

/// Recognizes `1,5`, `93%` and `tensor(0.5)`.
fn looks_like_a_number(cell: Cell<'_>) -> bool {
    let text = cell.trimmed();
    let plain = text.trim_end_matches('%').trim_end().replace(',', "");
    text.starts_with("tensor(") || text.starts_with("np.float") || plain.parse::<f64>().is_ok()
}

/// Flags the error rows. Unless the options name it, an `error` column of residuals becomes an
/// ordinary column, in which only text marks an error row.
pub(super) fn mark_errors(rows: &mut Rows, is_mapped: bool, warnings: &mut Vec<String>) {
    let Some(index) = rows.columns.iter().position(|c| c.role == Some(Role::Error)) else {
        return;
    };
    let column = &rows.columns[index];
    let is_unusual = |value: f64| value.is_finite() && value != 0.0 && value != 1.0;
    let unusual = column.cells().find(|(_, cell)| cell.value().is_some_and(is_unusual));
    let unusual = unusual.filter(|_| !is_mapped).map(|(at, _)| rows.quote(column, at));
    let has_residuals = unusual.is_some() && holds_residuals(rows, column);
    let name = &column.name;
    let has_one = || column.cells().any(|(_, cell)| cell.value() == Some(1.0));
    if !is_mapped && unusual.is_none() && has_one() && holds_residuals(rows, column) {
        warnings.push(format!(
            "`{name}` is 1 exactly where the prediction is wrong, and marks those rows as without \
             an answer; if it is a metric, rename it"
        ));
    }
    warnings.extend(unusual.map(|cell| match has_residuals {
        true => format!(
            "`{name}` holds measurements ({cell}), so its numbers mark no error rows; if they \
             should, set `columns: {{ error: {name} }}`"
        ),
        false => format!(
            "`{name}` holds numbers ({cell}), and each that is not 0 marks a row without an \
             answer; if it is a metric, rename it"
        ),
    }));
    for (at, cell) in column.cells() {
        let is_residual = has_residuals && cell.value().is_some();
        rows.files[at.file as usize].errors[at.row as usize] = cell.marks_error() && !is_residual;
    }
    if has_residuals {
        rows.columns[index].role = None;
    }
}

/// Returns whether the numbers cannot be status codes: some are fractions, or all are the distance
/// between the prediction and the ground truth.
fn holds_residuals(rows: &Rows, column: &Column) -> bool {
    let numbers = column.cells().filter_map(|(at, cell)| Some((at, cell.value()?)));
    let mut numbers = numbers.filter(|(_, value)| value.is_finite());
    let (truth, prediction) = (rows.role(Role::Truth), rows.role(Role::Prediction));
    let distance = |at| Some((prediction?.get(at)?.value()? - truth?.get(at)?.value()?).abs());
    numbers.clone().any(|(_, value)| value.fract() != 0.0)
        || numbers.all(|(at, value)| distance(at) == Some(value.abs()))
}
