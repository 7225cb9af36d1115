//! Resolves the names in a stage's expressions against the state.

use std::collections::BTreeMap;

use runyard_pipeline::expr::{Env, Reference, Status, Template, Value};
use runyard_pipeline::{ParamValue, Stage};
use runyard_state::State;
use runyard_state::entity::{Run, RunEnv, StageProgress, Task};
use runyard_types::StageName;

/// The environment in which one task's expressions are evaluated.
#[derive(Debug)]
pub struct TaskEnv<'a> {
    pub state: &'a State,
    pub run: &'a Run,
    pub stage: &'a Stage,
    pub task: &'a Task,
}

impl TaskEnv<'_> {
    /// Returns the stage's environment variables with their `${{ }}` expressions evaluated.
    pub fn variables(&self) -> Result<BTreeMap<String, String>, String> {
        if let Some(released) = self.run.released_stage(self.task) {
            return Ok(released.env.get(self.task.matrix_label()).cloned().unwrap_or_default());
        }

        let render = |(name, text): (&String, &String)| {
            let value = Template::parse(text).and_then(|template| template.render(self)).map_err(
                |error| format!("failed to evaluate variable {name}: {}", error.message),
            )?;
            Ok((name.clone(), value))
        };
        self.stage.env.iter().map(render).collect()
    }

    /// Returns the task that supplies a stage's metrics and values: its first or only task.
    fn first_task(&self, stage: &str) -> Option<&Task> {
        let stage = StageName::new(stage).ok()?;
        self.state.stage_tasks(&self.run.project, &self.run.name, &stage).next().map(|task| &**task)
    }

    fn run_value(&self, reference: &Reference) -> Option<Value> {
        RunEnv::for_run(self.run).get(reference)
    }

    /// Returns a trial's value of a hyperparameter. If a condition left it out, that is the run's
    /// parameter of this name, or else the empty string.
    fn trial_value(&self, trial: &Task, name: &str) -> Value {
        let sampled_value =
            trial.param_values.get(name).map(|text| Value::from(&ParamValue::of_trial(text)));
        let run_param = || self.run_value(&Reference::Param(name.to_owned()));
        sampled_value.or_else(run_param).unwrap_or_else(|| Value::String(String::new()))
    }
}

impl Env for TaskEnv<'_> {
    fn get(&self, reference: &Reference) -> Option<Value> {
        match reference {
            Reference::Param(name)
                if self.stage.tune.as_ref().is_some_and(|tune| tune.parameter(name).is_some()) =>
            {
                Some(self.trial_value(self.task, name))
            }
            Reference::Param(_) | Reference::Git(_) | Reference::Trigger(_) => {
                self.run_value(reference)
            }
            Reference::BestParam { stage, name } => {
                let best = self.state.result_task(self.run, &StageName::new(stage).ok()?)?;
                Some(self.trial_value(best, name))
            }
            Reference::BestValue { stage } => {
                Some(Value::Float(self.first_task(stage)?.sweep()?.best?.value))
            }
            Reference::Matrix(axis) => {
                self.task.param_values.get(axis).map(|value| Value::String(value.into()))
            }
            Reference::Metric { stage, name } => {
                self.first_task(stage)?.result.metrics.get(name).copied().map(Value::Float)
            }
            Reference::StageValue { stage, key } => {
                self.first_task(stage)?.result.values.get(key).cloned().map(Value::String)
            }
        }
    }

    fn status(&self, status: Status) -> bool {
        let needs = self.run.deciding_needs(self.stage);
        let mut needs = needs.filter_map(|need| self.run.stages.get(need));
        match status {
            Status::Success => needs.all(StageProgress::is_success),
            Status::Failure => needs.any(|progress| progress.failed + progress.error > 0),
        }
    }
}
