//! Shows a stage with `for-each` in the description of its run, in a few rows whatever its size.

use std::borrow::Cow;

use runyard_output::{count, stage_start_and_end_ms};
use runyard_proto::v1;
use runyard_types::states::TaskStatus;

const FAILED_ROWS_MAX: usize = 5;

/// Returns a synthetic task with the stage's counts, and the first shards that have failed.
pub(super) fn shard_rows<'a>(run: &v1::Run, stage: &'a v1::Stage) -> Vec<Cow<'a, v1::Task>> {
    let has_failed =
        |task: &&v1::Task| TaskStatus::parse(&task.state).is_some_and(TaskStatus::is_failure);
    let failed = stage.tasks.iter().filter(has_failed);
    let cached = stage.tasks.iter().filter(|task| task.cached).count();
    let succeeded = stage.tasks.iter().filter(|task| task.state == TaskStatus::Succeeded).count();
    let counts = [
        (succeeded - cached.min(succeeded), "ran"),
        (cached, "from the cache"),
        (failed.clone().count(), "failed"),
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
        .chain(failed.take(FAILED_ROWS_MAX).map(Cow::Borrowed))
        .collect()
}
