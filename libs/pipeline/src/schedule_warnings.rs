//! Warns of a stage that every scheduled run would take from the cache.

use crate::model::{DatasetAt, ModelAt, Pipeline, Source, Stage, StageKind};
use crate::release_params::names_param;

/// Returns a warning if `stage` comes first in a scheduled pipeline, and nothing makes it run again.
pub(crate) fn cached_on_schedule(pipeline: &Pipeline, stage: &Stage) -> Option<String> {
    let is_first = |it: &Stage| it.needs.is_empty() && it.kind == StageKind::Task;
    if pipeline.triggers.schedule.is_empty() || !is_first(stage) || can_change(pipeline, stage) {
        return None;
    }
    // Beside a stage that gets new data, one that works on fixed data is meant to be cached.
    let mut first_stages = pipeline.stages.iter().filter(|it| is_first(it));
    if !stage.inputs.is_empty() && first_stages.any(|it| can_change(pipeline, it)) {
        return None;
    }

    let alternative = match &pipeline.date_param {
        Some(name) => format!(", or pass the parameter `{name}` in its command"),
        None => String::new(),
    };
    Some(format!(
        "it has no input that can change, so scheduled runs take it from the cache until its code \
         changes; if it fetches new data, add `cache: false`{alternative}"
    ))
}

/// Returns whether `stage` can run again for the same commit.
fn can_change(pipeline: &Pipeline, stage: &Stage) -> bool {
    // Every stage receives a parameter that no stage names.
    let gets_date = pipeline.date_param.as_ref().is_some_and(|name| {
        names_param(stage, name) || !pipeline.stages.iter().any(|it| names_param(it, name))
    });
    let has_changing_input = stage.inputs.values().any(|input| match &input.source {
        Source::Dataset(dataset) => !matches!(dataset.at, DatasetAt::Version(_)),
        Source::Model(model) => matches!(model.at, ModelAt::Alias(_)),
        Source::File(_) => false,
        Source::Remote(_)
        | Source::Mount { .. }
        | Source::Output { .. }
        | Source::BestTrial { .. }
        | Source::TopTrials { .. } => true,
    });
    !stage.cache || stage.reruns_if_empty || gets_date || has_changing_input
}
