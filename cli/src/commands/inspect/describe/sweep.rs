//! Shows a sweep in the description of its run: as one row and a few facts, whatever its size.

use std::borrow::Cow;

use runyard_output::{
    best_trial_facts, describe_sweep_progress, escape_controls, stage_start_and_end_ms,
};
use runyard_proto::v1;

use super::format_fields;

/// Returns the tasks to show as a stage's table rows. A sweep gets one synthetic task, with the
/// stage's state and progress and the best trial's metrics and outputs.
pub(crate) fn task_rows<'a>(run: &v1::Run, stage: &'a v1::Stage) -> Vec<Cow<'a, v1::Task>> {
    if stage.has_shards {
        return super::shards::shard_rows(run, stage);
    }
    let Some(sweep) = &stage.sweep else { return stage.tasks.iter().map(Cow::Borrowed).collect() };
    let best = stage.tasks.iter().find(|task| task.key == sweep.best_task);
    let (started_ms, ended_ms) = stage_start_and_end_ms(stage);
    let progress =
        if stage.tasks.is_empty() { String::new() } else { describe_sweep_progress(sweep) };
    let cached = !stage.tasks.is_empty() && stage.tasks.iter().all(|task| task.cached);

    vec![Cow::Owned(v1::Task {
        key: format!("{}/{}", run.name, stage.name),
        state: stage.state.clone(),
        reason: format!("{progress}\n{}", stage.reason).trim().to_owned(),
        started_ms,
        ended_ms,
        cached,
        cache_reason: if cached { "all trials".to_owned() } else { String::new() },
        metrics: best.map(|task| task.metrics.clone()).unwrap_or_default(),
        outputs: best.map(|task| task.outputs.clone()).unwrap_or_default(),
        ..Default::default()
    })]
}

/// Formats the best trial of a sweep that has started, and the command that shows the others.
pub(super) fn sweep_details(run: &v1::Run, stage: &v1::Stage) -> String {
    let Some(sweep) = &stage.sweep else { return String::new() };
    if stage.tasks.is_empty() {
        return String::new();
    }

    let name = escape_controls(&format!("{}/{}", run.name, stage.name));
    let mut facts = best_trial_facts(sweep);
    if let Some(task) = stage.tasks.iter().find(|task| !task.warning.is_empty()) {
        facts.push(("warning", format!("{}: {}", task.key, task.warning)));
    }
    facts.push(("trials", format!("`runyard sweep show {name}` lists them")));

    let lines: String = format_fields(&facts).lines().map(|line| format!("  {line}\n")).collect();
    format!("\n{name}\n{lines}")
}
