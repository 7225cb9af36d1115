//! Derives metrics from `y_score` and from the probabilities of several classes.

use super::cell::{Cell, CellKind};
use super::columns::{Survey, class_of};
use super::derive::{Derivation, numbers};
use super::error::{format_first_five_ids, quote_cell};
use super::predictions::Labels;
use super::rows::Column;

/// The lower clipping bound for probabilities in log loss: the machine epsilon of a double, as in
/// scikit-learn.
const PROBABILITY_MIN: f64 = f64::EPSILON;
/// How far a row's sum may be from 1 because its probabilities were rounded.
const SUM_TOLERANCE: f64 = 0.0101;

/// Each scored class's number, and its score in each row.
type Scores = Vec<(u32, Vec<f64>)>;

pub(super) fn derive<'a>(
    work: &mut Derivation<'a>,
    score: Option<&'a Column>,
    probabilities: &[&'a Column],
) {
    let Some(truth) = work.predictions.truth.take() else {
        let unused = score.or(probabilities.first().copied());
        work.warnings.extend(unused.map(|column| no_metric(column, "the targets are not classes")));
        return;
    };
    if let Some(column) = score {
        from_score(work, &truth, column);
    }
    match probabilities {
        [] => {}
        [only] => work.warnings.push(no_metric(
            only,
            "write a proba_ column for every class, or name the probability of class 1 y_score",
        )),
        _ => from_probabilities(work, &truth, probabilities),
    }
    work.predictions.truth = Some(truth);
}

fn no_metric(column: &Column, reason: &str) -> String {
    format!("`{}` yields no metric: {reason}", column.name)
}

fn from_score<'a>(work: &mut Derivation<'a>, truth: &Labels, column: &'a Column) {
    let classes = work.index.names(truth, work.truth.len());
    let negative = if classes.contains(&"-1") { "-1" } else { "0" };
    if work.predictions.multi_label || classes.iter().any(|class| ![negative, "1"].contains(class))
    {
        let reason = format!(
            "it scores class 1 of the classes 0 and 1, but the targets have {}; write 0 and 1, or \
             a proba_CLASS column for each class",
            format_first_five_ids(classes)
        );
        return work.warnings.push(no_metric(column, &reason));
    }
    let survey = Survey::of(work.rows, column);
    if !survey.is_numeric() {
        let objection = survey.objection(work.rows, column);
        return work.warnings.extend(objection.map(|reason| no_metric(column, &reason)));
    }
    work.warnings.extend(survey.warning(work.rows, column));
    let scores = numbers(&work.cells(column));
    let (negative, positive) = (work.index.number(negative), work.index.number("1"));
    if let Some(score) = scores.iter().find(|score| **score < 0.0 || **score > 1.0) {
        work.warnings.push(format!(
            "`{}` has values outside 0 to 1, such as {}, so it yields roc_auc and average_precision, \
             but no `correct`, `brier` or `log_loss`; write probabilities for those",
            column.name,
            quote_cell(&score.to_string())
        ));
    } else {
        let judge = |row: usize| {
            let (p, class) = (scores[row], truth.get(row).map(|classes| classes[0]));
            let of_truth = if class == Some(positive) { p } else { 1.0 - p };
            let miss = if class == Some(positive) { 1.0 - p } else { p };
            Judged {
                predicted: (!p.is_nan()).then_some(if p >= 0.5 { positive } else { negative }),
                truth: class.filter(|_| !p.is_nan()).map(|class| (class, of_truth, miss * miss)),
            }
        };
        record(work, judge);
    }
    work.predictions.scores = vec![(positive, scores)];
}

