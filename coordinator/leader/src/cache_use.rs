//! Decides which tasks use the stage cache.

use runyard_pipeline::Stage;
use runyard_state::State;
use runyard_state::entity::{Run, Task, TaskResult, TriggerEvent, WatchedData};
use runyard_types::TaskKey;

/// Returns whether the cache is consulted for a task.
pub fn is_consulted(state: &State, key: &TaskKey) -> bool {
    let run = key.run().and_then(|run| state.run(&key.project, run));
    run.is_some_and(|run| !run.no_cache && !run.repeats_evaluation(key))
        && state.tasks.get(key).is_some_and(|task| may_cache(state, task))
}

/// Returns whether a task's stage allows caching.
pub fn may_cache(state: &State, task: &Task) -> bool {
    let Some(run) = task.key.run().and_then(|run| state.run(&task.key.project, run)) else {
        return false;
    };
    run.definition_of(task).is_some_and(|stage| stage.cache)
}

/// Returns whether a task's result enters the cache. A fork controls more than its reads show, and a
/// reproduction must not replace the result that it is compared with.
pub fn stores_result(state: &State, task: &Task) -> bool {
    let run = task.key.run().and_then(|run| state.run(&task.key.project, run));
    run.is_some_and(|run| !run.policy.is_fork() && run.policy.reproduces.is_none())
        && may_cache(state, task)
}

/// Describes why a task of `stage` runs in spite of its `cached` result. A stage with an empty result
/// exists for what it does elsewhere, and one without inputs may fetch what the cache cannot see.
pub fn reason_to_rerun(run: &Run, stage: &Stage, cached: &TaskResult) -> Option<String> {
    if !stage.reruns_if_empty {
        return None;
    }
    let event = run.policy.trigger.as_ref().map(|trigger| &trigger.event);
    let data = run.policy.data_firing.as_ref().map(|firing| &firing.data);
    let wants_new_data = matches!(event, Some(TriggerEvent::Schedule { .. }))
        || matches!(data, Some(WatchedData::Alarm(_)));
    // A user's repeat of such a run keeps its event.
    if wants_new_data && run.policy.manual.is_none() && stage.inputs.is_empty() {
        return Some(
            "it has no input and no `cache: true`, so a schedule or an alarm repeats it".to_owned(),
        );
    }

    // Nobody asked for the run that renews a pull request's verdict, so it repeats as little as it can.
    let is_renewal = run.policy.pull_request().is_some_and(|pull| pull.renews_unasked().is_some());
    let is_empty = cached.trees().next().is_none()
        && cached.metrics.is_empty()
        && cached.registry_use().is_none_or(|it| it.registered.is_empty() && it.drafts.is_empty());

    (stage.may_cache_empty_result() && is_empty && !is_renewal).then(|| {
        "it has no outputs, results or metrics to restore, and no `cache: true`".to_owned()
    })
}

#[cfg(test)]
mod tests {
    use runyard_state::entity::DataFiring;
    use runyard_test_state::StateFixture;

    use super::*;

    #[test]
    fn alarm_repeats_only_stages_without_inputs_and_without_cache_true() {
        let mut env = StateFixture::new();
        env.submit(
            "version: 3
name: t
triggers: { schedule: { cron: '0 3 * * *' } }
stages:
  export: { run: x, outputs: { rows: rows } }
  fixed: { run: x, cache: true, outputs: { rows: rows } }
  train: { run: x, inputs: { rows: export.rows }, outputs: { model: out } }
",
        );
        let repeated = |run: &Run| {
            ["export", "fixed", "train"].map(|name| {
                let stage = run.pipeline.stage(name).expect("a stage");
                reason_to_rerun(run, stage, &TaskResult::default()).is_some()
            })
        };
        let mut run = Run::clone(env.state.runs.values().next().expect("a run"));
        assert_eq!(repeated(&run), [false; 3]);

        let data = WatchedData::Alarm("shop".parse().expect("a name"));
        let firing = DataFiring { number: 1, data, version: 1, causing_pipelines: Vec::new() };
        run.policy.data_firing = Some(Box::new(firing));
        assert_eq!(repeated(&run), [true, false, false]);
    }
}
