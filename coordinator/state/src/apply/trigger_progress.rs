//! Keeps what the conditions of dataset triggers need: one waiting firing for each dataset, and the
//! version from which new rows and labels count.
//!
//! A waiting firing keeps its number when a newer version takes its place. Otherwise a dataset that
//! changes faster than a run can be submitted would never start one.

use runyard_types::{DatasetName, ProjectName};

use crate::command::{CountNewRows, RefuseFiring};
use crate::entity::{
    DataFiring, DataTrigger, DataTriggerKey, DatasetProgress, DatasetVersion, Run,
    TriggerDeclaration, WatchedData,
};
use crate::error::CommandError;
use crate::state::{ApplyContext, CommandReply, State};

impl DataTrigger {
    /// Appends a firing to the pending ones, or merges it into one that waits for the same conditions.
    pub(super) fn queue(&mut self, firing: DataFiring) {
        let Some((name, _)) = self.conditions_of(&firing) else {
            return self.pending.push_back(firing);
        };

        self.progress.entry(name.clone()).or_default().counted_rows = None;
        match self.pending.iter_mut().find(|waiting| waiting.data == firing.data) {
            Some(waiting) => *waiting = DataFiring { number: waiting.number, ..firing },
            None => self.pending.push_back(firing),
        }
    }
}

impl DatasetProgress {
    fn starting_from(version: &DatasetVersion) -> Self {
        Self {
            base_version: version.number,
            base_rows: version.captured.map_or(0, |captured| captured.rows_added),
            base_labels: version.captured.map_or(0, |captured| captured.labels_added),
            ..Self::default()
        }
    }
}

impl State {
    /// Refuses a condition that can never hold.
    pub(super) fn check_trigger_conditions(
        &self,
        project: &ProjectName,
        declaration: &TriggerDeclaration,
    ) -> Result<(), CommandError> {
        for (name, conditions) in &declaration.conditions {
            let is_ordinary = self.capture(project, name).is_none()
                && self.dataset(project, name).and_then(|dataset| dataset.latest()).is_some();
            if is_ordinary && conditions.min_new_labels > 0 {
                return Err(CommandError::Invalid { what: CountNewRows::no_labels_reason(name) });
            }
        }
        Ok(())
    }

    /// Gives a newly declared trigger the pending firings and the progress of the `previous` one.
    pub(super) fn continue_trigger(
        &self,
        project: &ProjectName,
        trigger: &mut DataTrigger,
        previous: Option<&DataTrigger>,
    ) {
        let pending = previous.map(|previous| previous.pending.clone()).unwrap_or_default();
        for name in trigger.declaration.conditions.keys() {
            let known = previous.and_then(|previous| previous.progress.get(name).copied());
            let data = WatchedData::Dataset(name.clone());
            let oldest_pending = pending.iter().find(|firing| firing.data == data);
            let progress =
                known.unwrap_or_else(|| self.initial_progress(project, name, oldest_pending));
            trigger.progress.insert(name.clone(), progress);
        }

        pending.into_iter().for_each(|firing| trigger.queue(firing));
    }

    /// Counts from the newest version that has no pending firing.
    fn initial_progress(
        &self,
        project: &ProjectName,
        name: &DatasetName,
        oldest_pending: Option<&DataFiring>,
    ) -> DatasetProgress {
        let base = self.dataset(project, name).and_then(|dataset| match oldest_pending {
            Some(firing) => dataset.live_versions().rfind(|it| it.number < firing.version),
            None => dataset.latest().or(dataset.versions.last()),
        });
        base.map(DatasetProgress::starting_from).unwrap_or_default()
    }

    /// Ends the firing that has started `run`. With conditions, its version becomes the base, and a newer
    /// one that has arrived during the submission keeps waiting.
    pub(super) fn record_start(&mut self, ctx: &mut ApplyContext, key: &DataTriggerKey, run: &Run) {
        let Some(started) = run.policy.data_firing.as_deref() else { return };
        let newer = self.advance_base(key, started);
        self.end_firing(ctx, key, started.number, Ok(run.name.clone()));

        if let Some(newer) = newer {
            self.data_triggers.last_firing_number += 1;
            let number = self.data_triggers.last_firing_number;
            if let Some(trigger) = self.data_trigger_mut(key) {
                trigger.queue(DataFiring { number, ..newer });
            }
        }
    }

    /// Returns the pending firing if it is for a newer version than `started`.
    fn advance_base(
        &mut self,
        key @ (project, _): &DataTriggerKey,
        started: &DataFiring,
    ) -> Option<DataFiring> {
        let (name, _) = self.data_triggers.triggers.get(key)?.conditions_of(started)?;
        let dataset = self.dataset(project, name)?;
        let base = dataset.version(started.version).or(dataset.latest())?;
        let progress = DatasetProgress {
            started_at: Some(self.clock.wall),
            ..DatasetProgress::starting_from(base)
        };

        let trigger = self.data_trigger_mut(key)?;
        trigger.progress.insert(name.clone(), progress);
        let pending = trigger.pending.iter_mut().find(|it| it.number == started.number)?;
        Some(std::mem::replace(pending, started.clone())).filter(|it| it.version > started.version)
    }

    pub(crate) fn count_new_rows(
        &mut self,
        ctx: &mut ApplyContext,
        command: CountNewRows,
    ) -> Result<CommandReply, CommandError> {
        let CountNewRows { trigger: key, firing, version, new_rows, alert } = command;
        let counted_dataset = self.data_triggers.triggers.get(&key).and_then(|trigger| {
            let mut pending = trigger.pending.iter();
            let waiting = pending.find(|it| it.number == firing && it.version == version)?;
            Some(trigger.conditions_of(waiting)?.0.clone())
        });
        let Some(name) = counted_dataset else {
            return Err(CommandError::precondition(
                "the trigger no longer waits with this version",
            ));
        };

        match new_rows {
            Ok(rows) => {
                if let Some(trigger) = self.data_trigger_mut(&key) {
                    trigger.progress.entry(name).or_default().counted_rows = Some(rows);
                }
                Ok(CommandReply::Done)
            }
            Err(reason) => {
                let is_temporary = false;
                let refusal = RefuseFiring { trigger: key, firing, reason, is_temporary, alert };
                self.refuse_firing(ctx, refusal)
            }
        }
    }
}