fn from_probabilities<'a>(work: &mut Derivation<'a>, truth: &Labels, columns: &[&'a Column]) {
    let known = work.index.names(truth, work.truth.len());
    let class_name = |column: &&Column| {
        let cell = Cell::new(CellKind::Text, class_of(&column.name).unwrap_or_default());
        let name = work.kind.class(cell);
        let variant = || known.iter().find(|class| class.eq_ignore_ascii_case(&name));
        let exact = known.binary_search(&name.as_ref()).ok().map(|index| &known[index]);
        exact.or_else(variant).map_or_else(|| name.to_string(), |class| (*class).to_owned())
    };
    let names: Vec<String> = columns.iter().map(class_name).collect();
    let mut sorted: Vec<&str> = names.iter().map(String::as_str).collect();
    sorted.sort_unstable();
    if let Some(pair) = sorted.windows(2).find(|pair| pair[0] == pair[1]) {
        let reason = format!("two proba_ columns name the class {}; keep one", pair[0]);
        return work.warnings.push(no_metric(columns[0], &reason));
    }
    let unscored: Vec<_> = known.iter().filter(|c| sorted.binary_search(c).is_err()).collect();
    if !unscored.is_empty() {
        work.warnings.push(format!(
            "some classes ({}) have no proba_ column ({}), so their rows have no probability",
            format_first_five_ids(unscored),
            format_first_five_ids(columns.iter().map(|column| &column.name))
        ));
    }
    let mut scores = Scores::new();
    for (name, column) in names.iter().zip(columns) {
        scores.push((work.index.number(name), numbers(&work.cells(column))));
    }
    // The probabilities of multi-label classes are independent, and yield only set metrics.
    if !work.predictions.multi_label {
        normalize(&mut scores, work.warnings);
        record(work, |row| judge_row(&scores, row, truth.get(row).map(|classes| classes[0])));
    }
    work.predictions.scores = scores;
}

/// Scales down rows that sum to more than 1, which would flatter the log loss. A smaller sum is
/// kept, because the rest may belong to classes without a column.
fn normalize(scores: &mut Scores, warnings: &mut Vec<String>) {
    let (mut outside, mut above, mut below) = (0, 0, 0);
    for row in 0..scores[0].1.len() {
        let values = || scores.iter().map(|(_, values)| values[row]);
        let sum: f64 = values().sum();
        if values().any(|p| !p.is_nan() && !(0.0..=1.0).contains(&p)) {
            outside += 1;
        } else if sum > 1.0 + SUM_TOLERANCE {
            above += 1;
            scores.iter_mut().for_each(|(_, values)| values[row] /= sum);
        } else if sum < 1.0 - SUM_TOLERANCE {
            below += 1;
        }
    }
    for (count, problem) in [
        (outside, "are outside 0 to 1, and count as missing; write probabilities, not logits"),
        (above, "sum to more than 1, and were divided by their sum"),
        (below, "sum to less than 1, and are used as written"),
    ] {
        warnings
            .extend((count > 0).then(|| format!("in {count} rows the proba_ columns {problem}")));
    }
}

/// What a row's probabilities say.
struct Judged {
    /// The most probable class.
    predicted: Option<u32>,
    /// The true class, its probability, and the Brier score.
    truth: Option<(u32, f64, f64)>,
}

fn judge_row(scores: &Scores, row: usize, truth: Option<u32>) -> Judged {
    let entries = || scores.iter().map(|(class, values)| (*class, values[row]));
    if !entries().all(|(_, p)| (0.0..=1.0).contains(&p)) {
        return Judged { predicted: None, truth: None };
    }
    // On a tie, take the first maximum, as argmax does.
    let best = entries().reduce(|best, next| if next.1 > best.1 { next } else { best });
    let square = |(class, p): (u32, f64)| (p - f64::from(u8::from(Some(class) == truth))).powi(2);
    let of_truth = entries().find(|(class, _)| Some(*class) == truth);
    Judged {
        predicted: best.map(|(class, _)| class),
        truth: of_truth.map(|(class, p)| (class, p, entries().map(square).sum())),
    }
}

/// Stores the losses, and the most probable classes unless there are predictions already.
fn record(work: &mut Derivation<'_>, judge: impl Fn(usize) -> Judged) {
    let (mut correct, mut brier, mut loss) = (Vec::new(), Vec::new(), Vec::new());
    let mut labels = Labels::default();
    for Judged { predicted, truth } in (0..work.truth.len()).map(judge) {
        labels.push(predicted.as_ref().map(std::slice::from_ref));
        correct.push(truth.map_or(f64::NAN, |(c, ..)| f64::from(u8::from(predicted == Some(c)))));
        brier.push(truth.map_or(f64::NAN, |(.., brier)| brier));
        loss.push(
            truth.map_or(f64::NAN, |(_, p, _)| {
                -p.clamp(PROBABILITY_MIN, 1.0 - PROBABILITY_MIN).ln()
            }),
        );
    }
    work.values.entry("correct").or_insert(correct);
    work.values.extend([("brier", brier), ("log_loss", loss)]);
    work.predictions.predicted.get_or_insert(labels);
    work.no_correct = None;
}
