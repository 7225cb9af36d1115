//! Enforces the task limits per stage and per run before any matrix is expanded (RELIABILITY A3).

use crate::codes::Code;
use crate::matrix::{MatrixError, RUN_TASKS_MAX, STAGE_TASKS_MAX, expand, points_before_exclude};
use crate::read::{PipelineDraft, ReadContext, StagePart};

pub(super) fn check(cx: &mut ReadContext<'_>, draft: &PipelineDraft) {
    let mut total: u64 = 0;
    let mut largest = None;
    for stage in &draft.stages {
        let tasks = match &stage.stage.matrix {
            None => Some(stage.stage.tune.as_ref().map_or(1, |t| u64::from(t.trials + t.confirm))),
            Some(matrix) => points_before_exclude(matrix),
        };
        // A sweep's own limit was checked when it was read.
        match tasks.filter(|tasks| *tasks <= STAGE_TASKS_MAX || stage.stage.matrix.is_none()) {
            Some(tasks) => {
                // Cannot overflow: there are at most 20,000 stages of 4,096 tasks.
                total += tasks;
                if let Some(Err(MatrixError::Empty)) = stage.stage.matrix.as_ref().map(expand) {
                    let message = format!("`exclude` removes every task of `{}`", stage.stage.name);
                    cx.error(Code::OutOfRange, &stage.spot(&StagePart::Matrix), message);
                }
                if largest.is_none_or(|(most, _)| tasks > most) {
                    largest = Some((tasks, stage));
                }
            }
            None => {
                let count = tasks.map_or("more than 2^64".into(), |tasks| tasks.to_string());
                let message = format!(
                    "the matrix of `{}` has {count} tasks; the limit per stage is {STAGE_TASKS_MAX}",
                    stage.stage.name
                );
                cx.error(Code::MatrixTooLarge, &stage.spot(&StagePart::Matrix), message);
                cx.help("the count is the product of the axis sizes, before `exclude` is applied");
            }
        }
    }
    if let (true, Some((most, stage))) = (total > RUN_TASKS_MAX, largest) {
        let message = format!("the run has {total} tasks; the limit is {RUN_TASKS_MAX}");
        let part = if stage.is_sweep() { StagePart::Tune } else { StagePart::Matrix };
        cx.error(Code::RunTooLarge, &stage.spot(&part), message);
        cx.note(format!("the largest stage, with {most} tasks"));
    }
}
