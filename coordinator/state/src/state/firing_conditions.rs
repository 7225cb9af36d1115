//! Decides whether a new dataset version meets the conditions of a trigger.

use runyard_types::{DatasetName, ProjectName, TimestampMs};

use super::State;
use crate::entity::{DataFiring, DataTrigger, DatasetVersion};

/// Why a pending firing may not start its run yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FiringWait {
    /// The leader has yet to count what is new in a dataset that is not captured.
    Uncounted,
    /// Says what is missing, such as `waiting for 500 new labels (has 20)`.
    Conditions(String),
}

impl State {
    /// Returns the pending firings that may start a run at `now`, oldest first.
    pub fn due_firings(
        &self,
        project: &ProjectName,
        trigger: &DataTrigger,
        now: TimestampMs,
    ) -> Vec<DataFiring> {
        let pending = trigger.pending.iter();
        let due = pending.filter(|it| self.firing_wait(project, trigger, it, now).is_none());
        due.map(|firing| {
            let version = trigger
                .conditions_of(firing)
                .and_then(|(name, _)| self.waiting_version(project, name, firing))
                .map_or(firing.version, |version| version.number);
            DataFiring { version, ..firing.clone() }
        })
        .collect()
    }

    /// Returns what a pending firing waits for at `now`, if anything.
    pub fn firing_wait(
        &self,
        project: &ProjectName,
        trigger: &DataTrigger,
        firing: &DataFiring,
        now: TimestampMs,
    ) -> Option<FiringWait> {
        let (name, conditions) = trigger.conditions_of(firing)?;
        let progress = trigger.progress.get(name).copied().unwrap_or_default();
        let captured = self.waiting_version(project, name, firing).and_then(|it| it.captured);

        let (new_rows, new_labels) = match (captured, progress.counted_rows) {
            (Some(captured), _) => (
                captured.rows_added.saturating_sub(progress.base_rows),
                captured.labels_added.saturating_sub(progress.base_labels),
            ),
            (None, Some(rows)) if conditions.min_new_labels == 0 => (rows, 0),
            // All versions were removed, so the next one decides.
            _ if self.capture(project, name).is_some() => (0, 0),
            _ if conditions.min_new_rows == 0 && conditions.min_new_labels == 0 => (0, 0),
            _ => return Some(FiringWait::Uncounted),
        };

        let mut missing = Vec::new();
        for (noun, count, minimum) in [
            ("rows", new_rows, conditions.min_new_rows),
            ("labels", new_labels, conditions.min_new_labels),
        ] {
            if count < minimum {
                missing.push(format!("{minimum} new {noun} (has {count})"));
            }
        }
        let remaining =
            progress.started_at.map(|at| conditions.cool_down.saturating_sub(now.since(at)));
        if let Some(remaining) = remaining.filter(|remaining| remaining.0 > 0) {
            missing.push(format!("the end of the cool-down in {remaining}"));
        }

        (!missing.is_empty())
            .then(|| FiringWait::Conditions(format!("waiting for {}", missing.join(" and "))))
    }

    /// Returns the version for which a firing with conditions would start a run. For a captured dataset
    /// that is the latest, because the firing's own may expire while it waits.
    fn waiting_version(
        &self,
        project: &ProjectName,
        name: &DatasetName,
        firing: &DataFiring,
    ) -> Option<&DatasetVersion> {
        let dataset = self.dataset(project, name)?;
        let is_captured = self.capture(project, name).is_some();
        if is_captured { dataset.latest() } else { dataset.version(firing.version) }
    }
}
