//! Enforces the task limits per stage and per run before any matrix is expanded.

use crate::codes::Code;
use crate::model::{MatrixError, RUN_TASKS_MAX, STAGE_TASKS_MAX, expand_matrix};
use crate::read::{PipelineDraft, ReadContext, StagePart};

pub(super) fn check(cx: &mut ReadContext<'_>, draft: &PipelineDraft) {
    let mut total_tasks: u64 = 0;
    let mut largest_stage = None;
    for stage in &draft.stages {
        let fan_out = stage.stage.fan_out();
        let tasks = fan_out.declared_tasks();

        // A sweep's own limit was checked when it was read.
        match tasks.filter(|tasks| *tasks <= STAGE_TASKS_MAX || fan_out.is_sweep()) {
            Some(tasks) => {
                // Cannot overflow: there are at most 20,000 stages of 4,096 tasks.
                total_tasks += tasks;
                if let Err(MatrixError::Empty) = expand_matrix(&stage.stage) {
                    let message = format!("`exclude` removes every task of `{}`", stage.stage.name);
                    cx.error(Code::OutOfRange, &stage.span_of(&StagePart::Matrix), message);
                }
                if largest_stage.is_none_or(|(max_tasks, _)| tasks > max_tasks) {
                    largest_stage = Some((tasks, stage));
                }
            }
            None => {
                let count = tasks.map_or("more than 2^64".into(), |tasks| tasks.to_string());
                let message = format!(
                    "the matrix of `{}` has {count} tasks; the limit per stage is {STAGE_TASKS_MAX}",
                    stage.stage.name
                );
                cx.error(Code::MatrixTooLarge, &stage.span_of(&StagePart::Matrix), message);
                cx.help("the count is the product of the axis sizes, before `exclude` is applied");
            }
        }
    }

    if total_tasks > RUN_TASKS_MAX
        && let Some((max_tasks, stage)) = largest_stage
    {
        let message = format!("the run has {total_tasks} tasks; the limit is {RUN_TASKS_MAX}");
        let part = if stage.is_sweep() { StagePart::Tune } else { StagePart::Matrix };
        cx.error(Code::RunTooLarge, &stage.span_of(&part), message);
        cx.note(format!("the largest stage, with {max_tasks} tasks"));
    }
}
