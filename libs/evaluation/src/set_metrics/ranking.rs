//! ROC AUC and average precision, one class against the rest.
//!
//! Only the positives' scores are sorted, and each negative is located among them. Memory therefore
//! grows with the number of positives, not with the rows times the classes.

use runyard_types::Average;

use super::rows::{Mass, Row, Rows};
use super::{SetMetricError, SetScore, classes, undefined};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Curve {
    Roc,
    PrecisionRecall,
}

/// A class and its scores. The sign is -1 if they are the scores of the only other class.
#[derive(Debug, Clone, Copy)]
struct Column<'a> {
    class: u32,
    scores: &'a [f64],
    sign: f64,
}

impl Column<'_> {
    fn is_positive(&self, rows: &Rows<'_>, row: Row) -> bool {
        rows.truth(row).binary_search(&self.class).is_ok()
    }

    fn score(&self, row: Row) -> f64 {
        self.sign * self.scores[row.index()]
    }
}

pub(super) fn score(
    curve: Curve,
    average: &Average,
    rows: &Rows<'_>,
) -> Result<SetScore, SetMetricError> {
    let predictions = rows.predictions;
    classes::require_scores(predictions)?;
    let name = if curve == Curve::Roc { "roc_auc" } else { "average_precision" };
    let selected = classes::selected(predictions, name, average)?;
    rows.require_any()?;

    // The number and the weight of each class's rows.
    let mut support = vec![(0_usize, 0.0); predictions.classes.len()];
    for row in rows.iter() {
        for &class in rows.truth(row) {
            let (count, weight) = &mut support[class as usize];
            (*count, *weight) = (*count + 1, *weight + row.weight);
        }
    }
    if let Some(class) = selected.filter(|&class| support[class].0 == 0) {
        return Err(classes::no_positives(predictions, class));
    }

    // Negated scores rank a class's own rows correctly, but cannot be pooled with other scores.
    let is_pooled = *average == Average::Micro;
    let sole = classes::sole_scores(predictions).filter(|_| !is_pooled);
    let mut scored = vec![sole.map(|(_, scores)| (scores, -1.0)); support.len()];
    for (class, scores) in &predictions.scores {
        scored[*class as usize] = Some((scores.as_slice(), 1.0));
    }
    // A class of no row or of every row is left out, unless scikit-learn gives it a value: an
    // average precision of 0 or 1, among multi-label classes.
    let counts_all = predictions.multi_label && curve == Curve::PrecisionRecall;
    let (mut columns, mut zeros, row_count) = (Vec::new(), 0.0, rows.iter().count());
    for class in selected.map_or(0..support.len(), |class| class..class + 1) {
        let positives = support[class].0;
        let has_area = positives > 0 && (positives < row_count || counts_all);
        match scored[class] {
            Some((scores, sign)) if is_pooled || has_area => {
                columns.push(Column { class: class as u32, scores, sign });
            }
            Some(_) if counts_all && *average == Average::Macro => zeros += 1.0,
            None if positives > 0 => return Err(classes::unscored(predictions, class)),
            _ => {}
        }
    }
    let positives: usize = columns.iter().map(|column| support[column.class as usize].0).sum();
    if positives == 0 || positives == columns.len() * row_count {
        return Err(undefined("all examples have the same class"));
    }

    let mut influence = rows.no_influence();
    if is_pooled {
        let (value, step) = area(curve, &columns, rows, 1.0, &mut influence);
        return Ok(SetScore { value: value.min(1.0), influence, step, bias: 0.0 });
    }
    let is_weighted = *average == Average::Weighted;
    let size =
        |column: &Column<'_>| if is_weighted { support[column.class as usize].1 } else { 1.0 };
    let total = columns.iter().map(size).sum::<f64>() + zeros;
    let (mut value, mut step, mut areas) = (0.0, 0.0_f64, vec![None; support.len()]);
    for column in &columns {
        let share = size(column) / total;
        let (own, own_step) = area(curve, &[*column], rows, share, &mut influence);
        value += share * own;
        step = step.max(share * own_step);
        areas[column.class as usize] = Some(own);
    }
    if is_weighted {
        // The classes' shares depend on the weights too.
        rows.add_influence(&mut influence, |row| {
            let own = rows.truth(row).iter().filter_map(|&class| areas[class as usize]);
            own.map(|own| (own - value) / total).sum()
        });
    }
    Ok(SetScore { value: value.min(1.0), influence, step, bias: 0.0 })
}

