//! The calls on MLflow 3's logged models.

use axum::extract::State;
use runyard_tracking::{LoggedModel, LoggedModelStatus, NewLoggedModel};
use serde_json::json;

use crate::caller::MlflowCaller;
use crate::context::MlflowContext;
use crate::error::MlflowResult;
use crate::ownership::{ChangeKind, check_may_change_model_id, shown_source_run, writable_run_id};
use crate::registry::drafting_attempt;
use crate::request::{MlflowPath, MlflowRequest, missing_field_error};
use crate::response::{empty_reply, reply};
use crate::route::{MlflowRoute, route};
use crate::{tags, views};

/// The tag in which the client lists the registered versions of a logged model.
const VERSIONS_TAG: &str = "mlflow.modelVersions";

const STATUSES: [LoggedModelStatus; 3] =
    [LoggedModelStatus::Pending, LoggedModelStatus::Ready, LoggedModelStatus::UploadFailed];

pub(crate) fn routes() -> Vec<MlflowRoute> {
    vec![
        route("POST mlflow/logged-models", create),
        route("GET mlflow/logged-models/{model_id}", get),
        route("PATCH mlflow/logged-models/{model_id}", finalize),
        route("DELETE mlflow/logged-models/{model_id}", delete),
        route("POST mlflow/logged-models/{model_id}/params", log_params),
        route("PATCH mlflow/logged-models/{model_id}/tags", set_tags),
        route("DELETE mlflow/logged-models/{model_id}/tags/{*key}", delete_tag),
    ]
}

async fn reply_with(
    ctx: &MlflowContext,
    caller: &MlflowCaller,
    model: &LoggedModel,
) -> MlflowResult {
    let snapshot = caller.tracking(ctx).snapshot().await?;
    let source_run_id = shown_source_run(caller, &snapshot, model);
    reply(json!({ "model": views::logged_model(model, source_run_id) }))
}

async fn create(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let fields = request.fields();
    let mut new_model = NewLoggedModel {
        experiment_id: fields.text("experiment_id")?.to_owned(),
        name: fields.optional_string("name")?.unwrap_or_default(),
        model_type: fields.optional_string("model_type")?,
        source_run_id: fields.optional_string("source_run_id")?,
        params: tags::params_from_client(fields.key_values("params")?),
        tags: tags::with_origin_tags(&caller, fields.key_values("tags")?),
    };

    // The client resolves `runs:/RUN/NAME` to the newest such model, so this is a change to the run's files.
    if let Some(run_id) = &mut new_model.source_run_id {
        *run_id = writable_run_id(&ctx, &caller, run_id, ChangeKind::Content).await?;
    }

    let model = caller.tracking(&ctx).create_model(new_model).await?;
    caller.audit.set_subject(model.id.clone());
    reply_with(&ctx, &caller, &model).await
}

async fn get(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    MlflowPath(id): MlflowPath<String>,
    request: MlflowRequest,
) -> MlflowResult {
    let snapshot = caller.tracking(&ctx).snapshot().await?;
    let allows_deleted = request.fields().flag("allow_deleted")?.unwrap_or(false);
    let model = if allows_deleted { snapshot.model(&id)? } else { snapshot.active_model(&id)? };
    reply_with(&ctx, &caller, model).await
}

async fn finalize(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    MlflowPath(id): MlflowPath<String>,
    request: MlflowRequest,
) -> MlflowResult {
    // The path names the model, whatever the body says.
    caller.audit.set_subject(id.clone());
    let status =
        request.fields().variant("status", &STATUSES.map(|status| (status.as_str(), status)))?;
    let status = status.ok_or_else(|| missing_field_error("status"))?;

    check_may_change_model_id(&ctx, &caller, &id, ChangeKind::Content).await?;
    let model = caller.tracking(&ctx).finalize_model(&id, status).await?;
    reply_with(&ctx, &caller, &model).await
}

async fn delete(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    MlflowPath(id): MlflowPath<String>,
) -> MlflowResult {
    check_may_change_model_id(&ctx, &caller, &id, ChangeKind::Deletion).await?;
    caller.tracking(&ctx).delete_model(&id).await?;
    empty_reply()
}

async fn log_params(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    MlflowPath(id): MlflowPath<String>,
    request: MlflowRequest,
) -> MlflowResult {
    let params = tags::params_from_client(request.fields().key_values("params")?);
    check_may_change_model_id(&ctx, &caller, &id, ChangeKind::Values).await?;
    caller.tracking(&ctx).log_model_params(&id, params).await?;
    empty_reply()
}

async fn set_tags(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    MlflowPath(id): MlflowPath<String>,
    request: MlflowRequest,
) -> MlflowResult {
    let tags = tags::from_client(request.fields().key_values("tags")?);
    // The client's `register_model` ends by setting this tag. Any stage that may promote may set it, because the model may
    // come from an earlier run whose stage was cached.
    let lists_versions = matches!(&tags[..], [(key, _)] if key == VERSIONS_TAG);
    if lists_versions && drafting_attempt(&caller).is_some() {
        // The version is only a draft.
        return empty_reply();
    }
    let is_registration = lists_versions
        && caller.as_pipeline_stage().is_some_and(|(_, run)| run.policy.no_promote.is_none());
    if !is_registration {
        check_may_change_model_id(&ctx, &caller, &id, ChangeKind::Values).await?;
    }

    caller.tracking(&ctx).set_model_tags(&id, tags).await?;
    empty_reply()
}

async fn delete_tag(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    MlflowPath((id, key)): MlflowPath<(String, String)>,
) -> MlflowResult {
    tags::check_tag_not_reserved(&key)?;
    check_may_change_model_id(&ctx, &caller, &id, ChangeKind::Values).await?;
    caller.tracking(&ctx).delete_model_tag(&id, &key).await?;
    empty_reply()
}
