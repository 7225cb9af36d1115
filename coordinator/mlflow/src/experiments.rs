//! The calls on experiments.

use axum::extract::State;
use runyard_tracking::{Experiment, TrackingError};
use serde_json::json;

use crate::caller::MlflowCaller;
use crate::context::MlflowContext;
use crate::error::{MlflowError, MlflowResult};
use crate::request::MlflowRequest;
use crate::response::{empty_reply, reply};
use crate::route::{MlflowRoute, route};
use crate::views;

pub(crate) fn routes() -> Vec<MlflowRoute> {
    vec![
        route("POST mlflow/experiments/create", create),
        route("GET mlflow/experiments/get", get),
        route("GET mlflow/experiments/get-by-name", get_by_name),
        route("POST mlflow/experiments/update", update),
        route("POST mlflow/experiments/delete", delete),
        route("POST mlflow/experiments/restore", restore),
        route("POST mlflow/experiments/set-experiment-tag", set_tag),
        route("POST mlflow/experiments/delete-experiment-tag", delete_tag),
    ]
}

async fn create(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let fields = request.fields();
    // Every later client of the experiment would write its files there, and load models from there, with its own credentials.
    if fields.non_empty_text("artifact_location")?.is_some() {
        return Err(MlflowError::invalid(
            "Runyard stores an experiment's artifacts itself; omit `artifact_location`",
        ));
    }

    let name = fields.text("name")?;
    let tags = fields.key_values("tags")?;
    let artifact_location = None;
    let tracking = caller.tracking(&ctx);
    let experiment = match tracking.create_experiment(name, artifact_location, tags).await {
        Err(exists @ TrackingError::AlreadyExists(_)) => {
            let snapshot = tracking.snapshot().await?;
            let existing = snapshot.experiment_named(name);
            existing
                .filter(|existing| has_lost_race_for(&caller, existing))
                .cloned()
                .ok_or(exists)?
        }
        created => created?,
    };
    reply(json!({ "experiment_id": experiment.id }))
}

/// Returns whether the caller is a stage whose run was submitted before `experiment` existed. Parallel
/// trials each look an experiment up and then create it, and all but one would fail.
fn has_lost_race_for(caller: &MlflowCaller, experiment: &Experiment) -> bool {
    let created_ms = u64::try_from(experiment.created_ms).unwrap_or(0);
    !experiment.is_deleted()
        && caller.as_pipeline_stage().is_some_and(|(_, run)| created_ms >= run.created_at.0)
}

async fn get(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let snapshot = caller.tracking(&ctx).snapshot().await?;
    let experiment = snapshot.experiment(request.fields().text("experiment_id")?)?;
    reply(json!({ "experiment": views::experiment(experiment) }))
}

async fn get_by_name(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let name = request.fields().text("experiment_name")?;
    let snapshot = caller.tracking(&ctx).snapshot().await?;
    let experiment = snapshot.experiment_named(name).ok_or_else(|| {
        MlflowError::not_found(format!("Could not find experiment with name {name:?}"))
    })?;
    reply(json!({ "experiment": views::experiment(experiment) }))
}

async fn update(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let id = request.fields().text("experiment_id")?;
    let name = request.fields().text("new_name")?;
    caller.audit.set_text(format!("new_name {name}"));
    caller.tracking(&ctx).rename_experiment(id, name).await?;
    empty_reply()
}

async fn delete(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    caller.tracking(&ctx).delete_experiment(request.fields().text("experiment_id")?).await?;
    empty_reply()
}

async fn restore(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    caller.tracking(&ctx).restore_experiment(request.fields().text("experiment_id")?).await?;
    empty_reply()
}

async fn set_tag(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    if caller.as_pipeline_stage().is_some_and(|(_, run)| run.policy.is_fork()) {
        return Err(MlflowError::denied(
            "a fork's run may not change an experiment, which other runs share; tag the run instead",
        ));
    }

    let id = request.fields().text("experiment_id")?;
    let (key, value) = request.fields().key_value()?;
    caller.tracking(&ctx).set_experiment_tag(id, &key, &value).await?;
    empty_reply()
}

async fn delete_tag(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let id = request.fields().text("experiment_id")?;
    let key = request.fields().text("key")?;
    caller.tracking(&ctx).delete_experiment_tag(id, key).await?;
    empty_reply()
}