/// Returns the area and the step for the pooled `columns`, and adds `share` of each example's
/// influence on the area.
fn area(
    curve: Curve,
    columns: &[Column<'_>],
    rows: &Rows<'_>,
    share: f64,
    influence: &mut [f64],
) -> (f64, f64) {
    let mut levels = Vec::new();
    for column in columns {
        let ranked =
            rows.iter().filter(|&row| column.is_positive(rows, row) && !rows.is_error(row));
        levels.extend(ranked.map(|row| column.score(row)));
    }
    levels.sort_unstable_by(f64::total_cmp);
    levels.dedup();

    // Ranks ascend: positive error rows, then the gaps and the levels in turn, then negative error
    // rows. Rows of one rank are tied.
    let top = 2 * levels.len() + 2;
    let place = |column: &Column<'_>, row: Row| {
        let is_positive = column.is_positive(rows, row);
        if rows.is_error(row) {
            return (is_positive, if is_positive { 0 } else { top });
        }
        let score = column.score(row);
        let below = levels.partition_point(|&level| level < score);
        (is_positive, 1 + 2 * below + usize::from(levels.get(below) == Some(&score)))
    };
    let mut ranks = vec![Pair::default(); top + 1];
    let (mut positives, mut negatives) = (Mass::default(), Mass::default());
    for row in rows.iter() {
        for column in columns {
            let (is_positive, rank) = place(column, row);
            *ranks[rank].side(is_positive) += row.weight;
            if is_positive { positives.add(row) } else { negatives.add(row) }
        }
    }

    let totals = Pair { positive: positives.sum, negative: negatives.sum };
    let (value, step) = match curve {
        Curve::Roc => (roc(&mut ranks, totals), positives.step().max(negatives.step())),
        Curve::PrecisionRecall => (average_precision(&mut ranks, totals), positives.step()),
    };
    rows.add_influence(influence, |row| {
        let places = columns.iter().map(|column| place(column, row));
        share * places.map(|(is_positive, rank)| *ranks[rank].side(is_positive)).sum::<f64>()
    });
    (value, step)
}

/// One number for the positives and one for the negatives.
#[derive(Debug, Clone, Copy, Default)]
struct Pair {
    positive: f64,
    negative: f64,
}

impl Pair {
    fn side(&mut self, is_positive: bool) -> &mut f64 {
        if is_positive { &mut self.positive } else { &mut self.negative }
    }
}

/// Returns the AUC, and replaces each rank's weights with the derivatives by them, which are
/// DeLong's placement values, centred and divided by the weight of their side.
fn roc(ranks: &mut [Pair], totals: Pair) -> f64 {
    let (mut below, mut area) = (Pair::default(), 0.0);
    for rank in ranks.iter_mut() {
        let weights = *rank;
        rank.positive = (below.negative + weights.negative / 2.0) / totals.negative;
        rank.negative = 1.0 - (below.positive + weights.positive / 2.0) / totals.positive;
        area += weights.positive * rank.positive;
        below.positive += weights.positive;
        below.negative += weights.negative;
    }
    area /= totals.positive;
    for rank in ranks {
        rank.positive = (rank.positive - area) / totals.positive;
        rank.negative = (rank.negative - area) / totals.negative;
    }
    area
}

/// Returns the average precision, and replaces each rank's weights with the derivatives by them.
///
/// A positive error row is never retrieved, so its precision is 0. As a tie at the lowest score it
/// would get the precision of the whole set, which can be more than a real score gets.
fn average_precision(ranks: &mut [Pair], totals: Pair) -> f64 {
    let (mut above, mut area) = (Pair::default(), 0.0);
    let mut precisions = vec![0.0; ranks.len()];
    ranks[0] = Pair::default();
    for (rank, precision) in ranks.iter_mut().zip(&mut precisions).skip(1).rev() {
        let weights = std::mem::take(rank);
        above.positive += weights.positive;
        above.negative += weights.negative;
        if weights.positive > 0.0 {
            let retrieved = above.positive + above.negative;
            *precision = above.positive / retrieved;
            area += weights.positive * *precision;
            // How this rank's term changes with the weight of a row at or above it.
            rank.positive = weights.positive * (1.0 - *precision) / retrieved;
            rank.negative = -weights.positive * *precision / retrieved;
        }
    }
    area /= totals.positive;
    let mut effect = Pair::default();
    for (rank, precision) in ranks.iter_mut().zip(precisions) {
        effect.positive += rank.positive;
        effect.negative += rank.negative;
        rank.positive = (precision + effect.positive - area) / totals.positive;
        rank.negative = effect.negative / totals.positive;
    }
    area
}
