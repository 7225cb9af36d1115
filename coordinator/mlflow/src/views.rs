//! The tracked entities in MLflow's JSON form.
//!
//! The views borrow from the entities. A search may return 50,000 runs, which as a `serde_json::Value` would take gigabytes.

use std::collections::BTreeMap;

use runyard_tracking::{
    DatasetInput, Experiment, LoggedModel, MetricPoint, ModelMetric, ModelOutput, TrackedRun,
};
use serde::{Serialize, Serializer};

/// A list of `{key, value}` objects.
struct KeyValues<'a>(&'a BTreeMap<String, String>);

impl KeyValues<'_> {
    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Serialize for KeyValues<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct KeyValue<'a> {
            key: &'a str,
            value: &'a str,
        }
        serializer.collect_seq(self.0.iter().map(|(key, value)| KeyValue { key, value }))
    }
}

fn lifecycle_stage(is_deleted: bool) -> &'static str {
    if is_deleted { "deleted" } else { "active" }
}

#[derive(Serialize)]
pub(crate) struct ExperimentView<'a> {
    experiment_id: &'a str,
    name: &'a str,
    artifact_location: &'a str,
    lifecycle_stage: &'static str,
    creation_time: i64,
    last_update_time: i64,
    #[serde(skip_serializing_if = "KeyValues::is_empty")]
    tags: KeyValues<'a>,
}

pub(crate) fn experiment(experiment: &Experiment) -> ExperimentView<'_> {
    ExperimentView {
        experiment_id: &experiment.id,
        name: &experiment.name,
        artifact_location: &experiment.artifact_location,
        lifecycle_stage: lifecycle_stage(experiment.is_deleted()),
        creation_time: experiment.created_ms,
        last_update_time: experiment.updated_ms,
        tags: KeyValues(&experiment.tags),
    }
}

#[derive(Serialize)]
pub(crate) struct MetricView<'a> {
    key: &'a str,
    #[serde(serialize_with = "protobuf_double")]
    value: f64,
    timestamp: i64,
    step: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    model_id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    run_id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    dataset_name: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    dataset_digest: Option<&'a str>,
}

fn protobuf_double<S: Serializer>(value: &f64, serializer: S) -> Result<S::Ok, S::Error> {
    match *value {
        value if value.is_finite() => serializer.serialize_f64(value),
        value if value.is_nan() => serializer.serialize_str("NaN"),
        value if value > 0.0 => serializer.serialize_str("Infinity"),
        _ => serializer.serialize_str("-Infinity"),
    }
}

pub(crate) fn metric<'a>(key: &'a str, point: &MetricPoint) -> MetricView<'a> {
    MetricView {
        key,
        value: point.value,
        timestamp: point.timestamp_ms,
        step: point.step,
        model_id: None,
        run_id: None,
        dataset_name: None,
        dataset_digest: None,
    }
}

/// The `data` of a run or a logged model.
#[derive(Serialize)]
struct DataView<'a> {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    metrics: Vec<MetricView<'a>>,
    #[serde(skip_serializing_if = "KeyValues::is_empty")]
    params: KeyValues<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tags: Option<KeyValues<'a>>,
}

#[derive(Serialize)]
pub(crate) struct RunInfoView<'a> {
    run_id: &'a str,
    run_uuid: &'a str,
    run_name: &'a str,
    experiment_id: &'a str,
    user_id: &'a str,
    status: &'static str,
    start_time: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    end_time: Option<i64>,
    artifact_uri: &'a str,
    lifecycle_stage: &'static str,
}

pub(crate) fn run_info(run: &TrackedRun) -> RunInfoView<'_> {
    RunInfoView {
        run_id: &run.id,
        run_uuid: &run.id,
        run_name: &run.name,
        experiment_id: &run.experiment_id,
        user_id: &run.user,
        status: run.status.as_str(),
        start_time: run.start_ms,
        end_time: run.end_ms,
        artifact_uri: &run.artifact_uri,
        lifecycle_stage: lifecycle_stage(run.is_deleted()),
    }
}

