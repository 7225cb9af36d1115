//! Tells users which of a run's data has expired, so that it is never mistaken for damage.

use runyard_proto::v1;
use runyard_state::entity::{RetainedData, Run};
use runyard_state::{BlobLifetime, RetentionRules, State};
use runyard_types::{Digest, ProjectName, TaskKey};
use tonic::Status;

/// Marks the outputs and the code in `view` that are no longer kept.
pub(super) fn mark_expired_outputs(view: &mut v1::Run, state: &State, run: &Run) {
    if !run.registered.is_empty() || !run.pinned.is_empty() {
        let tasks = view.stages.iter_mut().flat_map(|stage| &mut stage.tasks);
        for output in tasks.flat_map(|task| &mut task.outputs) {
            let root = Digest::parse(&output.root).ok();
            output.expired = root.and_then(|root| state.describe_erased_output(run, root));
        }
    }
    if !state.is_past_retention(run, RetainedData::Outputs) {
        return;
    }

    let rules = RetentionRules::new(state, &run.project);
    let retention = rules.for_run(run);
    let reason = state.retention.describe_expiry(&run.project, RetainedData::Outputs);
    if matches!(retention.code_lifetime(), BlobLifetime::Expired(_)) {
        view.code_expired = Some(reason.clone());
    }

    for task_view in view.stages.iter_mut().flat_map(|stage| &mut stage.tasks) {
        let task =
            TaskKey::parse(&run.project, &task_view.key).ok().and_then(|key| state.tasks.get(&key));
        if task
            .is_some_and(|task| matches!(retention.output_lifetime(task), BlobLifetime::Expired(_)))
        {
            task_view.outputs.iter_mut().for_each(|output| output.expired = Some(reason.clone()));
            let kept = task_view.kept.iter_mut();
            let logged_models = kept.filter(|kept| kept.kind == super::kept_files::LOGGED_MODEL);
            let reason =
                format!("{reason}; MLflow still has the model, unless it was deleted there");
            logged_models.for_each(|model| model.expired = Some(reason.clone()));
        }
    }
}

/// Checks that an archived run still has the code and inputs with which it is submitted again.
pub(in crate::api) fn check_code_retained(state: &State, run: &Run) -> Result<(), Status> {
    state
        .check_nothing_erased(run)
        .map_err(|error| Status::failed_precondition(error.to_string()))?;

    let is_retained = !state.is_past_retention(run, RetainedData::Outputs)
        || RetentionRules::new(state, &run.project).version_made_by(&run.name).is_some();
    if is_retained {
        return Ok(());
    }

    Err(Status::failed_precondition(format!(
        "run {} cannot be retried or repeated: its files have {}; start a new run with `runyard run`",
        run.name,
        state.retention.describe_expiry(&run.project, RetainedData::Outputs)
    )))
}

/// Returns a clause for the error about a result that is not cached, if retention may be the cause.
pub(super) fn cache_miss_note(state: &State, project: &ProjectName) -> String {
    let has_expired = |data| state.retention.expiry_mark(project, data).is_some();
    if !has_expired(RetainedData::Outputs) {
        return String::new();
    }

    let period = |data| state.retention.period(project, data);
    format!(
        ". A result also leaves the cache when it is past the retention for outputs ({}) and for cache \
         ({}); see `runyard storage retention`",
        period(RetainedData::Outputs),
        period(RetainedData::Cache)
    )
}

#[cfg(test)]
mod tests {
    use runyard_state::{Command, ExpireData, SetRetention};
    use runyard_test_state::StateFixture;

    use super::*;
    use crate::api::runs::kept_files::LOGGED_MODEL;

    #[test]
    fn expired_logged_model_is_said_to_remain_in_mlflow() {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.submit("version: 3\nname: t\nstages: { a: { run: x, outputs: { rows: out } } }\n");
        env.work("t-1/a", "n1", "rows");
        let periods = [(RetainedData::Outputs, "1s".parse().ok())].into();
        let retention = SetRetention { project: None, periods, principal: "ada".into() };
        env.ok(Command::SetRetention(retention));
        env.wall_step_ms = 60_000;
        env.ok(Command::ExpireData(ExpireData { project: ProjectName::default_project() }));

        let kept = vec![v1::KeptFiles { kind: LOGGED_MODEL.into(), ..Default::default() }];
        let tasks = vec![v1::Task { key: "t-1/a".into(), kept, ..Default::default() }];
        let stages = vec![v1::Stage { tasks, ..Default::default() }];
        let mut view = v1::Run { stages, ..Default::default() };
        mark_expired_outputs(&mut view, &env.state, env.state.runs.values().next().expect("a run"));
        let reason = view.stages[0].tasks[0].kept[0].expired.as_ref().expect("it has expired");
        assert!(reason.contains("MLflow still has"), "{reason}");
    }
}
