//! ROC AUC and average precision, one class against the rest.
//!
//! Only the positives' scores are sorted, and each negative is located among them. Memory therefore
//! grows with the number of positives, not with the rows times the classes.
//!
//! An *error row* has no prediction, and ranks as badly as possible. A class's *support* is the
//! total weight of its rows. The *levels* are the distinct scores of the positives.

use runyard_types::Average;

use super::rows::{Row, Rows, WeightedSum};
use super::{SetMetricError, SetScore, classes, undefined_error};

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
    let selected = classes::selected_class(predictions, name, average)?;
    rows.require_non_empty()?;

    let mut class_rows = vec![0_usize; predictions.classes.len()];
    let mut support = vec![0.0; predictions.classes.len()];
    for row in rows.iter() {
        for &class in rows.truth(row) {
            class_rows[class as usize] += 1;
            support[class as usize] += row.weight;
        }
    }
    if let Some(class) = selected.filter(|&class| class_rows[class] == 0) {
        return Err(classes::no_positives_error(predictions, class));
    }

    // Negated scores rank a class's own rows correctly, but cannot be pooled with other scores.
    let is_pooled = *average == Average::Micro;
    let sole_scores = if is_pooled { None } else { classes::sole_score_column(predictions) };
    let mut scores_by_class = vec![sole_scores.map(|(_, scores)| (scores, -1.0)); support.len()];
    for (class, scores) in &predictions.scores {
        scores_by_class[*class as usize] = Some((scores.as_slice(), 1.0));
    }

    // A class of no row or of every row is left out, unless scikit-learn gives it a value: an
    // average precision of 0 or 1, among multi-label classes.
    let counts_all_classes = predictions.multi_label && curve == Curve::PrecisionRecall;
    let mut columns = Vec::new();
    let mut zero_area_classes = 0.0;
    let row_count = rows.iter().count();
    for class in selected.map_or(0..support.len(), |class| class..class + 1) {
        let positives = class_rows[class];
        let has_area = positives > 0 && (positives < row_count || counts_all_classes);
        match scores_by_class[class] {
            Some((scores, sign)) if is_pooled || has_area => {
                columns.push(Column { class: class as u32, scores, sign });
            }
            Some(_) if counts_all_classes && *average == Average::Macro => zero_area_classes += 1.0,
            None if positives > 0 => return Err(classes::no_scores_error(predictions, class)),
            _ => {}
        }
    }

    let positives: usize = columns.iter().map(|column| class_rows[column.class as usize]).sum();
    if positives == 0 || positives == columns.len() * row_count {
        return Err(undefined_error("all examples have the same class"));
    }

    let mut influence = rows.zero_influence();
    if is_pooled {
        let (value, step) = area(curve, &columns, rows, 1.0, &mut influence);
        return Ok(SetScore {
            value: value.min(1.0),
            influence,
            step_per_example: step,
            bias: 0.0,
            ratio_terms: None,
        });
    }

    let is_weighted = *average == Average::Weighted;
    let class_weight =
        |column: &Column<'_>| if is_weighted { support[column.class as usize] } else { 1.0 };
    let total = columns.iter().map(class_weight).sum::<f64>() + zero_area_classes;
    let mut value = 0.0;
    let mut step = 0.0_f64;
    let mut areas = vec![None; support.len()];
    for column in &columns {
        let share = class_weight(column) / total;
        let (class_area, class_step) = area(curve, &[*column], rows, share, &mut influence);
        value += share * class_area;
        step = step.max(share * class_step);
        areas[column.class as usize] = Some(class_area);
    }

    if is_weighted {
        // The classes' shares depend on the weights too.
        rows.add_influence(&mut influence, |row| {
            let row_areas = rows.truth(row).iter().filter_map(|&class| areas[class as usize]);
            row_areas.map(|class_area| (class_area - value) / total).sum()
        });
    }
    Ok(SetScore {
        value: value.min(1.0),
        influence,
        step_per_example: step,
        bias: 0.0,
        ratio_terms: None,
    })
}

/// Returns the area for the pooled `columns`, and the step by which one changed example moves it.
/// Adds `share` of each example's influence on the area (its weight times the derivative by that
/// weight) to `influence`.
fn area(
    curve: Curve,
    columns: &[Column<'_>],
    rows: &Rows<'_>,
    share: f64,
    influence: &mut [f64],
) -> (f64, f64) {
    let mut levels = Vec::new();
    for column in columns {
        let positives_with_score =
            rows.iter().filter(|&row| column.is_positive(rows, row) && !rows.is_error(row));
        levels.extend(positives_with_score.map(|row| column.score(row)));
    }
    levels.sort_unstable_by(f64::total_cmp);
    levels.dedup();

    // Ranks ascend: positive error rows, then the gaps and the levels in turn, then negative error
    // rows. Rows of one rank are tied.
    let top_rank = 2 * levels.len() + 2;
    let side_and_rank = |column: &Column<'_>, row: Row| {
        let is_positive = column.is_positive(rows, row);
        if rows.is_error(row) {
            return (is_positive, if is_positive { 0 } else { top_rank });
        }
        let score = column.score(row);
        let below = levels.partition_point(|&level| level < score);
        (is_positive, 1 + 2 * below + usize::from(levels.get(below) == Some(&score)))
    };

    let mut ranks = vec![PerSide::default(); top_rank + 1];
    let (mut positives, mut negatives) = (WeightedSum::default(), WeightedSum::default());
    for row in rows.iter() {
        for column in columns {
            let (is_positive, rank) = side_and_rank(column, row);
            *ranks[rank].side(is_positive) += row.weight;
            if is_positive { positives.add(row) } else { negatives.add(row) }
        }
    }

    let totals = PerSide { positive: positives.sum, negative: negatives.sum };
    let (value, step) = match curve {
        Curve::Roc => (
            roc_area(&mut ranks, totals),
            positives.inverse_effective_size().max(negatives.inverse_effective_size()),
        ),
        Curve::PrecisionRecall => {
            (average_precision(&mut ranks, totals), positives.inverse_effective_size())
        }
    };
    rows.add_influence(influence, |row| {
        let row_ranks = columns.iter().map(|column| side_and_rank(column, row));
        share * row_ranks.map(|(is_positive, rank)| *ranks[rank].side(is_positive)).sum::<f64>()
    });
    (value, step)
}

/// One number for the positives and one for the negatives.
#[derive(Debug, Clone, Copy, Default)]
struct PerSide {
    positive: f64,
    negative: f64,
}

impl PerSide {
    fn side(&mut self, is_positive: bool) -> &mut f64 {
        if is_positive { &mut self.positive } else { &mut self.negative }
    }
}

/// Returns the AUC, and replaces each rank's weights with the derivatives by them, which are
/// DeLong's placement values, centred and divided by the weight of their side.
fn roc_area(ranks: &mut [PerSide], totals: PerSide) -> f64 {
    let mut below = PerSide::default();
    let mut area = 0.0;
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
fn average_precision(ranks: &mut [PerSide], totals: PerSide) -> f64 {
    let mut above = PerSide::default();
    let mut area = 0.0;
    let mut precisions = vec![0.0; ranks.len()];
    ranks[0] = PerSide::default();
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

    let mut effect = PerSide::default();
    for (rank, precision) in ranks.iter_mut().zip(precisions) {
        effect.positive += rank.positive;
        effect.negative += rank.negative;
        rank.positive = (precision + effect.positive - area) / totals.positive;
        rank.negative = effect.negative / totals.positive;
    }
    area
}
