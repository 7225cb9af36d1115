//! Runs a stage's `overlap:`, and reports its result with the task.

use runyard_pipeline::{OverlapCheck, Preparation};

use super::select::is_empty_selection;
use super::{input_path, log, warn, write_output_value};
use crate::fault::WorkerFailure;

/// Logs the rows that both inputs have. Returns their counts if they are within the limit.
pub(super) fn find_overlap(preparation: &Preparation) -> Result<String, WorkerFailure> {
    let (Some(check), Some(train), Some(test)) = (
        &preparation.overlap,
        input_path(OverlapCheck::TRAIN_INPUT),
        input_path(OverlapCheck::TEST_INPUT),
    ) else {
        return Err(WorkerFailure::system_error("the inputs of `overlap` were not prepared"));
    };
    if is_empty_selection(&check.train.input, &train)
        || is_empty_selection(&check.test.input, &test)
    {
        let summary = "nothing was compared, because an optional input is empty";
        write_output_value(Preparation::CHECKED_VALUE, summary)?;
        return Ok(summary.to_owned());
    }

    let report = runyard_checks::find_overlap(&train, &test, check);

    report.matches.iter().for_each(|line| log(line));
    warn((!report.warnings.is_empty()).then(|| report.warnings.join("; ")))?;

    let summary = report.outcome.map_err(WorkerFailure::user_failure)?;
    write_output_value(Preparation::CHECKED_VALUE, &summary)?;
    Ok(summary)
}
