//! Finds the checkpoint that continues each task of an earlier run.

use std::collections::BTreeSet;

use runyard_pipeline::{FanOut, SearchPoint, Stage, StageKind, expand_matrix};
use runyard_state::entity::{
    Ancestor, Checkpoint, ResumePoint, ResumedTrial, RetainedData, Run, Task, TaskState,
};
use runyard_state::{CompactMap, State};
use runyard_types::{AttemptKey, Digest, Name, StageName};
use tonic::Status;

use super::differences;

/// Returns whether the blob store has the whole tree.
pub type HasTree<'a> = &'a dyn Fn(Digest) -> Result<bool, Status>;

/// Returns whether a task left work to do. A trial that its sweep stopped did not.
pub(super) fn is_unfinished(task: &Task) -> bool {
    task.state != TaskState::Succeeded && !task.is_stopped_early()
}

pub(super) fn search_point(values: &CompactMap) -> SearchPoint {
    values.iter().filter_map(|(name, value)| Some((Name::new(name).ok()?, value.into()))).collect()
}

/// Says what a task does whose own checkpoints are gone, but which has inherited `older`.
pub(super) fn describe_fallback(older: &ResumePoint) -> String {
    format!("the work goes back to the older {}", older.label())
}

/// The run that is resumed.
pub(crate) struct EarlierRun<'a> {
    pub(crate) state: &'a State,
    pub(crate) run: &'a Run,
    pub(crate) has_tree: HasTree<'a>,
    pub(crate) warnings: Vec<(StageName, String)>,
}

