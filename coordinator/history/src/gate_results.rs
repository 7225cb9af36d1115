//! The verdict and the gated metric that lists show for a run.
//!
//! A run's summary names the decision record. The metric is read from that blob, so that the runs of
//! earlier releases have one too.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use runyard_blobs::BlobStore;
use runyard_evaluation::gate::{CheckRecord, ConditionKind, DecisionRecord, OnFail, Verdict};
use runyard_pipeline_model::StageKind;
use runyard_proto::v1;
use runyard_state::entity::{GateDecision, Run, Task};
use runyard_types::{Digest, ProjectName, StageName};

/// Maximum number of records whose metrics are remembered.
const CACHED_RECORDS_MAX: usize = 20_000;
/// How often, and for how long each time, a list waits for records that a bucket has not sent yet.
const WAITS_MAX: u32 = 20;
const WAIT: Duration = Duration::from_millis(50);

/// Returns the result of the gate that decides the run, among those with a verdict.
pub(crate) fn gate_result<'a>(
    run: &Run,
    first_task: impl Fn(&StageName) -> Option<&'a Task>,
) -> Option<v1::GateResult> {
    let outcomes: Vec<_> = (run.pipeline.stages.iter())
        .filter_map(|stage| {
            let StageKind::Gate(gate) = &stage.kind else { return None };
            Some((&stage.name, first_task(&stage.name)?.gate.as_deref()?, gate.promote.is_some()))
        })
        .collect();
    let gates: Vec<_> = outcomes.iter().map(|(_, it, promotes)| (it.decision, *promotes)).collect();
    let (stage, outcome, _) = outcomes.get(deciding_gate(&gates)?)?;

    Some(v1::GateResult {
        stage: stage.to_string(),
        verdict: outcome.verdict.as_str().to_owned(),
        decision: outcome.decision.status().into(),
        record: outcome.record.to_string(),
        metric: None,
    })
}

/// Returns the position of the first gate that stops the run, or else of the last that promotes, or else
/// of the last. Each gate is given by its decision, and by whether it promotes.
fn deciding_gate(gates: &[(GateDecision, bool)]) -> Option<usize> {
    let stopping = gates
        .iter()
        .position(|(it, _)| !matches!(it, GateDecision::Passed | GateDecision::Approved));
    let promoting = gates.iter().rposition(|(_, promotes)| *promotes);
    stopping.or(promoting).or(gates.len().checked_sub(1))
}

/// Remembers the metric of each decision record. A record never changes.
#[derive(Debug, Default)]
pub struct GatedMetricCache {
    by_record: Mutex<BTreeMap<Digest, Option<v1::GatedMetric>>>,
}

impl GatedMetricCache {
    /// Fills in the metrics of the runs' gates. Blocks, for about a second if a bucket is slow.
    /// Returns a note if some are still missing.
    pub fn add_metrics<'a>(
        &self,
        store: &Arc<BlobStore>,
        project: &ProjectName,
        runs: impl Iterator<Item = &'a mut v1::Run>,
    ) -> Option<String> {
        let mut unread: Vec<&mut v1::GateResult> =
            runs.filter_map(|run| run.gate.as_mut()).collect();
        for _ in 0..WAITS_MAX {
            store.without_waiting(|| unread.retain_mut(|gate| !self.fill(store, project, gate)));
            if unread.is_empty() {
                return None;
            }
            std::thread::sleep(WAIT);
        }
        Some("some gated metrics are missing, because the blob store has not answered yet".into())
    }

    /// Returns `false` if the record may be readable later.
    fn fill(&self, store: &BlobStore, project: &ProjectName, gate: &mut v1::GateResult) -> bool {
        let Ok(digest) = Digest::parse(&gate.record) else { return true };
        if let Some(metric) = self.lock().get(&digest) {
            gate.metric.clone_from(metric);
            return true;
        }

        let record = match store.get_blob(project, &digest) {
            Ok(bytes) => DecisionRecord::from_bytes(&bytes).ok(),
            Err(error) => return !error.is_transient(),
        };
        gate.metric = record.and_then(|record| gated_metric(&record.checks));

        let mut by_record = self.lock();
        if by_record.len() >= CACHED_RECORDS_MAX {
            by_record.pop_first();
        }
        by_record.insert(digest, gate.metric.clone());
        true
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Digest, Option<v1::GatedMetric>>> {
        self.by_record.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the value of the first check that did not pass, or else of the first. Checks that only
/// warn come last.
fn gated_metric(checks: &[CheckRecord]) -> Option<v1::GatedMetric> {
    let mut checks: Vec<&CheckRecord> = checks.iter().collect();
    checks.sort_by_key(|check| {
        (check.on_fail == OnFail::Warn, matches!(check.verdict, None | Some(Verdict::Pass)))
    });
    checks.into_iter().find_map(whole_set_value)
}

/// Returns a check's value on all examples, with the champion's if it compares them.
fn whole_set_value(check: &CheckRecord) -> Option<v1::GatedMetric> {
    let whole_set =
        check.conditions.iter().filter(|it| it.slice.is_none() && it.candidate.is_some());
    let condition = whole_set.min_by_key(|condition| condition.kind != ConditionKind::Margin)?;

    Some(v1::GatedMetric {
        name: match check.stat.as_str() {
            "mean" | "set" => check.metric.clone(),
            stat => format!("{stat} {}", check.metric),
        },
        value: condition.candidate?,
        champion: condition.champion.filter(|_| condition.kind == ConditionKind::Margin),
        is_share: condition.is_share,
    })
}

#[cfg(test)]
mod tests {
    use runyard_state::entity::GateDecision::{Approved, Passed, Refused, Rejected};

    use super::deciding_gate;

    #[test]
    fn approved_holdout_does_not_hide_the_gate_that_decides() {
        assert_eq!(deciding_gate(&[(Approved, false), (Refused, true)]), Some(1));
        assert_eq!(deciding_gate(&[(Approved, false), (Passed, true), (Passed, false)]), Some(1));
        assert_eq!(deciding_gate(&[(Rejected, false), (Passed, true)]), Some(0));
        assert_eq!(deciding_gate(&[]), None);
    }
}
