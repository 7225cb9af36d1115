//! The calls that create, read, end and delete runs.

use std::borrow::Cow;

use axum::extract::State;
use runyard_tracking::{NewRun, PARENT_RUN_TAG, RunUpdate, TrackedRun, TrackedRunStatus};
use serde_json::json;

use crate::caller::MlflowCaller;
use crate::context::MlflowContext;
use crate::error::MlflowResult;
use crate::ownership::{ChangeKind, visible_run_id, writable_run_id};
use crate::request::MlflowRequest;
use crate::response::{empty_reply, reply};
use crate::route::{MlflowRoute, route};
use crate::{tags, views};

const STATUSES: [TrackedRunStatus; 5] = [
    TrackedRunStatus::Running,
    TrackedRunStatus::Scheduled,
    TrackedRunStatus::Finished,
    TrackedRunStatus::Failed,
    TrackedRunStatus::Killed,
];

pub(crate) fn routes() -> Vec<MlflowRoute> {
    vec![
        route("POST mlflow/runs/create", create),
        route("GET mlflow/runs/get", get),
        route("POST mlflow/runs/update", update),
        route("POST mlflow/runs/delete", delete),
        route("POST mlflow/runs/restore", restore),
    ]
}

async fn create(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let fields = request.fields();
    let mut tags = tags::with_origin_tags(&caller, fields.key_values("tags")?);
    if let Some((_, parent_id)) = tags.iter_mut().rfind(|(key, _)| key == PARENT_RUN_TAG) {
        *parent_id = visible_run_id(&caller, &caller.tracking(&ctx).snapshot().await?, parent_id);
    }

    let new_run = NewRun {
        experiment_id: fields.optional_string("experiment_id")?.unwrap_or_default(),
        name: fields.optional_string("run_name")?.unwrap_or_default(),
        // The client's `user_id` is only the name of its Unix account.
        user: caller.user_name().to_owned(),
        start_ms: fields.integer("start_time")?,
        tags,
    };

    let run = caller.tracking(&ctx).create_run(new_run).await?;
    caller.audit.set_subject(run.id.clone());
    reply(json!({ "run": views::run(&run) }))
}

async fn get(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let snapshot = caller.tracking(&ctx).snapshot().await?;
    let id = request.fields().run_id()?;
    let run = snapshot.run(&visible_run_id(&caller, &snapshot, id))?;
    reply(json!({ "run": views::run(&known_as(id, run)) }))
}

/// Returns `run`, which may be a stage's copy of the run `id`, under that ID.
fn known_as<'a>(id: &str, run: &'a TrackedRun) -> Cow<'a, TrackedRun> {
    if run.id == id {
        return Cow::Borrowed(run);
    }
    Cow::Owned(TrackedRun { id: id.to_owned(), ..run.clone() })
}

async fn update(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let fields = request.fields();
    let update = RunUpdate {
        status: fields.variant("status", &STATUSES.map(|status| (status.as_str(), status)))?,
        end_ms: fields.integer("end_time")?,
        name: fields.optional_string("run_name")?,
    };
    if let Some(status) = update.status {
        caller.audit.set_text(format!("status {}", status.as_str()));
    }

    let id = fields.run_id()?;
    let writable_id = writable_run_id(&ctx, &caller, id, ChangeKind::Values).await?;
    let run = caller.tracking(&ctx).update_run(&writable_id, update).await?;
    reply(json!({ "run_info": views::run_info(&known_as(id, &run)) }))
}

async fn delete(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let id = request.fields().run_id()?;
    let id = &writable_run_id(&ctx, &caller, id, ChangeKind::Deletion).await?;
    caller.tracking(&ctx).delete_run(id).await?;
    empty_reply()
}

async fn restore(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let id = request.fields().run_id()?;
    let id = &writable_run_id(&ctx, &caller, id, ChangeKind::Deletion).await?;
    caller.tracking(&ctx).restore_run(id).await?;
    empty_reply()
}
