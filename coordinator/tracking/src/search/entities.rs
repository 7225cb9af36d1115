//! The searches for runs, experiments and logged models. They scan a snapshot, so call them on a
//! blocking thread.

use std::collections::BTreeSet;
use std::sync::Arc;

use runyard_search::{FieldValue, SearchPage};

use super::page::PageRequest;
use super::parser::parse_field;
use super::query::{SearchQuery, SearchSchema};
use super::term::{FieldKind, FilterTerm, OrderTerm, SearchField};
use crate::entity::{
    Experiment, LifecycleView, LoggedModel, LoggedModelStatus, ModelMetric, TrackedRun,
};
use crate::error::TrackingError;
use crate::limits;
use crate::snapshot::TrackingSnapshot;

/// The directions for [`SearchQuery::then_by`].
const ASCENDING: bool = true;
const DESCENDING: bool = false;

const RUN_SCHEMA: SearchSchema = SearchSchema {
    text_attributes: &["run_id", "run_name", "user_id", "status", "artifact_uri"],
    number_attributes: &["start_time", "end_time"],
    aliases: &[
        ("created", "start_time"),
        ("Created", "start_time"),
        ("run name", "run_name"),
        ("Run name", "run_name"),
        ("Run Name", "run_name"),
    ],
    kinds: &[FieldKind::Metric, FieldKind::Param, FieldKind::Tag, FieldKind::Dataset],
};

const EXPERIMENT_SCHEMA: SearchSchema = SearchSchema {
    text_attributes: &["name", "experiment_id"],
    number_attributes: &["creation_time", "last_update_time"],
    aliases: &[],
    kinds: &[FieldKind::Tag],
};

const MODEL_SCHEMA: SearchSchema = SearchSchema {
    text_attributes: &[
        "model_id",
        "name",
        "model_type",
        "status",
        "source_run_id",
        "experiment_id",
    ],
    number_attributes: &["creation_timestamp_ms", "last_updated_timestamp_ms"],
    aliases: &[
        ("creation_time", "creation_timestamp_ms"),
        ("creation_timestamp", "creation_timestamp_ms"),
        ("last_updated_time", "last_updated_timestamp_ms"),
        ("last_updated_timestamp", "last_updated_timestamp_ms"),
    ],
    kinds: &[FieldKind::Metric, FieldKind::Param, FieldKind::Tag],
};

/// The arguments of MLflow's `runs/search`.
#[derive(Debug, Clone, Default)]
pub struct RunSearch {
    /// Nothing matches if it is empty.
    pub experiment_ids: Vec<String>,
    pub filter: String,
    pub order_by: Vec<String>,
    /// Whether to search active runs, deleted runs or both.
    pub view: LifecycleView,
    pub page: PageRequest,
}

/// The arguments of MLflow's `experiments/search`.
#[derive(Debug, Clone, Default)]
pub struct ExperimentSearch {
    pub filter: String,
    pub order_by: Vec<String>,
    pub view: LifecycleView,
    pub page: PageRequest,
}

/// The arguments of MLflow's `logged-models/search`.
#[derive(Debug, Clone, Default)]
pub struct ModelSearch {
    pub experiment_ids: Vec<String>,
    pub filter: String,
    /// If not empty, only models and metrics that were evaluated on one of these count.
    pub datasets: Vec<DatasetSelector>,
    pub order_by: Vec<ModelOrder>,
    pub page: PageRequest,
}

/// A dataset's name, and optionally its digest.
#[derive(Debug, Clone, Default)]
pub struct DatasetSelector {
    pub name: String,
    pub digest: Option<String>,
}

impl DatasetSelector {
    fn selects(&self, metric: &ModelMetric) -> bool {
        metric.dataset_name.as_ref() == Some(&self.name)
            && (self.digest.is_none() || self.digest == metric.dataset_digest)
    }
}

/// One key of the order of logged models.
#[derive(Debug, Clone)]
pub struct ModelOrder {
    /// An attribute, or `metrics.KEY`.
    pub field_name: String,
    pub is_ascending: bool,
    /// The dataset on which the metric must have been measured.
    pub dataset: Option<DatasetSelector>,
}

