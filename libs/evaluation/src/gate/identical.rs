//! Decides whether a candidate with the baseline's weights passes a margin without a test. Noise
//! could make identical models look different, and no number of examples could prove them equal.
//!
//! Weights alone do not make two models identical, because a prompt or the preprocessing may differ.

use super::comparability::{Tolerance, comparable_tables, table_of};
use super::input::Side;
use super::selection::{Scores, Source};
use super::test_changes::is_relabeled;
use crate::results::Table;

/// Returns why the candidate cannot be worse than the baseline in `metric`, if that is so: they have
/// the same weights, and the same evaluations or scores.
///
/// `released` has the results at its release of a baseline that the candidate's evaluation has scored.
/// Only they can show a change that affects both sides.
pub(super) fn identity_reason(
    candidate: &Side,
    (baseline, role): (&Side, &str),
    released: Option<&Side>,
    metric: &str,
    tolerance: Tolerance,
) -> Option<String> {
    if baseline.model.is_empty() || candidate.model != baseline.model {
        return None;
    }

    let has_same_key = |side: &Side| side.evaluation_key == candidate.evaluation_key;
    let with_known_key = released.filter(|side| !side.evaluation_key.is_empty());
    if has_same_key(baseline) && with_known_key.is_none_or(has_same_key) {
        return Some(format!(
            "the candidate is byte-identical to the {role}, so it cannot be worse"
        ));
    }

    let (table, _) = comparable_tables(candidate, baseline, tolerance).ok()?;
    let scores_alike =
        |side: &Side| table_of(side).is_ok_and(|other| have_equal_scores(table, other, metric));
    // A corrected label changes the score of an unchanged answer.
    let differs_only_by_labels = |before: &Table| {
        let shared = table.shared_examples(before);
        let kept = shared.filter(|(now, old)| !is_relabeled((before, *old), (table, *now)));
        let kept = Vec::from_iter(kept.map(|(now, _)| now));
        !kept.is_empty() && have_equal_scores(&table.subset(&kept), before, metric)
    };
    let is_as_released =
        |side: &Side| scores_alike(side) || table_of(side).is_ok_and(differs_only_by_labels);
    (scores_alike(baseline) && released.is_none_or(is_as_released))
        .then(|| format!("the candidate has the {role}'s weights and the same scores"))
}

/// Returns whether two tables share answered examples, and agree on all that they share.
pub(super) fn have_equal_scores(first: &Table, second: &Table, metric: &str) -> bool {
    let [Ok(a), Ok(b)] = [first, second].map(|table| Scores::of(table, metric, "model")) else {
        return false;
    };
    let shared = || first.shared_examples(second);
    let answered = || shared().filter(|(i, _)| a.is_answered(*i));
    if answered().next().is_none() || shared().any(|(i, j)| a.is_answered(i) != b.is_answered(j)) {
        return false;
    }

    match (&a.source, &b.source) {
        (Source::Column(a), Source::Column(b)) => shared()
            .map(|(i, j)| (a.values[i], b.values[j]))
            .all(|(a, b)| a == b || (a.is_nan() && b.is_nan())),
        // The score of a whole set includes each example's influence on it.
        (a, b) => {
            let (in_first, in_second): (Vec<usize>, Vec<usize>) = answered().unzip();
            let score = a.set_score(&in_first, None).ok().flatten();
            score.is_some() && score == b.set_score(&in_second, None).ok().flatten()
        }
    }
}
