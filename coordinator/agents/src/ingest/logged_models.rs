//! Adds what an attempt logged through MLflow to its result: its MLflow run, its logged models, and
//! the outputs with `logged-model:`. No agent knows of these.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use runyard_pipeline::{Stage, StageRole};
use runyard_state::entity::{LoggedModelFiles, OutputRoot};
use runyard_state::{Command, FinishAttempt};
use runyard_tracking::{
    ArtifactOwner, LoggedModelStatus, ProjectTracking, TrackingError, TrackingSnapshot,
};
use runyard_types::{AttemptKey, Cause, Digest, Outcome, ProjectName, escape_invisible};

use crate::context::ReportContext;

/// How long a node's reports wait for the blob store. The reads continue, and fill its caches.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// The most logged models that a result lists, and that are compared to find an output.
const MODELS_MAX: usize = 20;

/// The blob store cannot answer now, so the attempt must finish later.
#[derive(Debug)]
struct StoreIsBusy(AttemptKey);

/// Where a logged model is in the tracking store.
#[derive(Debug)]
struct ModelLocation {
    name: String,
    run_id: String,
    attempt: u32,
    created_ms: i64,
    owner: ArtifactOwner,
    path: String,
}

/// What the attempts of one task have logged.
struct TaskLog<'a> {
    ctx: &'a ReportContext,
    project: &'a ProjectName,
    tracking: ProjectTracking,
    /// Newest first.
    models: Vec<ModelLocation>,
}

/// Completes all results in `commands` at the same time, and returns the attempts that must finish
/// later. The caller holds a collection guard.
pub(super) async fn add_to_results(
    ctx: &ReportContext,
    commands: &mut [Command],
) -> Vec<AttemptKey> {
    let mut additions = Vec::new();
    for command in commands {
        if let Command::FinishAttempt(finish) = command {
            additions.push(add_to_result(ctx, finish));
        }
    }

    let outcomes = futures::future::join_all(additions).await;
    outcomes.into_iter().filter_map(Result::err).map(|StoreIsBusy(attempt)| attempt).collect()
}

/// Completes `finish`, which fails if an output's model is missing.
async fn add_to_result(ctx: &ReportContext, finish: &mut FinishAttempt) -> Result<(), StoreIsBusy> {
    let state = ctx.replicated.local_view().state.clone();
    let project = &finish.attempt.task.project;
    let Some((task, attempt)) = state.attempt(&finish.attempt) else { return Ok(()) };
    let run = task.key.run().and_then(|run| state.run(project, run));
    let stage = run.and_then(|run| run.definition_of(task));
    let Some((run, stage)) = run.zip(stage) else { return Ok(()) };

    let may_have_logged =
        !runyard_leader::stored_pipelines::lacks_mlflow_address(run.pipeline.version, stage)
            && stage.role() != StageRole::BuiltIn
            && state.tracking_roots.contains_key(project);
    if !may_have_logged && model_outputs(stage).next().is_none() {
        return Ok(());
    }

    // After a resume, what earlier attempts logged is part of the same training.
    let has_resumed = attempt.checkpoints.as_ref().is_some_and(|it| it.resumed_from.is_some());
    let first_attempt = if has_resumed { 0 } else { attempt.number };
    let completed = complete(ctx, finish.clone(), stage, first_attempt);
    match tokio::time::timeout(READ_TIMEOUT, completed).await {
        Ok(Ok(completed)) => *finish = completed,
        // The devices of an unsuccessful attempt must not wait longer for the list of its models.
        _ if finish.outcome != Outcome::Succeeded => {}
        Ok(Err(TrackingError::Busy(_) | TrackingError::Unavailable(_))) | Err(_) => {
            return Err(StoreIsBusy(finish.attempt.clone()));
        }
        Ok(Err(error)) if model_outputs(stage).next().is_some() => {
            let reason = format!("failed to read the logged models: {error}");
            finish.outcome = Outcome::Ended { cause: Cause::Error, reason };
        }
        Ok(Err(error)) => {
            tracing::warn!(attempt = %finish.attempt, %error, "failed to list logged models");
        }
    }
    Ok(())
}

/// Returns the name, the model's name and the type of each output with `logged-model:`.
fn model_outputs(stage: &Stage) -> impl Iterator<Item = (&str, &str, &str)> {
    let outputs = stage.outputs.iter().filter(|_| stage.role() != StageRole::Shell);
    outputs.filter_map(|(name, output)| {
        Some((name.as_str(), output.logged_model.as_deref()?, output.kind.as_str()))
    })
}

async fn complete(
    ctx: &ReportContext,
    mut finish: FinishAttempt,
    stage: &Stage,
    first_attempt: u32,
) -> Result<FinishAttempt, TrackingError> {
    let task = finish.attempt.task.clone();
    let is_counted = |attempt: &AttemptKey| attempt.task == task && attempt.number >= first_attempt;
    let tracking = ctx.tracking.project(&task.project);
    let snapshot = tracking.snapshot().await?;
    let run_id = last_top_level_run(&snapshot, &is_counted).unwrap_or_default();
    let models = locate_models(&snapshot, &is_counted);
    drop(snapshot);
    let log = TaskLog { ctx, project: &task.project, tracking, models };

    let mut models = Vec::new();
    for location in log.models.iter().take(MODELS_MAX) {
        models.extend(log.files(location).await?);
    }

    let mut failure = None;
    for (output, name, kind) in
        model_outputs(stage).filter(|_| finish.outcome == Outcome::Succeeded)
    {
        match log.only_model_named(name).await? {
            Ok(model) => {
                let tree = OutputRoot { kind: kind.to_owned(), ..model.tree.clone() };
                finish.result.outputs.insert(output.to_owned(), tree);
                models.extend((!models.contains(&model)).then_some(model));
            }
            Err(problem) => failure = failure.or(Some(format!("output {output}: {problem}"))),
        }
    }
    if let Some(reason) = failure {
        finish.outcome = Outcome::Ended { cause: Cause::Failure, reason };
    }

    if !run_id.is_empty() || !models.is_empty() {
        let mlflow = finish.result.mlflow.get_or_insert_default();
        (mlflow.run_id, mlflow.models) = (run_id, models);
    }
    Ok(finish)
}

