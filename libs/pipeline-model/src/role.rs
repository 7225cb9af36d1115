//! Derives what a stage is for, and how it becomes tasks, from its stored fields.

use crate::matrix::points_before_exclude;
use crate::model::{Matrix, Pipeline, Preparation, Stage, StageKind, Tune};

/// What a stage is for. A stored [`StageKind::Task`] can have any of the first four roles.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StageRole {
    /// Runs a command of a pipeline file.
    Task,
    /// Runs the command of `runyard run -- COMMAND`. Runs do not record how they were submitted, so
    /// this is any stage in the form that the CLI of every release generates: one uncached task with
    /// the name `main`, which needs no other stage of its file.
    AdHoc,
    /// Hosts `runyard shell` instead of running its command.
    Shell,
    /// Prepares or checks an input. A submission adds it.
    BuiltIn,
    Evaluation,
    Gate,
    Deploy,
}

/// How a stage becomes tasks.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum FanOut<'a> {
    /// One task. The further seeds of `seeds:` are stages of their own.
    Single,
    /// A task for each point of `matrix:`.
    Matrix(&'a Matrix),
    /// A task for each shard of the input that `for-each:` names. One task stands for them until the
    /// input is known.
    Shards(&'a str),
    /// A task for each trial of `tune:` and each confirmation of the best one, and one that stands for
    /// the whole sweep.
    Sweep(&'a Tune),
}

impl FanOut<'_> {
    /// Returns the number of tasks that count towards the limits when a file is parsed, or `None` if it
    /// overflows. The points that a matrix excludes count too.
    pub fn declared_tasks(self) -> Option<u64> {
        match self {
            Self::Single | Self::Shards(_) => Some(1),
            Self::Matrix(matrix) => points_before_exclude(matrix),
            Self::Sweep(tune) => Some(u64::from(tune.trials + tune.confirm)),
        }
    }

    /// Returns whether the stage has `for-each:`.
    pub fn is_shards(self) -> bool {
        matches!(self, Self::Shards(_))
    }

    /// Returns whether the stage has `tune:`.
    pub fn is_sweep(self) -> bool {
        matches!(self, Self::Sweep(_))
    }

    /// Returns whether a stage that reads an output of this one gets that of each task.
    pub fn is_matrix_or_shards(self) -> bool {
        matches!(self, Self::Matrix(_) | Self::Shards(_))
    }
}

impl Stage {
    /// Returns what the stage is for.
    pub fn role(&self) -> StageRole {
        match self.kind {
            _ if self.preparation.is_some() => StageRole::BuiltIn,
            _ if self.shell_host.is_some() => StageRole::Shell,
            StageKind::Task if self.has_ad_hoc_form() => StageRole::AdHoc,
            StageKind::Task => StageRole::Task,
            StageKind::Evaluation => StageRole::Evaluation,
            StageKind::Gate(_) => StageRole::Gate,
            StageKind::Deploy(_) => StageRole::Deploy,
        }
    }

    /// Returns how the stage becomes tasks.
    pub fn fan_out(&self) -> FanOut<'_> {
        // The parser refuses a stage with both.
        match (&self.matrix, &self.tune) {
            (Some(Matrix { for_each: Some(input), .. }), _) => FanOut::Shards(input.as_str()),
            (Some(matrix), _) => FanOut::Matrix(matrix),
            (None, Some(tune)) => FanOut::Sweep(tune),
            (None, None) => FanOut::Single,
        }
    }

    fn has_ad_hoc_form(&self) -> bool {
        self.name.as_str() == "main"
            && !self.cache
            && self.fan_out() == FanOut::Single
            && self.needs.iter().all(Preparation::is_stage_name)
    }
}

impl Pipeline {
    /// Returns the stages that are not built in.
    pub fn user_stages(&self) -> impl Iterator<Item = &Stage> {
        self.stages.iter().filter(|stage| stage.role() != StageRole::BuiltIn)
    }

    /// Returns the stages that are sweeps.
    pub fn sweeps(&self) -> impl Iterator<Item = &Stage> {
        self.stages.iter().filter(|stage| stage.fan_out().is_sweep())
    }
}
