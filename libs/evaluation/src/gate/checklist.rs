//! Judges `min: 1` and `max: 0` on a column of 0s and 1s by counting. Such examples are requirements and
//! not a sample, and no interval could show that a share is perfect.

use super::evaluate::{ConditionSpec, Evidence};
use super::format;
use super::record::{ConditionKind, ConditionRecord};
use super::selection::{Scores, Source};
use super::spec::Stat;
use super::verdict::Verdict;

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
        if !is_perfect_bound || self.check.stat != Stat::Mean || !self.has_release_2 {
            return None;
        }

        let siblings = evidence.candidate_siblings.iter().map(|sibling| &sibling.scores);
        let seeds = [&evidence.candidate].into_iter().chain(siblings);
        let seeds: Vec<_> =
            seeds.map(|seed| Some((seed, shares_of(seed)?))).collect::<Option<_>>()?;
        let is_listed =
            |example: &usize| seeds.iter().any(|(seed, _)| seed.has_metric_for(*example));
        let passes = |example: &usize| {
            seeds.iter().all(|(seed, shares)| {
                shares[*example] == self.bound && !seed.table.has_error_row[*example]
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
            seeds.iter().any(|(seed, shares)| {
                shares[**example].is_nan() || seed.table.has_error_row[**example]
            })
        });
        for (label, examples) in [("failed", wrong), ("no answer", unanswered)] {
            if !examples.is_empty() {
                reason
                    .push_str(&format!("; {label}: {}", evidence.candidate.format_ids(&examples)));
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

/// Returns a column whose values lie between 0 and 1, as the means of an example's 0s and 1s do.
fn shares_of<'a>(scores: &Scores<'a>) -> Option<&'a [f64]> {
    let Source::Column(metric) = scores.source else { return None };
    let is_share = |value: &f64| value.is_nan() || (0.0..=1.0).contains(value);
    metric.values.iter().all(is_share).then_some(metric.values.as_slice())
}
