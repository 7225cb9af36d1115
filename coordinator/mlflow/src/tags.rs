//! The tags that record which stage created a run or logged model, and the shortening of long values.

use std::collections::BTreeMap;

use runyard_tracking::PARENT_RUN_TAG;
use runyard_tracking::limits::{PARAM_VALUE_CHARS_MAX, TAG_VALUE_CHARS_MAX};

use crate::caller::MlflowCaller;
use crate::error::MlflowError;

type KeyValues = Vec<(String, String)>;

/// Only the coordinator sets these tags, so that a filter on them can be trusted.
const ORIGIN_TAGS: [&str; 4] = ["runyard.run", "runyard.task", "runyard.commit", "runyard.fork"];
/// The client sets this tag only in a Git checkout, which a stage's directory is not.
const COMMIT_TAG: &str = "mlflow.source.git.commit";
/// The ID of the run that a run is a copy of.
pub(crate) const COPY_TAG: &str = "runyard.copy_of";
const TRUNCATION_MARK: &str = "...[truncated]";

/// Returns the tags of a new run or logged model: the client's, and those of the calling stage.
pub(crate) fn with_origin_tags(caller: &MlflowCaller, tags: KeyValues) -> KeyValues {
    let mut tags = from_client(tags);
    let Some((attempt, run)) = caller.as_pipeline_stage() else { return tags };

    let commit = &run.git.commit;
    if !commit.is_empty() && tags.iter().all(|(key, _)| key != COMMIT_TAG) {
        tags.push((COMMIT_TAG.to_owned(), commit.clone()));
    }

    let fork = if run.policy.is_fork() { "true" } else { "" };
    let values = [run.name.to_string(), attempt.task.to_string(), commit.clone(), fork.to_owned()];
    let origin = ORIGIN_TAGS.map(str::to_owned).into_iter().zip(values);
    tags.extend(origin.filter(|(_, value)| !value.is_empty()));
    tags
}

/// Changes the `tags` of the run `original_id` into those of the calling stage's copy.
pub(crate) fn mark_copy(
    caller: &MlflowCaller,
    original_id: String,
    tags: &mut BTreeMap<String, String>,
) {
    tags.retain(|key, _| !ORIGIN_TAGS.contains(&key.as_str()) && key != PARENT_RUN_TAG);
    tags.extend(with_origin_tags(caller, vec![(COPY_TAG.to_owned(), original_id)]));
}

/// Shortens long tags, and drops origin tags, which arrive when a client copies the tags of another run.
pub(crate) fn from_client(mut tags: KeyValues) -> KeyValues {
    tags.retain(|(key, _)| !ORIGIN_TAGS.contains(&key.as_str()));
    truncate(tags, TAG_VALUE_CHARS_MAX)
}

/// Shortens long parameters.
pub(crate) fn params_from_client(params: KeyValues) -> KeyValues {
    truncate(params, PARAM_VALUE_CHARS_MAX)
}

/// Refuses a call that sets or deletes a single origin tag.
pub(crate) fn check_tag_not_reserved(key: &str) -> Result<(), MlflowError> {
    if ORIGIN_TAGS.contains(&key) {
        return Err(MlflowError::invalid(format!("Runyard sets the tag {key}; use another name")));
    }
    Ok(())
}

/// Cuts values to `chars_max` characters and marks them. MLflow's server cuts them too, so training code relies on a long value
/// not being an error.
fn truncate(mut pairs: KeyValues, chars_max: usize) -> KeyValues {
    for (_, value) in pairs.iter_mut().filter(|(_, value)| value.chars().count() > chars_max) {
        let prefix = value.chars().take(chars_max - TRUNCATION_MARK.len());
        *value = prefix.chain(TRUNCATION_MARK.chars()).collect();
    }
    pairs
}