#[derive(Serialize)]
pub(crate) struct RunView<'a> {
    info: RunInfoView<'a>,
    data: DataView<'a>,
    inputs: RunInputsView<'a>,
    outputs: RunOutputsView<'a>,
}

#[derive(Serialize)]
struct RunInputsView<'a> {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    dataset_inputs: Vec<DatasetInputView<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    model_inputs: Vec<ModelInputView<'a>>,
}

#[derive(Serialize)]
struct ModelInputView<'a> {
    model_id: &'a str,
}

#[derive(Serialize)]
struct RunOutputsView<'a> {
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    model_outputs: &'a [ModelOutput],
}

pub(crate) fn run(run: &TrackedRun) -> RunView<'_> {
    RunView {
        info: run_info(run),
        data: DataView {
            metrics: run.metrics.iter().map(|(key, point)| metric(key, point)).collect(),
            params: KeyValues(&run.params),
            tags: Some(KeyValues(&run.tags)),
        },
        inputs: RunInputsView {
            dataset_inputs: run.dataset_inputs.iter().map(dataset_input).collect(),
            model_inputs: run
                .model_inputs
                .iter()
                .map(|id| ModelInputView { model_id: id })
                .collect(),
        },
        outputs: RunOutputsView { model_outputs: &run.model_outputs },
    }
}

#[derive(Serialize)]
struct DatasetInputView<'a> {
    dataset: DatasetView<'a>,
    #[serde(skip_serializing_if = "KeyValues::is_empty")]
    tags: KeyValues<'a>,
}

#[derive(Serialize)]
struct DatasetView<'a> {
    name: &'a str,
    digest: &'a str,
    source_type: &'a str,
    source: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    schema: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    profile: Option<&'a str>,
}

fn dataset_input(input: &DatasetInput) -> DatasetInputView<'_> {
    let dataset = DatasetView {
        name: &input.name,
        digest: &input.digest,
        source_type: &input.source_type,
        source: &input.source,
        schema: input.schema.as_deref(),
        profile: input.profile.as_deref(),
    };
    DatasetInputView { dataset, tags: KeyValues(&input.tags) }
}

#[derive(Serialize)]
pub(crate) struct LoggedModelView<'a> {
    info: LoggedModelInfoView<'a>,
    data: DataView<'a>,
}

#[derive(Serialize)]
struct LoggedModelInfoView<'a> {
    model_id: &'a str,
    experiment_id: &'a str,
    name: &'a str,
    creation_timestamp_ms: i64,
    last_updated_timestamp_ms: i64,
    artifact_uri: &'a str,
    status: &'static str,
    model_type: &'a str,
    source_run_id: &'a str,
    #[serde(skip_serializing_if = "KeyValues::is_empty")]
    tags: KeyValues<'a>,
}

pub(crate) fn logged_model<'a>(
    model: &'a LoggedModel,
    source_run_id: &'a str,
) -> LoggedModelView<'a> {
    let model_metric = |latest_metric: &'a ModelMetric| MetricView {
        model_id: Some(&model.id),
        run_id: Some(&latest_metric.run_id),
        dataset_name: latest_metric.dataset_name.as_deref(),
        dataset_digest: latest_metric.dataset_digest.as_deref(),
        ..metric(&latest_metric.key, &latest_metric.point)
    };

    LoggedModelView {
        info: LoggedModelInfoView {
            model_id: &model.id,
            experiment_id: &model.experiment_id,
            name: &model.name,
            creation_timestamp_ms: model.created_ms,
            last_updated_timestamp_ms: model.updated_ms,
            artifact_uri: &model.artifact_uri,
            status: model.status.as_str(),
            model_type: model.model_type.as_deref().unwrap_or_default(),
            source_run_id,
            tags: KeyValues(&model.tags),
        },
        data: DataView {
            metrics: model.metrics.iter().map(model_metric).collect(),
            params: KeyValues(&model.params),
            tags: None,
        },
    }
}
