//! Compares predicted labels with the ground truth, and notices when they are spelled differently.
//!
//! A *label* is one row's true or predicted answer. It names one *class*, or several if it is a
//! list. An *indicator* list has a 0 or 1 for each class. Messages call the true labels *targets*.

use std::collections::BTreeMap;

use super::cell::Cell;
use super::cell_reader::CellList;
use super::derive::Derivation;
use super::error::quote_cells;
use super::labels::LabelKind;
use super::lists::{ListKind, items_or_single};
use super::predictions::{Labels, Predictions};

/// With more classes than this, labels are answers or quantities, and unknown ones are ordinary.
const FEW_CLASSES: usize = 20;
/// The two classes of a binary problem, in sorted order. They belong together even if the ground
/// truth has only one and the predictions only the other.
const OPPOSITES: [[&str; 2]; 4] = [["0", "1"], ["-1", "1"], ["false", "true"], ["no", "yes"]];

/// Numbers classes in the order of first appearance.
#[derive(Default)]
pub(super) struct ClassIndex(BTreeMap<String, u32>);

impl ClassIndex {
    pub(super) fn intern(&mut self, class: &str) -> u32 {
        let next_number = self.0.len() as u32;
        self.0.get(class).copied().unwrap_or_else(|| {
            self.0.insert(class.to_owned(), next_number);
            next_number
        })
    }

    /// Returns the classes that occur in the first `rows` rows of `labels`, sorted.
    pub(super) fn names_in(&self, labels: &Labels, rows: usize) -> Vec<&str> {
        let mut occurs = vec![false; self.0.len()];
        (0..rows).filter_map(|row| labels.get(row)).flatten().for_each(|class| {
            occurs[*class as usize] = true;
        });
        let occurring = self.0.iter().filter(|(_, number)| occurs[**number as usize]);
        occurring.map(|(name, _)| name.as_str()).collect()
    }

    /// Stores the classes in sorted order, and renumbers their uses.
    pub(super) fn sort_into(self, predictions: &mut Predictions) {
        let mut ranks = vec![0; self.0.len()];
        for (rank, number) in (0..).zip(self.0.values()) {
            ranks[*number as usize] = rank;
        }

        for labels in predictions.truth.iter_mut().chain(&mut predictions.predicted) {
            labels.renumber(&ranks);
        }
        predictions.scores.iter_mut().for_each(|(class, _)| *class = ranks[*class as usize]);
        predictions.scores.sort_by_key(|(class, _)| *class);
        predictions.classes = self.0.into_keys().collect();
    }

    fn read(&mut self, kind: LabelKind, cells: &CellList<'_>) -> Labels {
        let mut entry_labels = Labels::default();
        let mut names = Vec::new();
        let mut numbers = Vec::new();
        for cell in &cells.entries {
            let is_present = kind.read_classes(*cell, &mut names);
            numbers.clear();
            numbers.extend(names.iter().map(|name| self.intern(name)));
            numbers.sort_unstable();
            numbers.dedup();
            entry_labels.push(is_present.then_some(&numbers));
        }

        let mut labels = Labels::default();
        cells.codes().for_each(|code| labels.push(entry_labels.get(code)));
        labels
    }
}

pub(super) fn read_truth(derivation: &mut Derivation<'_>) {
    if let LabelKind::Lists(ListKind::Indicators(length)) = derivation.label_kind {
        for class in 0..length {
            derivation.class_index.intern(&class.to_string());
        }
    }
    derivation.predictions.multi_label = matches!(derivation.label_kind, LabelKind::Lists(_));
    derivation.predictions.truth =
        Some(derivation.class_index.read(derivation.label_kind, &derivation.truth));
}

