//! Derives per-example metrics from predictions and ground truth. Also collects the input of set
//! metrics, which are computed over all examples at once, such as F1 or AUC.

use std::collections::BTreeMap;

use super::cell::{Cell, CellKind};
use super::cell_reader::{CellList, CellReader, number_or_nan};
use super::classes::{self, ClassIndex};
use super::columns::CellCounts;
use super::error::quote_cell;
use super::labels::LabelKind;
use super::lists::ListKind;
use super::options::ErrorRows;
use super::predictions::Predictions;
use super::roles::Role;
use super::rows::{Column, RowRef, Rows};
use super::scores;
use super::table::{Metric, Origin};

/// What follows from the ground truth and a model's output.
#[derive(Debug, Clone)]
pub(super) struct DerivedPredictions {
    pub(super) predictions: Result<Predictions, String>,
    /// The reason the metric `correct` is absent or meaningless, if there are predictions.
    pub(super) no_correct_reason: Option<String>,
    /// The answer behind each row of the predictions. Empty unless the table has seeds.
    pub(super) row_answers: Vec<u32>,
}

/// The derivation in progress.
///
/// An *answer* is the model's output for one example, sample and seed. It comes from one input row,
/// or from one row in each of several joined files. The vectors below have one
/// element for each answer that `select_answers` selected.
pub(super) struct Derivation<'a> {
    pub(super) rows: &'a Rows,
    pub(super) label_kind: LabelKind,
    /// Each selected answer's index among all answers of `rows`.
    answer_indices: Vec<u32>,
    /// Each selected answer's ground truth.
    pub(super) truth: CellList<'a>,
    pub(super) class_index: ClassIndex,
    pub(super) predictions: Predictions,
    /// The value of each derived metric for each selected answer.
    pub(super) metric_values: BTreeMap<&'static str, Vec<f64>>,
    pub(super) no_correct_reason: Option<String>,
    pub(super) warnings: &'a mut Vec<String>,
}

/// Adds the derived metrics to `metrics`, unless a column has the same name. `seeded_answers` is
/// the number of answers if the table has seeds, which need the single values too, and otherwise 0.
pub(super) fn derive(
    rows: &Rows,
    kind: LabelKind,
    (probabilities, lone_probability): (&[&Column], scores::LoneProbability),
    error_row_policy: ErrorRows,
    seeded_answers: usize,
    metrics: &mut BTreeMap<String, Metric>,
    warnings: &mut Vec<String>,
) -> DerivedPredictions {
    let (prediction, score) =
        (rows.column_with_role(Role::Prediction), rows.column_with_role(Role::Score));
    let outputs: Vec<&Column> =
        prediction.into_iter().chain(score).chain(probabilities.iter().copied()).collect();
    let (Some(truth), false) = (rows.column_with_role(Role::Truth), outputs.is_empty()) else {
        let reason = "the results need the columns y_true and y_pred (or y_score, or proba_CLASS); \
                      name other columns with `columns: { y_true: NAME, y_pred: NAME }`";
        warnings.extend(
            outputs.first().map(|column| format!("`{}` yields no metric: {reason}", column.name)),
        );
        return DerivedPredictions {
            predictions: Err(reason.to_owned()),
            no_correct_reason: None,
            row_answers: Vec::new(),
        };
    };

    let mut new_warnings = Vec::new();
    let mut derivation = Derivation {
        rows,
        label_kind: kind,
        answer_indices: Vec::new(),
        truth: CellList::default(),
        class_index: ClassIndex::default(),
        predictions: Predictions::default(),
        metric_values: BTreeMap::new(),
        no_correct_reason: None,
        warnings: &mut new_warnings,
    };
    let uncovered = derivation.select_answers(truth, &outputs, error_row_policy);
    let mismatch = derivation.compare(truth, prediction, metrics.contains_key("correct"));
    scores::derive(&mut derivation, score, probabilities, lone_probability);

    let Derivation {
        mut predictions,
        metric_values: values,
        class_index: index,
        no_correct_reason,
        truth,
        answer_indices: mut row_answers,
        ..
    } = derivation;
    drop(truth);
    if seeded_answers == 0 {
        row_answers = Vec::new();
    }
    warnings.append(&mut new_warnings);

    for (name, values) in values {
        let derived =
            per_example(name, values, &predictions, &uncovered, &row_answers, seeded_answers);
        let Some(column_metric) = metrics.get(name) else {
            metrics.insert(name.to_owned(), derived);
            continue;
        };
        if mismatch.is_none() && column_metric.differs_from(&derived) {
            warnings.push(differing_column_warning(name));
        }
    }

    index.sort_into(&mut predictions);
    let has_numbers_or_scores =
        predictions.numeric_columns.is_some() || !predictions.scores.is_empty();
    if mismatch.is_some() {
        predictions.predicted = None;
    }
    let predictions = match &mismatch {
        Some(reason) if !has_numbers_or_scores => Err(reason.clone()),
        _ => Ok(predictions),
    };
    DerivedPredictions {
        predictions,
        no_correct_reason: mismatch.or(no_correct_reason),
        row_answers,
    }
}

