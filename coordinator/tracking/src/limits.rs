//! The limits on input, and their checks. Lengths count characters, as MLflow's do.

use std::collections::BTreeMap;

use runyard_blobs::RelPath;

use crate::entity::{DatasetInput, Experiment, LoggedMetric, LoggedModel, TrackedRun};
use crate::error::{TrackingError, escape_for_message};

// MLflow's own limits.
pub const KEY_CHARS_MAX: usize = 250;
pub const PARAM_VALUE_CHARS_MAX: usize = 6_000;
pub const TAG_VALUE_CHARS_MAX: usize = 8_000;
pub const EXPERIMENT_TAG_VALUE_CHARS_MAX: usize = 20_000;
/// Of an experiment, a logged model or a dataset.
pub const NAME_CHARS_MAX: usize = 500;
pub const USER_CHARS_MAX: usize = 256;
/// Of an artifact location or a document's name.
pub const LOCATION_CHARS_MAX: usize = 2_048;
/// Metrics, parameters and tags together.
pub const BATCH_ITEMS_MAX: usize = 1_000;
/// Parameters, and likewise tags.
pub const BATCH_PARAMS_MAX: usize = 100;
pub const PAGE_ITEMS_MAX: usize = 50_000;

/// Metric names per run or logged model, and likewise parameters, tags, inputs and outputs.
pub const NAMES_MAX: usize = 5_000;
/// The parameters, tags and inputs of one entity together. They stay in the leader's memory.
pub const METADATA_BYTES_MAX: usize = 4 << 20;
/// A named JSON document, which holds details that have no place in the replicated state.
pub const DOCUMENT_BYTES_MAX: usize = 1 << 20;
/// A project's points that are acknowledged but not committed. Further requests wait for a commit.
pub const BUFFERED_POINTS_MAX: usize = 1_000_000;
/// A project's writes that wait for the next commit.
pub const QUEUED_WRITES_MAX: usize = 4_096;
pub const ARTIFACT_BYTES_MAX: u64 = 256 << 30;
/// A project's concurrent uploads, each of which buffers about 4 MiB.
pub const UPLOADS_MAX: usize = 64;
/// The entries of one artifact directory, which every upload to it rewrites.
pub const DIRECTORY_ENTRIES_MAX: usize = 100_000;
pub const PATH_BYTES_MAX: usize = 2_048;
pub const PATH_DEPTH_MAX: usize = 64;
pub const FILTER_CHARS_MAX: usize = 65_536;
pub const FILTER_TERMS_MAX: usize = 100;
/// Of a `LIKE` pattern in a search filter.
pub const PATTERN_CHARS_MAX: usize = 500;
pub const ORDER_TERMS_MAX: usize = 20;

/// The memory that an entry of a map takes besides its text.
pub(crate) const ENTRY_OVERHEAD_BYTES: usize = 100;

pub(crate) fn check_length(field: &str, text: &str, chars_max: usize) -> Result<(), TrackingError> {
    if text.len() <= chars_max || text.chars().count() <= chars_max {
        return Ok(());
    }
    Err(TrackingError::Invalid(format!(
        "'{field}' exceeds the maximum length of {chars_max} characters"
    )))
}

pub(crate) fn check_optional_length(
    field: &str,
    text: &Option<String>,
    chars_max: usize,
) -> Result<(), TrackingError> {
    text.iter().try_for_each(|text| check_length(field, text, chars_max))
}

pub(crate) fn check_count(items: &str, count: usize, limit: usize) -> Result<(), TrackingError> {
    if count <= limit {
        return Ok(());
    }
    Err(TrackingError::Invalid(format!(
        "A request can contain at most {limit} {items}. Got {count} {items}. Please split up {items} \
         across multiple requests and try again."
    )))
}

pub(crate) fn check_id(field: &str, id: &str) -> Result<(), TrackingError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    if (1..=256).contains(&id.len()) && id.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(TrackingError::Invalid(format!("Invalid {field}: '{}'", escape_for_message(id))))
}

/// Checks the name of a metric, parameter or tag by MLflow's rules.
pub fn check_key(key: &str) -> Result<(), TrackingError> {
    check_length("key", key, KEY_CHARS_MAX)?;
    let reason = if !key.chars().all(|c| c.is_alphanumeric() || "_-. :/".contains(c)) {
        "Names may only contain alphanumerics, underscores (_), dashes (-), periods (.), spaces \
         ( ), colon(:) and slashes (/)."
    } else if key.starts_with("..") || key.split('/').any(|part| matches!(part, "" | "." | "..")) {
        "Names may be treated as files in certain cases, and must not be empty or resolve to other \
         names when treated as such."
    } else {
        return Ok(());
    };

    let key = escape_for_message(key);
    Err(TrackingError::Invalid(format!(
        "Invalid value \"{key}\" for parameter 'key' supplied: {reason}"
    )))
}

fn check_entry(key: &str, value: &str, value_chars_max: usize) -> Result<(), TrackingError> {
    check_key(key)?;
    check_length(&format!("value of {key}"), value, value_chars_max)
}

pub(crate) fn check_param(key: &str, value: &str) -> Result<(), TrackingError> {
    check_entry(key, value, PARAM_VALUE_CHARS_MAX)
}

pub(crate) fn check_tag(key: &str, value: &str) -> Result<(), TrackingError> {
    check_entry(key, value, TAG_VALUE_CHARS_MAX)
}

pub(crate) fn check_experiment_tag(key: &str, value: &str) -> Result<(), TrackingError> {
    check_entry(key, value, EXPERIMENT_TAG_VALUE_CHARS_MAX)
}