/// Derives the metric `correct`. Returns the explanation if no predicted label occurs in the ground
/// truth. With `has_correct_column`, the evaluation judged its answers itself, so differences in
/// spelling cause no warning.
pub(super) fn compare(
    derivation: &mut Derivation<'_>,
    cells: &CellList<'_>,
    has_correct_column: bool,
) -> Option<String> {
    let kind = derivation.label_kind;
    derivation.metric_values.insert("correct", correctness(kind, &derivation.truth, cells));

    let predicted = derivation.class_index.read(kind, cells);
    let true_names =
        derivation.class_index.names_in(derivation.predictions.truth.as_ref()?, cells.len());
    let predicted_names = derivation.class_index.names_in(&predicted, cells.len());
    let mismatch = match kind {
        LabelKind::Lists(ListKind::Indicators(length)) => {
            let has_label = |row: &usize| kind.has_label(cells.get(*row));
            let mut labelled_rows = (0..cells.len()).filter(has_label);
            let malformed =
                labelled_rows.clone().find(|row| predicted.get(*row).is_none()).map(|row| {
                    let quoted = quote_cells([cells.get(row).text]);
                    format!(
                        "the targets are vectors of {length} zeros and ones, but {quoted} is not"
                    )
                });
            derivation.warnings.extend(malformed.clone());
            if malformed.is_some() && labelled_rows.all(|row| predicted.get(row).is_none()) {
                malformed
            } else {
                None
            }
        }
        _ => {
            let mismatch = mismatch(&true_names, &predicted_names);
            let is_quantity =
                derivation.predictions.numeric_columns.is_some() && true_names.len() > FEW_CLASSES;
            let warning =
                mismatch.clone().or_else(|| partial_mismatch(&true_names, &predicted_names));
            if !has_correct_column && !is_quantity {
                derivation.warnings.extend(warning);
            }
            mismatch
        }
    };

    if let LabelKind::Lists(kind @ (ListKind::Sets | ListKind::Ordered)) = kind {
        derivation.warnings.extend(order_warning(kind, &derivation.truth, cells));
    }
    if kind == LabelKind::Lists(ListKind::Sequences) {
        // Counting a sequence's distinct tokens as its classes would ignore their positions.
        derivation.predictions.truth = None;
    } else {
        derivation.predictions.predicted = Some(predicted);
    }
    mismatch
}

/// Returns 1 for each row whose labels are equal, 0 if they differ, and NaN if one is missing.
fn correctness(kind: LabelKind, truth: &CellList<'_>, predicted: &CellList<'_>) -> Vec<f64> {
    let true_labels: Vec<_> = truth.entries.iter().map(|cell| kind.label(*cell)).collect();
    let predicted_labels: Vec<_> = predicted.entries.iter().map(|cell| kind.label(*cell)).collect();

    let score = |(true_code, predicted_code): (usize, usize)| {
        let pair = true_labels[true_code].as_ref().zip(predicted_labels[predicted_code].as_ref());
        pair.map_or(f64::NAN, |(truth, predicted)| f64::from(u8::from(truth == predicted)))
    };
    truth.codes().zip(predicted.codes()).map(score).collect()
}

fn mismatch(truth: &[&str], predicted: &[&str]) -> Option<String> {
    let are_opposites = match (truth, predicted) {
        ([a], [b]) => OPPOSITES.contains(&[*a.min(b), *a.max(b)]),
        _ => false,
    };
    let share_a_label = predicted.iter().any(|label| truth.binary_search(label).is_ok());

    (!share_a_label && !are_opposites && !truth.is_empty() && !predicted.is_empty()).then(|| {
        format!(
            "the predictions ({}) and the targets ({}) share no label, so `correct` and other label \
             metrics cannot be tested; write the same labels in both, or score the answers in a \
             `correct` column of your own",
            quote_cells(predicted.iter().copied()),
            quote_cells(truth.iter().copied())
        )
    })
}

/// Warns if a class is never predicted while an unknown label is, which suggests a misspelling.
fn partial_mismatch(truth: &[&str], predicted: &[&str]) -> Option<String> {
    if truth.len() > FEW_CLASSES {
        return None;
    }

    let unknown_labels = || predicted.iter().copied().filter(|label| !truth.contains(label));
    let differs_only_in_case =
        |label: &str| truth.iter().any(|class| class.eq_ignore_ascii_case(label));
    let has_unpredicted_class = truth.iter().any(|class| predicted.binary_search(class).is_err());
    let share_a_label = unknown_labels().count() < predicted.len();

    (share_a_label
        && unknown_labels().any(|label| has_unpredicted_class || differs_only_in_case(label)))
    .then(|| {
        format!(
            "some predictions ({}) are not among the targets ({}), and count as wrong",
            quote_cells(unknown_labels()),
            quote_cells(truth.iter().copied())
        )
    })
}

/// Says how lists were compared, if that decided any row.
fn order_warning(kind: ListKind, truth: &CellList<'_>, predicted: &CellList<'_>) -> Option<String> {
    let is_reordered = |(a, b): &(Cell<'_>, Cell<'_>)| {
        items_or_single(*a) != items_or_single(*b)
            && ListKind::Sets.label(*a) == ListKind::Sets.label(*b)
    };
    let count = truth.iter().zip(predicted.iter()).filter(is_reordered).count();

    let consequence = match kind {
        ListKind::Sets => {
            "right, because the targets look like sets of classes; if order matters, write a \
             `correct` column"
        }
        _ => "wrong, because the targets may be sequences; if they are sets, sort both lists",
    };
    (count > 0).then(|| {
        format!(
            "in {count} rows the prediction has the target's items in another order. `correct` \
             counts them as {consequence}"
        )
    })
}