impl<'a> Derivation<'a> {
    /// Selects the answers to score. Returns, for each example, whether it is uncovered: the
    /// results files that list the example have no column for the ground truth or a model output.
    fn select_answers(
        &mut self,
        truth: &'a Column,
        outputs: &[&Column],
        error_row_policy: ErrorRows,
    ) -> Vec<bool> {
        let rows = self.rows;
        let kind = self.label_kind;
        let mut reader = CellReader::new(truth, |cell| kind.has_label(cell));
        let mut has_label = |row_ref: &RowRef| reader.read(*row_ref) == Some(true);

        // Usually each example is one row, which has a ground truth and is no error row.
        let count = rows.sorted.len();
        if count == rows.examples().len()
            && rows.sorted.iter().all(|row_ref| has_label(row_ref) && !rows.is_error(*row_ref))
        {
            self.answer_indices = (0..count as u32).collect();
            self.predictions.example_starts = (0..count as u32 + 1).collect();
            self.predictions.is_error_row = vec![false; count];
            self.truth = CellList::of(truth, rows.sorted.iter().copied().map(Some));
            return vec![false; count];
        }

        let mut truth_rows = Vec::with_capacity(rows.rows_by_answer.len());
        self.answer_indices.reserve(rows.rows_by_answer.len());
        self.predictions.example_starts.reserve(rows.examples().len() + 1);
        let mut uncovered = Vec::new();
        self.predictions.example_starts.push(0);
        for example in rows.examples() {
            let example_truth = rows.example_rows(example).iter().copied().find(&mut has_label);
            let mut is_covered = false;
            // A ground truth without any output is a missing prediction.
            for columns in [outputs, &[truth]] {
                if is_covered {
                    break;
                }
                for answer in rows.answers(example) {
                    let source =
                        columns.iter().find_map(|column| rows.answer_source(column, answer));
                    let Some((_, is_error)) = source else { continue };
                    is_covered = true;
                    if is_error && error_row_policy == ErrorRows::Drop {
                        continue;
                    }

                    let answer_truth =
                        rows.answer_source(truth, answer).and_then(|(row_ref, _)| row_ref);
                    let differs = |row_ref: &RowRef| Some(*row_ref) != example_truth;
                    let own_truth = answer_truth.filter(differs).filter(&mut has_label);
                    truth_rows.push(own_truth.or(example_truth));
                    self.answer_indices.push(answer as u32);
                    self.predictions.is_error_row.push(is_error);
                }
            }

            self.predictions.example_starts.push(self.answer_indices.len() as u32);
            uncovered.push(!is_covered);
        }

        self.truth = CellList::of(truth, truth_rows.into_iter());
        uncovered
    }

    /// Returns each selected answer's cell in a column of model output, or null for an error row.
    fn cells(&self, column: &'a Column) -> CellList<'a> {
        CellList::of(column, self.output_rows(column))
    }

    /// Returns each selected answer's number in a column of model output, or NaN if it has none.
    pub(super) fn numbers(&self, column: &Column) -> Vec<f64> {
        let mut numbers = CellReader::new(column, number_or_nan);
        let rows = self.output_rows(column);
        rows.map(|row_ref| row_ref.and_then(|row_ref| numbers.read(row_ref)).unwrap_or(f64::NAN))
            .collect()
    }

    fn output_rows(&self, column: &Column) -> impl Iterator<Item = Option<RowRef>> {
        self.answer_indices.iter().map(move |answer| {
            let (row_ref, is_error) = self.rows.answer_source(column, *answer as usize)?;
            row_ref.filter(|_| !is_error)
        })
    }

    /// Compares the predictions with the ground truth, as labels, as numbers, or both if they are
    /// integers. Returns an explanation if they share no label.
    fn compare(
        &mut self,
        truth: &Column,
        prediction: Option<&'a Column>,
        has_correct_column: bool,
    ) -> Option<String> {
        let is_fraction = |cell: &&Cell<'_>| {
            cell.number().is_some_and(|number| number.is_finite() && number.fract() != 0.0)
        };
        let first_fraction = |cells: &CellList<'_>| {
            cells.entries.iter().find(is_fraction).map(|cell| quote_cell(cell.text))
        };

        let predicted = prediction.map(|column| self.cells(column)).unwrap_or_default();
        let has_text = self.label_kind != LabelKind::Numbers
            || self
                .truth
                .entries
                .iter()
                .chain(&predicted.entries)
                .any(|cell| cell.number().is_none());
        let continuous_evidence = match self.label_kind {
            LabelKind::Lists(ListKind::Vectors) => Some("lists of fractions".to_owned()),
            LabelKind::Numbers if !has_text => first_fraction(&self.truth),
            _ => None,
        };
        if continuous_evidence.is_none() {
            classes::read_truth(self);
        }

