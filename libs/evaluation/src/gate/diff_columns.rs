//! Ranks examples by a column that no check names. A metric such as mAP has no value for one example,
//! but the rows often have a related score.

use runyard_types::KnownMetric;

use super::diff::Diff;
use super::spec::{CheckSpec, Goal};
use crate::results::Table;

impl CheckSpec {
    /// Returns a check with which a [`Diff`] compares the column `score`. Without a `goal`, higher is
    /// better unless the name is that of a known loss.
    pub fn for_score(score: &str, goal: Option<Goal>) -> Self {
        let known = KnownMetric::of(score);
        let is_goal_assumed = goal.is_none() && known.is_none();
        let is_loss = known.is_some_and(|metric| metric.lower_is_better);
        let goal = goal.unwrap_or(if is_loss { Goal::Min } else { Goal::Max });
        Self {
            name: score.to_owned(),
            metric: score.to_owned(),
            goal,
            is_goal_assumed,
            ..Self::default()
        }
    }
}

impl Diff<'_> {
    /// Returns the names of the per-example scores in which two results differ.
    pub fn changed_scores(candidate: &Table, baseline: &Table) -> Vec<String> {
        let has_changed = |score: &&String| {
            let check = CheckSpec::for_score(score, None);
            let counts = Diff::new(candidate, baseline, &check).map(|diff| diff.counts());
            counts.is_ok_and(|counts| counts.worse + counts.better > 0)
        };
        candidate.metrics().keys().filter(has_changed).cloned().collect()
    }
}
