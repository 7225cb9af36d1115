//! The calls that log values to a run: metrics, parameters, tags, inputs and outputs.

use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use runyard_tracking::{
    DatasetInput, LoggedMetric, MetricPoint, ModelOutput, RunBatch, TrackedRun, TrackingSnapshot,
};
use serde_json::{Map, Value};

use crate::caller::MlflowCaller;
use crate::context::MlflowContext;
use crate::error::{MlflowError, MlflowResult};
use crate::ownership::{self, ChangeKind, writable_run_id};
use crate::point_receipt::BufferedPoints;
use crate::request::{MlflowRequest, RequestFields, missing_field_error};
use crate::response::empty_reply;
use crate::route::{MlflowRoute, route};
use crate::tags;

/// Marks the response to a request whose metrics also belong in the task's own series.
#[derive(Debug, Clone, Copy)]
pub struct LoggedTaskMetrics;

/// The fields that MLflow 2 requires in a model's description. It keeps these and `model_uuid`.
const MODEL_FIELDS: [&str; 4] = ["run_id", "artifact_path", "utc_time_created", "flavors"];

pub(crate) fn routes() -> Vec<MlflowRoute> {
    vec![
        route("POST mlflow/runs/log-metric", log_metric),
        route("POST mlflow/runs/log-parameter", log_parameter),
        route("POST mlflow/runs/log-batch", log_batch),
        route("POST mlflow/runs/set-tag", set_tag),
        route("POST mlflow/runs/delete-tag", delete_tag),
        route("POST mlflow/runs/log-inputs", log_inputs),
        route("POST mlflow/runs/outputs", log_outputs),
        route("POST mlflow/runs/log-model", log_model),
    ]
}

