//! The checkpoints that a run inherits from an earlier one, for `runyard run --resume-from`.
//!
//! They are pinned at submission. A task that starts from one has it among its inputs, so that its
//! cache key and its lineage record it.

use std::collections::{BTreeMap, BTreeSet};

use runyard_pipeline_model::Stage;
use runyard_types::{AttemptKey, RunName, StageName};
use serde::{Deserialize, Serialize};

use super::{Ancestor, Checkpoint, CheckpointRef, ResolvedInput, ResolvedSource, Run, Task};
use crate::compact_types::{CompactMap, is_default};

/// What a run takes over from the run that it resumes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Resumption {
    pub run: RunName,
    /// The points of one task are adjacent, oldest first.
    pub points: BTreeMap<StageName, Vec<ResumePoint>>,
}

// `RunPolicy` is `Eq`. The metric values in here are finite.
impl Eq for Resumption {}

/// A checkpoint of an earlier run, and the task that may start from it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ResumePoint {
    /// The matrix or hyperparameter values of the task.
    #[serde(default, skip_serializing_if = "is_default")]
    pub values: CompactMap,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trial: Option<ResumedTrial>,
    /// The attempt that saved the checkpoint.
    pub attempt: AttemptKey,
    pub checkpoint: Checkpoint,
    /// The parameters and the gang's size at the time, by their names in messages.
    pub settings: BTreeMap<String, String>,
    /// A short hash of each input's content at the time, by the input's name.
    pub input_hashes: BTreeMap<String, String>,
    /// The data that went into the checkpoint, in any run, and the checkpoints of other runs that it
    /// continues. These have no `trained_on` of their own, so that nothing nests.
    pub trained_on: Vec<Ancestor>,
    /// Unused. The records of earlier releases have it, and must keep their encoding.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub written_files: BTreeSet<(String, String)>,
}

/// The trial that saved an inherited checkpoint.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ResumedTrial {
    pub seed: u32,
    pub is_confirmation: bool,
    /// Its values at the rungs that it had reached, which a resumed trial does not report again.
    pub rungs: super::RungValues,
}

impl ResumePoint {
    /// The name of the inputs that stand for an inherited checkpoint. It cannot collide with an input
    /// in a pipeline file.
    pub const INPUT_NAME: &str = "inherited checkpoint";

    /// Names the checkpoint for users, such as `checkpoint last.pt of digits-3/train.1`.
    pub fn label(&self) -> String {
        format!("checkpoint {} of {}", self.checkpoint.step, self.attempt)
    }

