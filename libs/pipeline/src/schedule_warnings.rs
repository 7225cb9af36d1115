//! Warns of a stage that every scheduled run would take from the cache, or that a trigger would
//! always run for the same day.

use runyard_types::OnAlarm;

use crate::model::{DatasetAt, Day, ModelAt, Pipeline, Source, Stage, StageKind};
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

/// Returns a warning if `stage` is the first to get the date, and a trigger leaves that at a fixed day.
/// For a pull request, a fixed day is a fair test.
pub(crate) fn fixed_default_date(pipeline: &Pipeline, stage: &Stage) -> Option<String> {
    let Pipeline { triggers, stages, .. } = pipeline;
    let name = triggers.date_param()?;
    let day: Day = pipeline.params.get(name)?.default.as_ref()?.to_string().parse().ok()?;
    if stages.iter().find(|it| names_param(it, name)).or(stages.first())?.name != stage.name {
        return None;
    }

    let mut undated = triggers.schedule.iter().filter(|it| it.date.is_none());
    let mut deploys = stages.iter().filter_map(Stage::deploy);
    let trigger = if triggers.push.iter().any(|it| !it.params.contains_key(name.as_str())) {
        "a push"
    } else if undated.any(|it| !it.params.contains_key(name.as_str())) {
        "a schedule without `date`"
    } else if triggers.watches_data() {
        "a new dataset or model version"
    } else if deploys.any(|it| it.options.watch.on_alarm == OnAlarm::Run) {
        "an alarm"
    } else {
        return None;
    };
    Some(format!(
        "every run that {trigger} starts works on {day}, the default of `{name}`; use a default \
         that is no date, such as `latest`, and handle it in the stage"
    ))
}