async fn log_metric(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> Result<Response, MlflowError> {
    let batch = RunBatch { metrics: vec![metric(request.fields())?], ..RunBatch::default() };
    log(&ctx, &caller, request.fields().run_id()?, batch).await
}

async fn log_parameter(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> Result<Response, MlflowError> {
    let batch = RunBatch { params: vec![request.fields().key_value()?], ..RunBatch::default() };
    log(&ctx, &caller, request.fields().run_id()?, batch).await
}

async fn set_tag(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> Result<Response, MlflowError> {
    let (key, value) = request.fields().key_value()?;
    tags::check_tag_not_reserved(&key)?;
    let batch = RunBatch { tags: vec![(key, value)], ..RunBatch::default() };
    log(&ctx, &caller, request.fields().run_id()?, batch).await
}

async fn log_batch(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> Result<Response, MlflowError> {
    let fields = request.fields();
    let batch = RunBatch {
        metrics: fields.objects("metrics")?.into_iter().map(metric).collect::<Result<_, _>>()?,
        params: fields.key_values("params")?,
        tags: fields.key_values("tags")?,
    };
    log(&ctx, &caller, fields.run_id()?, batch).await
}

fn metric(fields: RequestFields<'_>) -> Result<LoggedMetric, MlflowError> {
    Ok(LoggedMetric {
        key: fields.text("key")?.to_owned(),
        point: MetricPoint {
            step: fields.integer("step")?.unwrap_or_default(),
            timestamp_ms: fields
                .integer("timestamp")?
                .ok_or_else(|| missing_field_error("timestamp"))?,
            value: fields.number("value")?.ok_or_else(|| missing_field_error("value"))?,
        },
        model_id: fields.optional_string("model_id")?,
        dataset_name: fields.optional_string("dataset_name")?,
        dataset_digest: fields.optional_string("dataset_digest")?,
    })
}

async fn log(
    ctx: &MlflowContext,
    caller: &MlflowCaller,
    run_id: &str,
    RunBatch { mut metrics, params, tags }: RunBatch,
) -> Result<Response, MlflowError> {
    let run_id = &writable_run_id(ctx, caller, run_id, ChangeKind::Values).await?;
    let tracking = caller.tracking(ctx);
    // Runs are copied on write while a snapshot shares them, so drop the snapshot before the write.
    let is_task_metrics = {
        let snapshot = tracking.snapshot().await?;
        let run = snapshot.run(run_id)?;

        // After `load_model`, the client links every metric to that model. Refusing would fail the stage, so a point for a
        // model that the stage may not change goes to the run alone.
        for metric in &mut metrics {
            let is_foreign = |model: &_| {
                ownership::check_may_change_model(ctx, caller, &snapshot, model, ChangeKind::Values)
                    .is_err()
            };
            metric.model_id.take_if(|id| snapshot.model(id).is_ok_and(|model| is_foreign(model)));
        }
        !metrics.is_empty() && is_top_level_of_task(caller, &snapshot, run)
    };

    let params = tags::params_from_client(params);
    let tags = tags::from_client(tags);
    let has_only_points = !metrics.is_empty() && params.is_empty() && tags.is_empty();
    tracking.log_batch(run_id, RunBatch { metrics, params, tags }).await?;

    let mut response = empty_reply().into_response();
    if is_task_metrics {
        response.extensions_mut().insert(LoggedTaskMetrics);
    }
    if has_only_points {
        response.extensions_mut().insert(BufferedPoints);
    }
    Ok(response)
}

/// Returns whether the caller is a stage, and `run` is not nested in another run of its task.
fn is_top_level_of_task(
    caller: &MlflowCaller,
    snapshot: &TrackingSnapshot,
    run: &TrackedRun,
) -> bool {
    let parent = run.parent_id().and_then(|id| snapshot.run(id).ok());
    let stage = caller.as_pipeline_stage();
    stage.is_some_and(|(attempt, _)| !parent.is_some_and(|parent| parent.is_used_by(&attempt.task)))
}

async fn delete_tag(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let id = request.fields().run_id()?;
    let key = request.fields().text("key")?;
    tags::check_tag_not_reserved(key)?;
    let id = &writable_run_id(&ctx, &caller, id, ChangeKind::Values).await?;
    caller.tracking(&ctx).delete_run_tag(id, key).await?;
    empty_reply()
}

async fn log_inputs(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let fields = request.fields();
    let mut datasets = Vec::new();
    let mut models = Vec::new();
    for input in fields.objects("datasets")? {
        let dataset = input.object("dataset")?;
        datasets.push(DatasetInput {
            name: dataset.text("name")?.to_owned(),
            digest: dataset.text("digest")?.to_owned(),
            source_type: dataset.optional_string("source_type")?.unwrap_or_default(),
            source: dataset.optional_string("source")?.unwrap_or_default(),
            schema: dataset.optional_string("schema")?,
            profile: dataset.optional_string("profile")?,
            tags: input.tags("tags")?,
        });
    }
    for input in fields.objects("models")? {
        models.push(input.text("model_id")?.to_owned());
    }

    let id = fields.run_id()?;
    let id = &writable_run_id(&ctx, &caller, id, ChangeKind::Values).await?;
    caller.tracking(&ctx).log_inputs(id, datasets, models).await?;
    empty_reply()
}

async fn log_outputs(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let id = request.fields().run_id()?;
    let mut models = Vec::new();
    for output in request.fields().objects("models")? {
        let model_id = output.text("model_id")?.to_owned();
        models.push(ModelOutput { model_id, step: output.integer("step")?.unwrap_or_default() });
    }

    let id = &writable_run_id(&ctx, &caller, id, ChangeKind::Values).await?;
    caller.tracking(&ctx).log_outputs(id, models).await?;
    empty_reply()
}

/// Records a model that an MLflow 2 client has logged among the run's artifacts.
async fn log_model(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let id = request.fields().run_id()?;
    let model = serde_json::from_str::<Map<String, Value>>(request.fields().text("model_json")?);
    let mut model = model.map_err(|error| {
        MlflowError::invalid(format!("`model_json` is not a JSON object: {error}"))
    })?;
    if let Some(name) = MODEL_FIELDS.iter().find(|name| !model.contains_key(**name)) {
        return Err(missing_field_error(&format!("model_json.{name}")));
    }

    model.retain(|name, _| MODEL_FIELDS.contains(&name.as_str()) || name == "model_uuid");
    if let Some(Value::Object(flavors)) = model.get_mut("flavors") {
        for flavor in flavors.values_mut().filter_map(Value::as_object_mut) {
            flavor.remove("config");
        }
    }

    let id = &writable_run_id(&ctx, &caller, id, ChangeKind::Values).await?;
    caller.tracking(&ctx).append_model_history(id, model.into()).await?;
    empty_reply()
}