impl RunSearch {
    /// Returns a page of the matching runs. Ties are broken by start time, newest first, then by ID.
    pub fn run(
        &self,
        data: &TrackingSnapshot,
    ) -> Result<SearchPage<Arc<TrackedRun>>, TrackingError> {
        let query = SearchQuery::parse(&self.filter, &self.order_by, &RUN_SCHEMA)?;
        let experiment_ids: BTreeSet<&String> = self.experiment_ids.iter().collect();
        let runs = data.runs().filter(|run| {
            experiment_ids.contains(&run.experiment_id)
                && self.view.includes(run.is_deleted())
                && query.filter.iter().all(|term| run_matches(run, term))
        });

        let order = query.clone().then_by("start_time", DESCENDING);
        let sorted_runs = order.sort(runs, |run, field| run_field(run, field));
        self.page.select(sorted_runs.into_iter().cloned())
    }
}

fn run_matches(run: &TrackedRun, term: &FilterTerm) -> bool {
    if term.field.kind != FieldKind::Dataset {
        return term.matches(run_field(run, &term.field));
    }
    run.dataset_inputs.iter().any(|input| {
        term.matches(match term.field.key.as_str() {
            "name" => FieldValue::Text(&input.name),
            "digest" => FieldValue::Text(&input.digest),
            _ => FieldValue::text(input.tags.get("mlflow.data.context")),
        })
    })
}

fn run_field<'a>(run: &'a TrackedRun, field: &SearchField) -> FieldValue<'a> {
    match (field.kind, field.key.as_str()) {
        (FieldKind::Metric, key) => number(run.metrics.get(key).map(|point| point.value)),
        (FieldKind::Param, key) => FieldValue::text(run.params.get(key)),
        (FieldKind::Tag, key) => FieldValue::text(run.tags.get(key)),
        (FieldKind::Attribute, "run_id") => FieldValue::Text(&run.id),
        (FieldKind::Attribute, "run_name") => FieldValue::Text(&run.name),
        (FieldKind::Attribute, "user_id") => FieldValue::Text(&run.user),
        (FieldKind::Attribute, "status") => FieldValue::Text(run.status.as_str()),
        (FieldKind::Attribute, "artifact_uri") => FieldValue::Text(&run.artifact_uri),
        (FieldKind::Attribute, "start_time") => FieldValue::Number(run.start_ms as f64),
        (FieldKind::Attribute, "end_time") => number(run.end_ms.map(|end_ms| end_ms as f64)),
        _ => FieldValue::Missing,
    }
}

impl ExperimentSearch {
    /// Returns a page of the matching experiments, newest first by default.
    pub fn run(
        &self,
        data: &TrackingSnapshot,
    ) -> Result<SearchPage<Arc<Experiment>>, TrackingError> {
        let mut query = SearchQuery::parse(&self.filter, &self.order_by, &EXPERIMENT_SCHEMA)?;
        query = if query.order.is_empty() {
            query.then_by("creation_time", DESCENDING).then_by("experiment_id", ASCENDING)
        } else {
            query.then_by("experiment_id", DESCENDING)
        };

        let experiments = data.experiments().filter(|experiment| {
            self.view.includes(experiment.is_deleted())
                && query.matches(|field| experiment_field(experiment, field))
        });
        let sorted_experiments =
            query.sort(experiments, |experiment, field| match field.key.as_str() {
                "experiment_id" => number(experiment.id.parse().ok()),
                _ => experiment_field(experiment, field),
            });
        self.page.select(sorted_experiments.into_iter().cloned())
    }
}

fn experiment_field<'a>(experiment: &'a Experiment, field: &SearchField) -> FieldValue<'a> {
    match (field.kind, field.key.as_str()) {
        (FieldKind::Tag, key) => FieldValue::text(experiment.tags.get(key)),
        (_, "name") => FieldValue::Text(&experiment.name),
        (_, "experiment_id") => FieldValue::Text(&experiment.id),
        (_, "creation_time") => FieldValue::Number(experiment.created_ms as f64),
        (_, "last_update_time") => FieldValue::Number(experiment.updated_ms as f64),
        _ => FieldValue::Missing,
    }
}