impl EarlierRun<'_> {
    pub(super) fn refusal(&self, reason: &str) -> Status {
        Status::failed_precondition(format!(
            "cannot resume from {}: {reason}; without `--resume-from`, a run starts from the beginning",
            self.run.name
        ))
    }

    pub(super) fn explain_lack_of_points(&self) -> String {
        let has_saved = |task: &Task| task.resumable_checkpoints().next().is_some();
        let saving_task = self.state.tasks_of(self.run).find(|task| has_saved(task));
        match (self.expiry(), saving_task, self.warnings.first()) {
            (_, _, Some((_, warning))) => warning.clone(),
            (_, None, _) => "it has saved no checkpoint".to_owned(),
            (Some(expiry), ..) => format!("its checkpoints have {expiry}"),
            (None, Some(task), _) => format!(
                "{} has checkpoints, but the new run has no such task with `checkpoint:`",
                task.key
            ),
        }
    }

    /// Describes the expiry of the run's own checkpoints, if they have expired.
    fn expiry(&self) -> Option<String> {
        let data = RetainedData::Checkpoints;
        let has_expired = self.state.is_past_retention(self.run, data);
        has_expired.then(|| self.state.retention.describe_expiry(&self.run.project, data))
    }

    /// Returns the points for the tasks of the new run's `stage`.
    pub(super) fn points_for(&mut self, stage: &Stage) -> Result<Vec<ResumePoint>, Status> {
        let (state, run) = (self.state, self.run);
        let matrix: Vec<SearchPoint> =
            expand_matrix(stage).into_iter().flatten().map(|point| point.values).collect();
        let obstacle = |values: &CompactMap, is_trial: bool| {
            let values = search_point(values);
            let has_task = match stage.fan_out() {
                FanOut::Sweep(tune) => is_trial && tune.adopt(&values).as_ref() == Some(&values),
                FanOut::Single | FanOut::Matrix(_) | FanOut::Shards(_) => {
                    !is_trial && matrix.contains(&values)
                }
            };
            if stage.kind != StageKind::Task {
                // Its results could mix those of two models, and a gate would trust them.
                Some("an evaluation is never resumed")
            } else if stage.fan_out().is_shards() {
                Some("shards resume only with `runyard retry`")
            } else if stage.checkpoint.is_none() {
                Some("the stage has no `checkpoint:` now")
            } else {
                (!has_task).then_some("the stage has no task with its values now")
            }
        };

        let mut points = Vec::new();
        let mut matched = Vec::new();
        let mut stage_data = None;
        let mut unused = None;
        for task in state.stage_tasks(&run.project, &run.name, &stage.name) {
            matched.extend(run.resume_points(task));
            match obstacle(&task.param_values, task.trial().is_some()) {
                None if task.is_stopped_early() => {}
                None => points.extend(self.points_of(task, &mut stage_data)?),
                Some(reason) if is_unfinished(task) => {
                    let has_saved = task.resumable_checkpoints().next().is_some();
                    unused = unused.or(has_saved.then_some((&task.key, reason)));
                }
                Some(_) => {}
            }
        }
        if let Some((task, reason)) = unused {
            let warning = format!("the checkpoints of {task} are not used: {reason}");
            self.warnings.push((stage.name.clone(), warning));
        }

        // A sweep may have ended before it created all the trials that it had points for.
        let pinned = run.policy.resumes.iter().filter_map(|it| it.points.get(&stage.name));
        for point in pinned.flatten() {
            let is_matched = matched.iter().any(|other| std::ptr::eq(*other, point));
            if !is_matched && obstacle(&point.values, point.trial.is_some()).is_none() {
                self.check_stored(point)?;
                points.push(point.clone());
            }
        }
        Ok(points)
    }

    /// Returns the points that continue `task`, oldest first. `stage_data` caches what its stage read.
    pub(crate) fn points_of(
        &mut self,
        task: &Task,
        stage_data: &mut Option<StageData>,
    ) -> Result<Vec<ResumePoint>, Status> {
        let mut points = Vec::new();
        let own_point = self.own_point(task, stage_data)?;

        if !is_unfinished(task) {
            // The task's result is cached under a key with the checkpoint that it started from.
            if let Some(inherited) = self.run.inherited_checkpoint(task)
                && self.is_stored(&inherited.checkpoint)?
            {
                points.push(inherited.clone());
            }
        } else if own_point.is_none() {
            for inherited in self.run.resume_points(task) {
                self.check_stored(inherited)?;
                points.push(inherited.clone());
            }
        }

        if own_point.is_none() && task.resumable_checkpoints().next().is_some() {
            let fate = self.expiry().unwrap_or_else(|| "been lost from the blob store".to_owned());
            let loss = format!("the checkpoints of {} have {fate}", task.key);
            match points.last().zip(task.stage.clone()) {
                Some((older, stage)) => {
                    let warning = format!("{loss}, so {}", describe_fallback(older));
                    self.warnings.push((stage, warning));
                }
                None if is_unfinished(task) => return Err(self.refusal(&loss)),
                None => {}
            }
        }
        points.extend(own_point);
        Ok(points)
    }

    /// Returns the newest of the task's own checkpoints that the store has.
    fn own_point(
        &mut self,
        task: &Task,
        stage_data: &mut Option<StageData>,
    ) -> Result<Option<ResumePoint>, Status> {
        let (state, run) = (self.state, self.run);
        let stage = run.definition_of(task);
        let Some((stage, (_, newest))) = stage.zip(task.resumable_checkpoints().next()) else {
            return Ok(None);
        };

        let expiry = self.expiry();
        let mut stored = None;
        for (number, checkpoint) in task.resumable_checkpoints() {
            if stored.is_none() && expiry.is_none() && self.is_stored(checkpoint)? {
                stored = Some((number, checkpoint));
            }
        }
        let Some((number, checkpoint)) = stored else { return Ok(None) };
        if checkpoint != newest {
            let warning = format!(
                "the newest checkpoint of {}, {}, is lost from the blob store; an older one is used",
                task.key, newest.step
            );
            self.warnings.push((stage.name.clone(), warning));
        }

        let versions_read: BTreeSet<_> = task.versions_read().collect();
        stage_data.take_if(|known| known.versions_read != versions_read);
        let read_data = || StageData { versions_read, data: data_read(state, run, task) };
        let mut trained_on = stage_data.get_or_insert_with(read_data).data.clone();
        trained_on
            .extend(run.inherited_checkpoint(task).into_iter().flat_map(ResumePoint::history));
        Ok(Some(ResumePoint {
            values: task.param_values.clone(),
            trial: task.trial().map(|trial| ResumedTrial {
                seed: trial.seed,
                is_confirmation: trial.confirms.is_some(),
                rungs: trial.rungs.clone(),
            }),
            attempt: AttemptKey { task: task.key.clone(), number },
            checkpoint: checkpoint.clone(),
            settings: differences::settings(run, stage),
            input_hashes: differences::input_hashes(&task.inputs),
            trained_on: trained_on.into_iter().collect(),
            written_files: BTreeSet::new(),
        }))
    }

    fn is_stored(&self, checkpoint: &Checkpoint) -> Result<bool, Status> {
        let mut parts = checkpoint.parts.values();
        parts.try_fold(true, |so_far, part| Ok(so_far && (self.has_tree)(part.root)?))
    }

    fn check_stored(&self, point: &ResumePoint) -> Result<(), Status> {
        if self.is_stored(&point.checkpoint)? {
            return Ok(());
        }
        Err(self.refusal(&format!("{}, which it inherited, is no longer stored", point.label())))
    }
}

/// The data that went into a stage's task. It holds for the others that read the same versions
/// through MLflow.
pub(crate) struct StageData {
    versions_read: BTreeSet<Ancestor>,
    data: BTreeSet<Ancestor>,
}

/// Returns the data that went into `task`, with that of inherited checkpoints in their place.
fn data_read(state: &State, run: &Run, task: &Task) -> BTreeSet<Ancestor> {
    let data = state.made_from(run, &task.key).into_iter().flat_map(|ancestor| match ancestor {
        Ancestor::Checkpoint { trained_on, .. } => trained_on,
        data => vec![data],
    });
    data.filter(|ancestor| !matches!(ancestor, Ancestor::Checkpoint { .. })).collect()
}
