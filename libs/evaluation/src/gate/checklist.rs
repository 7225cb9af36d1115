//! Judges `min: 1` and `max: 0` on a column of 0s and 1s by counting. Such examples are requirements and
//! not a sample, and no interval could show that a share is perfect.

use super::evaluate::{ConditionSpec, Evidence};
use super::format;
use super::record::{ConditionKind, ConditionRecord};
use super::selection::{Scores, Source};
use super::spec::Stat;
use super::verdict::Verdict;
use crate::results::format_first_ids;

/// The most examples that are named as failed, and as unanswered.
const NAMED_EXAMPLES_MAX: usize = 20;

impl ConditionSpec<'_> {
    /// Returns `None` unless the condition is a checklist. An example passes if all its answers do, with
    /// every seed. An error row or a missing value never passes, whatever `results:` tolerates.
    pub(super) fn evaluate_checklist(
        &self,
        evidence: &Evidence<'_>,
        examples: &[usize],
        slice: Option<&str>,
    ) -> Option<ConditionRecord> {
        let is_perfect_bound = [(ConditionKind::Min, 1.0), (ConditionKind::Max, 0.0)]
            .contains(&(self.kind, self.bound));
        if !is_perfect_bound || self.check.stat != Stat::Mean {
            return None;
        }

        let siblings = evidence.candidate_siblings.iter().map(|sibling| &sibling.scores);
        let seeds = [&evidence.candidate].into_iter().chain(siblings);
        let seeds: Vec<_> = seeds
            .map(|seed| Some((seed, values_up_to_bound(seed, self.kind)?)))
            .collect::<Option<_>>()?;
        let is_listed =
            |example: &usize| seeds.iter().any(|(seed, _)| seed.has_metric_for(*example));
        let passes = |example: &usize| {
            seeds.iter().all(|(seed, values)| {
                values[*example] == self.bound && !seed.table.has_error_row[*example]
            })
        };
        let (passed, failed): (Vec<usize>, Vec<usize>) =
            examples.iter().copied().filter(is_listed).partition(passes);
        let n = (passed.len() + failed.len()) as u64;
        if n == 0 {
            return None;
        }

        let counts = [passed.len() as u64, n];
        let mut reason = format::checklist(counts);
        if seeds.len() > 1 {
            reason.push_str(&format!(" with all {} seeds", seeds.len()));
        }
        let (unanswered, wrong): (Vec<usize>, Vec<usize>) = failed.iter().partition(|example| {
            seeds.iter().any(|(seed, values)| {
                values[**example].is_nan() || seed.table.has_error_row[**example]
            })
        });
        for (label, examples) in [("failed", wrong), ("no answer", unanswered)] {
            if !examples.is_empty() && !self.is_holdout {
                let ids = examples.iter().map(|example| evidence.candidate.table.id(*example));
                reason
                    .push_str(&format!("; {label}: {}", format_first_ids(ids, NAMED_EXAMPLES_MAX)));
            }
        }

        let ones = if self.kind == ConditionKind::Min { passed.len() } else { failed.len() };
        let share = ones as f64 / n as f64;
        Some(ConditionRecord {
            verdict: if failed.is_empty() { Verdict::Pass } else { Verdict::Fail },
            checklist: Some(counts),
            is_share: true,
            n,
            candidate: Some(share),
            estimate: Some(share),
            ..self.cannot_test_record(slice, reason)
        })
    }
}

/// Returns a column in which no value can make up for a failed example. Besides 0s and 1s, that holds for
/// their means over an example's answers, and for counts under `max: 0`.
fn values_up_to_bound<'a>(scores: &Scores<'a>, kind: ConditionKind) -> Option<&'a [f64]> {
    let Source::Column(metric) = scores.source else { return None };
    let beats_bound =
        |value: &f64| if kind == ConditionKind::Min { *value > 1.0 } else { *value < 0.0 };
    (!metric.values.iter().any(beats_bound)).then_some(metric.values.as_slice())
}