impl ModelSearch {
    /// Returns a page of the matching active models. Ties are broken by age, newest first.
    pub fn run(
        &self,
        data: &TrackingSnapshot,
    ) -> Result<SearchPage<Arc<LoggedModel>>, TrackingError> {
        limits::check_count("order_by clauses", self.order_by.len(), limits::ORDER_TERMS_MAX)?;
        limits::check_count("datasets", self.datasets.len(), limits::FILTER_TERMS_MAX)?;
        // Only the filter: the order of models has another form, and is applied below.
        let query = SearchQuery::parse(&self.filter, &[], &MODEL_SCHEMA)?;

        let experiment_ids: BTreeSet<&String> = self.experiment_ids.iter().collect();
        let mut models: Vec<&Arc<LoggedModel>> = data.models().collect();
        models.retain(|model| {
            experiment_ids.contains(&model.experiment_id)
                && !model.is_deleted()
                && (self.datasets.is_empty()
                    || model.metrics.iter().any(|metric| self.is_on_selected_dataset(metric)))
                && query.matches(|field| self.field(model, field, None))
        });

        models.sort_by_key(|model| std::cmp::Reverse(model.created_ms));
        // Each key has its own dataset, so sort stably by one key at a time, from the last.
        for order in self.order_by.iter().rev() {
            let mut field = parse_field(&order.field_name)?;
            MODEL_SCHEMA.resolve(&mut field)?;
            let term = OrderTerm { field, is_ascending: order.is_ascending };
            models = SearchQuery { filter: Vec::new(), order: vec![term] }
                .sort(models, |model, field| self.field(model, field, order.dataset.as_ref()));
        }
        self.page.select(models.into_iter().cloned())
    }

    fn is_on_selected_dataset(&self, metric: &ModelMetric) -> bool {
        self.datasets.is_empty() || self.datasets.iter().any(|dataset| dataset.selects(metric))
    }

    fn field<'a>(
        &self,
        model: &'a LoggedModel,
        field: &SearchField,
        dataset: Option<&DatasetSelector>,
    ) -> FieldValue<'a> {
        match (field.kind, field.key.as_str()) {
            (FieldKind::Metric, key) => {
                let metrics = model.metrics.iter().filter(|metric| {
                    metric.key == key
                        && self.is_on_selected_dataset(metric)
                        && dataset.is_none_or(|dataset| dataset.selects(metric))
                });
                let points = metrics.map(|metric| metric.point);
                number(points.max_by(|a, b| a.cmp_by_time(b)).map(|last| last.value))
            }
            (FieldKind::Param, key) => FieldValue::text(model.params.get(key)),
            (FieldKind::Tag, key) => FieldValue::text(model.tags.get(key)),
            (_, "model_id") => FieldValue::Text(&model.id),
            (_, "name") => FieldValue::Text(&model.name),
            (_, "model_type") => FieldValue::text(model.model_type.as_ref()),
            (_, "source_run_id") => FieldValue::text(model.source_run_id.as_ref()),
            (_, "experiment_id") => FieldValue::Text(&model.experiment_id),
            // Filters use the names of the Python client, not those of the protocol.
            (_, "status") => FieldValue::Text(match model.status {
                LoggedModelStatus::Pending => "PENDING",
                LoggedModelStatus::Ready => "READY",
                LoggedModelStatus::UploadFailed => "FAILED",
            }),
            (_, "creation_timestamp_ms") => FieldValue::Number(model.created_ms as f64),
            (_, "last_updated_timestamp_ms") => FieldValue::Number(model.updated_ms as f64),
            _ => FieldValue::Missing,
        }
    }
}

fn number(value: Option<f64>) -> FieldValue<'static> {
    value.map_or(FieldValue::Missing, FieldValue::Number)
}
