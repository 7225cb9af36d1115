//! Shows the notice about files that were not kept once per stage, however many tasks have it.

use runyard_proto::{unkept_notice, v1};

/// Leaves the notice to the task that ended first, so that it stays the same while others end. A
/// cached task wrote nothing, and its files may have been declared scratch since.
pub(super) fn keep_first_notice(stage: &mut v1::Stage) {
    let mut with_notice: Vec<(&mut v1::Task, String)> = (stage.tasks.iter_mut())
        .filter_map(|task| unkept_notice::remove(&task.warning).map(|rest| (task, rest)))
        .collect();
    with_notice.sort_by_key(|(task, _)| (task.cached, task.ended_ms == 0, task.ended_ms));

    for (position, (task, other_warnings)) in with_notice.into_iter().enumerate() {
        if position > 0 || task.cached {
            task.warning = other_warnings;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_task_that_ran_has_the_notice() {
        let notice = unkept_notice::compose("`a` (1 B).");
        let task = |ended_ms, cached, other: &str| v1::Task {
            ended_ms,
            cached,
            warning: format!("{other}{notice}"),
            ..v1::Task::default()
        };
        let warnings = |tasks| {
            let mut stage = v1::Stage { tasks, ..v1::Stage::default() };
            keep_first_notice(&mut stage);
            Vec::from_iter(stage.tasks.into_iter().map(|task| task.warning))
        };

        let tasks = vec![task(1, true, ""), task(3, false, "slow; "), task(2, false, "")];
        assert_eq!(warnings(tasks), ["", "slow", notice.as_str()]);
        assert_eq!(warnings(vec![task(1, true, "")]), [""]);
    }
}