        let column = prediction?;
        let counts = CellCounts::of(self.rows, column);
        let is_regression = !has_text || first_fraction(&self.truth).is_some();
        if self.truth.entries.iter().all(|cell| cell.lenient_number().is_some())
            && counts.is_numeric()
        {
            if is_regression {
                self.warnings.extend(counts.non_number_warning(self.rows, column));
            }
            self.compare_numbers(&predicted);
        }

        let not_labels = |name: &str, evidence: String| {
            format!(
                "`{name}` holds measurements ({evidence}), not class labels, so there is \
                 no `correct`"
            )
        };
        if let Some(evidence) = continuous_evidence {
            self.no_correct_reason = Some(not_labels(&truth.name, evidence));
        } else if !has_text && let Some(evidence) = first_fraction(&predicted) {
            let remedy = "; if they are probabilities, name the column y_score";
            self.no_correct_reason = Some(not_labels(&column.name, evidence) + remedy);
        } else if let Some(reason) = self.ambiguous_code(&predicted) {
            self.no_correct_reason = Some(reason);
        } else {
            return classes::compare(self, &predicted, has_correct_column);
        }

        if self.predictions.numeric_columns.is_none() {
            self.warnings.extend(self.no_correct_reason.clone());
        }
        None
    }

    /// Finds a prediction that equals its target as a number but not as a code, such as `250.1` for
    /// `250.10`, and explains that there is no `correct`.
    fn ambiguous_code(&self, predicted: &CellList<'_>) -> Option<String> {
        let kind = self.label_kind;
        let may_be_code = |cell: &Cell<'_>| match (kind, cell.kind) {
            (LabelKind::Lists(_), _) | (_, CellKind::Number) => false,
            (LabelKind::Text, _) => cell.text.contains('.') && cell.lenient_number().is_some(),
            (LabelKind::Numbers, _) => {
                cell.lenient_number().is_some_and(|number| number.fract().abs() > 0.0)
            }
        };
        if !self.truth.entries.iter().any(may_be_code) {
            return None;
        }

        let (target, prediction) = self.truth.iter().zip(predicted.iter()).find(|(a, b)| {
            may_be_code(a) && a.trimmed() != b.trimmed() && kind.label(*a) == kind.label(*b)
        })?;

        Some(format!(
            "the prediction {} equals its target {} as a number but not as a code, so there is no \
             `correct`; write both the same way, or write a `correct` column of your own",
            quote_cell(prediction.trimmed()),
            quote_cell(target.trimmed())
        ))
    }

    fn compare_numbers(&mut self, predicted: &CellList<'_>) {
        let (truth, predicted) = (self.truth.numbers(), predicted.numbers());
        let errors = || truth.iter().zip(&predicted).map(|(truth, predicted)| predicted - truth);
        self.metric_values.insert("absolute_error", errors().map(f64::abs).collect());
        self.metric_values.insert("squared_error", errors().map(|error| error * error).collect());
        self.predictions.numeric_columns = Some((truth, predicted));
    }
}

fn per_example(
    name: &str,
    mut values: Vec<f64>,
    predictions: &Predictions,
    uncovered: &[bool],
    row_answers: &[u32],
    seeded_answers: usize,
) -> Metric {
    // All other derived metrics are losses, in which 0 would reward an error row.
    let error_score = if name == "correct" { 0.0 } else { f64::NAN };
    for (value, is_error) in values.iter_mut().zip(&predictions.is_error_row) {
        *value = if *is_error { error_score } else { *value };
    }

    let mut by_answer = vec![f64::NAN; seeded_answers];
    for (value, answer) in values.iter().zip(row_answers) {
        by_answer[*answer as usize] = *value;
    }

    if predictions.example_starts.iter().zip(0..).all(|(start, example)| *start == example) {
        // The mean of one value is that value, except that -0 becomes 0.
        values.iter_mut().for_each(|value| *value += 0.0);
    } else {
        let mean_of = |example| mean(values[predictions.rows_of(example)].iter().copied());
        values = (0..uncovered.len()).map(mean_of).collect();
    }
    Metric::new(values, by_answer, Origin::Predictions, uncovered.to_vec())
}

/// Returns NaN if there are no values.
pub(super) fn mean(values: impl Iterator<Item = f64>) -> f64 {
    let (sum, count) = values.fold((0.0, 0.0), |(sum, count), value| (sum + value, count + 1.0));
    sum / count
}

/// Returns the warning about a column that replaces a derived metric, and has other values.
pub(crate) fn differing_column_warning(name: &str) -> String {
    format!(
        "the column `{name}` is used, and differs from the `{name}` that the predictions give; rename the \
         column to use that one"
    )
}
