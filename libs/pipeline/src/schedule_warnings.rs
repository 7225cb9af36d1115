//! Warns of a stage that a trigger would always run for the same day.

use runyard_types::OnAlarm;

use crate::model::{Day, Pipeline, Stage};
use crate::release_params::names_param;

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