/// Returns the last run that the counted attempts started or continued, outside any other of them.
fn last_top_level_run(
    snapshot: &TrackingSnapshot,
    is_counted: &impl Fn(&AttemptKey) -> bool,
) -> Option<String> {
    let is_used = |id: &str| snapshot.run(id).is_ok_and(|run| run.attempts().any(is_counted));
    let runs = snapshot.runs().filter(|run| !run.is_deleted() && run.attempts().any(is_counted));
    let top_level = runs.filter(|run| !run.parent_id().is_some_and(is_used));
    top_level.max_by_key(|run| run.start_ms).map(|run| run.id.clone())
}

/// Returns the complete models that the counted attempts logged, newest first.
fn locate_models(
    snapshot: &TrackingSnapshot,
    is_counted: &impl Fn(&AttemptKey) -> bool,
) -> Vec<ModelLocation> {
    let mut locations = Vec::new();
    for model in snapshot.models() {
        if let Some(origin) = model.origin.as_ref().filter(|origin| is_counted(&origin.attempt))
            && model.status == LoggedModelStatus::Ready
            && !model.is_deleted()
        {
            locations.push(ModelLocation {
                name: model.name.clone(),
                run_id: model.source_run_id.clone().unwrap_or_default(),
                attempt: origin.attempt.number,
                created_ms: model.created_ms,
                owner: ArtifactOwner::Model(model.id.clone()),
                path: String::new(),
            });
        }
    }

    // MLflow 2 logs a model as a directory of its run's artifacts.
    for run in snapshot.runs().filter(|run| !run.is_deleted()) {
        let dirs = run.model_dirs.iter().filter(|(_, attempt)| is_counted(attempt));
        locations.extend(dirs.map(|(path, attempt)| ModelLocation {
            name: path.clone(),
            run_id: run.id.clone(),
            attempt: attempt.number,
            created_ms: run.start_ms,
            owner: ArtifactOwner::Run(run.id.clone()),
            path: path.clone(),
        }));
    }

    locations.sort_by_key(|location| Reverse((location.attempt, location.created_ms)));
    locations
}

impl TaskLog<'_> {
    /// Returns a model's files, or `None` if it has none in Runyard.
    async fn files(
        &self,
        model: &ModelLocation,
    ) -> Result<Option<LoggedModelFiles>, TrackingError> {
        let Some(root) = self.tracking.artifact_root(&model.owner, &model.path).await? else {
            return Ok(None);
        };
        let tree = self.measure(root)?;
        Ok(Some(LoggedModelFiles { name: model.name.clone(), run_id: model.run_id.clone(), tree }))
    }

    fn measure(&self, root: Digest) -> Result<OutputRoot, TrackingError> {
        let store = &self.ctx.store;
        store.without_waiting(|| {
            if !store.has_tree(self.project, root)? {
                let message = "a logged model is incomplete in the blob store".to_owned();
                return Err(TrackingError::Internal(message));
            }
            let tree = store.listing(self.project, root)?;
            let (bytes, files) = (tree.bytes(), tree.files.len() as u64);
            Ok(OutputRoot { root, kind: "model".to_owned(), bytes, files })
        })
    }

    /// Returns the model `name` of the newest attempt that logged one, or why there is not exactly one.
    async fn only_model_named(
        &self,
        name: &str,
    ) -> Result<Result<LoggedModelFiles, String>, TrackingError> {
        let mut named: Vec<_> = self.models.iter().filter(|model| model.name == name).collect();
        let newest_attempt = named.first().map(|model| model.attempt);
        named.retain(|model| Some(model.attempt) == newest_attempt);

        // The ranks of a gang may each log the same files.
        let mut distinct: Vec<LoggedModelFiles> = Vec::new();
        for location in named.iter().take(MODELS_MAX) {
            let files = self.files(location).await?;
            let files = files.filter(|files| distinct.iter().all(|known| known.tree != files.tree));
            distinct.extend(files);
        }

        let name = escape_invisible(name, 250);
        if distinct.len() > 1 || named.len() > MODELS_MAX {
            return Ok(Err(format!(
                "the stage logged {} models named `{name}`; give the one to keep a name of its own, \
                 or pass `log_models=False` to `autolog`",
                named.len()
            )));
        }
        Ok(distinct.pop().ok_or_else(|| {
            format!("the stage logged no model named `{name}`; {}", self.describe_models())
        }))
    }

    fn describe_models(&self) -> String {
        let names: BTreeSet<&str> = self.models.iter().map(|model| model.name.as_str()).collect();
        if names.is_empty() {
            return "call MLflow's `log_model`, and do not set another tracking URI".to_owned();
        }
        let names =
            names.into_iter().take(5).map(|name| format!("`{}`", escape_invisible(name, 100)));
        format!("it logged {}", Vec::from_iter(names).join(", "))
    }
}
