//! Lets a sweep repeat the trials of an identical one.
//!
//! Which points the sampler (TPE) picks, and which trials are stopped, depends on the order in which
//! results arrive. Without a record of both, a sweep that is run again would miss the stage cache.

use std::collections::BTreeMap;
use std::sync::Arc;

use runyard_pipeline::{SearchPoint, Stage};
use runyard_state::State;
use runyard_state::entity::{ResolvedSource, Run, RungValues, SweepOrigin, Task};
use runyard_types::{Digest, encode};
use serde::{Deserialize, Serialize};

use super::store::SweepStore;
use crate::content_key;
use crate::expressions::TaskEnv;
use crate::private_server::own_variables;

/// A trial of a finished sweep.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RememberedTrial {
    pub point: SearchPoint,
    /// If the trial was stopped early, its metric's values by training step, up to the stop.
    pub stopped: Option<RungValues>,
}

/// Returns a digest of everything that a sweep's trials depend on. That excludes its limits and
/// `confirm`. Returns `None` if the stage is not cached, or the content of a mount is unknown.
pub(super) fn cache_key(
    state: &State,
    run: &Run,
    stage: &Stage,
    task: &Task,
    origin: &SweepOrigin,
    store: &dyn SweepStore,
) -> Option<Digest> {
    let tune = stage.tune.as_deref()?;
    let mut sources = task.inputs.iter().map(|input| &input.source);
    if !stage.cache
        || sources.any(|source| matches!(source, ResolvedSource::Mount { fingerprint: None, .. }))
    {
        return None;
    }

    // The sweep task has no hyperparameter values, so the templates and `args:` count too.
    let env = own_variables(&TaskEnv { state, run, stage, task }).ok()?;
    let key_with = |code: &BTreeMap<String, String>| {
        let components = content_key::components(run, stage, task, &task.inputs, &env, code);
        // Merging changes no score, and each trial has a key of its own.
        let stage_key = components.without_merged_outputs().key();
        // These are added only where they are used, so that the keys of other sweeps stay valid.
        let stage_key = match stage.if_false.len() {
            0 => stage_key,
            _ => Digest::of(&encode(&(stage_key, &stage.if_false))),
        };
        let stage_key = match stage.inline_server() {
            None => stage_key,
            Some(server) => Digest::of(&encode(&(stage_key, &server.env))),
        };
        let search = (tune.method, &tune.parameters, tune.seed, &tune.metric, tune.early_stop);
        Digest::of(&encode(&("sweep", stage_key, &stage.env, stage.args, search, origin)))
    };
    store.cache_key(run, stage, &content_key::server_values(stage, &env), &key_with)
}

/// Returns a finished run in the form in which it is resubmitted. Each sweep keeps the limits that
/// users raised while it ran. One that succeeded ends after the same trials, so that later stages
/// get the same winner.
pub fn with_final_sweep_limits(state: &State, run: &Run) -> Run {
    let mut resubmitted = run.clone();
    for stage in &mut Arc::make_mut(&mut resubmitted.pipeline).stages {
        let sweep_task = state.stage_tasks(&run.project, &run.name, &stage.name).next();
        if let Some((tune, sweep)) =
            stage.tune.as_mut().zip(sweep_task.and_then(|task| task.sweep()))
        {
            tune.trials =
                if sweep.best.is_some() { sweep.trials_created } else { sweep.trials_max };
            tune.gpu_time_budget = sweep.gpu_time_budget;
        }
    }
    resubmitted
}

/// Returns the cache key and the trials of a sweep that has succeeded, or `None` if other sweeps
/// must not repeat them.
pub fn trials_to_remember(state: &State, task: &Task) -> Option<(Digest, Vec<RememberedTrial>)> {
    let key = task.sweep()?.origin.as_ref()?.cache_key?;
    // A fork's run can execute code that the key does not cover, so its results are not trusted.
    let (run, _) = state.run_and_tune_of(task).filter(|(run, _)| !run.policy.is_fork())?;

    let tasks = state.stage_tasks(&run.project, &run.name, task.stage.as_ref()?);
    let trials = tasks.filter_map(|task| Some((task, task.trial()?)));
    // A confirmation run only repeats the trial that it `confirms`.
    let remembered =
        trials.filter(|(_, trial)| trial.confirms.is_none()).map(|(trial_task, trial)| {
            // A trial that read a mount after it changed says nothing about this key.
            let matches_key = trial_task.cached || trial_task.inputs == task.inputs;
            let step =
                if trial_task.is_stopped_early() && matches_key { trial.stopped_at } else { None };
            // Rungs are the training steps at which a sweep compares its trials.
            let values_up_to =
                |step| trial.rungs.range(..=step).map(|(rung, value)| (*rung, *value)).collect();
            RememberedTrial { point: trial_task.search_point(), stopped: step.map(values_up_to) }
        });
    Some((key, remembered.collect()))
}