    /// Returns the size of a stage's gang, by the names in `settings`.
    pub fn gang_settings(stage: &Stage) -> [(&'static str, u32); 2] {
        [("nodes", stage.nodes), ("GPUs per node", stage.client().resources.gpu.count)]
    }

    /// Returns whether `stage` has another number of nodes or GPUs than the task that saved this point.
    pub fn is_resized_by(&self, stage: &Stage) -> bool {
        let mut sizes = Self::gang_settings(stage).into_iter();
        sizes.any(|(name, number)| self.settings.get(name) != Some(&number.to_string()))
    }

    /// Returns the inputs of a task that starts from this point: one for each part.
    pub fn inputs(&self) -> impl Iterator<Item = ResolvedInput> {
        self.checkpoint.parts.values().map(|part| ResolvedInput {
            name: Self::INPUT_NAME.to_owned(),
            declared_source: self.label(),
            source: ResolvedSource::Tree(part.root),
            workspace_path: None,
            matrix_dir: None,
            warning: None,
            arch: None,
        })
    }

    /// Returns what an attempt that starts from this point records.
    pub(crate) fn reference(&self) -> CheckpointRef {
        let Checkpoint { step, saved_at, .. } = &self.checkpoint;
        CheckpointRef { attempt: CheckpointRef::INHERITED, step: step.clone(), saved_at: *saved_at }
    }

    /// Returns the checkpoint as a part of a version's lineage.
    pub fn ancestor(&self) -> Ancestor {
        let first_part = self.checkpoint.parts.values().next();
        Ancestor::Checkpoint {
            attempt: self.attempt.clone(),
            step: self.checkpoint.step.clone(),
            pin: first_part.map(|part| part.root.short()).unwrap_or_default(),
            trained_on: self.trained_on.clone(),
        }
    }

    /// Returns what a checkpoint that continues this one takes over into its `trained_on`.
    pub fn history(&self) -> Vec<Ancestor> {
        let mut itself = self.ancestor();
        let mut history = Vec::new();
        if let Ancestor::Checkpoint { trained_on, .. } = &mut itself {
            history.append(trained_on);
        }
        history.push(itself);
        history
    }

    /// Returns the attempts that saved this checkpoint and those that it continues, in no order.
    pub fn saving_attempts(&self) -> impl Iterator<Item = &AttemptKey> {
        let earlier = self.trained_on.iter().filter_map(|ancestor| match ancestor {
            Ancestor::Checkpoint { attempt, .. } => Some(attempt),
            _ => None,
        });
        earlier.chain([&self.attempt])
    }

    /// Returns those of a stage's points that its tasks start from, unless they are restored.
    pub fn newest_of_each_task(points: &[Self]) -> impl Iterator<Item = &Self> {
        let tasks = points.chunk_by(|a, b| a.values == b.values && a.seed() == b.seed());
        tasks.filter_map(<[_]>::last)
    }

    fn seed(&self) -> Option<u32> {
        self.trial.as_ref().map(|trial| trial.seed)
    }
}

impl Run {
    /// Returns the points that were pinned for `task`, oldest first. The task is restored if the cache
    /// has a result that began at one of them, and otherwise starts from the last.
    pub fn resume_points(&self, task: &Task) -> Vec<&ResumePoint> {
        let resumption = self.policy.resumes.as_ref().filter(|_| task.variant.is_none());
        let of_stage = resumption.and_then(|it| it.points.get(task.stage.as_ref()?));
        let Some(of_stage) = of_stage.filter(|_| task.sweep().is_none()) else { return Vec::new() };
        let mut points: Vec<_> =
            of_stage.iter().filter(|point| point.values == task.param_values).collect();

        // Several trials can have the same values. Confirmation runs differ only in their seeds.
        let mut seed = task.trial().map(|trial| trial.seed);
        let is_search_trial = task.trial().is_some_and(|trial| trial.confirms.is_none());
        if is_search_trial && points.iter().all(|point| point.seed() != seed) {
            let mut trials = points.iter().filter_map(|point| point.trial.as_ref());
            seed = trials.find(|trial| !trial.is_confirmation).map(|trial| trial.seed);
        }
        points.retain(|point| point.seed() == seed);
        points
    }

    /// Returns the point from which `task`, or the cached result that it restored, started.
    pub fn inherited_checkpoint(&self, task: &Task) -> Option<&ResumePoint> {
        let input = task.inputs.iter().find(|input| input.name == ResumePoint::INPUT_NAME)?;
        let mut points = self.resume_points(task).into_iter();
        points.find(|point| point.inputs().next().as_ref() == Some(input))
    }

    /// Returns the checkpoint that an attempt of `task` resumes from, if it is still retained.
    pub fn referenced_checkpoint<'a>(
        &'a self,
        task: &'a Task,
        reference: &CheckpointRef,
    ) -> Option<&'a Checkpoint> {
        if reference.is_inherited() {
            self.inherited_checkpoint(task).map(|point| &point.checkpoint)
        } else {
            task.checkpoint(reference)
        }
    }

    /// Returns all points that were pinned for the run.
    pub fn pinned_checkpoints(&self) -> impl Iterator<Item = &ResumePoint> {
        self.policy.resumes.iter().flat_map(|resumption| resumption.points.values().flatten())
    }
}