/// Checks a logged model's parameter or tag. MLflow limits neither its characters nor its value.
pub(crate) fn check_model_entry((key, _): &(String, String)) -> Result<(), TrackingError> {
    check_length("key", key, 255)
}

pub(crate) fn check_metric(metric: &LoggedMetric) -> Result<(), TrackingError> {
    check_key(&metric.key)?;
    if metric.point.timestamp_ms < 0 {
        return Err(TrackingError::Invalid(format!(
            "Invalid value {} for parameter 'timestamp' of metric '{}'. Timestamp must be a \
             nonnegative long (64-bit integer)",
            metric.point.timestamp_ms, metric.key
        )));
    }

    check_optional_length("dataset name", &metric.dataset_name, NAME_CHARS_MAX)?;
    check_optional_length("dataset digest", &metric.dataset_digest, 36)
}

pub(crate) fn check_experiment_name(name: &str) -> Result<(), TrackingError> {
    if name.trim().is_empty() {
        return Err(TrackingError::Invalid(format!(
            "Invalid experiment name: '{}'",
            escape_for_message(name)
        )));
    }
    check_length("name", name, NAME_CHARS_MAX)
}

pub(crate) fn check_model_name(name: &str) -> Result<(), TrackingError> {
    if name.contains(['/', ':', '.', '%', '"', '\'']) {
        return Err(TrackingError::Invalid(format!(
            "Invalid model name ('{}') provided. Model name cannot contain the following \
             characters: / : . % \" '",
            escape_for_message(name)
        )));
    }
    check_length("name", name, NAME_CHARS_MAX)
}

pub(crate) fn check_dataset(input: &DatasetInput) -> Result<(), TrackingError> {
    check_length("name", &input.name, NAME_CHARS_MAX)?;
    check_length("digest", &input.digest, 36)?;
    check_length("source", &input.source, 65_535)?;
    check_optional_length("schema", &input.schema, 1_048_575)?;
    input.tags.iter().try_for_each(|(key, value)| {
        check_length("key", key, 255).and_then(|()| check_length("value", value, 500))
    })
}

/// Checks that `owner` may have `count` of `items`.
pub(crate) fn check_name_count(
    owner: &str,
    items: &str,
    count: usize,
) -> Result<(), TrackingError> {
    if count <= NAMES_MAX {
        return Ok(());
    }
    Err(TrackingError::Invalid(format!(
        "{owner} can have at most {NAMES_MAX} {items}; keep steps and IDs out of names, or log such \
         details as an artifact"
    )))
}

fn check_metadata(
    owner: &str,
    counts: &[(&str, usize)],
    bytes: usize,
) -> Result<(), TrackingError> {
    counts.iter().try_for_each(|(items, count)| check_name_count(owner, items, *count))?;
    if bytes <= METADATA_BYTES_MAX {
        return Ok(());
    }
    Err(TrackingError::Invalid(format!(
        "{owner} can have at most {} MiB of parameters, tags and inputs; log large values as \
         artifacts",
        METADATA_BYTES_MAX >> 20
    )))
}

pub(crate) fn map_bytes(map: &BTreeMap<String, String>) -> usize {
    map.iter().map(|(key, value)| key.len() + value.len() + ENTRY_OVERHEAD_BYTES).sum()
}

/// Returns the size of a run's parameters, tags, inputs and outputs.
pub(crate) fn run_bytes(run: &TrackedRun) -> usize {
    let dataset_bytes = run.dataset_inputs.iter().map(|input| {
        let texts = [&input.name, &input.source_type, &input.source].into_iter();
        let texts = texts.chain(&input.schema).chain(&input.profile);
        texts.map(String::len).sum::<usize>() + map_bytes(&input.tags)
    });
    let link_count = run.dataset_inputs.len()
        + run.model_inputs.len()
        + run.model_outputs.len()
        + run.continued_by.len()
        + run.model_dirs.len();
    let params_and_tags_bytes = map_bytes(&run.params) + map_bytes(&run.tags);
    params_and_tags_bytes + dataset_bytes.sum::<usize>() + link_count * ENTRY_OVERHEAD_BYTES
}

pub(crate) fn check_experiment(experiment: &Experiment) -> Result<(), TrackingError> {
    check_metadata("an experiment", &[("tags", experiment.tags.len())], map_bytes(&experiment.tags))
}

pub(crate) fn check_model(model: &LoggedModel) -> Result<(), TrackingError> {
    let counts = [("parameters", model.params.len()), ("tags", model.tags.len())];
    check_metadata("a logged model", &counts, map_bytes(&model.params) + map_bytes(&model.tags))
}

pub(crate) fn check_run(run: &TrackedRun) -> Result<(), TrackingError> {
    let counts = [
        ("parameters", run.params.len()),
        ("tags", run.tags.len()),
        ("inputs", run.dataset_inputs.len() + run.model_inputs.len()),
        ("outputs", run.model_outputs.len()),
    ];
    check_metadata("a run", &counts, run_bytes(run))
}

/// Parses a path below an artifact directory. It cannot leave that directory, here or on a client
/// that downloads it, even on Windows.
pub(crate) fn parse_artifact_path(text: &str) -> Result<RelPath, TrackingError> {
    let reason = match RelPath::parse(text) {
        Err(error) => error.to_string(),
        Ok(_) if text.split(['/', '\\']).any(|name| name == "..") => {
            format!("`{}` escapes its directory with `..`", escape_for_message(text))
        }
        Ok(path) if text.len() > PATH_BYTES_MAX || path.components().count() > PATH_DEPTH_MAX => {
            format!("a path can have at most {PATH_BYTES_MAX} bytes and {PATH_DEPTH_MAX} levels")
        }
        Ok(path) => return Ok(path),
    };
    Err(TrackingError::Invalid(format!("Invalid artifact path: {reason}")))
}
