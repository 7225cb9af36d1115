//! The results that a run with `--reuse` takes over from an earlier run.
//!
//! The record is complete, because the earlier run may be archived, expire or be deleted.

use std::collections::BTreeMap;

use runyard_pipeline_model::Stage;
use runyard_types::{Digest, RunName, StageName, TaskKey};
use serde::{Deserialize, Serialize};

use super::{Ancestor, GitInfo, Registration, Run, RunPolicy, SourceSet, Task};

/// The stages that a run does not execute.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Reuse {
    /// The run that the user named. It may itself have reused a stage.
    pub run: RunName,
    pub stages: BTreeMap<StageName, ReusedStage>,
}

// `RunPolicy` is `Eq`. A metric can be NaN, but no record is used as a key.
impl Eq for Reuse {}

/// A stage's results, and the facts of the run that made them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReusedStage {
    pub run: RunName,
    pub principal: String,
    pub git: GitInfo,
    pub code_root: Option<Digest>,
    /// The parameters of the stage, and of those whose results it used.
    pub params: BTreeMap<String, String>,
    /// Determines how far that run's code is trusted, and has no other effect.
    pub policy: RunPolicy,
    /// The stage and those that made or fetched its inputs, as they ran. They determine who may read it.
    pub definitions: Vec<Stage>,
    /// The finished tasks under their original keys, without attempts and inputs.
    pub tasks: Vec<Task>,
    /// The versions that the outputs are, by `STAGE.OUTPUT`.
    pub registered: BTreeMap<String, Registration>,
    /// The stage's data, and an [`Ancestor::Reused`] for the stage itself.
    pub made_from: Vec<Ancestor>,
    pub sources: SourceSet,
}

impl RunPolicy {
    /// Returns the record of `stage`, if the run reuses it.
    pub fn reused_stage(&self, stage: &StageName) -> Option<&ReusedStage> {
        self.reuses.as_ref()?.stages.get(stage)
    }
}

impl Run {
    /// Returns the reused stages. A retry or a reproduction may have only some of the recorded ones.
    pub fn reused_stages(&self) -> impl Iterator<Item = &ReusedStage> {
        let stages = self.policy.reuses.iter().flat_map(|reuse| &reuse.stages);
        stages.filter(|(name, _)| self.pipeline.stage(name.as_str()).is_some()).map(|(_, it)| it)
    }

    /// Returns `stage`, or the stages that ran in its place if it is reused.
    pub fn executed_definitions<'a>(&'a self, stage: &'a Stage) -> &'a [Stage] {
        let reused = self.policy.reused_stage(&stage.name);
        reused.map_or(std::slice::from_ref(stage), |reused| reused.definitions.as_slice())
    }

    /// Returns the record of a reused task's stage, and the task that it is a copy of.
    pub fn reuse_of(&self, task: &TaskKey) -> Option<(&ReusedStage, &TaskKey)> {
        let reused = self.policy.reused_stage(&self.stage_of(task)?.name)?;
        Some((reused, &reused.tasks.iter().find(|it| it.key.index == task.index)?.key))
    }
}
