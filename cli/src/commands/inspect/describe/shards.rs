//! Shows a stage with `for-each` in the description of its run, in a few rows whatever its size.

use std::borrow::Cow;

use runyard_output::{count, stage_start_and_end_ms};
use runyard_proto::v1;
use runyard_types::states::TaskStatus;

const FAILED_ROWS_MAX: usize = 5;

/// Returns a synthetic task with the stage's counts, and a few failed shards, first one for each cause.
pub(super) fn shard_rows<'a>(run: &v1::Run, stage: &'a v1::Stage) -> Vec<Cow<'a, v1::Task>> {
    let has_failed =
        |task: &&v1::Task| TaskStatus::parse(&task.state).is_some_and(TaskStatus::is_failure);
    let mut failed: Vec<_> = stage.tasks.iter().filter(has_failed).collect();
    let groups = run.task_groups.iter().filter(|group| group.stage == stage.name);
    let causes: Vec<_> = groups.take(FAILED_ROWS_MAX).map(|group| &group.target).collect();
    failed.sort_by_key(|task| !causes.contains(&&task.key));
    let cached = stage.tasks.iter().filter(|task| task.cached).count();
    let succeeded = stage.tasks.iter().filter(|task| task.state == TaskStatus::Succeeded).count();
    let counts = [
        (succeeded - cached.min(succeeded), "ran"),
        (cached, "from the cache"),
        (failed.len(), "failed"),
    ];
    let counts = counts.into_iter().filter(|(number, _)| *number > 0);
    let counts: String = counts.map(|(number, what)| format!(", {number} {what}")).collect();

    let (started_ms, ended_ms) = stage_start_and_end_ms(stage);
    let summary = v1::Task {
        key: format!("{}/{}", run.name, stage.name),
        label: format!("({}{counts})", count(stage.tasks.len() as u64, "shard")),
        state: stage.state.clone(),
        started_ms,
        ended_ms,
        ..Default::default()
    };
    std::iter::once(Cow::Owned(summary))
        .chain(failed.into_iter().take(FAILED_ROWS_MAX).map(Cow::Borrowed))
        .collect()
}
